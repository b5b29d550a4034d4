//! Connections of the pool to relays in this process.

use std::sync::Arc;

use futures_util::StreamExt;
use nostr_gateway_protocol::{Filter, test_events::Author};
use serde_json::{Value, json};

use super::{PooledRelay, RelayPool};
use crate::relays::client::{
    Dialed, Item, NoticeKind, RelayClientError, RelayClientOptions, tests::Scripted,
};

async fn visit(pool: &RelayPool, relay: &Scripted) -> PooledRelay {
    let dialed = Dialed::to(&relay.url, &RelayClientOptions::new(1)).await.unwrap();
    pool.adopt(dialed, Arc::new(|_| NoticeKind::Unclear)).await.unwrap()
}

#[tokio::test]
async fn answers_are_passed_on_as_the_relay_has_given_them() {
    let note = Author::new(1).sign(1, 1, &[], "a note");
    let stored: Value = serde_json::from_str(note.json()).unwrap();
    let script = move |message: &Value| {
        let id = &message[1];
        match (message[0].as_str(), message[2]["kinds"][0].as_u64()) {
            (Some("EVENT"), _) => vec![json!(["OK", id["id"], false, "blocked: \u{7}no"])],
            (Some("REQ"), Some(1)) => vec![json!(["EVENT", id, stored]), json!(["EOSE", id])],
            (Some("REQ"), Some(2)) => vec![json!(["NOTICE", "too many"]), json!(["EOSE", id])],
            (Some("REQ"), Some(3)) => vec![json!(["CLOSED", id, "no"])],
            (Some("REQ"), _) => vec![Value::Null],
            _ => Vec::new(),
        }
    };
    let (relay, pool) = (Scripted::with_document(&json!({}), script).await, RelayPool::default());
    let visit = visit(&pool, &relay).await;
    let ack = visit.publish(&note).await.unwrap();
    assert_eq!((ack.accepted, ack.message.as_str()), (false, "blocked: no"));
    let items = async |kind| -> Vec<Item> {
        let filter = Filter { kinds: Some(vec![kind]), ..Filter::default() };
        visit.request(&[filter]).await.unwrap().collect().await
    };
    let found = items(1).await;
    assert!(
        matches!(&found[..], [Item::Event(event), Item::Eose { notice: None, .. }] if event.id == note.id),
        "{found:?}"
    );
    let found = items(2).await;
    assert!(
        matches!(&found[..], [Item::Eose { notice: Some(notice), .. }] if notice.text == "too many"),
        "{found:?}"
    );
    let found = items(3).await;
    assert!(matches!(&found[0], Item::Closed(text) if text == "no"), "{found:?}");
    assert!(items(4).await.is_empty(), "the end of the connection is no EOSE");
    assert!(matches!(visit.closed().await, RelayClientError::Ended(_)));
    pool.remove(&visit).await;
    assert!(pool.client().relays().await.is_empty());
}

#[tokio::test]
async fn an_event_with_an_empty_tag_is_sent_unchanged() {
    let note = Author::new(1).sign(1, 1, &[&[]], "a note");
    let script = |message: &Value| vec![json!(["OK", message[1]["id"], true, ""])];
    let (mut relay, pool) =
        (Scripted::with_document(&json!({}), script).await, RelayPool::default());
    assert!(visit(&pool, &relay).await.publish(&note).await.unwrap().accepted);
    assert_eq!(relay.hears("EVENT").await[1], serde_json::from_str::<Value>(note.json()).unwrap());
}

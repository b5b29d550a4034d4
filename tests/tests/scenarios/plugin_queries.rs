//! Tests the read hook. A filter's `limit` selects the verdict of `plugins/fixtures-jobs`.

use nostr_gateway_tests::{RawClient, events};
use nostr_sdk::Keys;
use serde_json::json;

use crate::plugin_jobs::{ask, builder, install};

#[tokio::test(flavor = "multi_thread")]
async fn the_read_hook_refuses_and_narrows_but_cannot_widen() {
    let gateway =
        install(builder().share_all(), &["one"], &["queries", "private-data"]).start().await;
    let headers = [("Origin", "http://localhost:3000"), ("User-Agent", "app/1")];
    let mut page = RawClient::try_connect_with(&gateway.topic_url("town"), &headers).await.unwrap();
    let facts = r#"Some("http://localhost:3000") Some("app/1")"#;
    assert_eq!(ask(&mut page, "now client").await, facts);
    let refused = [json!({"limit": 101})];
    for (verb, reason) in [
        ("Req", page.refused_req("a", &refused).await),
        ("Count", page.refused_count("b", &refused).await),
        ("NegOpen", page.negentropy(&refused[0], &[]).await.unwrap_err()),
    ] {
        assert_eq!(reason, format!("blocked: Verb::{verb} 127.0.0.1 {facts}"));
    }

    let (keys, now) = (Keys::generate(), events::now());
    let recipient = keys.public_key().to_hex();
    let event = |kind, content| events::event(&keys, kind, content, &[&["p", &recipient]], now);
    let [note, message, reaction] = [1, 4, 7].map(|kind| event(kind, "stored"));
    let mut client = RawClient::connect(&gateway.url()).await;
    for event in [&note, &message, &reaction] {
        client.publish_accepted(event).await;
    }
    // 102 narrows to notes and direct messages, 103 drops the filter, and 1 tries to lift `since` and `limit`.
    for (filter, expected) in [
        (json!({"limit": 100}), vec![&note, &reaction]),
        (json!({"limit": 102}), vec![&note]),
        (json!({"limit": 102, "kinds": [7]}), vec![]),
        (json!({"limit": 103}), vec![]),
        (json!({"limit": 1, "since": now + 1}), vec![]),
    ] {
        let (filters, expected) = ([filter], events::ids(expected));
        let mut stored = client.stored_ids(&filters).await;
        stored.sort();
        assert_eq!(stored, expected, "{filters:?}");
        assert_eq!(client.count(&filters).await, expected.len() as u64, "{filters:?}");
        let difference = client.negentropy(&filters[0], &[]).await.unwrap();
        assert_eq!(difference.only_there, expected, "{filters:?}");
    }
    assert_eq!(client.stored_ids(&[json!({"limit": 1})]).await.len(), 1);

    client.req("live", &[json!({"limit": 102})]).await;
    for kind in [7, 4, 1] {
        client.publish_accepted(&event(kind, "live")).await;
    }
    assert_eq!(client.live("live").await["kind"], 1);
}

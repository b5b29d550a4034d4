//! Cached events obey the same rules as those that are read from the database.

use nostr_gateway_pipeline::event::hiding::Hide;

use super::*;

/// The number of events that each index finds for a client: time, kind, author, tag, id and topic.
async fn found(store: &Store, event: &Event) -> Vec<usize> {
    let filters = [
        r#"{"until":1000}"#.to_owned(),
        format!(r#"{{"kinds":[{}],"until":1000}}"#, event.kind),
        format!(r#"{{"authors":["{}"],"until":1000}}"#, event.pubkey),
        r##"{"#t":["x"]}"##.to_owned(),
        format!(r#"{{"ids":["{}"]}}"#, event.id),
    ];
    let mut counts = Vec::new();
    for filter in &filters {
        counts.push(query(store, &[filter.as_str()], Scope::All).await.0.len());
    }
    counts.push(query(store, &[r#"{"until":1000}"#], Scope::Topic(topic("a"))).await.0.len());
    counts
}

/// Stores an event and reads it into the cache.
async fn cached(store: &Arc<Store>, kind: u16, content: &str) -> VerifiedEvent {
    let event = Author::new(1).verified(1_000, kind, &[&["t", "x"]], content);
    let WriteOutcome::New(row) = write(store, &event, &["a"]).await else { panic!("not stored") };
    assert_eq!(found(store, &event).await, [1; 6]);
    assert!(store.memory.events.get(row.cast_signed()).is_some());
    event
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_replaced_removed_and_hidden_events_are_not_served() {
    let dir = tempfile::tempdir().unwrap();
    let (store, author) = (open(&dir).await, Author::new(1));

    let deleted = cached(&store, 1, "deleted").await;
    let id = deleted.id.to_string();
    write(&store, &author.verified(2_000, kinds::DELETION, &[&["e", &id]], ""), &["a"]).await;
    assert_eq!(found(&store, &deleted).await, [0; 6]);

    let replaced = cached(&store, 0, "replaced").await;
    write(&store, &author.verified(2_000, 0, &[], ""), &["a"]).await;
    assert_eq!(found(&store, &replaced).await, [0; 6]);

    let removed = cached(&store, 1, "removed").await;
    store.remove(Removal::Event(removed.id)).unwrap();
    assert_eq!(found(&store, &removed).await, [0; 6]);

    let hidden = cached(&store, 1, "hidden").await;
    let hide = Hide { topic: None, plugin: None, reason: "spam".to_owned(), by: None };
    assert!(store.hide_event(hidden.id, hide).unwrap());
    assert_eq!(found(&store, &hidden).await, [0; 6]);
    store.close().await;
}

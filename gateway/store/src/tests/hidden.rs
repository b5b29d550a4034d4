//! Tests of hidden events.

use nostr_gateway_pipeline::hiding::{Hidden, Hide, HidingChange, HidingStore, Selection};

use super::*;

fn by_plugin(place: Option<&str>) -> Hide {
    Hide {
        topic: place.map(topic),
        plugin: Some("p".to_owned()),
        reason: "spam".to_owned(),
        by: None,
    }
}

fn hide(store: &Store, row: Seq, place: Option<&str>) {
    let change = HidingChange { row, old: Vec::new(), new: vec![by_plugin(place)] };
    store.change_hiding(vec![change]).unwrap();
}

/// The number of events that a client gets in all topics, in `a` and in `b`.
async fn visible(store: &Store) -> Vec<usize> {
    let mut counts = Vec::new();
    for scope in [Scope::All, Scope::Topic(topic("a")), Scope::Topic(topic("b"))] {
        let found = query(store, &["{}"], scope.clone()).await.0.len();
        let counted = store.count(vec![Filter::default()], scope, Arc::default()).await.unwrap();
        assert_eq!(counted.count, found as u64);
        counts.push(found);
    }
    counts
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_leaves_the_root_when_all_of_its_topics_hide_it() {
    let dir = tempfile::tempdir().unwrap();
    let (store, note) = (open(&dir).await, Author::new(1).verified(1_000, 1, &[], "buy"));
    assert_eq!(write(&store, &note, &["a", "b"]).await, WriteOutcome::New(1));
    hide(&store, 1, Some("a"));
    assert_eq!(visible(&store).await, [1, 0, 1]);
    let log = store.log_after(0, 9).await.unwrap();
    let marks = Vec::from_iter(log.iter().map(|entry| entry.reach.hidden));
    assert_eq!(marks, [Hidden { in_topic: true, in_all: false }, Hidden::NOWHERE]);

    hide(&store, 1, Some("b"));
    assert_eq!(visible(&store).await, [0, 0, 0]);
    assert_eq!(store.fetch(topic("a"), vec![note.id]).await.unwrap().len(), 1, "peers get it");
    let only_hidden = Selection { only_hidden: true, ..Selection::default() };
    assert_eq!(store.select_rows("p", &only_hidden).unwrap(), [1]);
    assert_eq!(store.hiding_plugins().unwrap(), ["p"]);

    assert_eq!(store.undo_hiding("p").unwrap(), 2);
    assert_eq!(visible(&store).await, [1, 1, 1]);
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_operator_overrules_plugins_and_removal_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (store, note) = (open(&dir).await, Author::new(1).verified(1_000, 1, &[], "buy"));
    write(&store, &note, &["a"]).await;
    hide(&store, 1, None);
    assert_eq!(store.hidden_events(Some(topic("a")), None, None, 9).await.unwrap().total, 1);
    assert_eq!(store.hidden_events(Some(topic("b")), None, None, 9).await.unwrap().total, 0);
    assert!(store.unhide_event(note.id).unwrap());
    hide(&store, 1, None);
    assert_eq!(visible(&store).await, [1, 1, 0]);

    assert!(store.hide_event(note.id, Hide { plugin: None, ..by_plugin(None) }).unwrap());
    assert_eq!(visible(&store).await, [0, 0, 0]);
    store.remove(Removal::Event(note.id)).unwrap();
    assert!(store.hiding_plugins().unwrap().is_empty());
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_operators_decision_outlives_the_event_until_it_is_undone() {
    let dir = tempfile::tempdir().unwrap();
    let (store, note) = (open(&dir).await, Author::new(1).verified(1_000, 1, &[], "buy"));
    write(&store, &note, &["a"]).await;
    store.hide_event(note.id, Hide { plugin: None, ..by_plugin(Some("a")) }).unwrap();
    for topics in [&["a"][..], &[]] {
        store.remove(Removal::Event(note.id)).unwrap();
        let WriteOutcome::New(seq) = write(&store, &note, topics).await else { panic!("new") };
        assert!(store.recent_log_after(seq - 1).unwrap()[0].reach.hidden.in_all);
        assert_eq!(visible(&store).await, [0, 0, 0]);
    }
    store.remove(Removal::Event(note.id)).unwrap();
    assert!(store.unhide_event(note.id).unwrap());
    write(&store, &note, &["a"]).await;
    assert_eq!(visible(&store).await, [1, 1, 0]);
    store.close().await;
}

//! Tests of hidden events.

use nostr_gateway_pipeline::{
    Previous, StreamRelay,
    event::hiding::{Hidden, Hide, HidingChange, HidingStore, Selection},
    sending::SendStore,
};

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
    let change =
        HidingChange { row, old: Vec::new(), new: vec![by_plugin(place)], undecided: Vec::new() };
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

#[tokio::test(flavor = "multi_thread")]
async fn every_way_of_showing_an_event_again_logs_it_for_streams() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let note = Author::new(1).verified(1_000, 1, &[], "buy");
    write(&store, &note, &["a", "b"]).await;
    let new_entries = async |change: &dyn Fn()| {
        let head = *store.head().borrow();
        change();
        let log = store.log_after(head, 9).await.unwrap();
        assert_eq!(store.recent_log_after(head).unwrap().len(), log.len());
        Vec::from_iter(log.into_iter().map(|entry| entry.reach.previous))
    };
    let shown_in = |names: &[&str]| {
        [Previous::Hidden { first: 1, shown_in: names.iter().copied().map(topic).collect() }]
    };
    let replace = |old: Hide, new: Vec<Hide>| {
        store
            .change_hiding(vec![HidingChange {
                row: 1,
                old: vec![old],
                new,
                undecided: Vec::new(),
            }])
            .unwrap();
    };
    let undo = || assert_eq!(store.undo_hiding("p").unwrap(), 1);

    hide(&store, 1, None);
    assert_eq!(new_entries(&|| replace(by_plugin(None), Vec::new())).await, [], "no stream sends");
    let relay = StreamRelay { stream: "s".into(), url: "wss://a".into() };
    store.save_answers(relay, Some(Default::default()), Default::default()).await.unwrap();

    hide(&store, 1, None);
    let new_reason = Hide { reason: "dull".to_owned(), ..by_plugin(None) };
    assert_eq!(new_entries(&|| replace(by_plugin(None), vec![new_reason.clone()])).await, []);
    let narrow = || replace(new_reason.clone(), vec![by_plugin(Some("a"))]);
    assert_eq!(new_entries(&narrow).await, shown_in(&["b"]));
    assert_eq!(new_entries(&undo).await, [], "turning a plugin off is no decision");
    assert_eq!(store.kept_back_among(vec![note.id]).await.unwrap().len(), 1);
    hide(&store, 1, Some("a"));
    assert_eq!(
        new_entries(&|| replace(by_plugin(Some("a")), Vec::new())).await,
        shown_in(&["a", "b"])
    );
    assert!(store.kept_back_among(vec![note.id]).await.unwrap().is_empty());

    hide(&store, 1, None);
    let show_author = || store.show_authors(vec![note.pubkey]).unwrap();
    assert_eq!(new_entries(&show_author).await, shown_in(&["a", "b"]));

    hide(&store, 1, None);
    store.hide_event(note.id, Hide { plugin: None, ..by_plugin(None) }).unwrap();
    assert_eq!(new_entries(&undo).await, [], "the operator still hides it");
    let unhide = || assert!(store.unhide_event(note.id).unwrap());
    assert_eq!(new_entries(&unhide).await, shown_in(&["a", "b"]));
    store.close().await;
}

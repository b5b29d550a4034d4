//! Tests the limit on the operator's decisions that outlive their events.

use nostr_gateway_pipeline::event::hiding::Hide;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_thousand_hides_of_each_author_outlive_their_events() {
    let dir = tempfile::tempdir().unwrap();
    let (store, flooder) = (open(&dir).await, Author::new(2));
    let mut notes = vec![Author::new(1).verified(1, 1, &[], "")];
    notes.extend((1..=1_001).map(|at| flooder.verified(at, 1, &[], "")));
    write_all(&store, notes.clone(), &["a"]).await;
    for note in &notes {
        let hide = Hide { topic: None, plugin: None, reason: String::new(), by: None };
        store.hide_event(note.id, hide).unwrap();
    }
    assert!(query(&store, &["{}"], Scope::All).await.0.is_empty());
    for note in &notes[..3] {
        store.remove(Removal::Event(note.id)).unwrap();
        assert!(matches!(write(&store, note, &["a"]).await, WriteOutcome::New(_)));
    }
    assert_eq!(query(&store, &["{}"], Scope::All).await.0, [(*notes[1]).clone()]);
    store.close().await;
}

//! The events of a topic as the mailbox sees them.

use super::*;

#[tokio::test]
async fn an_event_has_the_place_at_which_it_entered_the_topic() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    let added = author.verified(30, 1, &[], "größer");
    let deleted = author.verified(10, 1, &[], "");
    let request = author.verified(20, kinds::DELETION, &[&["e", &deleted.id.to_string()]], "");
    write(&store, &added, &["town"]).await;
    for event in [&deleted, &request, &added] {
        write(&store, event, &["family"]).await;
    }

    let mut log = store.topic_log(topic("family"), 9).await.unwrap();
    log.sort_by_key(|event| event.seq);
    let found = Vec::from_iter(log.iter().map(|event| (event.id, event.bytes, event.is_request)));
    assert_eq!(
        found,
        [(request.id, request.json().len(), true), (added.id, added.json().len(), false)]
    );
    assert_eq!(store.topic_log(topic("family"), 1).await.unwrap(), log[1..]);
    store.close().await;
}

//! Tests that removed events leave no rows in the tag index.

use super::*;

/// On a fast enough machine, all events are in one commit, which writes the tag index at its end.
#[tokio::test]
async fn events_removed_in_the_same_commit_leave_no_tags() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let (author, leaving) = (Author::new(1), Author::new(2));
    let leaving_key = leaving.verified(1, 1, &[], "").pubkey.to_string();
    let deleted = author.verified(1, 1, &[&["t", "deleted"]], "");
    let events = [
        author.verified(1, 10_000, &[&["p", &leaving_key], &["t", "old"]], ""),
        author.verified(2, 10_000, &[&["t", "new"], &["t", "newest"]], ""),
        deleted.clone(),
        author.verified(2, kinds::DELETION, &[&["e", &deleted.id.to_string()]], ""),
        Author::new(3).verified(1, kinds::GIFT_WRAP, &[&["p", &leaving_key]], ""),
        leaving.verified(1, 1, &[&["t", "vanished"]], ""),
        leaving.verified(2, kinds::VANISH, &[&["relay", "ALL_RELAYS"]], ""),
        author.verified(3, 1, &[&["t", "last"]], ""),
    ];
    let (done, written) = crossbeam_channel::bounded(events.len());
    for event in &events {
        let done = done.clone();
        let write = Write {
            copy: None,
            event: event.clone(),
            placement: Placement::new(Audience::Public, Vec::new()),
            in_flight: 2 * events.len(),
            is_known: true,
            is_expired: false,
            is_approved: false,
            shares_files: false,
            hides: Vec::new(),
            passed: Vec::new(),
            deferred: None,
            account: None,
            vanish: event.kind == kinds::VANISH,
            origin: client(),
            done: Box::new(move |result| {
                done.send(matches!(result, Ok(WriteOutcome::New(_)))).unwrap()
            }),
        };
        store.write(write).unwrap();
    }
    drop(done);
    tasks::blocking(move || assert_eq!(written.iter().filter(|new| *new).count(), 8))
        .await
        .unwrap();
    let found = async |tag: &str| {
        let filter = format!(r##"{{"#t":["{tag}"]}}"##);
        query(&store, &[&filter], Scope::All).await.0.len()
    };
    for (tag, count) in [("old", 0), ("new", 1), ("deleted", 0), ("vanished", 0), ("last", 1)] {
        assert_eq!(found(tag).await, count, "{tag}");
    }
    store.close().await;
    let file = rusqlite::Connection::open(dir.path().join("gateway.db")).unwrap();
    let rows = |sql: &str| file.query_row(sql, [], |row| row.get::<_, i64>(0)).unwrap();
    assert_eq!(rows("SELECT count(*) FROM tags"), 4);
    assert_eq!(rows("SELECT count(*) FROM tags WHERE event NOT IN (SELECT row FROM events)"), 0);
}

//! Tests how the event log is read where events were removed.

use nostr_gateway_pipeline::{LogEntry, LogPage};

use super::*;

#[tokio::test]
async fn the_log_is_read_past_removed_events() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    // The third entry's profile replaces that of the second.
    for (at, kind) in [(1, 1), (2, 0), (3, 0), (4, 1)] {
        write(&store, &Author::new(1).verified(at, kind, &[], ""), &["town"]).await;
    }
    store.close().await;
    drop(store);
    // After a restart, no entry is in memory.
    let store = open(&dir).await;
    assert!(LogEntry::read(&*store, 2).await.unwrap().is_none());
    assert_eq!(LogEntry::read(&*store, 3).await.unwrap().unwrap().event.created_at, 3);

    for (cursor, head, entries, end) in [
        (0, 4, vec![1, 3], 3),
        (3, 4, vec![4], 4),
        // An empty page ends at the head, but never before the cursor.
        (4, 6, vec![], 6),
        (4, 3, vec![], 4),
    ] {
        let page = LogPage::read(&*store, cursor, head, 2).await.unwrap();
        assert_eq!(Vec::from_iter(page.entries.iter().map(|entry| entry.seq)), entries);
        assert_eq!(page.end, end, "from {cursor} to {head}");
    }
    store.close().await;
}

//! Tests that the store recovers from a failing disk.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{
    SavedPrivateTopic, TopicStore,
    problems::ProblemSource,
    rights::moderation::{Change, ModerationStore, RuleList},
};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_disk_is_retried_without_new_events() {
    let dir = tempfile::tempdir().unwrap();
    let is_broken = Arc::new(AtomicBool::new(true));
    let flush = {
        let is_broken = is_broken.clone();
        move || if is_broken.load(Ordering::Relaxed) { Err(io::Error::other("no")) } else { Ok(()) }
    };
    let disk = |_: &Path, _, on_disk| Ok(WalSync::with(flush, on_disk));
    let (config, metrics) = (StorageConfig::default(), Arc::new(Metrics::default()));
    let store = Arc::new(Store::open_on(dir.path(), &config, metrics, disk).await.unwrap());
    let note = Author::new(1).verified(1, 1, &[], "");
    try_to_write(&store, &note, &[], false, client()).await.unwrap_err();
    assert!(store.outage().unwrap().to_string().contains("last commit failed"));
    is_broken.store(false, Ordering::Relaxed);
    let started = Instant::now();
    while store.outage().is_some() {
        assert!(started.elapsed() < Duration::from_secs(60), "no retry succeeded");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ban_and_the_state_of_a_private_topic_are_saved_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let flushes = Arc::new(AtomicU64::new(0));
    // The reserve file holds all the space that this disk has left.
    let (reserve, counted) = (dir.path().join("gateway.db-reserve"), flushes.clone());
    let flush = move || -> io::Result<()> {
        if reserve.metadata()?.len() > 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        counted.fetch_add(1, Ordering::SeqCst);
        Ok(())
    };
    let disk = |_: &Path, _, on_disk| Ok(WalSync::with(flush, on_disk));
    let (config, metrics) = (StorageConfig::default(), Arc::new(Metrics::default()));
    let store = Arc::new(Store::open_on(dir.path(), &config, metrics, disk).await.unwrap());
    let note = Author::new(1).verified(1, 1, &[], "");
    try_to_write(&store, &note, &[], false, client()).await.unwrap_err();

    let ban = Change::moving(note.id, None, RuleList::BannedEvents, "spam");
    store.moderation().save(ban).await.unwrap();
    assert_eq!(flushes.load(Ordering::SeqCst), 1);
    let den = SavedPrivateTopic {
        details: "{}".into(),
        name: topic("den"),
        joined_at: 9,
        state: vec![1, 2, 3],
        peers: Vec::new(),
        seen: Vec::new(),
        is_left: false,
    };
    store.joined_topics().save_private(den.clone()).await.unwrap();
    assert_eq!(flushes.load(Ordering::SeqCst), 2);
    assert!(store.outage().unwrap().to_string().contains("the disk is full"));
    store.close().await;

    let store = open(&dir).await;
    assert_eq!(store.moderation().load().await.unwrap().len(), 1);
    assert_eq!(store.joined_topics().private().await.unwrap(), [den]);
    store.close().await;
}

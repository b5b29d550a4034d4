//! Tests that the store recovers from a failing disk.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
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
    assert!(store.problem().unwrap().contains("last commit failed"));
    is_broken.store(false, Ordering::Relaxed);
    let started = Instant::now();
    while store.problem().is_some() {
        assert!(started.elapsed() < Duration::from_secs(60), "no retry succeeded");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    store.close().await;
}

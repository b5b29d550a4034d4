//! Tests that events are visible before they are synced to disk, and acknowledged only afterwards.

use std::time::Duration;

use super::*;
use nostr_gateway_pipeline::problems::ProblemSource;

/// A store with a slow disk: each flush waits until the test lets it succeed or fail.
struct Slow {
    store: Arc<Store>,
    allow: crossbeam_channel::Sender<bool>,
    asked: crossbeam_channel::Receiver<()>,
    _dir: tempfile::TempDir,
}

impl Slow {
    async fn open() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (allow, allowed) = crossbeam_channel::bounded(10);
        let (ask, asked) = crossbeam_channel::bounded(10);
        let flush = move || {
            let _ = ask.send(());
            match allowed.recv() {
                Ok(true) => Ok(()),
                _ => Err(io::Error::other("no")),
            }
        };
        let disk = |_: &Path, _, doubt| Ok(WalSync::with(flush, doubt));
        let (config, metrics) = (StorageConfig::default(), Arc::new(Metrics::default()));
        let store = Store::open_on(dir.path(), &config, metrics, disk).await.unwrap();
        Self { store: Arc::new(store), allow, asked, _dir: dir }
    }

    /// Starts writing an event, and waits until its flush starts.
    async fn begin(
        &self,
        event: &VerifiedEvent,
    ) -> tasks::OwnedTask<Result<WriteOutcome, StoreError>> {
        let (store, event) = (self.store.clone(), event.clone());
        let written = tasks::spawn_owned("write", async move {
            try_to_write(&store, &event, &["t"], false, client()).await
        });
        let asked = self.asked.clone();
        tasks::blocking(move || asked.recv_timeout(Duration::from_secs(60)))
            .await
            .unwrap()
            .unwrap();
        written
    }

    async fn presence(&self, event: &VerifiedEvent) -> Result<Presence, StoreError> {
        let (store, event) = (self.store.clone(), event.clone());
        tasks::blocking(move || store.presence(&event, &[topic("t")])).await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_visible_before_the_flush_and_acknowledged_after_it() {
    let slow = Slow::open().await;
    let event = Author::new(1).verified(1, 1, &[], "early");
    let mut written = slow.begin(&event).await;
    let seen = slow.store.recent_log_after(0).unwrap();
    assert_eq!(seen.iter().map(|entry| entry.event.id).collect::<Vec<_>>(), [event.id]);
    assert_eq!(*slow.store.head().borrow(), 1);
    let answered = tokio::time::timeout(Duration::from_millis(100), &mut written).await;
    assert!(answered.is_err(), "{answered:?}");
    // A duplicate is not acknowledged yet, either.
    let mut copy = std::pin::pin!(slow.presence(&event));
    let answered = tokio::time::timeout(Duration::from_millis(100), &mut copy).await;
    assert!(answered.is_err(), "{answered:?}");
    slow.allow.send(true).unwrap();
    assert!(matches!(written.await.unwrap(), Ok(WriteOutcome::New(1))));
    slow.allow.send(true).unwrap();
    assert_eq!(copy.await.unwrap(), Presence::Known);
    // From now on, no flush is needed.
    assert_eq!(slow.presence(&event).await.unwrap(), Presence::Known);
    assert_eq!(slow.store.outage(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_failed_flush_of_the_database_the_next_start_copies_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let [kept, refused] = [1, 2].map(|at| Author::new(1).verified(at, 1, &[], ""));
    write(&store, &kept, &[]).await;
    store.on_disk.doubt_database();
    assert!(store.outage().unwrap().effect.contains("until the gateway restarts"));
    try_to_write(&store, &refused, &[], false, client()).await.unwrap_err();
    store.close().await;
    drop(store);
    assert!(dir.path().join("gateway.db-wal").metadata().unwrap().len() > 0);

    let store = open(&dir).await;
    assert_eq!(query(&store, &["{}"], Scope::All).await.0.len(), 1);
    assert_eq!(write(&store, &refused, &[]).await, WriteOutcome::New(2));
}

fn peer() -> Origin {
    Origin::Gossip { topic: topic("t"), peer: nostr_gateway_pipeline::PeerId([7; 32]) }
}

/// Opens a store that counts its flushes.
async fn open_counting(
    dir: &tempfile::TempDir,
    durability: Durability,
) -> (Arc<Store>, impl Fn() -> u64) {
    let flushes = Arc::new(AtomicU64::new(0));
    let counted = flushes.clone();
    let flush = move || {
        counted.fetch_add(1, Ordering::SeqCst);
        io::Result::Ok(())
    };
    let disk = |_: &Path, _, on_disk| {
        let mut disk = WalSync::with(flush, on_disk);
        disk.durability = durability;
        Ok(disk)
    };
    let (config, metrics) = (StorageConfig::default(), Arc::new(Metrics::default()));
    let store = Store::open_on(dir.path(), &config, metrics, disk).await.unwrap();
    (Arc::new(store), move || flushes.load(Ordering::SeqCst))
}

#[tokio::test(flavor = "multi_thread")]
async fn events_of_peers_are_flushed_for_a_duplicate_after_a_delay_and_at_the_stop() {
    let dir = tempfile::tempdir().unwrap();
    let (store, flushes) = open_counting(&dir, Durability::Full).await;
    let notes = [1, 2, 3, 4].map(|at| Author::new(1).verified(at, 1, &[], "note"));
    for note in &notes[..2] {
        write_from(&store, note, &["t"], false, peer()).await;
    }
    assert_eq!(flushes(), 0);
    let (shared, copy) = (store.clone(), notes[0].clone());
    let presence = tasks::blocking(move || shared.presence(&copy, &[topic("t")]));
    assert_eq!(presence.await.unwrap().unwrap(), Presence::Known);
    assert_eq!(flushes(), 1);

    write_from(&store, &notes[2], &["t"], false, peer()).await;
    let started_at = std::time::Instant::now();
    while !store.on_disk.has(3) {
        assert!(started_at.elapsed() < Duration::from_secs(60), "it was never flushed");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    write_from(&store, &notes[3], &["t"], false, peer()).await;
    assert_eq!(flushes(), 2);
    store.close().await;
    assert_eq!(flushes(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_new_public_events_of_peers_are_answered_before_the_flush() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open_counting(&dir, Durability::Full).await;
    let author = Author::new(1);
    let inbox = Origin::Upstream { stream: "s".into(), url: "s".into() };
    for (what, at, kind, name, is_private, origin, is_flushed) in [
        ("a peer's note", 1, 1, "t", false, peer(), false),
        ("a further topic", 1, 1, "u", false, peer(), true),
        ("a private note", 2, 1, "p", true, peer(), true),
        ("a client's note", 3, 1, "t", false, client(), true),
        ("an imported note", 4, 1, "t", false, Origin::Import, true),
        ("a note of a relay or inbox", 5, 1, "t", false, inbox, true),
        ("a deletion request", 6, kinds::DELETION, "t", false, peer(), true),
        ("a peer's profile", 7, 0, "t", false, peer(), false),
        ("a replacement", 8, 0, "t", false, peer(), true),
    ] {
        let event = author.verified(at, kind, &[], "");
        write_from(&store, &event, &[name], is_private, origin).await;
        assert_eq!(store.on_disk.has(store.recent_log.newest()), is_flushed, "{what}");
    }
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_flushes_and_indexes_delayed_events() {
    let dir = tempfile::tempdir().unwrap();
    let (store, flushes) = open_counting(&dir, Durability::Full).await;
    let author = Author::new(1);
    // The first run of the indexing thread is not delayed.
    write(&store, &author.verified(1, 1, &[], "first"), &["t"]).await;
    let search = store.memory.search.get().unwrap();
    let started_at = std::time::Instant::now();
    while search.cursor() < 1 {
        assert!(started_at.elapsed() < Duration::from_secs(60), "it was never indexed");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    write(&store, &author.verified(2, 1, &[], "word"), &["t"]).await;
    write_from(&store, &author.verified(3, 1, &[], "word"), &["t"], false, peer()).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!((search.cursor(), flushes()), (1, 2));
    let (found, _) = query(&store, &[r#"{"search":"word"}"#], Scope::All).await;
    assert_eq!((found.len(), flushes()), (2, 3));
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_failed_flush_duplicates_are_not_acknowledged() {
    let slow = Slow::open().await;
    let author = Author::new(1);
    let note = author.verified(1, 1, &[], "note");
    let written = slow.begin(&note).await;
    slow.allow.send(false).unwrap();
    let error = written.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("the disk failed"), "{error}");
    assert!(slow.store.outage().is_some());
    // A duplicate triggers a retry, and fails if the retry does.
    slow.allow.send(false).unwrap();
    let error = slow.presence(&note).await.unwrap_err();
    assert!(error.to_string().contains("the disk failed"), "{error}");
    assert!(slow.store.outage().is_some());
    slow.allow.send(true).unwrap();
    assert_eq!(slow.presence(&note).await.unwrap(), Presence::Known);
    assert_eq!(slow.store.outage(), None);
    // A new profile is no duplicate, so it is accepted. Its commit also syncs the earlier event.
    let (another, profile) =
        (author.verified(2, 1, &[], ""), author.verified(3, 0, &[], "profile"));
    slow.allow.send(false).unwrap();
    try_to_write(&slow.store, &another, &[], false, client()).await.unwrap_err();
    assert_eq!(slow.presence(&profile).await.unwrap(), Presence::Unknown);
    slow.allow.send(true).unwrap();
    let written = try_to_write(&slow.store, &profile, &[], false, client()).await;
    assert!(matches!(written, Ok(WriteOutcome::New(3))), "{written:?}");
    assert_eq!(slow.store.outage(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn normal_durability_flushes_small_tables_but_no_events() {
    let dir = tempfile::tempdir().unwrap();
    let (store, flushes) = open_counting(&dir, Durability::Normal).await;
    store.tables.change(|connection, _| connection.execute("DELETE FROM peers", [])).await.unwrap();
    assert_eq!(flushes(), 1);
    write(&store, &Author::new(1).verified(1, 1, &[], ""), &["t"]).await;
    assert_eq!(flushes(), 1);
    store.close().await;
}

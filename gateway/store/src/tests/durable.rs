//! Tests that events are visible before they are synced to disk, and acknowledged only afterwards.

use std::time::Duration;

use super::*;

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
    assert_eq!(slow.store.problem(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_failed_flush_duplicates_are_not_acknowledged() {
    let slow = Slow::open().await;
    let author = Author::new(1);
    let note = author.verified(1, 1, &[], "note");
    let written = slow.begin(&note).await;
    slow.allow.send(false).unwrap();
    let error = written.await.unwrap().unwrap_err();
    assert!(error.0.contains("the disk failed"), "{error}");
    assert!(slow.store.problem().is_some());
    // A duplicate triggers a retry, and fails if the retry does.
    slow.allow.send(false).unwrap();
    let error = slow.presence(&note).await.unwrap_err();
    assert!(error.0.contains("the disk failed"), "{error}");
    assert!(slow.store.problem().is_some());
    slow.allow.send(true).unwrap();
    assert_eq!(slow.presence(&note).await.unwrap(), Presence::Known);
    assert_eq!(slow.store.problem(), None);
    // A new profile is no duplicate, so it is accepted. Its commit also syncs the earlier event.
    let (another, profile) =
        (author.verified(2, 1, &[], ""), author.verified(3, 0, &[], "profile"));
    slow.allow.send(false).unwrap();
    try_to_write(&slow.store, &another, &[], false, client()).await.unwrap_err();
    assert_eq!(slow.presence(&profile).await.unwrap(), Presence::Unknown);
    slow.allow.send(true).unwrap();
    let written = try_to_write(&slow.store, &profile, &[], false, client()).await;
    assert!(matches!(written, Ok(WriteOutcome::New(3))), "{written:?}");
    assert_eq!(slow.store.problem(), None);
}

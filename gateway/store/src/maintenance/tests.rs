//! Tests of the database maintenance with real files and a real writer. Rounds are started manually.

mod budgets;
mod dry_run;
mod retries;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{
    Audience, EventReader, EventWriter, Placement, Presence, Removal, Scope, Tombstone, Write,
    WriteOutcome,
};
use nostr_gateway_protocol::{Event, Filter, TopicName, VerifiedEvent, kinds, test_events::Author};
use tokio::sync::oneshot;

use super::*;
use crate::{
    Store, StoreSetup,
    tests::{client, query, write_all},
};

struct Bench {
    dir: tempfile::TempDir,
    store: Arc<Store>,
    maintenance: Option<Maintenance>,
    _stop: Sender<()>,
}

impl Bench {
    async fn new(storage: StorageConfig, rules: &[RetentionConfig]) -> Self {
        Self::open(storage, rules, StoreSetup::default()).await
    }

    async fn open(
        storage: StorageConfig,
        rules: &[RetentionConfig],
        setup: StoreSetup<'_>,
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let metrics = Arc::new(Metrics::default());
        let store = Store::open(dir.path(), &storage, setup, metrics.clone()).await.unwrap();
        let (writes, memory) = (store.writes.clone(), store.memory.clone());
        let (maintenance, stop) = Maintenance::new(
            dir.path(),
            &storage,
            rules,
            writes,
            memory,
            metrics,
            &store.retention_filter,
        )
        .unwrap();
        Self { dir, store: Arc::new(store), maintenance: Some(maintenance), _stop: stop }
    }

    async fn with(rules: &[RetentionConfig]) -> Self {
        Self::new(StorageConfig::default(), rules).await
    }

    async fn round(&mut self) {
        let mut maintenance = self.maintenance.take().unwrap();
        let maintenance = tasks::blocking(move || {
            maintenance.round().unwrap();
            maintenance
        });
        self.maintenance = Some(maintenance.await.unwrap());
    }

    async fn write_to(&self, events: Vec<VerifiedEvent>, topics: &[&str]) {
        for outcome in write_all(&self.store, events, topics).await {
            assert!(matches!(outcome, WriteOutcome::New(_)));
        }
    }

    async fn write(&self, events: Vec<VerifiedEvent>) {
        self.write_to(events, &[]).await;
    }

    async fn held(&self) -> Vec<Event> {
        query(&self.store, &["{}"], Scope::All).await.0
    }

    /// Kind and age in hours of the stored events, newest first.
    async fn ages(&self) -> Vec<(u16, u64)> {
        let age = |event: &Event| (unix_now().saturating_sub(event.created_at) + 1_800) / 3_600;
        self.held().await.iter().map(|event| (event.kind, age(event))).collect()
    }

    async fn presence(&self, event: &Event, topics: &[&str]) -> Presence {
        let topics: Vec<_> = topics.iter().map(|name| TopicName::new(name).unwrap()).collect();
        let (store, event) = (self.store.clone(), event.clone());
        tasks::blocking(move || store.presence(&event, &topics)).await.unwrap().unwrap()
    }

    fn rows(&self, table: &str) -> i64 {
        count_rows(self.dir.path(), table)
    }

    fn sql(&self) -> &Connection {
        &self.maintenance.as_ref().unwrap().database
    }

    /// The used bytes of both databases, once all events are indexed.
    async fn indexed_size(&self) -> u64 {
        let (head, started_at) = (*self.store.head().borrow(), Instant::now());
        while self.store.indexed() < Some(head) {
            assert!(started_at.elapsed() < Duration::from_secs(120), "the index lags");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        vacuum::file_size(self.sql()).unwrap().used() + size::search_bytes(self.dir.path())
    }
}

fn count_rows(data_dir: &Path, table: &str) -> i64 {
    let database = open::reader(&data_dir.join("gateway.db")).unwrap();
    database.query_row(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0)).unwrap()
}

fn hours_old(author: u8, kind: u16, hours: u64) -> VerifiedEvent {
    let text = "x".repeat(100);
    Author::new(author).verified(unix_now() - hours * 3_600, kind, &[&["t", "x"]], &text)
}

#[tokio::test]
async fn events_that_are_too_old_are_removed_and_stay_away() {
    let rule = RetentionConfig { max_age_s: 10 * 3_600, ..Default::default() };
    let mut bench = Bench::with(&[rule]).await;
    let events = [(1, 1), (1, 9), (1, 11), (7, 20), (0, 50), (3, 60), (10_002, 70)];
    bench.write(events.map(|(kind, hours)| hours_old(1, kind, hours)).to_vec()).await;
    bench.round().await;
    let kept = [(1, 1), (1, 9), (0, 50), (3, 60), (10_002, 70)];
    assert_eq!(bench.ages().await, kept);
    assert_eq!(bench.rows("tags"), 5);
    assert_eq!(bench.presence(&hours_old(1, 1, 11), &[]).await, Presence::PastRetention);
    assert_eq!(bench.presence(&hours_old(2, 1, 9), &[]).await, Presence::Unknown);
    assert_eq!(bench.presence(&hours_old(2, 0, 90), &[]).await, Presence::Unknown);
    bench.store.close().await;
}

#[tokio::test]
async fn cutoffs_of_a_clock_that_was_ahead_refuse_no_new_events() {
    // The limit stays reached, so no cutoff is lifted.
    let mut bench = Bench::with(&[RetentionConfig { max_events: 1, ..Default::default() }]).await;
    bench.write(vec![hours_old(1, 1, 1)]).await;
    let (town, tomorrow) = (TopicName::new("town").unwrap(), unix_now() + 86_400);
    let maintenance = bench.maintenance.as_ref().unwrap();
    let entry = maintenance.rules[0].entry();
    for cutoff in entry.lower_classes.iter().chain([&entry.removed_before]) {
        cutoff.store(tomorrow, std::sync::atomic::Ordering::Release);
    }
    maintenance.horizons.write().insert(town.clone(), tomorrow);
    bench.round().await;
    assert_eq!(bench.presence(&hours_old(2, 1, 0), &[]).await, Presence::Unknown);
    assert!(bench.store.retention_filter.strangers_since(&town) <= unix_now() - 3_600);
    bench.store.close().await;
}

#[tokio::test]
async fn a_rule_covers_its_kinds_and_its_topic() {
    let rules = [
        RetentionConfig { kinds: vec![0, 7], max_age_s: 10 * 3_600, ..Default::default() },
        RetentionConfig { topic: "cats".into(), max_events: 2, ..Default::default() },
    ];
    let mut bench = Bench::with(&rules).await;
    let of = |list: &[(u16, u64)]| -> Vec<VerifiedEvent> {
        list.iter().map(|(kind, hours)| hours_old(1, *kind, *hours)).collect()
    };
    bench.write(of(&[(1, 20), (7, 11), (0, 50)])).await;
    bench.write_to(of(&[(1, 1), (1, 4), (1, 2), (3, 6), (1, 3)]), &["cats"]).await;
    bench.write_to(of(&[(1, 5)]), &["dogs"]).await;
    bench.round().await;
    assert_eq!(bench.ages().await, [(1, 1), (1, 2), (1, 5), (3, 6), (1, 20)]);
    // Older events for this topic are refused from now on; for other topics they are accepted.
    let old = hours_old(2, 1, 5);
    assert_eq!(bench.presence(&old, &["cats"]).await, Presence::PastRetention);
    assert_eq!(bench.presence(&old, &["dogs"]).await, Presence::Unknown);
    assert_eq!(bench.presence(&hours_old(2, 1, 1), &["cats"]).await, Presence::Unknown);
    bench.store.close().await;
}

#[tokio::test]
async fn space_in_a_topic_lifts_its_cutoff_and_only_its_own_horizon() {
    let rule = RetentionConfig { topic: "cats".into(), max_events: 2, ..Default::default() };
    let mut bench = Bench::with(&[rule]).await;
    let events = [1, 2, 3].map(|hours| hours_old(1, 1, hours));
    bench.write_to(events.to_vec(), &["cats"]).await;
    bench.round().await;
    let old = hours_old(2, 1, 5);
    assert_eq!(bench.presence(&old, &["cats"]).await, Presence::PastRetention);

    let topics = ["cats", "dogs"].map(|name| TopicName::new(name).unwrap());
    let horizons = topics.clone().map(|topic| (topic, 1_000));
    bench.maintenance.as_ref().unwrap().horizons.write().extend(horizons);
    let (store, removal) = (bench.store.clone(), Removal::Event(events[0].id));
    tasks::blocking(move || store.remove(removal)).await.unwrap().unwrap();
    bench.round().await;

    assert_eq!(bench.presence(&old, &["cats"]).await, Presence::Unknown);
    let since = topics.map(|topic| bench.store.retention_filter.strangers_since(&topic));
    assert_eq!(since, [0, 1_000]);
    bench.store.close().await;
}

#[tokio::test]
async fn the_oldest_are_removed_beyond_the_limits() {
    let rule = RetentionConfig { max_events: 700, ..Default::default() };
    let mut bench = Bench::with(&[rule]).await;
    bench.write((1..=1_500).map(|hours| hours_old(1, 1, hours)).collect()).await;
    bench.round().await;
    let ages = bench.ages().await;
    assert_eq!((ages.len(), ages[699]), (700, (1, 700)));
    assert_eq!(bench.presence(&hours_old(2, 1, 800), &[]).await, Presence::PastRetention);
    bench.store.close().await;

    let size = hours_old(1, 1, 1).json().len() as u64;
    let rule = RetentionConfig { max_bytes: size * 700 + 5, ..Default::default() };
    let mut bench = Bench::with(&[rule]).await;
    bench.write((1..=1_500).map(|hours| hours_old(1, 1, hours)).collect()).await;
    bench.round().await;
    assert_eq!(bench.ages().await.len(), 700);
    bench.write((0..40).map(|n| hours_old(2, 1, n)).collect()).await;
    bench.round().await;
    assert_eq!(bench.ages().await.len(), 700);
    bench.store.close().await;
}

/// A queued event waits for two steps of a removal at most: the one in flight, and one in its own commit.
#[tokio::test(flavor = "multi_thread")]
async fn events_can_be_published_during_a_large_removal() {
    /// More would count as a flood, for which the steps are larger.
    const MAX_PUBLISHED: u64 = 2_000;
    const MANY: u64 = 12_000;
    let rule = RetentionConfig { max_events: 100, ..Default::default() };
    let mut bench = Bench::with(&[rule]).await;
    let now = unix_now();
    let note = |at: u64| {
        // The signature is not checked here.
        let id = |at: u64| format!("{at:016x}{}", "0".repeat(48));
        let json = serde_json::json!({
            "id": id(at), "pubkey": "ab".repeat(32), "created_at": at, "kind": 1,
            "tags": [["t", "x"], ["e", id(at - 1)]], "content": "x".repeat(200),
            "sig": "0".repeat(128),
        });
        VerifiedEvent::from_store(&json.to_string()).unwrap()
    };
    bench.write((0..MANY).map(|n| note(now - 2 * MANY + n)).collect()).await;

    let mut maintenance = bench.maintenance.take().unwrap();
    let round = tasks::thread("upkeep", move || maintenance.round().unwrap()).unwrap();
    let (mut published, mut steps, mut before) = (0, 0, bench.rows("events"));
    while !round.is_finished() && published < MAX_PUBLISHED {
        let (dir, (report, counted)) = (bench.dir.path().to_owned(), oneshot::channel());
        // Runs on the writer thread, so no other commit comes before the count.
        let done = Box::new(move |result: Result<WriteOutcome, StoreError>| {
            let _ = report.send((result, count_rows(&dir, "events")));
        });
        let placement = Placement::new(Audience::Public, Vec::new());
        bench.store.write(Write::direct(note(now + published), placement, client(), done)).unwrap();
        let when_queued = bench.rows("events");
        let (result, left) = counted.await.unwrap();
        assert!(matches!(result, Ok(WriteOutcome::New(_))));
        let removed = when_queued - left;
        assert!(removed <= 2 * CHUNK as i64, "an event waited for {removed} removals");
        published += 1;
        steps += u64::from(left < before);
        before = left;
    }
    round.join().unwrap();
    assert!(steps >= 5, "only {steps} of {published} events came between two steps");
    let held = bench.rows("events").unsigned_abs();
    assert!(held <= 100 + published, "{held} are left of {MANY} and {published}");
    bench.store.close().await;
}

#[tokio::test]
async fn the_database_stays_below_its_maximum_size() {
    let max = 3 << 20;
    let storage = StorageConfig { max_bytes: max, ..Default::default() };
    let mut bench = Bench::new(storage, &[]).await;
    for block in 0..10 {
        let author = Author::new(1);
        let note = |n: u64| {
            let at = 1_700_000_000 + block * 1_000 + n;
            author.verified(at, 1, &[], &format!("{at} {}", "long ".repeat(200)))
        };
        bench.write((0..500).map(note).collect()).await;
        bench.round().await;
    }
    let held = bench.held().await;
    assert!((500..3_000).contains(&held.len()), "{}", held.len());
    assert_eq!(held[0].created_at, 1_700_009_499, "the newest events remain");
    let used = vacuum::file_size(bench.sql()).unwrap().used();
    assert!(used <= max, "{used}");
    bench.store.close().await;
}

#[tokio::test]
async fn the_size_limit_removes_only_the_excess_of_large_events() {
    let storage = StorageConfig { max_bytes: 4 << 20, search: false, ..Default::default() };
    let mut bench = Bench::new(storage, &[]).await;
    let text = "x".repeat(100_000);
    let note = |n: u64| Author::new(1).verified(1_700_000_000 + n, 1, &[], &text);
    bench.write((0..50).map(note).collect()).await;
    bench.round().await;
    let held = bench.held().await.len();
    assert!((30..42).contains(&held), "{held}");
    bench.store.close().await;
}

/// Profiles, lists and requests are exempt from other rules, but not from the limit on the whole database. A
/// deleted event stays away even after its tombstone was removed.
#[tokio::test]
async fn the_size_limit_covers_every_kind_and_deletions_stay_in_effect() {
    let max = 2 << 20;
    let storage = StorageConfig { max_bytes: max, search: false, ..Default::default() };
    let mut bench = Bench::new(storage.clone(), &[]).await;
    let text = "long ".repeat(200);
    let deleted = Author::new(1).verified(1_700_000_000, 1, &[], "deleted");
    let request = Author::new(1).verified(
        1_700_000_001,
        kinds::DELETION,
        &[&["e", &deleted.id.to_string()]],
        "",
    );
    bench.write(vec![request]).await;
    assert_eq!(bench.presence(&deleted, &[]).await, Presence::Tombstoned(Tombstone::Deleted));
    for block in 0..6 {
        let list = |n: u64| {
            // One list per author.
            let event = Author::new(2).sign(1_700_000_100 + block * 1_000 + n, 10_002, &[], &text);
            let json = event
                .json()
                .replace(&event.pubkey.to_string(), &format!("{:064x}", block * 1_000 + n + 1));
            VerifiedEvent::from_store(&json).unwrap()
        };
        bench.write((0..600).map(list).collect()).await;
        bench.round().await;
        let size = vacuum::file_size(bench.sql()).unwrap();
        assert!(size.used() <= max, "{} in block {block}", size.used());
    }
    assert_eq!(bench.rows("deleted_ids"), 0);
    assert_eq!(bench.presence(&deleted, &[]).await, Presence::PastRetention);
    // Also after a restart.
    bench.store.close().await;
    let (store, metrics) = (bench.store.clone(), Arc::new(Metrics::default()));
    let (_upkeep, _stop) = Maintenance::new(
        bench.dir.path(),
        &storage,
        &[],
        store.writes.clone(),
        store.memory.clone(),
        metrics,
        &store.retention_filter,
    )
    .unwrap();
    assert_eq!(bench.presence(&deleted, &[]).await, Presence::PastRetention);
}

/// If most of a file is free, its end is returned to the file system while the file is in use.
#[tokio::test]
async fn the_file_shrinks_while_in_use() {
    let rule = RetentionConfig { max_events: 200, ..Default::default() };
    let mut bench = Bench::with(&[rule]).await;
    let author = Author::new(1);
    let note = |n: u64| {
        author.verified(1_700_000_000 + n, 1, &[], &format!("{n} {}", "long ".repeat(400)))
    };
    bench.write((0..2_000).map(note).collect()).await;
    let size = |bench: &Bench| vacuum::file_size(bench.sql()).unwrap();
    let full = size(&bench);
    // Below the minimum of free bytes, the file keeps its size.
    bench.round().await;
    assert_eq!(size(&bench).pages, full.pages);
    bench.maintenance.as_mut().unwrap().least_free = 100_000;
    bench.round().await;
    let shrunk = size(&bench);
    assert!(shrunk.pages < full.pages / 3, "{} of {}", shrunk.pages, full.pages);
    assert!(shrunk.free <= shrunk.used() / 2, "{} of {}", shrunk.free, shrunk.pages);
    // Another round keeps the remaining free pages for new events.
    bench.round().await;
    assert_eq!(size(&bench).pages, shrunk.pages);
    bench.write(vec![note(5_000)]).await;
    assert_eq!(bench.held().await.len(), 201);
    bench.store.close().await;
    let file = Connection::open(bench.dir.path().join("gateway.db")).unwrap();
    let sound: String = file.query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
    assert_eq!(sound, "ok");
    let bytes = std::fs::metadata(bench.dir.path().join("gateway.db")).unwrap().len();
    assert!(bytes < full.pages / 2, "{bytes} of {}", full.pages);
}

/// A file of an older version that cannot shrink while in use is rewritten once. It can shrink afterwards.
#[test]
fn a_file_that_cannot_shrink_is_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let file = Connection::open(dir.path().join("old.db")).unwrap();
    let free = 70 << 20;
    file.execute_batch("CREATE TABLE t (bytes BLOB); PRAGMA journal_mode = WAL").unwrap();
    file.execute("INSERT INTO t VALUES (zeroblob(?1))", [free]).unwrap();
    file.execute_batch("DELETE FROM t; INSERT INTO t VALUES ('kept')").unwrap();
    shrink_at_start(&file).unwrap();
    assert!(vacuum::file_size(&file).unwrap().pages < 1 << 20);
    let mode: i64 = file.query_row("PRAGMA auto_vacuum", [], |row| row.get(0)).unwrap();
    assert_eq!(mode, 2);
    let kept: String = file.query_row("SELECT bytes FROM t", [], |row| row.get(0)).unwrap();
    assert_eq!(kept, "kept");
}

#[tokio::test]
async fn expired_events_are_removed_and_deletions_stay_in_effect() {
    let kinds = vec![1, kinds::DELETION];
    let rule = RetentionConfig { kinds, max_age_s: 10 * 3_600, ..Default::default() };
    let mut bench = Bench::with(&[rule]).await;
    let author = Author::new(1);
    let expiring = |in_s: u64| {
        let at = (unix_now() + in_s).to_string();
        author.verified(unix_now(), 1, &[&["expiration", &at]], "")
    };
    let later = expiring(3_600);
    let note = author.verified(unix_now(), 1, &[], "deleted later");
    let deletion = Author::new(1).verified(
        unix_now() - 20 * 3_600,
        kinds::DELETION,
        &[&["e", &note.id.to_string()]],
        "",
    );
    bench.write(vec![later.clone(), note.clone(), deletion]).await;
    bench.round().await;
    // The request is old and is removed, but the event that it deleted stays away.
    assert_eq!(bench.rows("events"), 1);
    assert_eq!(bench.presence(&note, &[]).await, Presence::Tombstoned(Tombstone::Deleted));
    bench.write(vec![expiring(1)]).await;
    assert_eq!(bench.rows("events"), 2);
    let started = Instant::now();
    while bench.rows("events") > 1 {
        assert!(started.elapsed() < Duration::from_secs(30), "the expired event was not removed");
        tokio::time::sleep(Duration::from_millis(100)).await;
        bench.round().await;
    }
    assert_eq!(bench.held().await, [(*later).clone()]);
    bench.store.close().await;
}

#[tokio::test]
async fn log_entries_of_removed_events_are_deleted() {
    let rule = RetentionConfig { max_age_s: 10 * 3_600, ..Default::default() };
    let mut bench = Bench::with(&[rule]).await;
    bench.write_to(vec![hours_old(1, 1, 11), hours_old(1, 1, 2)], &["a", "b"]).await;
    assert_eq!(bench.rows("joins"), 2);
    bench.round().await;
    assert_eq!((bench.rows("joins"), bench.rows("memberships")), (1, 2));
    bench.store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_event_stays_in_the_write_ahead_log() {
    let bench = Bench::with(&[]).await;
    bench.write(vec![hours_old(1, 1, 1)]).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(std::fs::metadata(bench.dir.path().join("gateway.db-wal")).unwrap().len() > 0);
    bench.store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_write_ahead_log_shrinks_after_a_long_read() {
    let bench = Bench::with(&[]).await;
    let wal = bench.dir.path().join("gateway.db-wal");
    let text = "x".repeat(20_000);
    let mut at = 0;
    let mut notes = |count: u64| -> Vec<VerifiedEvent> {
        at += count;
        let author = Author::new(1);
        (at - count..at).map(|at| author.verified(at, 1, &[], &text)).collect()
    };
    // 60 MB in total, with longer pauses on slower machines.
    for _ in 0..10 {
        let started_at = Instant::now();
        bench.write(notes(300)).await;
        tokio::time::sleep(started_at.elapsed().max(Duration::from_millis(120))).await;
    }
    let size = || std::fs::metadata(&wal).unwrap().len();
    assert!(size() < 40 << 20, "{}", size());

    // A reader keeps its snapshot open: writing continues, and the log is truncated afterwards.
    let reader = open::reader(&bench.dir.path().join("gateway.db")).unwrap();
    let snapshot = reader.unchecked_transaction().unwrap();
    let count = |connection: &Connection| -> i64 {
        connection.query_row("SELECT count(*) FROM events", [], |row| row.get(0)).unwrap()
    };
    assert_eq!(count(&snapshot), 3_000);
    for _ in 0..5 {
        bench.write(notes(300)).await;
    }
    assert_eq!(count(&snapshot), 3_000);
    drop(snapshot);
    let started = Instant::now();
    while size() > 0 {
        assert!(started.elapsed() < Duration::from_secs(15), "{}", size());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(count(&reader), 4_500);
    bench.store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_write_ahead_log_stays_small_during_continuous_queries() {
    let bench = Bench::with(&[]).await;
    let wal = bench.dir.path().join("gateway.db-wal");
    let text = "x".repeat(20_000);
    let notes = |batch: u64| -> Vec<VerifiedEvent> {
        let author = Author::new(1);
        let times = batch * 300..(batch + 1) * 300;
        times.map(|at| author.verified(at, 1, &[&["t", "x"]], &text)).collect()
    };
    bench.write(notes(0)).await;
    // The thread for long queries always has a pending one.
    let asking = |store: Arc<Store>| async move {
        let filter = Filter::parse(r##"{"#t":["x"]}"##).unwrap();
        loop {
            store.count(vec![filter.clone(); 5], Scope::All, Arc::default()).await.unwrap();
        }
    };
    let mut queries = tokio::task::JoinSet::new();
    for _ in 0..8 {
        queries.spawn(asking(bench.store.clone()));
    }
    // 240 MB in total, with longer pauses on slower machines.
    let mut largest = 0;
    for batch in 1..=40 {
        let started_at = Instant::now();
        bench.write(notes(batch)).await;
        tokio::time::sleep(started_at.elapsed().max(Duration::from_millis(50))).await;
        largest = largest.max(std::fs::metadata(&wal).unwrap().len());
    }
    assert!(largest < 100 << 20, "{largest}");
    queries.shutdown().await;
    bench.store.close().await;
}

#[tokio::test]
async fn retention_keeps_up_with_a_flood() {
    let bench = Bench::with(&[]).await;
    let rule = RetentionConfig { max_events: 1_000, ..Default::default() };
    bench.store.start_maintenance(&[rule]).unwrap();
    let sig = "0".repeat(128);
    let by_new_author = |n: u64| {
        let hex = format!("{n:016x}").repeat(4);
        let json = serde_json::json!({
            "id": hex, "pubkey": hex, "created_at": n, "kind": 1059, "tags": [], "content": "", "sig": sig
        });
        VerifiedEvent::from_store(&json.to_string()).unwrap()
    };
    for batch in 0..16 {
        bench.write((batch * 4_000..(batch + 1) * 4_000).map(by_new_author).collect()).await;
        let (events, authors) = (bench.rows("events"), bench.rows("authors"));
        assert!(events < 25_000 && authors < 40_000, "{events} events, {authors} authors");
        assert!(bench.rows("removed_rows") < 45_000, "the search index keeps removed events");
    }
}

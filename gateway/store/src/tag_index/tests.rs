//! Compares the index with a plain set, through random commits, failures and restarts.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use nostr_gateway_protocol::hex;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IteratorRandom};
use rusqlite::Connection;
use serde_json::json;

use super::{keys::tag_key, progress::Progress, *};
use crate::database::{damage::Damage, open};

const VALUES: u32 = 12;

/// The stored events, by row.
type Model = BTreeMap<i64, Arc<Event>>;

/// A database with the two tables that the index reads, and its writer.
struct Bench {
    path: PathBuf,
    connection: Connection,
    tail: Arc<TagTail>,
    writer: TagWriter,
    stored: Model,
    head: i64,
    random: StdRng,
    _dir: tempfile::TempDir,
}

impl Bench {
    fn new(seed: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let mut connection = Connection::open(&path).unwrap();
        connection
            .execute_batch(
                "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; \
                 CREATE TABLE events (row INTEGER PRIMARY KEY, json TEXT); \
                 CREATE TABLE tags (key, created_at, event, PRIMARY KEY (key, created_at, event)) WITHOUT ROWID; \
                 CREATE TABLE state (name TEXT PRIMARY KEY, value); \
                 INSERT INTO state VALUES ('head', 0)",
            )
            .unwrap();
        fill_if_missing(&mut connection).unwrap();
        let tail = Arc::<TagTail>::default();
        let writer = TagWriter::load(&connection, tail.clone(), &Damage::default()).unwrap();
        let random = StdRng::seed_from_u64(seed);
        Self { path, connection, tail, writer, stored: Model::new(), head: 0, random, _dir: dir }
    }

    fn restart(&mut self) {
        self.tail = Arc::default();
        let loaded = TagWriter::load(&self.connection, self.tail.clone(), &Damage::default());
        self.writer = loaded.unwrap();
    }

    /// Stores events with these values of the tag `t`, removes some at random, and leaves the transaction open.
    fn begin(&mut self, events: &[Vec<String>], removals: usize) -> (Model, i64) {
        self.try_to_begin(events, removals).unwrap()
    }

    fn try_to_begin(
        &mut self,
        events: &[Vec<String>],
        removals: usize,
    ) -> rusqlite::Result<(Model, i64)> {
        self.connection.execute_batch("BEGIN").unwrap();
        let (mut stored, mut head, mut removed) = (self.stored.clone(), self.head, Vec::new());
        for values in events {
            // A sequence number without an event is the entry into a further topic.
            head += self.random.random_range(1..=2);
            let tags = Vec::from_iter(values.iter().map(|value| ["t", value]));
            let text = json!({
                "id": hex::encode(&[0; 32]), "pubkey": hex::encode(&[0; 32]), "sig": hex::encode(&[0; 64]),
                "created_at": self.random.random_range(0..40), "kind": 1, "tags": tags, "content": "",
            });
            let text = text.to_string();
            let event = Event::parse(&text).unwrap();
            self.connection.execute("INSERT INTO events VALUES (?1, ?2)", (head, &text)).unwrap();
            self.writer.add(&event, head, text.len());
            stored.insert(head, Arc::new(event));
        }
        for _ in 0..removals {
            // The newest ones, because they are in the tail.
            let Some(row) = stored.keys().rev().take(30).copied().choose(&mut self.random) else {
                break;
            };
            remove(&self.connection, &stored.remove(&row).unwrap(), row).unwrap();
            self.connection.execute("DELETE FROM events WHERE row = ?1", [row]).unwrap();
            removed.push(row.cast_unsigned());
        }
        open::set_head(&self.connection, head.cast_unsigned()).unwrap();
        self.writer.write(&self.connection, head.cast_unsigned(), &removed)?;
        Ok((stored, head))
    }

    fn commit(&mut self, after: (Model, i64)) {
        self.connection.execute_batch("COMMIT").unwrap();
        self.writer.committed();
        (self.stored, self.head) = after;
    }

    fn roll_back(&mut self) {
        self.connection.execute_batch("ROLLBACK").unwrap();
        self.writer.roll_back(self.head.cast_unsigned());
    }

    fn random_events(&mut self, count: usize) -> Vec<Vec<String>> {
        let mut event = |_| {
            let tags = 0..self.random.random_range(0..4);
            tags.map(|_| self.random.random_range(0..VALUES).to_string()).collect()
        };
        (0..count).map(&mut event).collect()
    }

    /// A reader whose snapshot is fixed.
    fn snapshot(&self) -> (Connection, Model) {
        let reader = open::reader(&self.path).unwrap();
        reader.execute_batch("BEGIN").unwrap();
        open::head(&reader).unwrap();
        (reader, self.stored.clone())
    }

    fn progress(&self) -> Progress {
        Progress::read(&self.connection).unwrap().unwrap()
    }

    fn count(&self, sql: &str) -> i64 {
        self.connection.query_row(sql, [], |row| row.get(0)).unwrap()
    }
}

/// Checks every way to read one value.
fn assert_equal(index: &TagIndex<'_>, model: &Model, random: &mut StdRng) {
    let value = random.random_range(0..VALUES).to_string();
    let key = tag_key(b't', &value);
    let mut expected = Vec::new();
    for (row, event) in model {
        let place = RowPosition { created_at: event.created_at.cast_signed(), row: *row };
        let is_tagged = event.tag_values("t").any(|found| found == value);
        if is_tagged {
            expected.push(place);
        }
        if random.random_ratio(1, 16) {
            assert_eq!(
                index.lookup().unwrap().contains(key, place).unwrap(),
                is_tagged,
                "{place:?}"
            );
        }
    }
    expected.sort_unstable_by(|a, b| b.cmp(a));
    assert_eq!(Vec::from_iter(index.events(key).map(Result::unwrap)), expected);

    let row = random.random_range(0..1_000);
    let before = RowPosition { created_at: random.random_range(0..50), row };
    let (since, max) = (random.random_range(0..30), random.random_range(1..20));
    expected.retain(|place| *place < before && place.created_at >= since);
    expected.truncate(max);
    assert_eq!(index.ranges().unwrap().page(key, before, since, max).unwrap(), expected);
}

#[test]
fn every_snapshot_finds_exactly_its_own_events() {
    for seed in 0..8 {
        let (mut bench, mut random) = (Bench::new(seed), StdRng::seed_from_u64(seed + 100));
        let (mut steps_with_tail, mut purges) = (0, 0);
        for _ in 0..30 {
            if random.random_ratio(1, 4) {
                bench.restart();
            }
            // One reader is in the middle of a query. The other uses the index only after the commits.
            let ((early, model), (late, _)) = (bench.snapshot(), bench.snapshot());
            let tail = bench.tail.clone();
            let begun = TagIndex::new(&early, &tail);
            assert_equal(&begun, &model, &mut random);
            for _ in 0..random.random_range(1..10) {
                let count = if random.random_ratio(1, 30) { 60 } else { random.random_range(0..4) };
                let events = bench.random_events(count);
                let after = bench.begin(&events, random.random_range(0..2));
                let (other, before) = bench.snapshot();
                assert_equal(&TagIndex::new(&other, &tail), &before, &mut random);
                if random.random_ratio(1, 5) {
                    bench.roll_back();
                } else {
                    bench.commit(after);
                }
                assert_equal(&TagIndex::new(&bench.connection, &tail), &bench.stored, &mut random);
                assert_equal(&begun, &model, &mut random);
                let Progress { complete, closed, next_key } = bench.progress();
                purges += usize::from(tail.get().unwrap().purged_at == bench.head);
                steps_with_tail += usize::from(complete < closed && next_key > 0);
            }
            assert_equal(&TagIndex::new(&late, &tail), &model, &mut random);
            // As in `retention --dry-run`, which runs in a process of its own.
            let no_tail = TagTail::default();
            assert_equal(&TagIndex::new(&bench.connection, &no_tail), &bench.stored, &mut random);
        }
        let orphans = "SELECT count(*) FROM tags WHERE event NOT IN (SELECT row FROM events)";
        assert_eq!(bench.count(orphans), 0, "seed {seed}");
        assert!(purges > 0, "seed {seed} has never purged the tail");
        assert!(steps_with_tail > 30, "seed {seed} has hardly used the tail: {steps_with_tail}");
    }
}

/// A gateway that restarts often must not begin its segment again each time.
#[test]
fn each_commit_writes_a_few_neighboring_rows_and_the_tail_stays_short() {
    const FIRST: usize = 2_000;
    let mut bench = Bench::new(1);
    let with_own_tags = |n: usize| vec![n.to_string()];
    let after = bench.begin(&Vec::from_iter((0..FIRST).map(with_own_tags)), 0);
    bench.commit(after);
    assert_eq!(bench.progress(), Progress::at(bench.head), "a large commit is written at once");

    let (mut rows, mut longest_tail) = (bench.count("SELECT count(*) FROM tags"), 0);
    for n in FIRST..FIRST + 1_000 {
        if n % 50 == 0 {
            bench.restart();
        }
        let after = bench.begin(&[with_own_tags(n)], 0);
        bench.commit(after);
        let before = std::mem::replace(&mut rows, bench.count("SELECT count(*) FROM tags"));
        assert!(rows - before <= 2, "commit {n} wrote {} rows", rows - before);
        let Progress { complete, next_key, .. } = bench.progress();
        let ahead =
            format!("SELECT count(*) FROM tags WHERE event > {complete} AND key >= {next_key}");
        assert_eq!(bench.count(&ahead), 0, "rows are written in the order of their keys");
        longest_tail = longest_tail.max(bench.head - complete);
    }
    // Two segments of about 300 events, with 1.5 sequence numbers for each.
    assert!((500..1_000).contains(&longest_tail), "{longest_tail}");
}

#[test]
fn damage_of_the_table_fails_one_commit_and_loses_no_entry() {
    let mut bench = Bench::new(1);
    let events = bench.random_events(10);
    let after = bench.begin(&events, 0);
    bench.commit(after);
    let root = bench.count("SELECT rootpage FROM sqlite_schema WHERE name = 'tags'");
    let page = bench.count("PRAGMA page_size");
    bench.connection = Connection::open_in_memory().unwrap();
    let mut bytes = std::fs::read(&bench.path).unwrap();
    bytes[usize::try_from((root - 1) * page).unwrap()] = 0xff;
    std::fs::write(&bench.path, bytes).unwrap();
    bench.connection = Connection::open(&bench.path).unwrap();
    let before = bench.progress();

    let events = vec![vec!["new".to_owned()]; 20];
    let failed = bench.try_to_begin(&events, 0).unwrap_err();
    assert!(crate::database::damage::is_corruption(&failed), "{failed}");
    bench.roll_back();
    let after = bench.begin(&events, 0);
    bench.commit(after);
    assert_eq!(bench.progress(), before);
    assert_eq!(bench.tail.get().unwrap().open.whole_keys(tag_key(b't', "new"), 1).len(), 20);
}

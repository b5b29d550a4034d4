//! Damaged databases: noticing, reading around, and repairing.

use std::{collections::HashMap, fs, ops::ControlFlow};

use rand::{Rng, RngExt, SeedableRng, rngs::StdRng};
use tempfile::TempDir;

use super::*;
use crate::{
    data_dir::DataDir,
    repair::{RepairError, Repaired, repair},
};
use nostr_gateway_pipeline::problems::ProblemSource;

const PAGE: usize = crate::database::sqlite::PAGE_SIZE;
/// The audiences of isolated events, and of those for their parties.
const NARROWEST: [i64; 2] = [-2, -3];

/// A database with public and private events, and with free pages that hold deleted ones.
struct Sample {
    dir: TempDir,
    bytes: Vec<u8>,
    audiences: HashMap<[u8; 32], i64>,
    /// The pages with events, and how many each has.
    leaves: Vec<(u32, u32)>,
    roots: HashMap<String, u32>,
}

fn pairs<A, B, C>(database: &Path, sql: &str) -> C
where
    A: rusqlite::types::FromSql,
    B: rusqlite::types::FromSql,
    C: FromIterator<(A, B)>,
{
    let connection = Connection::open(database).unwrap();
    let mut statement = connection.prepare(sql).unwrap();
    let rows = statement.query_map([], |row| Ok((row.get::<_, A>(0)?, row.get::<_, B>(1)?)));
    rows.unwrap().map(Result::unwrap).collect()
}

fn audiences(dir: &TempDir) -> HashMap<[u8; 32], i64> {
    pairs(&dir.path().join("gateway.db"), "SELECT id, audience FROM events")
}

fn with_database(bytes: &[u8]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("gateway.db"), bytes).unwrap();
    dir
}

async fn try_to_repair(dir: &TempDir) -> Result<Repaired, RepairError> {
    repair(&DataDir::open(dir.path()).unwrap(), |_, _| {}).await
}

impl Sample {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (store, author) = (open(&dir).await, Author::new(1));
        // A few need overflow pages.
        let text = |n: u64| "word ".repeat(if n.is_multiple_of(100) { 2_000 } else { 150 });
        let notes = Vec::from_iter((1..=500).map(|n| author.verified(n, 1, &[], &text(n))));
        for note in &notes[..10] {
            write_as(&store, note, &["den"], true).await;
        }
        write_all(&store, notes[10..].to_vec(), &["town"]).await;
        let ids = Vec::from_iter(notes[100..200].iter().map(|note| note.id.to_string()));
        let tags = Vec::from_iter(ids.iter().map(|id| ["e", id.as_str()]));
        let tags = Vec::from_iter(tags.iter().map(|tag| &tag[..]));
        write(&store, &author.verified(600, kinds::DELETION, &tags, ""), &["town"]).await;
        store.close().await;
        let path = dir.path().join("gateway.db");
        let leaves = "SELECT pageno, ncell FROM dbstat WHERE name = 'events' AND pagetype = 'leaf'";
        Self {
            audiences: audiences(&dir),
            leaves: pairs(&path, leaves),
            roots: pairs(&path, "SELECT name, rootpage FROM sqlite_schema"),
            bytes: fs::read(&path).unwrap(),
            dir,
        }
    }

    fn pages(&self) -> u32 {
        u32::try_from(self.bytes.len() / PAGE).unwrap()
    }

    fn overwritten(&self, pages: &[u32]) -> Vec<u8> {
        let (mut bytes, mut random) = (self.bytes.clone(), StdRng::seed_from_u64(1));
        for page in pages {
            random.fill_bytes(&mut bytes[(*page as usize - 1) * PAGE..][..PAGE]);
        }
        bytes
    }

    /// Repairs a damaged copy, and checks what holds after any repair.
    async fn repaired(&self, damaged: &[u8]) -> (TempDir, Repaired) {
        let dir = with_database(damaged);
        fs::write(dir.path().join("secrets.age"), "stays").unwrap();
        let repaired = try_to_repair(&dir).await.unwrap();
        assert!(fs::read(repaired.before.join("gateway.db")).unwrap() == damaged);
        assert!(dir.path().join("secrets.age").exists());
        for (id, audience) in audiences(&dir) {
            let before = self.audiences.get(&id);
            assert!(
                NARROWEST.contains(&audience) || before == Some(&audience),
                "{before:?} to {audience}"
            );
        }
        assert!(crate::database::damage::check(dir.path()).await.unwrap());
        let store = open(&dir).await;
        let log = store.log_after(0, 1_000).await.unwrap();
        assert_eq!(log.len() as u64, repaired.events);
        store.close().await;
        (dir, repaired)
    }
}

#[tokio::test]
async fn repair_recovers_the_events_on_intact_pages() {
    let sample = Sample::new().await;
    let (pages, stored) = (sample.pages(), sample.audiences.len() as u64);
    let mut cases = vec![vec![], vec![1], vec![sample.roots["events"], sample.roots["topics"]]];
    for seed in 0..3 {
        let mut random = StdRng::seed_from_u64(seed);
        let hit = (0..pages.div_ceil(100)).map(|_| random.random_range(1..=pages));
        cases.push(hit.collect());
    }
    let mut cases = Vec::from_iter(cases.into_iter().map(|lost| (sample.overwritten(&lost), lost)));
    let kept = pages - pages / 10;
    cases.push((sample.bytes[..kept as usize * PAGE].to_vec(), (kept + 1..=pages).collect()));
    for (n, (damaged, lost)) in cases.into_iter().enumerate() {
        let (dir, repaired) = sample.repaired(&damaged).await;
        let intact = sample.leaves.iter().filter(|(page, _)| !lost.contains(page));
        let intact: u64 = intact.map(|(_, events)| u64::from(*events)).sum();
        assert!(repaired.events * 100 >= intact * 95, "{lost:?}: {repaired:?} of {intact}");
        assert!(repaired.lost_events.is_none_or(|lost| lost == stored - repaired.events));
        // These hold no event, and nothing that the file does not have twice.
        if n < 3 {
            assert!(audiences(&dir) == sample.audiences, "{lost:?}: {repaired:?}");
            let store = open(&dir).await;
            let in_town = query(&store, &["{}"], Scope::Topic(topic("town"))).await.0;
            assert_eq!(in_town.len() as u64, stored - 10, "{lost:?}");
            store.close().await;
        }
    }
}

#[tokio::test]
async fn repair_makes_nothing_public_that_was_deleted_or_private() {
    let sample = Sample::new().await;
    let root = |name: &str| sample.roots[name];
    // Without the header and the pointer map, free pages look like others.
    let mut no_free_list = vec![1, root("events"), root("deleted_ids"), root("gone")];
    no_free_list.extend((2..=sample.pages()).step_by(PAGE / 5 + 1));
    let (_dir, repaired) = sample.repaired(&sample.overwritten(&no_free_list)).await;
    assert_eq!(repaired.made_private, repaired.events);
    assert!(repaired.events >= sample.audiences.len() as u64);

    let no_names = [root("topics"), root("sqlite_autoindex_topics_1")];
    let (_dir, repaired) = sample.repaired(&sample.overwritten(&no_names)).await;
    assert_eq!((repaired.made_private, repaired.lost_events), (10, Some(0)));

    let (_dir, repaired) = sample.repaired(&sample.overwritten(&[root("private_topics")])).await;
    assert_eq!(repaired.made_private, 10);
    assert_eq!(repaired.lost_private_topics, ["den"]);
    assert_eq!(repaired.damaged_tables, ["private_topics"]);
}

#[tokio::test]
async fn repair_reads_the_write_ahead_log_and_migrates_an_earlier_schema() {
    let old = tempfile::tempdir().unwrap();
    let path = old.path().join("gateway.db");
    crate::database::open::migrate_to(&path, 14).await.unwrap();
    let connection = Connection::open(&path).unwrap();
    connection.execute("INSERT INTO owners VALUES (zeroblob(32), 1)", []).unwrap();
    let dir = with_database(&fs::read(&path).unwrap());
    fs::copy(old.path().join("gateway.db-wal"), dir.path().join("gateway.db-wal")).unwrap();
    let repaired = try_to_repair(&dir).await.unwrap();
    assert!(repaired.damaged_tables.is_empty(), "{repaired:?}");
    assert!(repaired.before.join("gateway.db-wal").exists());
    let owners: Vec<([u8; 32], bool)> =
        pairs(&dir.path().join("gateway.db"), "SELECT pubkey, added FROM owners");
    assert_eq!(owners, [([0; 32], true)]);
}

#[tokio::test]
async fn repair_finds_the_page_size_without_the_header() {
    let sample = Sample::new().await;
    assert_eq!(sample.bytes[16..18], 2_048_u16.to_be_bytes());
    for size in [2_048_u16, 4_096] {
        let dir = with_database(&sample.bytes);
        let path = dir.path().join("gateway.db");
        let rewrite = format!("PRAGMA journal_mode = DELETE; PRAGMA page_size = {size}; VACUUM");
        Connection::open(&path).unwrap().execute_batch(&rewrite).unwrap();
        open(&dir).await.close().await;
        let mut bytes = fs::read(&path).unwrap();
        assert_eq!(bytes[16..18], size.to_be_bytes());
        bytes[..4_096].fill(0xa5);
        let (_, repaired) = sample.repaired(&bytes).await;
        assert_eq!(repaired.events, sample.audiences.len() as u64, "{size}");
    }
}

#[tokio::test]
async fn an_interrupted_repair_leaves_the_old_database_in_place() {
    let dir = with_database(&[0xa5; 2 * PAGE]);
    let locked = DataDir::open(dir.path()).unwrap();
    let failed = repair(&locked, |_, _| panic!("interrupted")).await.unwrap_err();
    assert!(failed.to_string().starts_with("nothing was changed"), "{failed}");
    assert!(fs::read(dir.path().join("gateway.db")).unwrap() == [0xa5; 2 * PAGE]);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "the database and the lock");
}

#[tokio::test]
async fn damage_is_reported_skipped_in_the_log_and_never_backed_up() {
    let sample = Sample::new().await;
    let (page, lost) = sample.leaves[20];
    let dir = with_database(&sample.overwritten(&[page]));
    assert!(crate::database::damage::check(dir.path()).await.unwrap_err().is_damage());
    let store = open(&dir).await;
    assert!(try_to_query(&store, &["{}"], Scope::All).await.unwrap_err().is_damage());
    assert!(store.outage().unwrap().to_string().contains("nostr-gateway repair"));

    let (until, mut after, mut read, mut unreadable) = (*store.head().borrow(), 0, 0, 0);
    while after < until {
        let part = store.readable_log(after, until, 50).await.unwrap();
        (after, read) = (part.end, read + part.entries.len());
        unreadable += part.unreadable;
    }
    assert_eq!(read, sample.audiences.len() - lost as usize);
    assert!(unreadable >= u64::from(lost));

    let (file, others) = (dir.path().join("backup"), || Ok((Vec::new(), ())));
    let written =
        backup::write(dir.path(), &file, others, |_, _| ControlFlow::Continue(())).map(drop);
    assert!(matches!(written, Err(backup::BackupError::DamagedSource(_))), "{written:?}");
    assert!(!file.exists());
    store.close().await;
}

/// Reads the whole log as an export does, and returns the number of missed events.
async fn missed(store: &Store, name: Option<&str>) -> u64 {
    let (name, until) = (name.map(topic), *store.head().borrow());
    let (mut read, mut after) = (crate::SeqSet::default(), 0);
    while after < until {
        let part = store.readable_log(after, until, 50).await.unwrap();
        after = part.end;
        for entry in &part.entries {
            if name.as_ref().map_or(entry.is_first(), |name| entry.topic.as_ref() == Some(name)) {
                read.insert(entry.seq);
            }
        }
    }
    store.count_missed(name, read, until).await.unwrap()
}

#[tokio::test]
async fn events_that_are_lost_without_an_error_count_as_missed() {
    let sample = Sample::new().await;
    let start = |leaf: usize| (sample.leaves[leaf].0 as usize - 1) * PAGE;
    let (at, cells) = (start(20), u64::from(sample.leaves[20].1));
    let [mut fewer_cells, mut misplaced, mut changed] = [(); 3].map(|()| sample.bytes.clone());
    // The lower byte of the number of cells.
    fewer_cells[at + 4] -= 1;
    misplaced.copy_within(start(5)..start(5) + PAGE, at);
    // The last cell of the page is in use, unlike the space between cells.
    let word = changed[at..at + PAGE].windows(5).rposition(|text| text == b"word ").unwrap();
    changed[at + word] = b'c';
    let cases = [(sample.bytes.clone(), 0), (fewer_cells, 1), (misplaced, cells), (changed, 1)];
    for (n, (bytes, lost)) in cases.into_iter().enumerate() {
        let dir = with_database(&bytes);
        let store = open(&dir).await;
        assert_eq!(missed(&store, None).await, lost, "{n}");
        assert_eq!(missed(&store, Some("town")).await, lost, "{n}");
        assert_eq!(store.outage().is_some(), lost > 0, "{n}");
        store.close().await;
    }
}

#[tokio::test]
async fn a_lost_log_entry_for_a_topic_is_missed_until_it_is_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    write(&store, &Author::new(1).verified(1, 1, &[], ""), &["town", "cats"]).await;
    assert_eq!((missed(&store, Some("town")).await, missed(&store, Some("cats")).await), (0, 0));
    store.close().await;
    let database = Connection::open(dir.path().join("gateway.db")).unwrap();
    assert_eq!(database.execute("DELETE FROM joins", []).unwrap(), 1);
    drop(database);
    for lost in [1, 0] {
        let store = open(&dir).await;
        assert_eq!(missed(&store, Some("town")).await + missed(&store, Some("cats")).await, lost);
        store.close().await;
        if lost > 0 {
            try_to_repair(&dir).await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_changed_event_is_never_backed_up() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    write(&store, &Author::new(1).verified(1, 1, &[], "word"), &["town"]).await;
    store.close().await;
    let database = Connection::open(dir.path().join("gateway.db")).unwrap();
    database.execute("UPDATE events SET json = replace(json, 'word', 'ward')", []).unwrap();
    let (file, others) = (dir.path().join("backup"), || Ok((Vec::new(), ())));
    let written =
        backup::write(dir.path(), &file, others, |_, _| ControlFlow::Continue(())).map(drop);
    assert!(matches!(written, Err(backup::BackupError::DamagedSource(_))), "{written:?}");
}

#[tokio::test]
async fn repair_doubts_an_impossible_audience() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    write_as(&store, &Author::new(1).verified(1, 1, &[], ""), &["den"], true).await;
    store.close().await;
    let database = Connection::open(dir.path().join("gateway.db")).unwrap();
    // One bit away from -1.
    database.execute("UPDATE events SET audience = 127", []).unwrap();
    drop(database);
    assert_eq!(try_to_repair(&dir).await.unwrap().made_private, 1);
}

#[tokio::test]
async fn an_emptied_or_cut_off_database_is_not_opened() {
    let sample = Sample::new().await;
    let (dir, config) = (sample.dir.path(), StorageConfig::default());
    // Shows that the store was in use, whether or not the indexer had started.
    fs::write(dir.join("search.db"), "an index").unwrap();
    for length in [sample.bytes.len() / 2, 0] {
        crate::database::sqlite::remove(crate::database::sqlite::files(&dir.join("gateway.db")))
            .unwrap();
        fs::write(dir.join("gateway.db"), &sample.bytes[..length]).unwrap();
        let refused = Store::open(dir, &config, StoreSetup::default(), Arc::default())
            .await
            .map(drop)
            .unwrap_err();
        assert!(refused.to_string().contains("nostr-gateway repair"), "{length}: {refused}");
    }
    assert_eq!(try_to_repair(&sample.dir).await.unwrap().lost_events, None);
    open(&sample.dir).await.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_in_a_small_table_does_not_fail_the_events_of_its_group() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    // Blocks the writer, so that the next two commands form one group.
    let (gate, blocked) = crossbeam_channel::bounded::<()>(0);
    let block = move |_| while blocked.recv().is_ok() {};
    store.writes.send(WriteCommand::flush(Box::new(block))).unwrap();
    gate.send(()).unwrap();

    let (done, written) = tokio::sync::oneshot::channel();
    let note = Author::new(1).verified(1, 1, &[], "");
    let placement = Placement::new(Audience::Public, Vec::new());
    let done = Box::new(move |result| drop(done.send(result)));
    store.write(Write::direct(note, placement, client(), done)).unwrap();
    let corrupt = rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_CORRUPT);
    let change =
        store.tables.change(move |_, _| Err(rusqlite::Error::SqliteFailure(corrupt, None)));
    let (changed, ()) = tokio::join!(biased; change, async { drop(gate) });

    assert!(changed.unwrap_err().is_damage());
    assert_eq!(written.await.unwrap(), Ok(WriteOutcome::New(1)));
    store.close().await;
}

#[tokio::test]
async fn backup_restore_and_repair_verify_files() {
    use sha2::{Digest, Sha256};
    let [dir, restored, refused] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    open(&dir).await.close().await;
    let sql = |path: &Path, sql: &str| Connection::open(path).unwrap().execute_batch(sql).unwrap();
    let (folder, large) = (dir.path().join("files"), vec![7_u8; 2_500_000]);
    fs::create_dir(&folder).unwrap();
    let [sound, damaged, unlisted] = [&large[..], &large[..9], &large[..0]].map(|content| {
        let name = nostr_gateway_protocol::hex::encode(&Sha256::digest(content));
        fs::write(folder.join(&name), content).unwrap();
        name
    });
    fs::write(folder.join(&damaged), "other").unwrap();
    let rows = format!(
        "INSERT INTO file_topics (hash, topic) VALUES (x'{sound}', 'a'), (x'{damaged}', 'a')"
    );
    sql(&dir.path().join("gateway.db"), &rows);

    let (file, go_on) = (dir.path().join("backup"), |_: u64, _: u64| ControlFlow::Continue(()));
    let (draft, ()) = backup::write(dir.path(), &file, || Ok((Vec::new(), ())), go_on).unwrap();
    let copied = draft.publish(&file).unwrap();
    assert_eq!(copied.damaged_files, [damaged.as_str()]);
    assert_eq!(backup::unpack(&file, restored.path(), go_on).unwrap().1, 2);
    assert!(fs::read(restored.path().join("files").join(sound)).unwrap() == large);
    assert!(fs::metadata(restored.path().join("gateway.db")).unwrap().len() < 2_000_000);
    sql(&file, "DELETE FROM backup_chunks WHERE number = 1");
    let error = backup::unpack(&file, refused.path(), go_on).unwrap_err().to_string();
    assert!(error.contains("does not match its hash"), "{error}");

    let Repaired { topic_files, before, .. } = try_to_repair(&dir).await.unwrap();
    assert_eq!(topic_files, 1);
    assert!([damaged, unlisted].iter().all(|name| before.join("files").join(name).exists()));
}

//! Tests of search through the store's public interface, on real files.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::problems::ProblemSource;
use nostr_gateway_pipeline::{
    Audience, EventReader, EventWriter, LogEntry, Placement, Reach, Scope, StoreError, Write,
    metrics::Metrics,
};
use nostr_gateway_protocol::{Event, Filter, VerifiedEvent, test_events::Author};
use nostr_gateway_sys::tasks;

use super::*;
use crate::{
    StorageConfig, Store, StoreSetup,
    events::event_rows::RowPosition,
    memory::MemoryIndex,
    query,
    tests::{client, try_to_query, write_all},
};

async fn open_with(dir: &Path, config: StorageConfig) -> Arc<Store> {
    Arc::new(
        Store::open(dir, &config, StoreSetup::default(), Arc::new(Metrics::default()))
            .await
            .unwrap(),
    )
}

async fn open(dir: &tempfile::TempDir) -> Arc<Store> {
    open_with(dir.path(), StorageConfig::default()).await
}

/// Commits the events and waits for all of them.
async fn write(store: &Arc<Store>, events: &[VerifiedEvent]) {
    write_all(store, events.to_vec(), &[]).await;
}

/// Waits until everything committed is indexed.
async fn indexed(store: &Store) {
    let head = *store.head().borrow();
    let started = Instant::now();
    while store.indexed() < Some(head) {
        assert!(started.elapsed() < Duration::from_secs(60), "{:?} of {head}", store.indexed());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn scan(store: &Store, filter: &str) -> Result<Vec<Event>, StoreError> {
    Ok(try_to_query(store, &[filter], Scope::All).await?.0)
}

/// The contents of the matching events, best first.
async fn find(store: &Store, search: &str) -> Vec<String> {
    let filter = serde_json::json!({ "search": search }).to_string();
    scan(store, &filter).await.unwrap().into_iter().map(|event| event.content).collect()
}

async fn find_sorted(store: &Store, search: &str) -> Vec<String> {
    let mut found = find(store, search).await;
    found.sort();
    found
}

#[tokio::test]
async fn words_phrases_exclusions_and_prefixes() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    let texts = [
        "The quick brown fox",
        "the brown, quick fox",
        "Über die Grüße der Füchse",
        "日本語の狐",
        "see https://foxes.example/den?x=1 now",
        "AND OR NOT",
    ];
    let events: Vec<_> =
        texts.iter().zip(1..).map(|(text, at)| author.verified(at, 1, &[], text)).collect();
    write(&store, &events).await;
    write(&store, &[author.verified(9, 7, &[], "fox reaction")]).await;
    indexed(&store).await;
    assert_eq!(store.memory.search.get().unwrap().lag().now(), (0, Duration::ZERO));

    let [quick_brown, brown_quick, german, japanese, link, operators] = texts;
    let cases: [(&str, &[&str]); 21] = [
        ("fox", &[quick_brown, brown_quick]),
        ("QUICK fox", &[quick_brown, brown_quick]),
        (r#""quick brown""#, &[quick_brown]),
        (r#"fox -"quick brown""#, &[brown_quick]),
        ("fox -quick", &[]),
        ("fo*", &[]),
        ("fox*", &[quick_brown, brown_quick, link]),
        ("fox language:en domain:x.example", &[quick_brown, brown_quick]),
        ("uber gruße", &[german]),
        ("GRÜSSE", &[german]),
        ("Fuchse", &[german]),
        ("狐", &[japanese]),
        ("日本", &[japanese]),
        ("本日", &[]),
        ("https://foxes.example/den", &[link]),
        ("den", &[link]),
        ("x", &[]),
        ("AND", &[operators]),
        ("not OR and", &[operators]),
        (r#"") OR words MATCH "fox"#, &[]),
        ("🦊", &[]),
    ];
    for (search, expected) in cases {
        let mut expected: Vec<_> = expected.iter().map(|text| (*text).to_owned()).collect();
        expected.sort();
        assert_eq!(find_sorted(&store, search).await, expected, "{search}");
    }
    // A search with only extensions is no condition.
    assert_eq!(find(&store, "language:en").await.len(), texts.len() + 1);
    store.close().await;
}

#[tokio::test]
async fn words_of_other_scripts_are_found() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let cases = [
        ("วันนี้อากาศดีมาก", "อากาศ"),
        ("내일 서울에서 만나요", "서울"),
        ("여기서 울었다", "여기"),
        ("Καλημέρα σε όλους", "καλημερα"),
        ("שָׁלוֹם", "שלום"),
        ("काम", "काम"),
        ("कम", "कम"),
    ];
    let author = Author::new(1);
    let events: Vec<_> =
        cases.iter().zip(1..).map(|((text, _), at)| author.verified(at, 1, &[], text)).collect();
    write(&store, &events).await;
    indexed(&store).await;
    for (text, word) in cases {
        assert_eq!(find(&store, word).await, [text], "{word}");
    }
    store.close().await;
}

#[tokio::test]
async fn the_newest_matches_are_ranked() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    let filler = "and many other words that dilute it ".repeat(5);
    let texts = [
        format!("gateway {filler}"),
        "gateway gateway".to_owned(),
        format!("{filler} a gateway, that is a gateway"),
        filler.clone(),
    ];
    let events: Vec<_> =
        texts.iter().zip(1..).map(|(text, at)| author.verified(at, 1, &[], text)).collect();
    write(&store, &events).await;
    indexed(&store).await;
    let ranked = [texts[1].clone(), texts[2].clone(), texts[0].clone()];
    assert_eq!(find(&store, "gateway").await, ranked);
    let found = scan(&store, r#"{"search":"gateway","limit":2}"#).await.unwrap();
    assert_eq!(Vec::from_iter(found.into_iter().map(|event| event.content)), ranked[..2]);
    let found = scan(&store, r#"{"search":"gateway","limit":1}"#).await.unwrap();
    assert_eq!(found[0].content, texts[2]);
    // The other conditions also apply, and events that they exclude do not count for the limit.
    let found = scan(&store, r#"{"search":"gateway","until":1,"limit":1}"#).await.unwrap();
    assert_eq!(found[0].content, texts[0]);
    assert!(scan(&store, r#"{"search":"gateway","kinds":[0]}"#).await.unwrap().is_empty());
    // For equal ranks, the newest comes first.
    let equal: Vec<_> =
        (10..13).map(|at| author.verified(at, 1, &[&["n", &at.to_string()]], "same")).collect();
    write(&store, &equal).await;
    indexed(&store).await;
    let found = scan(&store, r#"{"search":"same"}"#).await.unwrap();
    assert_eq!(found.iter().map(|e| e.created_at).collect::<Vec<_>>(), [12, 11, 10]);
    store.close().await;
}

#[tokio::test]
async fn a_selective_filter_finds_events_after_many_matches() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let (rare, common) = (Author::new(1), Author::new(2));
    write(&store, &[rare.verified(1, 1, &[], "hello from afar")]).await;
    let many: Vec<_> =
        (0..4_500).map(|n| common.verified(2 + n, 1, &[], &format!("hello {n}"))).collect();
    write(&store, &many).await;
    indexed(&store).await;
    let filter = serde_json::json!({"search": "hello", "authors": [rare.pubkey()], "limit": 5});
    let found = scan(&store, &filter.to_string()).await.unwrap();
    assert_eq!(found.len(), 1);
    let all = scan(&store, r#"{"search":"hello"}"#).await.unwrap();
    assert_eq!(all.len(), 4_501);
    store.close().await;
}

/// Number of rows in the index, independent of the database.
fn rows_in_index(dir: &tempfile::TempDir) -> i64 {
    let index = index::reader(&path(dir.path())).unwrap();
    index.query_row("SELECT count(*) FROM part_0_docsize", [], |row| row.get(0)).unwrap()
}

#[tokio::test]
async fn removed_events_are_not_found_and_leave_the_index() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    let note = author.verified(1, 1, &[], "unwise words");
    let kept = author.verified(2, 1, &[], "wise words");
    let profile = author.verified(3, 0, &[], r#"{"name":"unwise"}"#);
    write(&store, &[note.clone(), kept, profile]).await;
    indexed(&store).await;
    assert_eq!((find(&store, "unwise").await.len(), rows_in_index(&dir)), (2, 3));
    let deletion = author.verified(4, 5, &[&["e", &note.id.to_string()]], "unwise");
    let replacement = author.verified(5, 0, &[], r#"{"name":"sage"}"#);
    write(&store, &[deletion, replacement]).await;
    assert!(find(&store, "unwise").await.is_empty(), "at once");
    indexed(&store).await;
    assert_eq!(find(&store, "sage").await.len(), 1);
    let started = Instant::now();
    while rows_in_index(&dir) != 2 {
        assert!(started.elapsed() < Duration::from_secs(60), "{}", rows_in_index(&dir));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    store.close().await;
    let database = Connection::open(dir.path().join("gateway.db")).unwrap();
    let left: i64 =
        database.query_row("SELECT count(*) FROM removed_rows", [], |row| row.get(0)).unwrap();
    assert_eq!(left, 0);
}

#[tokio::test]
async fn the_index_survives_a_restart_and_is_rebuilt_if_missing_or_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let author = Author::new(1);
    let events: Vec<_> =
        (0..2_000).map(|n| author.verified(n, 1, &[], &format!("word{n} common"))).collect();
    let store = open(&dir).await;
    write(&store, &events).await;
    indexed(&store).await;
    store.close().await;
    let cursor = |dir: &tempfile::TempDir| -> i64 {
        let index = index::reader(&path(dir.path())).unwrap();
        index.query_row("SELECT value FROM state WHERE name = 'cursor'", [], |r| r.get(0)).unwrap()
    };
    assert_eq!(cursor(&dir), 2_000);

    type Harm = fn(&Path);
    let harms: [(&str, Harm); 4] = [
        ("nothing", |_| {}),
        ("deleted", |path| std::fs::remove_file(path).unwrap()),
        ("not a database", |path| std::fs::write(path, "x".repeat(10_000)).unwrap()),
        ("of another database", |path| {
            let index = Connection::open(path).unwrap();
            index.execute("UPDATE state SET value = 7 WHERE name = 'instance'", []).unwrap();
        }),
    ];
    for (what, harm) in harms {
        harm(&path(dir.path()));
        let store = open(&dir).await;
        indexed(&store).await;
        assert_eq!(find(&store, "word7").await, ["word7 common"], "{what}");
        assert_eq!(rows_in_index(&dir), 2_000, "{what}");
        store.close().await;
    }
}

#[tokio::test]
async fn damage_at_run_time_is_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let author = Author::new(1);
    let note = |n: u64| author.verified(n, 1, &[], &format!("word{n} common"));
    let store = open(&dir).await;
    write(&store, &(0..500).map(note).collect::<Vec<_>>()).await;
    indexed(&store).await;
    // Row 10 of the data table is the structure record of FTS5.
    let index = Connection::open(path(dir.path())).unwrap();
    index
        .execute("UPDATE part_0_data SET block = x'00000001FF7FFF7F00' WHERE id = 10", [])
        .unwrap();
    drop(index);
    write(&store, &[note(500)]).await;
    let started = Instant::now();
    while find_or_nothing(&store, "word500").await.is_empty() {
        assert!(started.elapsed() < Duration::from_secs(30), "the index was not rebuilt");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(find(&store, "word7").await, ["word7 common"]);
    store.close().await;
}

#[tokio::test]
async fn a_search_that_finds_damage_has_the_index_rebuilt() {
    let dir = tempfile::tempdir().unwrap();
    let author = Author::new(1);
    let note = |n: u64| author.verified(n, 1, &[], &format!("word{n} common"));
    let store = open(&dir).await;
    write(&store, &(0..500).map(note).collect::<Vec<_>>()).await;
    indexed(&store).await;
    // Only searches read the leaves of the index.
    let index = Connection::open(path(dir.path())).unwrap();
    index.busy_timeout(Duration::from_secs(30)).unwrap();
    index.execute("DELETE FROM part_0_data WHERE id > 10", []).unwrap();
    drop(index);
    let started = Instant::now();
    while find_or_nothing(&store, "word7").await.is_empty() {
        assert!(started.elapsed() < Duration::from_secs(30), "the index was not rebuilt");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(store.outage(), None, "the database is sound");
    store.close().await;
}

async fn find_or_nothing(store: &Store, search: &str) -> Vec<Event> {
    let filter = serde_json::json!({ "search": search }).to_string();
    scan(store, &filter).await.inspect_err(|error| println!("{error}")).unwrap_or_default()
}

#[tokio::test]
async fn disabling_search_deletes_the_index_and_enabling_rebuilds_it() {
    let dir = tempfile::tempdir().unwrap();
    let author = Author::new(1);
    let [first, second, third] =
        [1, 2, 3].map(|at| author.verified(at, 1, &[], &format!("note {at}")));
    let store = open(&dir).await;
    write(&store, std::slice::from_ref(&first)).await;
    indexed(&store).await;
    assert!(store.can_search());
    store.close().await;

    let off = StorageConfig { search: false, ..StorageConfig::default() };
    let store = open_with(dir.path(), off).await;
    assert!(!store.can_search());
    assert!(!path(dir.path()).exists());
    let deletion = author.verified(4, 5, &[&["e", &first.id.to_string()]], "");
    write(&store, &[second, deletion]).await;
    assert!(scan(&store, r#"{"search":"note"}"#).await.unwrap().is_empty());
    assert_eq!(scan(&store, r#"{"search":"language:en"}"#).await.unwrap().len(), 2);
    store.close().await;

    let store = open(&dir).await;
    write(&store, &[third]).await;
    indexed(&store).await;
    assert_eq!(find_sorted(&store, "note").await, ["note 2", "note 3"]);
    assert_eq!(rows_in_index(&dir), 2);
    store.close().await;
}

/// The writer is always busy, and each event replaces another, so there is always something to remove from
/// the index. The index must keep up nevertheless.
#[tokio::test(flavor = "multi_thread")]
async fn the_index_keeps_up_while_a_busy_writer_replaces_events() {
    const ADDRESSES: u64 = 15_000;
    const EVENTS: u64 = 3 * ADDRESSES;
    // The signature is not checked here.
    let event = |n: u64| {
        let (address, version) = (n % ADDRESSES, 1 + n / ADDRESSES);
        let json = serde_json::json!({
            "id": format!("{n:016x}{}", "0".repeat(48)), "pubkey": "ab".repeat(32),
            "created_at": version, "kind": 30_023, "tags": [["d", address.to_string()]],
            "content": format!("word{version}"), "sig": "0".repeat(128),
        });
        VerifiedEvent::from_store(&json.to_string()).unwrap()
    };
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let search = store.memory.search.get().unwrap();
    // The writer gets no pause in which the index could catch up.
    for n in (0_u64..).take_while(|_| search.cursor() < EVENTS) {
        let behind = store.recent_log.newest().saturating_sub(search.cursor());
        assert!(behind < EVENTS, "the index is {behind} entries behind");
        assert_eq!(store.outage(), None);
        let placement = Placement::new(Audience::Public, Vec::new());
        let write = Write::direct(event(n), placement, client(), Box::new(|_| ()));
        // Blocks while the writer's queue is full, which is the usual state here.
        store.write(Write { in_flight: 4_096, ..write }).unwrap();
    }
    indexed(&store).await;
    store.close().await;
}

/// A client may search before the indexing thread has created the file.
#[test]
fn a_search_right_after_the_start_waits_for_the_index() {
    let dir = tempfile::tempdir().unwrap();
    let path = path(dir.path());
    let search = Search::new(path.clone());
    let follower = {
        let search = search.clone();
        tasks::thread("late", move || {
            std::thread::sleep(Duration::from_millis(50));
            drop(index::Index::open(&path, 1, 0).unwrap());
            search.0.generation.fetch_add(1, Ordering::AcqRel);
        })
        .unwrap()
    };
    let words = search::Search::parse("anything").unwrap();
    assert_eq!(search.reader(&words, None).unwrap().parts(), []);
    follower.join().unwrap();
}

/// Old events arrive late, so the parts of the index overlap in time.
#[test]
fn each_part_yields_its_matches_by_time() {
    const BORDER: i64 = 1 << layout::PART_BITS;
    let at = |created_at, row| RowPosition { created_at, row };
    let first = [at(7, BORDER - 1), at(7, BORDER - 3), at(2, BORDER - 2)];
    let second = [at(9, BORDER + 2), at(7, BORDER), at(0, BORDER + 1)];

    let dir = tempfile::tempdir().unwrap();
    let mut index = index::Index::open(&path(dir.path()), 1, 0).unwrap();
    let mut entries = Vec::from_iter(first.iter().chain(&second).map(|place| LogEntry {
        seq: place.row as u64,
        event: Author::new(1).verified(place.created_at as u64, 1, &[], "word").shared().clone(),
        topic: None,
        reach: Reach::first(Audience::Public),
        origin: "client".into(),
    }));
    entries.sort_by_key(|entry| entry.seq);
    index.add(&entries, BORDER as u64 + 2, false).unwrap();

    let search = Search::new(path(dir.path()));
    search.0.generation.fetch_add(1, Ordering::AcqRel);
    let reader = search.reader(&search::Search::parse("word").unwrap(), None).unwrap();
    assert_eq!(reader.parts(), [(0, 7), (1, 9)]);
    let end = at(i64::MAX, i64::MAX);
    for (part, before, since, expected) in [
        (0, end, 0, &first[..]),
        (1, end, 0, &second),
        (0, at(7, i64::MAX), 7, &first[..2]),
        (1, at(7, i64::MAX), 1, &second[1..2]),
        (0, first[0], 0, &first[1..]),
        (1, second[1], 0, &second[2..]),
        (1, end, i64::MAX, &[]),
    ] {
        assert_eq!(reader.page(part, before, since, 9).unwrap(), expected, "{before:?} {since}");
    }

    index.remove(&[first[0].row, second[1].row]).unwrap();
    assert_eq!(reader.page(0, end, 0, 9).unwrap(), first[1..]);
    assert_eq!(reader.page(1, end, 0, 9).unwrap(), [second[0], second[2]]);
}

#[tokio::test]
async fn a_count_is_approximate_while_the_index_is_built() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    write(&store, &[Author::new(1).verified(1, 1, &[], "word")]).await;
    indexed(&store).await;
    store.close().await;

    // Its thread has ended, so nothing else changes the lag.
    let search = Search::new(path(dir.path()));
    search.0.generation.fetch_add(1, Ordering::AcqRel);
    let memory = MemoryIndex::default();
    memory.search.set(search.clone()).unwrap();
    let database = crate::database::open::reader(&dir.path().join("gateway.db")).unwrap();
    let count = |filter: &str| {
        let filters = [Filter::parse(filter).unwrap()];
        let viewer = Default::default();
        let counted = query::count(&database, &memory, &filters, &Scope::All, &viewer, || false);
        counted.map(|counted| (counted.count, counted.approximate)).unwrap()
    };

    assert_eq!(count(r#"{"search":"word"}"#), (1, false));
    search.lag().reached(1, 1 + indexer::FAR);
    assert_eq!(count(r#"{"search":"word"}"#), (1, true));
    assert_eq!(count("{}"), (1, false));
}

#[tokio::test]
async fn a_page_that_is_too_large_for_memory_is_ranked_too() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let text = |times| format!("{}{}", "word ".repeat(times), "fill ".repeat(20_000));
    let events = Vec::from_iter(
        (1..=20).map(|at| Author::new(1).verified(at, 1, &[], &text(21 - at as usize))),
    );
    write(&store, &events).await;
    indexed(&store).await;

    let found = scan(&store, r#"{"search":"word"}"#).await.unwrap();
    assert_eq!(Vec::from_iter(found.iter().map(|event| event.created_at)), Vec::from_iter(1..=20));
    store.close().await;
}

//! Tests of the store through its public interface, on real files.

mod by_id;
mod damage;
mod deletion_targets;
mod deliveries;
mod durable;
mod event_cache;
mod fairness;
mod full_disk;
mod gone;
mod hidden;
mod hidden_ids;
mod log_pages;
mod plugins;
mod replicas;
mod sending;
mod tags;
mod topic_log;
mod totals;
mod updates;
mod versions;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use nostr_gateway_pipeline::{
    Count, EventReader, EventWriter, IdSet, Origin, Placement, Presence, Previous, Reach, Related,
    Removal, Role, Scan, ScanItem, Scope, Span, Tombstone, TopicIds, Viewer, Write, WriteOutcome,
    refetch::retry::Discard,
};
use nostr_gateway_protocol::{
    Event, EventId, VerifiedEvent, kinds, kinds::TopicPart, test_events::Author,
};
use tokio::sync::oneshot;

use super::*;

pub(crate) async fn open(dir: &tempfile::TempDir) -> Arc<Store> {
    open_with_private(dir, PrivateTopics::default()).await
}

async fn open_with_private(dir: &tempfile::TempDir, private: PrivateTopics) -> Arc<Store> {
    let (config, setup) = (StorageConfig::default(), StoreSetup { private, ..Default::default() });
    Arc::new(Store::open(dir.path(), &config, setup, Arc::default()).await.unwrap())
}

fn topic(name: &str) -> TopicName {
    TopicName::new(name).unwrap()
}

pub(crate) fn client() -> Origin {
    Origin::Client { connection: 1, address: [127, 0, 0, 1].into(), viewer: Arc::default() }
}

async fn write(store: &Arc<Store>, event: &VerifiedEvent, topics: &[&str]) -> WriteOutcome {
    write_as(store, event, topics, false).await
}

async fn write_as(
    store: &Arc<Store>,
    event: &VerifiedEvent,
    topics: &[&str],
    private: bool,
) -> WriteOutcome {
    write_from(store, event, topics, private, client()).await
}

pub(crate) async fn write_from(
    store: &Arc<Store>,
    event: &VerifiedEvent,
    topics: &[&str],
    private: bool,
    origin: Origin,
) -> WriteOutcome {
    try_to_write(store, event, topics, private, origin).await.unwrap()
}

async fn try_to_write(
    store: &Arc<Store>,
    event: &VerifiedEvent,
    topics: &[&str],
    private: bool,
    origin: Origin,
) -> Result<WriteOutcome, StoreError> {
    let audience = match (private, topics) {
        _ if kinds::is_for_parties_only(event.kind) => Audience::Parties,
        (false, _) => Audience::Public,
        (true, []) => Audience::Parties,
        (true, _) => Audience::Private,
    };
    let (done, outcome) = oneshot::channel();
    let placement = Placement::new(audience, topics.iter().map(|name| topic(name)).collect());
    let done = Box::new(move |result: Result<WriteOutcome, StoreError>| drop(done.send(result)));
    let vanish = event.kind == kinds::VANISH;
    let write = Write { vanish, ..Write::direct(event.clone(), placement, origin, done) };
    let store = store.clone();
    tasks::blocking(move || store.write(write)).await.unwrap().unwrap();
    outcome.await.unwrap()
}

/// Queues public events without waiting in between, and returns their outcomes.
pub(crate) async fn write_all(
    store: &Arc<Store>,
    events: Vec<VerifiedEvent>,
    topics: &[&str],
) -> Vec<WriteOutcome> {
    let (store, topics) = (store.clone(), Vec::from_iter(topics.iter().map(|name| topic(name))));
    let outcomes = tasks::blocking(move || {
        let write = |event: VerifiedEvent| {
            let (done, outcome) = oneshot::channel();
            let done =
                Box::new(move |result: Result<WriteOutcome, StoreError>| drop(done.send(result)));
            let vanish = event.kind == kinds::VANISH;
            let placement = Placement::new(Audience::Public, topics.clone());
            let write = Write::direct(event, placement, client(), done);
            store.write(Write { vanish, in_flight: 0, ..write }).unwrap();
            outcome
        };
        events.into_iter().map(write).collect::<Vec<_>>()
    });
    let mut written = Vec::new();
    for outcome in outcomes.await.unwrap() {
        written.push(outcome.await.unwrap().unwrap());
    }
    written
}

async fn related(store: &Arc<Store>, event: &VerifiedEvent) -> Related {
    let (store, event) = (store.clone(), event.clone());
    tasks::blocking(move || store.related(&event, &client())).await.unwrap().unwrap()
}

async fn topics_affected(store: &Arc<Store>, event: &VerifiedEvent) -> Vec<TopicName> {
    related(store, event).await.affected.into_iter().flat_map(|version| version.topics).collect()
}

/// A local program, or a client on another machine.
fn viewer(keys: &[u8], trusted: bool, private: &PrivateTopics) -> Viewer {
    let keys = keys.iter().map(|key| Author::new(*key).pubkey()).collect();
    Viewer::new(if trusted { Role::Program } else { Role::Remote }, keys, private)
}

pub(crate) async fn query(store: &Store, filters: &[&str], scope: Scope) -> (Vec<Event>, Seq) {
    try_to_query(store, filters, scope).await.unwrap()
}

pub(crate) async fn try_to_query(
    store: &Store,
    filters: &[&str],
    scope: Scope,
) -> Result<(Vec<Event>, Seq), StoreError> {
    let filters = filters.iter().map(|filter| Filter::parse(filter).unwrap()).collect();
    let mut scan = store.scan(filters, scope, Arc::default());
    let mut events = Vec::new();
    loop {
        match scan.next().await.unwrap() {
            ScanItem::Events(texts) => {
                events.extend(texts.iter().map(|json| Event::parse(json).unwrap()));
            }
            ScanItem::End { at, .. } => return Ok((events, at)),
            ScanItem::Failed(error) => return Err(error),
        }
    }
}

#[tokio::test]
async fn the_newest_version_wins_and_ties_go_to_the_lowest_id() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    let mut tied = [author.verified(20, 0, &[], "a"), author.verified(20, 0, &[], "b")];
    tied.sort_by_key(|event| event.id);
    let [low, high] = tied;
    let (old, new) = (author.verified(10, 0, &[], "old"), author.verified(30, 0, &[], "new"));

    assert!(matches!(write(&store, &old, &["x"]).await, WriteOutcome::New(_)));
    assert!(matches!(write(&store, &high, &["y"]).await, WriteOutcome::New(_)));
    assert_eq!(write(&store, &old, &[]).await, WriteOutcome::Superseded);
    assert!(matches!(write(&store, &low, &["y"]).await, WriteOutcome::New(_)));
    assert_eq!(write(&store, &high, &[]).await, WriteOutcome::Superseded);
    assert_eq!(query(&store, &["{}"], Scope::All).await.0, [(*low).clone()]);
    assert!(query(&store, &["{}"], Scope::Topic(topic("x"))).await.0.is_empty());
    assert_eq!(topics_affected(&store, &new).await, [topic("y")]);
    assert!(matches!(write(&store, &new, &["y", "z"]).await, WriteOutcome::New(_)));
    assert_eq!(related(&store, &old).await.newer[0].topics, [topic("y"), topic("z")]);
    assert_eq!(query(&store, &["{}"], Scope::Topic(topic("y"))).await.0, [(*new).clone()]);
    let other = Author::new(2).verified(40, 0, &[], "");
    assert!(topics_affected(&store, &other).await.is_empty());

    // Addressable events: one per `d` tag; a missing tag counts as an empty one.
    let address = |at, d: &[&[&str]]| author.verified(at, 30_000, d, "");
    for event in [address(1, &[]), address(2, &[&["d"]]), address(3, &[&["d", ""]])] {
        assert!(matches!(write(&store, &event, &[]).await, WriteOutcome::New(_)));
    }
    assert!(matches!(write(&store, &address(1, &[&["d", "a"]]), &[]).await, WriteOutcome::New(_)));
    let (found, _) = query(&store, &[r#"{"kinds":[30000]}"#], Scope::All).await;
    assert_eq!(found.iter().map(|event| event.created_at).collect::<Vec<_>>(), [3, 1]);
    store.close().await;
}

#[tokio::test]
async fn each_further_topic_has_its_own_log_entry() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let event = Author::new(1).verified(1, 1, &[], "");
    let WriteOutcome::New(first) = write(&store, &event, &["a", "b"]).await else { panic!() };
    assert_eq!(write(&store, &event, &["b"]).await, WriteOutcome::Duplicate);
    let WriteOutcome::AddedToTopic(third) = write(&store, &event, &["c"]).await else { panic!() };
    assert_eq!(third, first + 2);
    for entries in [store.recent_log_after(0).unwrap(), store.log_after(0, 10).await.unwrap()] {
        let seen: Vec<_> = entries
            .iter()
            .map(|entry| {
                (entry.seq, entry.topic.clone().unwrap(), entry.is_first(), &*entry.origin)
            })
            .collect();
        let expected = [
            (first, topic("a"), true, "client"),
            (first + 1, topic("b"), false, "client"),
            (third, topic("c"), false, "client"),
        ];
        assert_eq!(seen, expected);
    }
    let ids = vec![event.id];
    assert_eq!(store.fetch(topic("c"), ids.clone()).await.unwrap(), [event.shared().clone()]);
    assert!(store.fetch(topic("d"), ids.clone()).await.unwrap().is_empty());
    assert!(store.missing(topic("a"), ids.clone()).await.unwrap().is_empty());
    assert_eq!(store.missing(topic("d"), ids.clone()).await.unwrap(), ids);
    let origins = store.origins(vec![EventId([0; 32]), event.id]).await.unwrap();
    let origins: Vec<_> = origins.iter().map(|(id, name)| (*id, &**name)).collect();
    assert_eq!(origins, [(event.id, "client")]);
    store.close().await;
}

#[tokio::test]
async fn sequence_numbers_are_never_reused() {
    let dir = tempfile::tempdir().unwrap();
    let author = Author::new(1);
    let mut last = 0;
    for at in 1..4 {
        let store = open(&dir).await;
        assert_eq!(store.stored_at_start(), u64::from(at > 1));
        assert_eq!(*store.head().borrow(), last);
        let WriteOutcome::New(seq) = write(&store, &author.verified(at, 0, &[], ""), &[]).await
        else {
            panic!()
        };
        assert!(seq > last);
        last = seq;
        // The entry of the replaced event is skipped.
        let entries = store.log_after(0, 10).await.unwrap();
        assert_eq!(entries.iter().map(|entry| entry.seq).collect::<Vec<_>>(), [seq]);
        store.close().await;
    }
}

#[tokio::test]
async fn expired_events_are_not_found() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    write(&store, &author.verified(1, 1, &[&["expiration", "2"]], "gone"), &[]).await;
    let huge = author.verified(1, 1, &[&["expiration", &u64::MAX.to_string()]], "stays");
    write(&store, &huge, &[]).await;
    assert_eq!(query(&store, &["{}"], Scope::All).await.0, [(*huge).clone()]);
    store.close().await;
}

#[tokio::test]
async fn a_scan_without_matches_stops_when_its_client_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    for n in 0..500 {
        write(&store, &author.verified(1, 1, &[&["t", "x"]], &n.to_string()), &["x"]).await;
    }
    let filter = Filter::parse(r##"{"#t":["x"],"kinds":[9999],"limit":1}"##).unwrap();
    for _ in 0..1_000 {
        drop(store.scan(vec![filter.clone(); 100], Scope::All, Arc::default()));
    }
    // If these scans ran to their end, they would read fifty million rows first.
    let next = query(&store, &[r#"{"limit":1}"#], Scope::All);
    let (found, _) = tokio::time::timeout(std::time::Duration::from_secs(5), next).await.unwrap();
    assert_eq!(found.len(), 1);
    store.close().await;
}

/// The schema of the first version.
const FIRST_VERSION: &str = include_str!("../../../../migrations/0001_events.sql");

/// A database of the first version, without events.
fn first_version(dir: &tempfile::TempDir) -> rusqlite::Connection {
    let old = rusqlite::Connection::open(dir.path().join("gateway.db")).unwrap();
    old.pragma_update(None, "journal_mode", "WAL").unwrap();
    old.execute_batch(FIRST_VERSION).unwrap();
    let migrations = crate::database::open::migrations();
    let first = migrations.iter().next().unwrap();
    old.execute_batch(
        "CREATE TABLE _sqlx_migrations (version BIGINT PRIMARY KEY, description TEXT NOT NULL, \
         installed_on TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP, success BOOLEAN NOT NULL, \
         checksum BLOB NOT NULL, execution_time BIGINT NOT NULL)",
    )
    .unwrap();
    let applied = "INSERT INTO _sqlx_migrations \
         (version, description, success, checksum, execution_time) VALUES (1, ?1, 1, ?2, 0)";
    old.execute(applied, (&*first.description, &*first.checksum)).unwrap();
    old
}

fn insert_old(old: &rusqlite::Connection, row: i64, event: &Event, identifier: Option<&str>) {
    old.execute(
        "INSERT INTO events VALUES (?1, ?2, ?3, ?4, ?5, ?6, NULL, ?7)",
        rusqlite::params![
            row,
            event.id.0,
            event.pubkey.0,
            event.created_at.cast_signed(),
            event.kind,
            identifier,
            &**event.json(),
        ],
    )
    .unwrap();
}

#[tokio::test]
async fn a_database_of_the_first_version_is_migrated() {
    let dir = tempfile::tempdir().unwrap();
    let author = Author::new(1);
    let tagged = author.verified(20, 1, &[&["t", "word"], &["p", &"ab".repeat(32)]], "a note");
    let profile = Author::new(2).verified(30, 0, &[], "a profile");
    {
        let old = first_version(&dir);
        old.execute_batch(
            "INSERT INTO topics VALUES (1, 'x'), (2, 'y'); \
             INSERT INTO origins VALUES (1, 'client'), (2, 'topic/y'); \
             INSERT INTO log VALUES (3, 3, 1, 1), (4, 3, 2, 2), (5, 5, NULL, 1), (9, 9, 1, 1); \
             DELETE FROM log WHERE seq = 9; \
             INSERT INTO memberships VALUES (1, 20, 3), (2, 20, 3);",
        )
        .unwrap();
        insert_old(&old, 3, &tagged, None);
        insert_old(&old, 5, &profile, Some(""));
    }
    for _ in 0..2 {
        let store = open(&dir).await;
        assert_eq!(store.stored_at_start(), 2);
        for (filter, expected) in [
            ("{}", vec![profile.id, tagged.id]),
            (r##"{"#t":["word"]}"##, vec![tagged.id]),
            (r#"{"kinds":[0]}"#, vec![profile.id]),
        ] {
            let (found, _) = query(&store, &[filter], Scope::All).await;
            assert_eq!(
                found.iter().map(|event| event.id).collect::<Vec<_>>(),
                expected,
                "{filter}"
            );
        }
        let (found, _) = query(&store, &["{}"], Scope::Topic(topic("y"))).await;
        assert_eq!(found, [(*tagged).clone()]);
        let log = store.log_after(0, 10).await.unwrap();
        let log: Vec<_> = log
            .iter()
            .map(|entry| (entry.seq, entry.topic.clone(), entry.is_first(), &*entry.origin))
            .collect();
        let (x, y) = (Some(topic("x")), Some(topic("y")));
        assert_eq!(
            log,
            [(3, x, true, "client"), (4, y, false, "topic/y"), (5, None, true, "client")]
        );
        store.close().await;
    }
    let store = open(&dir).await;
    // The stored version is found and replaced, and no sequence number is reused.
    let newer = Author::new(2).verified(31, 0, &[], "a newer profile");
    assert_eq!(write(&store, &newer, &[]).await, WriteOutcome::New(10));
    assert_eq!(write(&store, &profile, &[]).await, WriteOutcome::Superseded);
    assert_eq!(write(&store, &tagged, &["x"]).await, WriteOutcome::Duplicate);
    store.close().await;
}

#[tokio::test]
async fn deletions_block_older_versions_and_vanishing_is_permanent() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    let (first, second) = (author.verified(10, 0, &[], "1"), author.verified(20, 0, &[], "2"));
    write(&store, &first, &[]).await;
    write(&store, &second, &[]).await;
    let deletion = author.verified(25, 5, &[&["e", &second.id.to_string()]], "");
    assert!(matches!(write(&store, &deletion, &[]).await, WriteOutcome::New(_)));
    assert_eq!(write(&store, &first, &[]).await, WriteOutcome::Tombstoned(Tombstone::Deleted));
    let third = author.verified(30, 0, &[], "3");
    assert!(matches!(write(&store, &third, &[]).await, WriteOutcome::New(_)));

    // NIP-62: deleting a request to vanish has no effect, whether the deletion comes before or after it.
    let vanish = author.verified(40, 62, &[&["relay", "ALL_RELAYS"]], "");
    let undo = |at| author.verified(at, 5, &[&["e", &vanish.id.to_string()]], "");
    assert!(matches!(write(&store, &undo(39), &[]).await, WriteOutcome::New(_)));
    assert!(matches!(write(&store, &vanish, &[]).await, WriteOutcome::New(_)));
    assert!(matches!(write(&store, &undo(41), &[]).await, WriteOutcome::New(_)));
    let (found, _) = query(&store, &["{}"], Scope::All).await;
    assert_eq!(found.iter().map(|event| event.kind).collect::<Vec<_>>(), [5, 62]);
    assert_eq!(write(&store, &third, &[]).await, WriteOutcome::Tombstoned(Tombstone::Vanished));
    store.close().await;
}

/// The first version stored requests to delete and to vanish without applying them.
#[tokio::test]
async fn stored_requests_of_the_first_version_are_applied() {
    let dir = tempfile::tempdir().unwrap();
    let (author, leaving, other) = (Author::new(1), Author::new(2), Author::new(3));
    let note = author.verified(10, 1, &[], "deleted");
    let kept = author.verified(11, 1, &[], "kept");
    let profile = author.verified(12, 0, &[], "deleted by its address");
    let address = format!("0:{}:", author.pubkey());
    let deletion = author.verified(20, 5, &[&["e", &note.id.to_string()], &["a", &address]], "");
    let foreign = other.verified(20, 5, &[&["e", &kept.id.to_string()]], "");
    let (early, late) = (leaving.verified(10, 1, &[], "x"), leaving.verified(40, 1, &[], "y"));
    let vanish = leaving.verified(30, 62, &[&["relay", "ALL_RELAYS"]], "");
    let elsewhere = other.verified(30, 62, &[&["relay", "wss://relay.example"]], "");
    {
        let old = first_version(&dir);
        old.execute_batch("INSERT INTO origins VALUES (1, 'client')").unwrap();
        let all = [&deletion, &note, &kept, &foreign, &early, &vanish, &late, &elsewhere];
        for (row, event) in (1..).zip(all) {
            old.execute("INSERT INTO log VALUES (?1, ?1, NULL, 1)", [row]).unwrap();
            insert_old(&old, row, event, None);
        }
        old.execute("INSERT INTO log VALUES (20, 20, NULL, 1)", []).unwrap();
        insert_old(&old, 20, &profile, Some(""));
    }
    for _ in 0..2 {
        let store = open(&dir).await;
        let (found, _) = query(&store, &["{}"], Scope::All).await;
        let mut found: Vec<_> = found.iter().map(|event| event.id).collect();
        let mut expected =
            [&deletion, &kept, &foreign, &vanish, &late, &elsewhere].map(|event| event.id);
        found.sort();
        expected.sort();
        assert_eq!(found, expected);
        assert_eq!(write(&store, &note, &[]).await, WriteOutcome::Tombstoned(Tombstone::Deleted));
        assert_eq!(
            write(&store, &profile, &[]).await,
            WriteOutcome::Tombstoned(Tombstone::Deleted)
        );
        assert_eq!(write(&store, &early, &[]).await, WriteOutcome::Tombstoned(Tombstone::Vanished));
        store.close().await;
    }
}

/// A private event becomes visible to further readers step by step. The log shows this in the same way from
/// memory and from the database.
#[tokio::test]
async fn log_entries_have_the_right_audience() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    let all = || Reach::first(Audience::Public);
    let same = || Reach::after(Previous::Same, Audience::Public);
    let before = |names: &[&str]| match names {
        [] => Previous::None,
        _ => Previous::Private(names.iter().map(|name| topic(name)).collect()),
    };
    let readers = |but: &[&str]| Reach::after(before(but), Audience::Private);
    let everybody = |but: &[&str]| Reach::after(before(but), Audience::Public);
    let (secret, known, open_to_all) = (
        author.verified(1, 1, &[], "1"),
        author.verified(2, 1, &[], "2"),
        author.verified(3, 1, &[], "3"),
    );
    write_as(&store, &secret, &["a", "b"], true).await;
    write_as(&store, &open_to_all, &["town", "a"], false).await;
    write_as(&store, &known, &["b"], true).await;
    write_as(&store, &secret, &["c"], true).await;
    // Published on `/`, without a topic, and then in a public one.
    assert!(matches!(write_as(&store, &secret, &[], false).await, WriteOutcome::AddedToTopic(_)));
    assert_eq!(write_as(&store, &secret, &[], false).await, WriteOutcome::Duplicate);
    write_as(&store, &secret, &["town"], false).await;
    write_as(&store, &known, &["c", "town"], false).await;
    write_as(&store, &known, &["a"], true).await;

    let expected = [
        (&secret, Some("a"), readers(&[])),
        (&secret, Some("b"), readers(&["a"])),
        (&open_to_all, Some("town"), all()),
        (&open_to_all, Some("a"), same()),
        (&known, Some("b"), readers(&[])),
        (&secret, Some("c"), readers(&["a", "b"])),
        (&secret, None, everybody(&["a", "b", "c"])),
        (&secret, Some("town"), same()),
        (&known, Some("c"), everybody(&["b"])),
        (&known, Some("town"), same()),
        (&known, Some("a"), same()),
    ];
    let expected: Vec<_> = (1..)
        .zip(expected)
        .map(|(seq, (event, name, audience))| (seq, event.id, name.map(topic), audience))
        .collect();
    for entries in [store.recent_log_after(0).unwrap(), store.log_after(0, 100).await.unwrap()] {
        let seen: Vec<_> = entries
            .into_iter()
            .map(|entry| (entry.seq, entry.event.id, entry.topic, entry.reach))
            .collect();
        assert_eq!(seen, expected);
    }
    store.close().await;
}

#[tokio::test]
async fn affected_events_are_reported_as_public_or_private() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let (author, private) = (Author::new(1), Author::new(2));
    write_as(&store, &author.verified(1, 0, &[], ""), &["family"], false).await;
    let secret = private.verified(1, 0, &[], "");
    write_as(&store, &secret, &["family"], true).await;
    let of = |public| {
        let audience = if public { Audience::Public } else { Audience::Private };
        [Placement::new(audience, vec![topic("family")])]
    };
    let vanish = &[&["relay", "ALL_RELAYS"][..]];
    for (author, public) in [(&author, true), (&private, false)] {
        assert_eq!(related(&store, &author.verified(2, 0, &[], "")).await.affected, of(public));
        assert_eq!(related(&store, &author.verified(2, 62, vanish, "")).await.affected, of(public));
    }
    let deletion = private.verified(2, 5, &[&["e", &secret.id.to_string()]], "");
    assert_eq!(related(&store, &deletion).await.affected, of(false));
    write_as(&store, &secret, &[], false).await;
    assert_eq!(related(&store, &deletion).await.affected, of(true));
    assert_eq!(related(&store, &Author::new(3).verified(1, 0, &[], "")).await, Related::default());
    store.close().await;
}

#[tokio::test]
async fn removing_an_author_keeps_excepted_events() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    let notes: Vec<_> = (1..=4).map(|at| author.verified(at, 1, &[], "")).collect();
    for note in &notes {
        write(&store, note, &[]).await;
    }
    write(&store, &author.verified(0, 62, &[], ""), &[]).await;
    let mut keep = [notes[1].id, notes[3].id];
    keep.sort();
    let removal =
        Removal::Author { key: author.pubkey(), keep: keep.into(), keeps_requests_to_vanish: true };
    let removing = store.clone();
    let removed = tasks::blocking(move || removing.remove(removal)).await.unwrap().unwrap();
    assert_eq!(removed, 2);
    let (found, _) = query(&store, &["{}"], Scope::All).await;
    assert_eq!(found.iter().map(|event| event.created_at).collect::<Vec<_>>(), [4, 2, 0]);
    store.close().await;
}

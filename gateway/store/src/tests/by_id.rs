//! Lookups by id must give the same result from memory and from the database.

use std::{
    slice,
    time::{Duration, Instant},
};

use nostr_gateway_protocol::hex;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::*;

/// The topics of the events; the last one is private.
const TOPICS: [&str; 3] = ["a", "b", "private"];
/// Changes that may share a commit.
const BATCH: usize = 3;

type Done = crossbeam_channel::Sender<Result<(), StoreError>>;

/// Returns a callback that reports the commit of a change.
fn tells<T: 'static>(done: &Done) -> Box<dyn FnOnce(Result<T, StoreError>) + Send> {
    let done = done.clone();
    Box::new(move |result: Result<T, StoreError>| drop(done.send(result.map(drop))))
}

/// A store with random changes.
struct World {
    store: Store,
    /// Reads only the database, not the data in memory.
    file: Connection,
    random: StdRng,
    /// All events created so far, with the numbers of their authors.
    made: Vec<(u8, VerifiedEvent)>,
    _dir: tempfile::TempDir,
}

impl World {
    async fn new(seed: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config =
            StorageConfig { search: false, durability: Durability::Normal, ..Default::default() };
        let private = PrivateTopics::new([(topic(TOPICS[2]), [])]);
        let setup = StoreSetup { private, ..Default::default() };
        let store = Store::open(dir.path(), &config, setup, Arc::default()).await.unwrap();
        let file = crate::database::open::reader(&dir.path().join("gateway.db")).unwrap();
        let random = StdRng::seed_from_u64(seed);
        let mut world = Self { store, file, random, made: Vec::new(), _dir: dir };
        world.note();
        world
    }

    fn make(&mut self, author: u8, at: u64, kind: u16, tags: &[&[&str]]) -> VerifiedEvent {
        let event = Author::new(author).verified(at, kind, tags, &self.made.len().to_string());
        self.made.push((author, event.clone()));
        event
    }

    /// Creates a note or a new version of a profile.
    fn note(&mut self) -> VerifiedEvent {
        let kind = if self.random.random_bool(0.2) { 0 } else { 1 };
        let (author, at) = (self.random.random_range(1..=3), self.random.random_range(1..=20));
        self.make(author, at, kind, &[])
    }

    fn any(&mut self) -> (u8, VerifiedEvent) {
        self.made.choose(&mut self.random).unwrap().clone()
    }

    /// Returns an earlier event, perhaps with another signature.
    fn again(&mut self) -> VerifiedEvent {
        let (_, event) = self.any();
        if self.random.random_bool(0.5) {
            return event;
        }
        let signed_anew = event.json().replace(&hex::encode(&event.sig), &"ab".repeat(64));
        VerifiedEvent::from_store(&signed_anew).unwrap()
    }

    fn change(&mut self, done: &Done) -> WriteCommand {
        let (author, any) = self.any();
        let event = match self.random.random_range(0..100) {
            0..5 => return WriteCommand::Remove(Removal::Event(any.id), tells(done)),
            5..10 => return WriteCommand::Remove(Removal::Events(vec![any.id]), tells(done)),
            10..15 => {
                let row = crate::events::event_rows::row_of(&self.file, &any.id).unwrap();
                return WriteCommand::Evict(row.into_iter().collect(), tells(done));
            }
            15..20 => self.make(author, 21, kinds::DELETION, &[&["e", &any.id.to_string()]]),
            20 => self.make(author, 5, kinds::VANISH, &[&["relay", "ALL_RELAYS"]]),
            21..50 => self.again(),
            _ => self.note(),
        };
        let topics =
            Vec::from_iter(TOPICS.into_iter().filter(|_| self.random.random_bool(0.4)).map(topic));
        let is_private = self.random.random_bool(0.3);
        WriteCommand::Write(Box::new(Write {
            copy: None,
            placement: if is_private {
                Placement::private(topics)
            } else {
                Placement::new(Audience::Public, topics)
            },
            is_known: true,
            is_expired: false,
            is_approved: false,
            shares_files: false,
            hides: Vec::new(),
            passed: Vec::new(),
            deferred: None,
            account: None,
            vanish: event.kind == kinds::VANISH,
            in_flight: 2 * BATCH,
            origin: client(),
            done: tells(done),
            event,
        }))
    }

    fn live_on(&mut self) {
        let (done, outcomes) = crossbeam_channel::bounded(BATCH);
        for _ in 0..BATCH {
            let change = self.change(&done);
            self.store.writes.send(change).unwrap();
        }
        (0..BATCH).for_each(|_| outcomes.recv().unwrap().unwrap());
    }

    /// Compares the results from memory and from the database.
    async fn compare(&self, asked: &[VerifiedEvent]) {
        let ids: Vec<_> = asked.iter().map(|event| event.id).collect();
        for name in TOPICS.into_iter().chain(["nowhere"]) {
            let topic = topic(name);
            let found = self.store.fetch(topic.clone(), ids.clone()).await.unwrap();
            let is_private = name == TOPICS[2];
            let in_file = crate::query::fetch(&self.file, &topic, is_private, &ids).unwrap();
            let in_file: Vec<_> = in_file.into_iter().map(|(_, event)| event).collect();
            assert_eq!(found, in_file, "{name}");

            let mut missing = self.store.missing(topic.clone(), ids.clone()).await.unwrap();
            let mut in_file = crate::query::missing(&self.file, &topic, ids.clone()).unwrap();
            missing.sort_unstable();
            in_file.sort_unstable();
            assert_eq!(missing, in_file, "{name}");

            let topics = slice::from_ref(&topic);
            for event in asked {
                let memory = &self.store.memory;
                let in_file = crate::read::presence::presence(&self.file, memory, event, topics);
                let presence = self.store.presence(event, topics).unwrap();
                assert_eq!(presence, in_file.unwrap().0, "{event:?} in {name}");
            }
        }
    }
}

#[tokio::test]
async fn memory_and_database_give_the_same_results() {
    let mut world = World::new(1).await;
    let (mut in_memory, mut elsewhere) = (0, 0);
    for round in 0..200 {
        world.live_on();
        if round % 10 == 9 {
            world.store.recent_log.shrink();
        }
        let mut asked: Vec<_> = (0..10).map(|_| world.any().1).collect();
        // Never stored.
        asked.push(Author::new(9).verified(round, 1, &[], ""));
        world.compare(&asked).await;
        for event in &asked {
            if world.store.recent_log.read_guard().find(&event.id).is_some() {
                in_memory += 1;
            } else if crate::events::event_rows::row_of(&world.file, &event.id).unwrap().is_some() {
                elsewhere += 1;
            }
        }
    }
    assert!(
        in_memory > 100 && elsewhere > 0,
        "{in_memory} in memory, {elsewhere} only in the database"
    );
    world.store.close().await;
}

#[tokio::test]
async fn recent_events_are_found_without_a_reader_thread() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    let [note, secret, unknown] = [1, 2, 3].map(|at| author.verified(at, 1, &[], ""));
    let WriteOutcome::New(row) = write(&store, &note, &["a"]).await else { panic!() };
    write(&store, &note, &["b"]).await;
    write_as(&store, &secret, &["a"], true).await;
    // Until all stored ids are loaded, the filter reports every id as possibly stored.
    let started = Instant::now();
    while store.memory.ids.may_contain(crate::memory::bloom::prefix(&unknown.id.0)) {
        assert!(started.elapsed() < Duration::from_secs(60), "the ids were not loaded");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    store.readers.close().into_iter().for_each(|reader| reader.join().unwrap());

    for (name, ids) in
        [("a", vec![unknown.id, note.id, secret.id]), ("b", vec![unknown.id, note.id])]
    {
        let found = store.fetch(topic(name), ids.clone()).await.unwrap();
        assert_eq!(found, [note.shared().clone()]);
        assert_eq!(store.missing(topic(name), ids).await.unwrap(), [unknown.id]);
    }
    // The database may know of a topic slightly earlier than memory.
    store.missing(topic("b"), vec![secret.id]).await.expect_err("this needs a reader thread");
    store.recent_log.forget(&[row]);
    store.fetch(topic("a"), vec![note.id]).await.expect_err("this needs a reader thread");
    store.close().await;
}

/// Memory must never show an event that the commit has already removed.
#[tokio::test]
async fn memory_drops_events_before_the_database_does() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let file = crate::database::open::reader(&dir.path().join("gateway.db")).unwrap();
    for at in 0..50 {
        let event = Author::new(1).verified(at, 1, &[], "");
        write(&store, &event, &["a"]).await;
        assert!(store.recent_log.read_guard().find(&event.id).is_some());
        let (done, removed) = crossbeam_channel::bounded(1);
        store.writes.send(WriteCommand::Remove(Removal::Event(event.id), tells(&done))).unwrap();
        let is_held = || crate::events::event_rows::row_of(&file, &event.id).unwrap().is_some();
        while removed.is_empty() && is_held() {}
        assert!(store.recent_log.read_guard().find(&event.id).is_none());
        removed.recv().unwrap().unwrap();
    }
    store.close().await;
}

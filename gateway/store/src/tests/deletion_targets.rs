//! Topics and readers of deletion requests, depending on their targets.

use nostr_gateway_pipeline::{PeerId, placement::limit_of_deletion};

use super::*;

/// A store with events for every audience, by the first author.
struct World {
    store: Arc<Store>,
    dir: tempfile::TempDir,
    private: PrivateTopics,
    message: VerifiedEvent,
    wrap: VerifiedEvent,
    protected: VerifiedEvent,
    family: VerifiedEvent,
    both: VerifiedEvent,
    public: VerifiedEvent,
    local: VerifiedEvent,
}

const ALICE: u8 = 1;
const BOB: u8 = 2;
const EVE: u8 = 3;

fn private_topics() -> PrivateTopics {
    PrivateTopics::new([(topic("family"), []), (topic("friends"), [])])
}

impl World {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let private = private_topics();
        let store = open_with_private(&dir, private.clone()).await;
        let alice = Author::new(ALICE);
        let to_bob = Author::new(BOB).pubkey().to_string();
        let note = |text| alice.verified(10, 1, &[], text);
        let world = Self {
            message: alice.verified(10, 4, &[&["p", &to_bob]], "message"),
            wrap: Author::new(9).verified(10, 1_059, &[&["p", &to_bob]], "wrap"),
            protected: alice.verified(10, 1, &[&["-"]], "protected"),
            family: note("family"),
            both: note("both"),
            public: note("public"),
            local: note("local"),
            store,
            dir,
            private,
        };
        for (event, topics, private) in [
            (&world.message, &[][..], false),
            (&world.wrap, &[], false),
            (&world.protected, &[], false),
            (&world.family, &["family"], true),
            (&world.both, &["family", "friends"], true),
            (&world.public, &["town"], false),
            (&world.local, &[], false),
        ] {
            write_as(&world.store, event, topics, private).await;
        }
        world
    }

    /// If all targets are known: whether they limit the request's audience, and the topics that it follows.
    async fn place(&self, request: &VerifiedEvent) -> Option<(bool, Vec<String>)> {
        let Related { affected, has_unknown_target, .. } = related(&self.store, request).await;
        let limit = limit_of_deletion(request, &affected);
        let is_known = limit.as_ref().is_some_and(|limit| limit.topics.is_empty())
            || !has_unknown_target && !affected.is_empty();
        let is_limited = limit.is_some();
        let topics =
            limit.map_or(affected, |limit| vec![limit]).into_iter().flat_map(|one| one.topics);
        is_known.then(|| (is_limited, topics.map(|topic| topic.to_string()).collect()))
    }

    /// Whether these keys can read an event on `/`. `trusted` means a program on this machine.
    async fn reads(&self, keys: &[u8], trusted: bool, event: &VerifiedEvent) -> bool {
        let viewer = Arc::new(viewer(keys, trusted, &self.private));
        let filter = Filter { ids: Some(vec![event.id]), ..Filter::default() };
        let count = self.store.count(vec![filter.clone()], Scope::All, viewer.clone()).await;
        let mut scan = self.store.scan(vec![filter], Scope::All, viewer);
        let mut found = 0;
        while let ScanItem::Events(events) = scan.next().await.unwrap() {
            found += events.len();
        }
        assert_eq!(count.unwrap().count as usize, found);
        found > 0
    }
}

fn deletion(author: u8, at: u64, events: &[&VerifiedEvent]) -> VerifiedEvent {
    let ids: Vec<_> = events.iter().map(|event| event.id.to_string()).collect();
    let tags: Vec<[&str; 2]> = ids.iter().map(|id| ["e", id.as_str()]).collect();
    let tags: Vec<&[&str]> = tags.iter().map(<[_; 2]>::as_slice).collect();
    Author::new(author).verified(at, kinds::DELETION, &tags, "")
}

#[tokio::test]
async fn a_request_enters_only_topics_of_all_its_targets() {
    let world = World::new().await;
    let World { message, wrap, protected, family, both, public, local, .. } = &world;
    let unknown = Author::new(ALICE).verified(10, 1, &[], "unknown");
    let nowhere = Some((true, vec![]));
    let confined = |topics: &[&str]| Some((true, topics.iter().map(ToString::to_string).collect()));
    let open = |topics: &[&str]| Some((false, topics.iter().map(ToString::to_string).collect()));
    for (n, (author, targets, expected)) in [
        (ALICE, vec![message], nowhere.clone()),
        (ALICE, vec![protected], nowhere.clone()),
        (ALICE, vec![public, family, message], nowhere.clone()),
        (ALICE, vec![family], confined(&["family"])),
        (ALICE, vec![both], confined(&["family", "friends"])),
        (ALICE, vec![both, family, public, &unknown], None),
        (ALICE, vec![both, family, public], confined(&["family"])),
        (ALICE, vec![public], open(&["town"])),
        (ALICE, vec![public, local], open(&["town"])),
        (ALICE, vec![local], open(&[])),
        (ALICE, vec![public, &unknown], None),
        (ALICE, vec![], None),
        // The recipient deletes a gift wrap, and tries to delete a message.
        (BOB, vec![wrap], nowhere.clone()),
        (BOB, vec![message], nowhere.clone()),
        // Others must not learn what is stored by naming it.
        (EVE, vec![message], None),
        (EVE, vec![wrap], None),
        (EVE, vec![family], None),
        (EVE, vec![protected], None),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(world.place(&deletion(author, 20, &targets)).await, expected, "{n}");
    }
    let mixed = deletion(ALICE, 20, &[family, &unknown]);
    let limit = limit_of_deletion(&mixed, &related(&world.store, &mixed).await.affected);
    assert_eq!(limit, Some(Placement::private(vec![topic("family")])));

    // A `k` tag shows the kind of an unknown target.
    for (kind, expected) in [("4", nowhere.clone()), ("1059", nowhere), ("1", None)] {
        let tags: &[&[&str]] = &[&["e", &unknown.id.to_string()], &["k", kind]];
        let request = Author::new(ALICE).verified(20, kinds::DELETION, tags, "");
        assert_eq!(world.place(&request).await, expected, "{kind}");
    }
    world.store.close().await;
}

#[tokio::test]
async fn a_request_stays_confined_after_its_targets_are_deleted() {
    let world = World::new().await;
    let World { message, family, public, .. } = &world;
    let alice = Author::new(ALICE);
    let profile = |at| alice.verified(at, 0, &[], "");
    let article = alice.verified(10, 30_023, &[&["d", "secret"]], "");
    let replaced = profile(10);
    for event in [&replaced, &profile(11), &article] {
        write_as(&world.store, event, &["family"], true).await;
    }
    let address = format!("30023:{}:secret", alice.pubkey());
    let of_address = |at| alice.verified(at, kinds::DELETION, &[&["a", &address]], "");
    let nowhere = Some((true, vec![]));
    let in_family = Some((true, vec!["family".to_owned()]));
    for (request, again, first, second) in [
        (deletion(ALICE, 20, &[message]), deletion(ALICE, 21, &[message]), &nowhere, &nowhere),
        (deletion(ALICE, 20, &[family]), deletion(ALICE, 21, &[family]), &in_family, &in_family),
        (
            deletion(ALICE, 20, &[&replaced]),
            deletion(ALICE, 21, &[&replaced]),
            &in_family,
            &in_family,
        ),
        (of_address(20), of_address(21), &in_family, &nowhere),
        (
            deletion(ALICE, 20, &[public]),
            deletion(ALICE, 21, &[public]),
            &Some((false, vec!["town".to_owned()])),
            &Some((false, vec!["town".to_owned()])),
        ),
    ] {
        assert_eq!(world.place(&request).await, *first);
        let (confined, topics) = first.clone().unwrap();
        let topics: Vec<_> = topics.iter().map(String::as_str).collect();
        write_as(&world.store, &request, &topics, confined).await;
        // The same request, and another one for the same target.
        assert_eq!(world.place(&request).await, *first);
        assert_eq!(world.place(&again).await, *second);
    }
    // Requests by others reveal nothing to them.
    for target in [message, family] {
        assert_eq!(world.place(&deletion(EVE, 22, &[target])).await, None);
    }
    world.store.close().await;
}

#[tokio::test]
async fn a_request_is_visible_to_readers_of_all_its_targets() {
    let world = World::new().await;
    let World { message, wrap, family, public, .. } = &world;
    let other = Author::new(ALICE).verified(10, 4, &[], "to nobody else");
    write(&world.store, &other, &[]).await;
    let requests = [
        deletion(ALICE, 20, &[message]),
        deletion(BOB, 20, &[wrap]),
        deletion(ALICE, 20, &[family]),
        deletion(ALICE, 20, &[public]),
        // Bob could not read both targets.
        deletion(ALICE, 21, &[message, &other]),
    ];
    for request in &requests {
        // Simulates a pipeline that did not know the targets.
        write(&world.store, request, &["family", "town"]).await;
    }
    let readers = [
        (&[][..], false, [false, false, false, true, false]),
        (&[], true, [false, false, true, true, false]),
        (&[EVE], false, [false, false, false, true, false]),
        (&[ALICE], false, [true, false, true, true, true]),
        (&[BOB], false, [true, true, false, true, false]),
    ];
    for (keys, trusted, expected) in readers {
        for (request, expected) in requests.iter().zip(expected) {
            let reads = world.reads(keys, trusted, request).await;
            assert_eq!(reads, expected, "{keys:?} {trusted} {:?}", request.tags);
        }
        // The log shows the same, from memory and from the database.
        let viewer = viewer(keys, trusted, &world.private);
        for log in
            [world.store.recent_log_after(0).unwrap(), world.store.log_after(0, 99).await.unwrap()]
        {
            let shown = requests.each_ref().map(|request| {
                let mut entries = log.iter().filter(|entry| entry.event.id == request.id);
                entries.any(|entry| {
                    viewer.receives(&Scope::All, &entry.event, &entry.reach, entry.topic.as_slice())
                })
            });
            assert_eq!(shown, expected);
        }
    }
    // Neighbors in the public topic are offered only the public request.
    let always = Span { from: 0, until: u64::MAX };
    let offered =
        world.store.topic_ids(topic("town"), TopicPart::Requests, always, 99).await.unwrap();
    assert_eq!(offered.ids, [(20, requests[3].id)]);
    world.store.close().await;
}

#[tokio::test]
async fn a_request_stays_visible_when_many_keys_name_its_target() {
    let mut world = World::new().await;
    let request = deletion(ALICE, 20, &[&world.message]);
    write(&world.store, &request, &[]).await;
    world.store.close().await;
    let file = rusqlite::Connection::open(world.dir.path().join("gateway.db")).unwrap();
    for n in 0..150_u8 {
        let sql = "INSERT INTO deleted_ids (id, pubkey, deleted_at) VALUES (?1, ?2, 20)";
        let key = [&[0; 31][..], &[n]].concat();
        file.execute(sql, rusqlite::params![world.message.id.0, key]).unwrap();
    }
    drop(file);
    world.store = open(&world.dir).await;
    assert!(world.reads(&[BOB], false, &request).await);
    assert!(!world.reads(&[EVE], false, &request).await);
    world.store.close().await;
}

#[tokio::test]
async fn hidden_events_are_not_revealed() {
    let world = World::new().await;
    let World { message, family, public, .. } = &world;
    let request = deletion(ALICE, 20, &[message]);
    write(&world.store, &request, &[]).await;
    let hidden = async |keys: &[u8], trusted, event: &VerifiedEvent| {
        let viewer = viewer(keys, trusted, &world.private);
        let (store, event) = (world.store.clone(), event.clone());
        tasks::blocking(move || store.conceals(&event, &viewer)).await.unwrap().unwrap()
    };
    let unknown = Author::new(ALICE).verified(10, 1, &[], "unknown");
    for (event, everybody, local, alice) in [
        (family, true, false, true),
        (public, false, false, false),
        (&request, true, true, false),
        (&unknown, false, false, false),
    ] {
        assert_eq!(hidden(&[], false, event).await, everybody);
        assert_eq!(hidden(&[], true, event).await, local);
        assert_eq!(hidden(&[ALICE], false, event).await, alice);
    }
    for event in [family, public] {
        write(&world.store, &deletion(ALICE, 21, &[event]), &[]).await;
    }
    assert!(hidden(&[], false, family).await && !hidden(&[], true, family).await);
    assert!(!hidden(&[], false, public).await);
    world.store.close().await;
}

/// Earlier versions made all requests public.
#[tokio::test]
async fn stored_requests_are_restricted_once() {
    let mut world = World::new().await;
    let unknown = Author::new(ALICE).verified(10, 4, &[], "");
    let tags: &[&[&str]] = &[&["e", &unknown.id.to_string()], &["k", "4"]];
    let of_message = Author::new(ALICE).verified(20, kinds::DELETION, tags, "");
    let (of_family, of_public) =
        (deletion(ALICE, 20, &[&world.family]), deletion(ALICE, 20, &[&world.public]));
    for request in [&of_message, &of_family, &of_public] {
        // Requests from a topic are stored as they arrive.
        let origin = Origin::Gossip { topic: topic("family"), peer: PeerId([0; 32]) };
        write_from(&world.store, request, &["family", "town"], false, origin).await;
        assert!(world.reads(&[], false, request).await);
    }
    world.store.close().await;
    let file = rusqlite::Connection::open(world.dir.path().join("gateway.db")).unwrap();
    file.execute("UPDATE state SET value = 1 WHERE name = 'requests'", []).unwrap();
    drop(file);

    for _ in 0..2 {
        world.store = open_with_private(&world.dir, private_topics()).await;
        for (request, everybody, local, topics) in [
            (&of_message, false, false, &[][..]),
            (&of_family, false, true, &["family"]),
            (&of_public, true, true, &["family", "town"]),
        ] {
            assert_eq!(world.reads(&[], false, request).await, everybody);
            assert_eq!(world.reads(&[], true, request).await, local);
            assert!(world.reads(&[ALICE], false, request).await);
            for name in ["family", "town"] {
                let held = world.store.fetch(topic(name), vec![request.id]).await.unwrap();
                assert_eq!(!held.is_empty(), topics.contains(&name), "{name}");
                // It is recorded as discarded, so that other members need not offer it.
                let gone = world.store.discarded_ids(topic(name), vec![request.id]).await.unwrap();
                assert_eq!(gone.is_empty(), topics.contains(&name), "{name}");
            }
        }
        world.store.close().await;
    }
}

/// Earlier versions saved no authors of discarded events.
#[tokio::test]
async fn a_deleted_target_without_a_saved_author_counts_only_for_authors_in_its_topic() {
    let world = World::new().await;
    let World { store, family, .. } = &world;
    write_as(store, &deletion(ALICE, 20, &[family]), &["family"], true).await;
    write_as(store, &Author::new(BOB).verified(10, 1, &[], ""), &["family"], true).await;
    write_as(store, &Author::new(EVE).verified(10, 1, &[], ""), &["friends"], true).await;
    assert_eq!(world.place(&deletion(BOB, 21, &[family])).await, None);

    let sql = "UPDATE gone SET author = NULL";
    store.change(move |connection| connection.execute(sql, [])).await.unwrap();

    let in_family = Some((true, vec!["family".to_owned()]));
    assert_eq!(world.place(&deletion(ALICE, 21, &[family])).await, in_family);
    assert_eq!(world.place(&deletion(BOB, 21, &[family])).await, in_family);
    assert_eq!(world.place(&deletion(EVE, 21, &[family])).await, None);
    store.close().await;
}

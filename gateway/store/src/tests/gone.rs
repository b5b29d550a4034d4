//! Tests of the records of discarded events.

use nostr_gateway_pipeline::{
    DiscardReason, Tombstone,
    rights::moderation::{Change, ModerationStore, RuleList},
};

use super::*;

const ALWAYS: Span = Span { from: 0, until: u64::MAX };

async fn ids(store: &Store, part: TopicPart) -> Vec<EventId> {
    let found = store.topic_ids(topic("x"), part, ALWAYS, 1_000).await.unwrap();
    assert_eq!(found.from, 0);
    found.ids.into_iter().map(|(_, id)| id).collect()
}

fn sorted(mut events: Vec<&VerifiedEvent>) -> Vec<EventId> {
    events.sort_by_key(|event| (event.created_at, event.id));
    events.into_iter().map(|event| event.id).collect()
}

/// Commits an event, so that queued refusals are written.
async fn flush(store: &Arc<Store>) {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed).to_string();
    write(store, &Author::new(9).verified(1, 1, &[], &count), &["elsewhere"]).await;
}

#[tokio::test]
async fn removed_events_are_recorded_as_discarded() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let (one, two) = (Author::new(1), Author::new(2));
    let (old, new) = (one.verified(10, 0, &[], "old"), one.verified(20, 0, &[], "new"));
    let older = one.verified(5, 0, &[], "older");
    let deleted = one.verified(30, 1, &[], "deleted");
    let (banned, forgotten) = (one.verified(31, 1, &[], "banned"), two.verified(32, 1, &[], "bye"));
    for event in [&old, &new, &deleted, &banned, &forgotten] {
        assert!(matches!(write(&store, event, &["x"]).await, WriteOutcome::New(_)));
    }
    assert_eq!(write(&store, &older, &["x"]).await, WriteOutcome::Superseded);
    let deletion = one.verified(40, 5, &[&["e", &deleted.id.to_string()]], "");
    let vanish = two.verified(50, 62, &[&["relay", "ALL_RELAYS"]], "");
    write(&store, &deletion, &["x"]).await;
    write(&store, &vanish, &["x"]).await;
    let removed = {
        let (store, id) = (store.clone(), banned.id);
        tasks::blocking(move || store.remove(Removal::Event(id))).await.unwrap().unwrap()
    };
    assert_eq!(removed, 1);
    // An event that arrives after the request to vanish.
    let late = two.verified(33, 1, &[], "too late");
    assert_eq!(write(&store, &late, &["x"]).await, WriteOutcome::Tombstoned(Tombstone::Vanished));
    assert_eq!(ids(&store, TopicPart::Requests).await, sorted(vec![&deletion, &vanish]));
    // Removed events that are obsolete count only after a neighbor has sent them.
    assert_eq!(ids(&store, TopicPart::Profiles).await, sorted(vec![&older, &new]));
    assert_eq!(ids(&store, TopicPart::Rest).await, sorted(vec![&banned, &late]));
    for event in [&old, &deleted, &forgotten] {
        write(&store, event, &["x"]).await;
    }
    assert_eq!(ids(&store, TopicPart::Profiles).await, sorted(vec![&older, &old, &new]));
    let rest = sorted(vec![&deleted, &banned, &forgotten, &late]);
    assert_eq!(ids(&store, TopicPart::Rest).await, rest);
    assert!(store.topic_ids(topic("y"), TopicPart::Rest, ALWAYS, 9).await.unwrap().ids.is_empty());

    let asked = vec![new.id, old.id, banned.id];
    let gone = store.discarded_ids(topic("x"), asked.clone()).await.unwrap();
    assert_eq!(gone, [(10, old.id), (31, banned.id)]);
    assert!(store.discarded_ids(topic("y"), asked).await.unwrap().is_empty());

    // Lifting a ban allows the event again, and nothing else.
    let before = store.version(&topic("x"));
    let lift = Change { take: vec![(RuleList::BannedEvents, banned.id.to_string())], put: vec![] };
    store.moderation().save(lift).await.unwrap();
    assert_ne!(store.version(&topic("x")), before);
    assert_eq!(ids(&store, TopicPart::Rest).await, sorted(vec![&deleted, &forgotten, &late]));
    let allow = (RuleList::AllowedEvents, deleted.id.to_string(), String::new());
    store.moderation().save(Change { take: vec![], put: vec![allow] }).await.unwrap();
    assert_eq!(ids(&store, TopicPart::Rest).await, sorted(vec![&forgotten, &late]));
    store.close().await;
}

/// Events of a private topic must not show in a public topic of the same name.
#[tokio::test]
async fn events_of_a_formerly_private_topic_stay_hidden() {
    let dir = tempfile::tempdir().unwrap();
    let author = Author::new(1);
    let private = PrivateTopics::new([(topic("x"), [])]);
    let store = open_with_private(&dir, private.clone()).await;
    let then = author.verified(10, 1, &[], "then");
    let (profile, newer) = (author.verified(11, 0, &[], ""), author.verified(12, 0, &[], ""));
    let refused = author.verified(13, 1, &[], "refused");
    for event in [&then, &profile, &newer] {
        write_as(&store, event, &["x"], true).await;
    }
    store.record_discarded(&refused, Discard::new(Some(topic("x")), DiscardReason::Refused));
    flush(&store).await;
    let all = vec![then.id, profile.id, newer.id, refused.id];
    assert_eq!(ids(&store, TopicPart::Rest).await, [then.id, refused.id]);
    assert_eq!(ids(&store, TopicPart::Profiles).await, [newer.id]);
    assert_eq!(store.fetch(topic("x"), all.clone()).await.unwrap().len(), 2);
    assert_eq!(store.discarded_ids(topic("x"), all.clone()).await.unwrap().len(), 2);
    let reader = viewer(&[], true, &private);
    let seen = async |viewer: &Viewer| {
        let (filter, viewer) = (Filter::parse("{}").unwrap(), Arc::new(viewer.clone()));
        let IdSet::All(ids) =
            store.ids(filter, Scope::Topic(topic("x")), viewer, 99).await.unwrap()
        else {
            panic!("too many ids");
        };
        ids.len()
    };
    assert_eq!(seen(&reader).await, 2);
    store.close().await;

    let store = open(&dir).await;
    let now = author.verified(20, 1, &[], "now");
    write(&store, &now, &["x"]).await;
    assert_eq!(ids(&store, TopicPart::Rest).await, [now.id]);
    assert!(ids(&store, TopicPart::Profiles).await.is_empty());
    assert!(store.fetch(topic("x"), all.clone()).await.unwrap().is_empty());
    assert!(store.discarded_ids(topic("x"), all).await.unwrap().is_empty());
    let public = viewer(&[], true, &PrivateTopics::default());
    let IdSet::All(seen) = store
        .ids(Filter::parse("{}").unwrap(), Scope::Topic(topic("x")), Arc::new(public), 99)
        .await
        .unwrap()
    else {
        panic!("too many ids");
    };
    assert_eq!(seen, [(20, now.id)]);
    // An event that is refused again in public is recorded like any other.
    store.record_discarded(&refused, Discard::new(Some(topic("x")), DiscardReason::Refused));
    flush(&store).await;
    assert_eq!(
        store.discarded_ids(topic("x"), vec![refused.id]).await.unwrap(),
        [(13, refused.id)]
    );
    store.close().await;
}

#[tokio::test]
async fn records_of_evicted_events_can_be_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    for n in 0..5 {
        store.record_discarded(
            &author.verified(n, 1, &[], ""),
            Discard::new(Some(topic("x")), DiscardReason::Evicted),
        );
        store.record_discarded(
            &author.verified(n, 1, &[], "y"),
            Discard::new(Some(topic("y")), DiscardReason::Evicted),
        );
        store.record_discarded(
            &author.verified(n, 0, &[], ""),
            Discard::new(Some(topic("x")), DiscardReason::Refused),
        );
    }
    flush(&store).await;
    let (path, writes) = (dir.path().join("gateway.db"), store.writes.clone());
    let before = ["x", "y"].map(|name| store.version(&topic(name)));
    let forgotten = tasks::blocking(move || {
        let reader = crate::database::open::reader(&path).unwrap();
        [Some("x"), None]
            .map(|topic| crate::events::discarded::forget_evicted(&reader, &writes, topic).unwrap())
    });
    assert_eq!(forgotten.await.unwrap(), [5, 5]);
    assert_eq!(["x", "y"].map(|name| store.version(&topic(name))), before.map(|at| at + 1));
    assert!(ids(&store, TopicPart::Rest).await.is_empty());
    assert_eq!(ids(&store, TopicPart::Profiles).await.len(), 5);
    store.close().await;
}

#[tokio::test]
async fn refusals_are_recorded_until_the_rules_change() {
    let dir = tempfile::tempdir().unwrap();
    let author = Author::new(1);
    let refused: Vec<_> = (1..50).map(|n| author.verified(n, 1, &[], "refused")).collect();
    let tell = async |store: &Arc<Store>, rules| {
        let store = store.clone();
        tasks::blocking(move || store.set_rules_fingerprint(rules, Default::default()))
            .await
            .unwrap()
            .unwrap();
    };
    for (rules, expected) in [(1, 0), (1, refused.len()), (2, 0)] {
        let store = open(&dir).await;
        tell(&store, rules).await;
        assert_eq!(ids(&store, TopicPart::Rest).await.len(), expected);
        let before = store.version(&topic("x"));
        for event in &refused {
            store.record_discarded(event, Discard::new(Some(topic("x")), DiscardReason::Refused));
        }
        flush(&store).await;
        assert_eq!(store.version(&topic("x")) > before, expected == 0, "duplicates change nothing");
        assert_eq!(ids(&store, TopicPart::Rest).await, sorted(refused.iter().collect()));
        store.close().await;
    }
}

/// A plugin change must not delay events, so its refusals are deleted in short steps.
#[tokio::test]
async fn only_refusals_are_deleted_and_in_steps() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    let mut kept = Vec::new();
    for n in 1..3_000 {
        let (event, topic) = (author.verified(n, 1, &[], ""), ["x", "y"][n as usize % 2]);
        let why = if n % 10 == 0 { DiscardReason::Banned } else { DiscardReason::Refused };
        store.record_discarded(&event, Discard::new(Some(self::topic(topic)), why));
        if why == DiscardReason::Banned {
            kept.push(event);
        }
        // The queue of refusals is limited.
        if n % 1_000 == 0 {
            flush(&store).await;
        }
    }
    flush(&store).await;
    let commits = store.metrics.store_commits.get();
    let told = store.clone();
    tasks::blocking(move || told.set_rules_fingerprint(7, Default::default()))
        .await
        .unwrap()
        .unwrap();
    assert!(store.metrics.store_commits.get() > commits + 3, "expected several steps");
    // Events with even numbers are in topic x.
    assert_eq!(ids(&store, TopicPart::Rest).await, sorted(kept.iter().collect()));
    store.close().await;
}

#[tokio::test]
async fn discarded_ids_are_limited_per_topic() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    for n in 0..100 {
        store.record_discarded(
            &author.verified(n, 1, &[], ""),
            Discard::new(Some(topic("x")), DiscardReason::Refused),
        );
        store.record_discarded(
            &author.verified(n, 0, &[], ""),
            Discard::new(Some(topic("x")), DiscardReason::Refused),
        );
    }
    flush(&store).await;
    let trimmed = {
        let (path, writes) = (dir.path().join("gateway.db"), store.writes.clone());
        tasks::blocking(move || {
            crate::events::discarded::trim(
                &crate::database::open::reader(&path).unwrap(),
                &writes,
                130,
            )
        })
    };
    assert_eq!(trimmed.await.unwrap().unwrap(), 130);
    let rest = store.topic_ids(topic("x"), TopicPart::Rest, ALWAYS, 1_000).await.unwrap();
    assert_eq!(
        rest.ids.iter().map(|(at, _)| *at).collect::<Vec<_>>(),
        (70..100).collect::<Vec<_>>()
    );
    assert_eq!(ids(&store, TopicPart::Profiles).await.len(), 100);
    store.close().await;
}

#[tokio::test]
async fn topic_ids_returns_the_newest_complete_seconds() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let author = Author::new(1);
    // Three events per second; every fifth is only recorded as discarded.
    for n in 0..300 {
        let event = author.verified(n / 3, 1, &[], &n.to_string());
        if n % 5 == 0 {
            store.record_discarded(&event, Discard::new(Some(topic("x")), DiscardReason::Refused));
        } else {
            write(&store, &event, &["x"]).await;
        }
    }
    flush(&store).await;
    let mut until = 1_000;
    let (mut all, mut ranges) = (Vec::new(), 0);
    loop {
        let span = Span { from: 0, until };
        let found = store.topic_ids(topic("x"), TopicPart::Rest, span, 50).await.unwrap();
        assert!(found.ids.len() <= 50 && found.ids.is_sorted());
        assert!(found.ids.iter().all(|(at, _)| (found.from..=until).contains(at)));
        all.extend(found.ids);
        ranges += 1;
        if found.from == 0 {
            break;
        }
        until = found.from - 1;
    }
    all.sort_unstable();
    all.dedup();
    assert_eq!(all.len(), 300);
    assert!((6..=10).contains(&ranges), "{ranges}");
    // A second with more events than the limit is returned completely.
    let found = store.topic_ids(topic("x"), TopicPart::Rest, Span { from: 7, until: 7 }, 2).await;
    assert_eq!(found.unwrap(), TopicIds { ids: all[21..24].to_vec(), from: 7 });
    store.close().await;
}

/// Reconciliation relies on this counter: it changes only with the topic's own events.
#[tokio::test]
async fn each_topic_has_its_own_version() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let names = ["x", "y", "private", "quiet"].map(topic);
    let mut before = names.clone().map(|name| store.version(&name));
    let mut changes = |store: &Store, expected: [bool; 4], what: &str| {
        let now = names.clone().map(|name| store.version(&name));
        assert!(now.iter().zip(&before).all(|(now, before)| now >= before), "{what}");
        let changed = [0, 1, 2, 3].map(|n: usize| now[n] > before[n]);
        assert_eq!(changed, expected, "{what}");
        before = now;
    };
    const NONE: [bool; 4] = [false; 4];
    const X: [bool; 4] = [true, false, false, false];
    let author = Author::new(1);
    let event = |at, content: &str| author.verified(at, 1, &[], content);

    let (note, doomed, banned) = (event(1, "note"), event(2, "doomed"), event(3, "banned"));
    for event in [&note, &doomed, &banned] {
        write(&store, event, &["x"]).await;
        changes(&store, X, "an event");
    }
    write(&store, &note, &["x"]).await;
    changes(&store, NONE, "a duplicate");
    write(&store, &event(4, "in no topic"), &[]).await;
    changes(&store, NONE, "an event without a topic");
    write(&store, &note, &["y"]).await;
    changes(&store, [false, true, false, false], "a stored event from another topic");

    let (old, new) = (author.verified(10, 0, &[], "old"), author.verified(20, 0, &[], "new"));
    write(&store, &old, &["x"]).await;
    changes(&store, X, "a profile");
    write(&store, &new, &["y"]).await;
    changes(&store, [true, true, false, false], "it left one topic and entered another");
    assert_eq!(write(&store, &old, &["x"]).await, WriteOutcome::Superseded);
    changes(&store, X, "a neighbor has offered it, so it is no longer wanted");
    write(&store, &old, &["x"]).await;
    changes(&store, NONE, "it is already discarded");
    let older = author.verified(5, 0, &[], "older");
    write(&store, &older, &["x"]).await;
    changes(&store, X, "another discarded event");

    let deletion = author.verified(30, 5, &[&["e", &doomed.id.to_string()]], "");
    write(&store, &deletion, &["y"]).await;
    changes(&store, [true, true, false, false], "a deletion from another topic");
    write(&store, &doomed, &["y"]).await;
    changes(&store, [false, true, false, false], "the deleted event is discarded there, too");
    let remove = |store: &Arc<Store>, id| {
        let store = store.clone();
        tasks::blocking(move || store.remove(Removal::Event(id)))
    };
    assert_eq!(remove(&store, banned.id).await.unwrap().unwrap(), 1);
    changes(&store, X, "the operator removed it");
    assert_eq!(remove(&store, banned.id).await.unwrap().unwrap(), 0);
    changes(&store, NONE, "nothing to remove");
    store.record_discarded(
        &event(6, "refused"),
        Discard::new(Some(topic("x")), DiscardReason::Refused),
    );
    write(&store, &event(7, "in no topic"), &[]).await;
    changes(&store, X, "a refused event");

    // It is public now, so it would show if the topic were public.
    let secret = event(8, "secret");
    write_as(&store, &secret, &["private"], true).await;
    changes(&store, [false, false, true, false], "an event of a private topic");
    write(&store, &secret, &[]).await;
    changes(&store, [false, false, true, false], "it became public");
    let lift = Change { take: vec![(RuleList::BannedEvents, banned.id.to_string())], put: vec![] };
    store.moderation().save(lift).await.unwrap();
    changes(&store, [true; 4], "the ban may have affected any topic");
    let bans = Change { take: vec![], put: vec![(RuleList::BannedEvents, "".into(), "".into())] };
    store.moderation().save(bans).await.unwrap();
    changes(&store, NONE, "a new ban allows no events");
    let vanish = author.verified(50, 62, &[&["relay", "ALL_RELAYS"]], "");
    write(&store, &vanish, &["x"]).await;
    changes(&store, [true, true, true, false], "all events of an author");
    store.close().await;
}

/// Tests the two small parts, also in a file of an earlier version.
#[tokio::test]
async fn the_parts_of_a_topic_are_found_by_its_own_index() {
    let dir = tempfile::tempdir().unwrap();
    let author = Author::new(1);
    let profile = author.verified(1, 0, &[], "");
    let relays = author.verified(2, 10_002, &[], "");
    let deletion = author.verified(3, 5, &[&["e", &"00".repeat(32)]], "");
    let (note, elsewhere) =
        (author.verified(4, 1, &[], ""), Author::new(2).verified(5, 0, &[], ""));
    for is_earlier in [false, true] {
        let store = open(&dir).await;
        for event in [&profile, &relays, &deletion, &note] {
            write(&store, event, &["x"]).await;
        }
        write(&store, &elsewhere, &["y"]).await;
        assert_eq!(ids(&store, TopicPart::Requests).await, [deletion.id]);
        assert_eq!(ids(&store, TopicPart::Profiles).await, [profile.id, relays.id]);
        assert_eq!(ids(&store, TopicPart::Rest).await, [note.id]);
        store.close().await;
        if !is_earlier {
            // Undo the last migration.
            let file = rusqlite::Connection::open(dir.path().join("gateway.db")).unwrap();
            file.execute_batch(
                "DROP INDEX memberships_of_part; ALTER TABLE memberships DROP COLUMN part; \
                 DELETE FROM _sqlx_migrations WHERE version = 9",
            )
            .unwrap();
        }
    }
}

/// The pipeline may have checked the event before its deletion, so the commit must check again.
#[tokio::test]
async fn events_deleted_by_the_operator_are_refused_at_commit() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let event = Author::new(1).verified(10, 1, &[], "deleted");
    write(&store, &event, &["x"]).await;
    let removed = {
        let (store, id) = (store.clone(), event.id);
        tasks::blocking(move || store.remove(Removal::Events(vec![id]))).await.unwrap().unwrap()
    };
    assert_eq!(removed, 1);
    let gossip =
        Origin::Gossip { topic: topic("y"), peer: nostr_gateway_pipeline::PeerId([7; 32]) };
    let upstream = Origin::Upstream { stream: "s".into(), url: "wss://r".into() };
    for origin in [gossip, upstream] {
        let outcome = write_from(&store, &event, &["y"], false, origin).await;
        assert_eq!(outcome, WriteOutcome::Tombstoned(Tombstone::Removed));
    }
    let gone = store.discarded_ids(topic("y"), vec![event.id]).await.unwrap();
    assert_eq!(gone, [(10, event.id)], "other members need not send it again");
    assert!(
        matches!(write(&store, &event, &["y"]).await, WriteOutcome::New(_)),
        "a client resubmits it"
    );
}

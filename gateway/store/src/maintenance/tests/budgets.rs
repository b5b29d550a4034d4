//! Tests of classes, accounts and eviction. The store checks no signatures, so the events have none.

mod expiry;
mod removal_order;
mod tombstones;

use nostr_gateway_pipeline::{
    Audience, Origin, PeerId, Placement, Tombstone, Write,
    budget::{self, Account, BudgetConfig, Class, DISCARDED_ID_COST, TopicBudgetConfig},
};
use nostr_gateway_protocol::EventId;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::*;
use crate::memory::topic_versions::ChangeTracker;

const OWNER: u64 = 0;
const HOUR: u64 = 3_600;

fn key(author: u64) -> PublicKey {
    PublicKey(Sha256::digest(author.to_be_bytes()).into())
}

fn keys(authors: &[u64]) -> Vec<PublicKey> {
    BTreeSet::from_iter(authors.iter().copied().map(key)).into_iter().collect()
}

fn topic(name: &str) -> TopicName {
    TopicName::new(name).unwrap()
}

fn event(author: u64, at: u64, kind: u16, tags: Value, content: &str) -> VerifiedEvent {
    let mut json = json!({
        "pubkey": key(author).to_string(), "created_at": at, "kind": kind, "tags": tags,
        "content": content, "sig": "0".repeat(128),
    });
    let id = EventId(Sha256::digest(json.to_string()).into());
    json["id"] = id.to_string().into();
    VerifiedEvent::from_store(&json.to_string()).unwrap()
}

/// All notes have the same cost.
fn note(author: u64, at: u64) -> VerifiedEvent {
    event(author, at, 1, json!([]), &"long ".repeat(200))
}

fn note_cost() -> u64 {
    budget::cost(&note(1, unix_now()))
}

/// Notes of one author, a second apart, the oldest first.
fn notes(author: u64, count: u64, from: u64) -> Vec<VerifiedEvent> {
    (0..count).map(|n| note(author, from + n)).collect()
}

fn follow_list(author: u64, at: u64, followed: &[u64]) -> VerifiedEvent {
    let tags = followed.iter().map(|followed| json!(["p", key(*followed).to_string()]));
    event(author, at, kinds::FOLLOW_LIST, tags.collect(), "")
}

fn neighbor(name: &str, peer: u8) -> Option<Account> {
    Some(Account::of_peer(topic(name), Some(PeerId([peer; 32]))))
}

fn local(pool: Pool, key: i64) -> Option<Account> {
    Some(Account { pool, topic: None, peer: None, key })
}

/// Budgets that hold no event.
fn tiny_budgets() -> BudgetConfig {
    BudgetConfig {
        strangers_bytes: 1,
        known_bytes: 1,
        messages_bytes: 1,
        clients_bytes: 1,
        ..Default::default()
    }
}

fn size_limit(max_bytes: u64) -> StorageConfig {
    StorageConfig { max_bytes, search: false, ..Default::default() }
}

impl Bench {
    async fn with_budgets(config: BudgetConfig) -> Self {
        Self::with_topic_budgets(config, &[]).await
    }

    async fn with_topic_budgets(config: BudgetConfig, topics: &[TopicBudgetConfig]) -> Self {
        let setup = StoreSetup { budgets: Some((&config, topics)), ..Default::default() };
        Self::open(StorageConfig::default(), &[], setup).await
    }

    async fn reopened(self, storage: StorageConfig, rules: &[RetentionConfig]) -> Self {
        let Self { dir, store, maintenance, _stop: stop } = self;
        drop((maintenance, stop));
        store.close().await;
        drop(store);
        let metrics = Arc::new(Metrics::default());
        let store = Store::open(dir.path(), &storage, StoreSetup::default(), metrics.clone())
            .await
            .unwrap();
        let (writes, memory) = (store.writes.clone(), store.memory.clone());
        let filter = &store.retention_filter;
        let (maintenance, stop) =
            Maintenance::new(dir.path(), &storage, rules, writes, memory, metrics, filter).unwrap();
        Self { dir, store: Arc::new(store), maintenance: Some(maintenance), _stop: stop }
    }

    async fn maintain(&mut self, task: fn(&mut Maintenance) -> Result<(), StoreError>) {
        let mut maintenance = self.maintenance.take().unwrap();
        let maintenance = tasks::blocking(move || {
            task(&mut maintenance).unwrap();
            maintenance
        });
        self.maintenance = Some(maintenance.await.unwrap());
    }

    /// Writes events without waiting in between. A neighbor delivers them, in `town` unless the account has
    /// a topic.
    async fn deliver_each(&self, events: Vec<(VerifiedEvent, Option<Account>)>) {
        let store = self.store.clone();
        let outcomes = tasks::blocking(move || {
            let write = |(event, account): (VerifiedEvent, Option<Account>)| {
                let (done, outcome) = oneshot::channel();
                let done = Box::new(move |result: Result<WriteOutcome, StoreError>| {
                    drop(done.send(result));
                });
                let name = account.as_ref().and_then(|account| account.topic.clone());
                let name = name.unwrap_or_else(|| topic("town"));
                let placement = if event.kind == kinds::GIFT_WRAP {
                    Placement::new(Audience::Parties, Vec::new())
                } else {
                    Placement::new(Audience::Public, vec![name.clone()])
                };
                let vanish = event.kind == kinds::VANISH;
                let origin = Origin::Sync { topic: name, peer: PeerId([1; 32]) };
                let write = Write::direct(event, placement, origin, done);
                store.write(Write { account, vanish, in_flight: 0, ..write }).unwrap();
                outcome
            };
            events.into_iter().map(write).collect::<Vec<_>>()
        });
        for outcome in outcomes.await.unwrap() {
            outcome.await.unwrap().unwrap();
        }
    }

    async fn deliver(&self, events: &[VerifiedEvent], account: Option<Account>) {
        self.deliver_each(events.iter().map(|event| (event.clone(), account.clone())).collect())
            .await;
    }

    /// Makes [`OWNER`] an owner who follows these authors.
    async fn owner_follows(&mut self, at: u64, followed: &[u64]) {
        self.store.owners().set(BTreeSet::from([key(OWNER)]));
        self.write(vec![follow_list(OWNER, at, followed)]).await;
        self.maintain(Maintenance::update_classes).await;
    }

    /// The positions of the events that are not stored.
    fn lost(&self, events: &[VerifiedEvent]) -> Vec<usize> {
        let mut select = self.sql().prepare("SELECT id FROM events").unwrap();
        let ids = select.query_map([], |row| row.get::<_, [u8; 32]>(0)).unwrap();
        let ids: BTreeSet<_> = ids.map(Result::unwrap).collect();
        (0..events.len()).filter(|n| !ids.contains(&events[*n].id.0)).collect()
    }

    #[track_caller]
    fn assert_lost(&self, events: &[VerifiedEvent], positions: std::ops::Range<usize>) {
        assert_eq!(self.lost(events), Vec::from_iter(positions));
    }

    /// The pool of a stored event; `None` if it is kept.
    fn pool_of(&self, event: &Event) -> Option<Pool> {
        let sql = "SELECT pool FROM events LEFT JOIN accounts USING (account) WHERE id = ?1";
        let pool: Option<u8> = self.sql().query_row(sql, [event.id.0], |row| row.get(0)).unwrap();
        pool.map(|pool| Pool::ALL[usize::from(pool)])
    }

    fn is_cut_off(&self, at: u64, pool: Pool) -> bool {
        self.store.is_past_cutoff(&note(999, at), &[topic("town")], pool)
    }

    fn evicted_by_budget(&self) -> u64 {
        let metrics = &self.maintenance.as_ref().unwrap().metrics;
        metrics.evicted.get_or_create(&CauseLabels { cause: "budget" }).get()
    }
}

#[tokio::test]
async fn eviction_begins_with_the_largest_topic_and_neighbor_by_arrival() {
    // A tenth is set aside for discarded ids. Of the 280 notes that fit, 252 stay.
    let strangers_bytes = 280 * note_cost() * 10 / 9;
    let mut bench =
        Bench::with_budgets(BudgetConfig { strangers_bytes, ..Default::default() }).await;
    let from = unix_now() - HOUR;
    let (dogs, smaller, mut larger) =
        (notes(1, 110, from), notes(2, 60, from), notes(3, 100, from));
    larger.reverse();
    bench.deliver(&dogs, neighbor("dogs", 1)).await;
    bench.deliver(&smaller, neighbor("cats", 2)).await;
    bench.deliver(&larger[..90], neighbor("cats", 3)).await;
    bench.round().await;
    assert_eq!(bench.evicted_by_budget(), 0, "260 are below the mark");
    bench.deliver(&larger[90..], neighbor("cats", 3)).await;
    bench.round().await;
    let evicted = bench.evicted_by_budget() as usize;
    assert!((18..=19).contains(&evicted), "{evicted}");
    bench.assert_lost(&larger, 0..evicted);
    bench.assert_lost(&smaller, 0..0);
    bench.assert_lost(&dogs, 0..0);
    bench.store.close().await;
}

#[tokio::test]
async fn a_topic_with_its_own_budget_is_outside_the_shared_one() {
    let own = [("lifted", 0), ("roomy", 100 * note_cost())]
        .map(|(name, max_bytes)| TopicBudgetConfig { name: topic(name), max_bytes });
    let mut bench = Bench::with_topic_budgets(tiny_budgets(), &own).await;
    let [lifted, roomy, shared] = [1, 2, 3].map(|author| notes(author, 20, unix_now() - HOUR));
    bench.deliver(&lifted, neighbor("lifted", 1)).await;
    bench.deliver(&roomy, neighbor("roomy", 1)).await;
    bench.deliver(&shared, neighbor("town", 1)).await;
    bench.round().await;
    bench.assert_lost(&lifted, 0..0);
    bench.assert_lost(&roomy, 0..0);
    bench.assert_lost(&shared, 0..20);
    bench.store.close().await;
}

#[tokio::test]
async fn a_known_author_loses_only_their_own_oldest_events() {
    let known_bytes = 100 * note_cost();
    let mut bench = Bench::with_budgets(BudgetConfig { known_bytes, ..Default::default() }).await;
    let now = unix_now();
    bench.owner_follows(now, &[1, 2]).await;
    let (mut busy, quiet) = (notes(1, 90, now - HOUR), notes(2, 20, now - 9 * HOUR));
    let profile = [event(1, now - 99 * HOUR, 0, json!([]), "{}")];
    // The oldest arrive last.
    busy.reverse();
    for events in [&quiet[..], &profile[..], &busy[..]] {
        bench.deliver(events, neighbor("town", 1)).await;
    }
    bench.round().await;
    // Nine tenths of the budget stay, and the profile takes the room of a note.
    bench.assert_lost(&busy, 69..90);
    bench.assert_lost(&quiet, 0..0);
    bench.assert_lost(&profile, 0..0);
    bench.store.close().await;
}

#[tokio::test]
async fn a_flood_of_messages_leaves_earlier_hours() {
    let now = unix_now();
    let wrap =
        |n: u64| event(n, now, kinds::GIFT_WRAP, json!([["p", key(OWNER).to_string()]]), "sealed");
    let messages_bytes = 100 * budget::cost(&wrap(1));
    let mut bench =
        Bench::with_budgets(BudgetConfig { messages_bytes, ..Default::default() }).await;
    bench.owner_follows(now, &[]).await;
    let (earlier, flood) = (Vec::from_iter((1..11).map(wrap)), Vec::from_iter((11..211).map(wrap)));
    bench.deliver(&earlier, local(Pool::Messages, 1)).await;
    bench.deliver(&flood, local(Pool::Messages, 2)).await;
    bench.round().await;
    bench.assert_lost(&earlier, 0..0);
    bench.assert_lost(&flood, 80..200);
    bench.store.close().await;
}

#[tokio::test]
async fn budgets_never_remove_kept_events() {
    let mut bench = Bench::with_budgets(tiny_budgets()).await;
    let now = unix_now();
    bench.owner_follows(now, &[1]).await;
    let [own, known, kept, remote, stranger, cached] =
        [OWNER, 1, 2, 3, 4, 5].map(|author| notes(author, 5, now - HOUR));
    bench.deliver(&kept, None).await;
    bench.deliver(&remote, local(Pool::Remote, 0)).await;
    bench.deliver(&cached, local(Pool::Clients, 0)).await;
    for events in [&own, &known, &stranger] {
        bench.deliver(events, neighbor("town", 1)).await;
    }
    bench.round().await;
    let lost = [&own, &kept, &remote, &known, &stranger, &cached].map(|all| bench.lost(all).len());
    assert_eq!(lost, [0, 0, 0, 5, 5, 5]);
    assert_eq!(bench.evicted_by_budget(), 15);
    bench.store.close().await;
}

#[tokio::test]
async fn following_promotes_stored_events() {
    let config = BudgetConfig { strangers_bytes: 1, ..Default::default() };
    let mut bench = Bench::with_budgets(config).await;
    let now = unix_now();
    bench.owner_follows(now - 1, &[]).await;
    let stored = [1, 2, 10, 11, OWNER + 50].map(|author| note(author, now));
    bench.deliver(&stored, neighbor("town", 1)).await;
    let lists = [follow_list(1, now, &[10, 11]), follow_list(2, now, &[10])];
    bench.deliver(&lists, neighbor("town", 1)).await;
    let pools = |bench: &Bench| stored.each_ref().map(|event| bench.pool_of(event));
    let (known, stranger) = (Some(Pool::Known), Some(Pool::Strangers));
    assert_eq!(pools(&bench), [stranger; 5]);

    bench.owner_follows(now, &[1, 2]).await;
    assert_eq!(pools(&bench), [known, known, known, stranger, stranger], "11 has one follower");
    bench.store.owners().set(BTreeSet::from([key(OWNER), key(OWNER + 50)]));
    bench.maintain(Maintenance::update_classes).await;
    assert_eq!(pools(&bench), [known, known, known, stranger, None]);
    bench.round().await;
    bench.assert_lost(&stored, 3..4);
    bench.store.close().await;
}

#[tokio::test]
async fn private_lists_make_authors_known_but_neighbors_do_not_learn_them() {
    let mut bench = Bench::with(&[]).await;
    let now = unix_now();
    bench.store.owners().set(BTreeSet::from([key(OWNER), key(9)]));
    let public: [(u64, &[u64]); 4] =
        [(OWNER, &[1, 2, 4]), (1, &[10, 11, 12, 13]), (2, &[10]), (3, &[11])];
    bench.write(public.map(|(author, all)| follow_list(author, now, all)).to_vec()).await;
    for list in [follow_list(9, now, &[3]), follow_list(4, now, &[12])] {
        let (done, outcome) = oneshot::channel();
        let done =
            Box::new(move |result: Result<WriteOutcome, StoreError>| drop(done.send(result)));
        let placement = Placement::private(vec![topic("den")]);
        let write = Write::direct(list, placement, crate::tests::client(), done);
        let store = bench.store.clone();
        tasks::blocking(move || store.write(write)).await.unwrap().unwrap();
        outcome.await.unwrap().unwrap();
    }
    bench.maintain(Maintenance::update_classes).await;
    let budgets = bench.store.budgets();
    let follows = budgets.authors().follows().borrow().clone();
    assert_eq!(follows.direct, keys(&[1, 2, 4]));
    assert_eq!(follows.indirect, keys(&[10]));
    assert_eq!(follows.known, keys(&[OWNER, 9, 1, 2, 3, 4, 10, 11, 12]));
    assert_eq!(budgets.class_of(&key(13)), Class::Stranger);
    bench.store.close().await;
}

#[tokio::test]
async fn an_event_that_is_kept_later_leaves_its_budget() {
    let mut bench = Bench::with_budgets(tiny_budgets()).await;
    let stored = notes(1, 3, unix_now() - HOUR);
    bench.deliver(&stored, neighbor("town", 1)).await;
    let (store, id) = (bench.store.clone(), stored[0].id);
    tasks::blocking(move || store.keep(&id)).await.unwrap().unwrap();
    // The writer takes its commands in order.
    bench.write(vec![note(2, unix_now())]).await;
    let accounts = bench.store.accounts().await.unwrap();
    let totals = Vec::from_iter(accounts.iter().map(|used| (used.events, used.bytes)));
    assert_eq!(totals, [(2, 2 * note_cost())]);
    bench.round().await;
    bench.assert_lost(&stored, 1..3);
    assert_eq!(bench.rows("accounts"), 0);
    bench.store.close().await;
}

#[tokio::test]
async fn tombstones_are_evicted_with_their_request_unless_the_target_was_kept() {
    let mut bench = Bench::with_budgets(tiny_budgets()).await;
    let now = unix_now();
    let [kept, charged, unseen] = [10, 11, 12].map(|age| note(1, now - age));
    let [charged_of_vanished, kept_of_vanished] = [2, 3].map(|author| note(author, now - 10));
    bench.deliver(&[kept.clone(), kept_of_vanished.clone()], None).await;
    bench.deliver(&[charged.clone(), charged_of_vanished.clone()], neighbor("town", 1)).await;
    let mut targets = [&kept, &charged, &unseen].map(|e| json!(["e", e.id.to_string()])).to_vec();
    targets.push(json!(["a", format!("30023:{}:name", key(1))]));
    let vanish = |author| event(author, now, kinds::VANISH, json!([["relay", "ALL_RELAYS"]]), "");
    let requests = [event(1, now, kinds::DELETION, targets.into(), ""), vanish(2), vanish(3)];
    bench.deliver(&requests, neighbor("town", 1)).await;
    let tombstones =
        |bench: &Bench| ["deleted_ids", "deleted_addresses", "vanished"].map(|t| bench.rows(t));
    assert_eq!(tombstones(&bench), [3, 1, 2]);
    bench.round().await;
    bench.assert_lost(&requests, 0..3);
    assert_eq!(tombstones(&bench), [1, 0, 1]);
    assert_eq!(bench.presence(&kept, &[]).await, Presence::Tombstoned(Tombstone::Deleted));
    assert_eq!(
        bench.presence(&kept_of_vanished, &[]).await,
        Presence::Tombstoned(Tombstone::Vanished)
    );
    for event in [&charged, &unseen, &charged_of_vanished] {
        assert_eq!(bench.presence(event, &[]).await, Presence::Unknown);
    }
    bench.store.close().await;
}

#[tokio::test]
async fn account_totals_equal_a_recount() {
    let max = 60 * note_cost();
    let config = BudgetConfig {
        strangers_bytes: max,
        known_bytes: max,
        clients_bytes: max / 4,
        ..Default::default()
    };
    let mut bench = Bench::with_budgets(config).await;
    let (mut random, mut at) = (StdRng::seed_from_u64(33), unix_now() - HOUR);
    let mut written: Vec<(u64, EventId)> = Vec::new();
    for step in 0..20 {
        let mut batch = Vec::new();
        for _ in 0..60 {
            at += 1;
            let author: u64 = random.random_range(0..12);
            let text = "x".repeat(random.random_range(0..3_000));
            let next = match random.random_range(0..100) {
                0..15 => event(author, at, 0, json!([]), &text),
                15..30 => event(author, at, 30_023, json!([["d", (at % 3).to_string()]]), &text),
                30..40 if !written.is_empty() => {
                    let (author, id) = written[random.random_range(0..written.len())];
                    event(author, at, kinds::DELETION, json!([["e", id.to_string()]]), "")
                }
                40 => event(author.max(1), at, kinds::VANISH, json!([["relay", "ALL_RELAYS"]]), ""),
                _ => event(author, at, 1, json!([]), &text),
            };
            written.push((author, next.id));
            let account = match random.random_range(0..8_u8) {
                0 => None,
                1 => local(Pool::Clients, random.random_range(0..2)),
                2 => local(Pool::Remote, 0),
                peer => neighbor(if peer < 5 { "cats" } else { "dogs" }, peer),
            };
            batch.push((next, account));
        }
        bench.deliver_each(batch).await;
        if step % 3 == 1 {
            let followed = [(); 3].map(|()| random.random_range(1..12_u64));
            bench.owner_follows(at + 1, &followed).await;
        }
        if step % 2 == 1 {
            bench.round().await;
        }

        let mut totals = bench.store.accounts().await.unwrap();
        totals.retain(|used| (used.events, used.bytes) != (0, 0));
        let totals = totals.iter().map(|used| (used.id, (used.events, used.bytes)));
        let mut recount = std::collections::BTreeMap::<i64, (u64, u64)>::new();
        let sql = "SELECT account, json FROM events WHERE account IS NOT NULL";
        let mut select = bench.sql().prepare(sql).unwrap();
        for row in select.query_map([], |row| <(i64, String)>::try_from(row)).unwrap() {
            let (account, json) = row.unwrap();
            let (events, bytes) = recount.entry(account).or_default();
            *events += 1;
            *bytes += budget::cost(&Event::parse(&json).unwrap());
        }
        assert_eq!(std::collections::BTreeMap::from_iter(totals), recount, "step {step}");
    }
    assert!(bench.evicted_by_budget() > 100, "{}", bench.evicted_by_budget());
    bench.store.close().await;
}

#[tokio::test]
async fn retention_removes_the_lowest_class_first() {
    let rule = |max_events| [RetentionConfig { max_events, ..Default::default() }];
    let mut bench = Bench::with(&rule(30)).await;
    let now = unix_now();
    bench.owner_follows(now, &[1]).await;
    let (kept, known) = (notes(2, 10, now - 99 * HOUR), notes(1, 15, now - 50 * HOUR));
    let strangers = [notes(3, 10, now - 9 * HOUR), notes(3, 10, now + 800)].concat();
    bench.deliver(&kept, None).await;
    bench.deliver(&known, neighbor("town", 1)).await;
    bench.deliver(&strangers, neighbor("town", 1)).await;
    bench.round().await;
    bench.assert_lost(&strangers, 0..15);
    bench.assert_lost(&known, 0..0);
    assert!(bench.is_cut_off(now - 2 * HOUR, Pool::Strangers));
    assert!(!bench.is_cut_off(now - 60, Pool::Strangers), "the cutoff stays behind the present");
    assert!(!bench.is_cut_off(now - 200 * HOUR, Pool::Known));

    bench.deliver(&notes(4, 15, now - 98 * HOUR), None).await;
    bench.round().await;
    bench.assert_lost(&strangers, 0..20);
    bench.assert_lost(&known, 0..10);
    bench.assert_lost(&kept, 0..0);
    assert!(bench.is_cut_off(known[0].created_at, Pool::Known));
    assert!(!bench.is_cut_off(known[10].created_at, Pool::Known));
    assert_eq!(bench.presence(&note(2, now - 200 * HOUR), &[]).await, Presence::Unknown);

    let mut bench = bench.reopened(StorageConfig::default(), &rule(300)).await;
    bench.round().await;
    for pool in [Pool::Strangers, Pool::Known] {
        assert!(!bench.is_cut_off(now - 200 * HOUR, pool), "{pool:?}");
    }
    bench.store.close().await;
}

#[tokio::test]
async fn the_size_limit_removes_the_lowest_class_first() {
    const MAX: u64 = 1 << 20;
    let mut bench = Bench::new(size_limit(MAX), &[]).await;
    let now = unix_now();
    bench.owner_follows(now, &[1]).await;
    let (kept, known) = (notes(2, 30, now - 99 * HOUR), notes(1, 30, now - 50 * HOUR));
    let strangers = Vec::from_iter((100..900).map(|author| note(author, now + 800)));
    bench.deliver(&kept, None).await;
    bench.deliver(&known, neighbor("town", 1)).await;
    bench.deliver(&strangers, neighbor("town", 1)).await;
    bench.round().await;
    assert!(vacuum::file_size(bench.sql()).unwrap().used() <= MAX);
    let evicted = bench.lost(&strangers).len();
    assert!((1..800).contains(&evicted), "{evicted}");
    bench.assert_lost(&strangers, 0..evicted);
    bench.assert_lost(&known, 0..0);
    bench.assert_lost(&kept, 0..0);
    assert!(!bench.is_cut_off(now - 60, Pool::Strangers), "the cutoff stays behind the present");
    assert!(!bench.is_cut_off(now - 200 * HOUR, Pool::Known));

    bench.deliver(&notes(1, 800, now - 40 * HOUR), neighbor("town", 1)).await;
    bench.round().await;
    bench.assert_lost(&strangers, 0..800);
    bench.assert_lost(&known, 0..30);
    bench.assert_lost(&kept, 0..0);
    assert_eq!(bench.presence(&note(2, now - 200 * HOUR), &[]).await, Presence::Unknown);
    bench.store.close().await;
}

#[tokio::test]
async fn the_cutoff_of_kept_events_ends_at_the_present_and_lasts_until_the_limit_is_raised() {
    let bench = Bench::new(size_limit(0), &[]).await;
    let now = unix_now();
    // Removing some of these frees too little for the cutoff to be lifted.
    let tiny =
        Vec::from_iter((0..CHUNK).map(|n| event(1, now + 800, 1, json!([]), &n.to_string())));
    bench.write([tiny.clone(), notes(1, 2_000, now + 801)].concat()).await;
    let max = vacuum::file_size(bench.sql()).unwrap().used() - 50_000;
    let mut bench = bench.reopened(size_limit(max), &[]).await;
    bench.round().await;
    assert!(!bench.lost(&tiny).is_empty());
    let old = note(2, now - HOUR);
    assert_eq!(bench.presence(&note(2, unix_now()), &[]).await, Presence::Unknown);
    assert_eq!(bench.presence(&old, &[]).await, Presence::PastRetention);
    let bench = bench.reopened(size_limit(max), &[]).await;
    assert_eq!(bench.presence(&old, &[]).await, Presence::PastRetention);
    let bench = bench.reopened(size_limit(max + 1), &[]).await;
    assert_eq!(bench.presence(&old, &[]).await, Presence::Unknown);
    bench.store.close().await;
}

#[tokio::test]
async fn existing_events_count_only_if_the_operator_says_so() {
    for include_existing in [false, true] {
        let config = BudgetConfig { strangers_bytes: 1, include_existing, ..Default::default() };
        let mut bench = Bench::with_budgets(config).await;
        let now = unix_now();
        bench.owner_follows(now, &[1]).await;
        // More than one step of the maintenance takes.
        let strangers = notes(2, CHUNK as u64 + 10, now - HOUR);
        let others = [OWNER, 1, 3].map(|author| note(author, now));
        bench.deliver(&strangers, None).await;
        bench.deliver(&others[..2], None).await;
        bench.write_to(vec![others[2].clone()], &["town"]).await;
        bench
            .maintain(|maintenance| {
                // As the migration does.
                let sql = "REPLACE INTO state (name, value) \
                           SELECT 'uncharged_until', max(row) FROM events";
                let mark = Box::new(move |connection: &Connection, _: &ChangeTracker| {
                    connection.execute(sql, []).map(|_| 0_u64)
                });
                maintenance.writes.send_and_wait(|answer| WriteCommand::Run(mark, answer)).map(drop)
            })
            .await;
        bench.round().await;
        bench.assert_lost(&strangers, 0..if include_existing { strangers.len() } else { 0 });
        let pools = others.each_ref().map(|event| bench.pool_of(event));
        assert_eq!(pools, [None, include_existing.then_some(Pool::Known), None]);
        bench.store.close().await;
    }
}

#[tokio::test]
async fn discarded_ids_stay_within_their_share() {
    // A tenth of it holds 100 ids.
    let strangers_bytes = 1_000 * DISCARDED_ID_COST;
    let mut bench =
        Bench::with_budgets(BudgetConfig { strangers_bytes, ..Default::default() }).await;
    let from = unix_now() - HOUR;
    let versions = Vec::from_iter((0..400).map(|n| event(1, from + n, 0, json!([]), "{}")));
    bench.deliver(&versions, neighbor("town", 1)).await;
    assert_eq!(bench.rows("gone"), 399);
    bench.round().await;
    assert!((90..=100).contains(&bench.rows("gone")), "{}", bench.rows("gone"));
    bench.assert_lost(&versions, 0..399);
    bench.store.close().await;
}

#[tokio::test]
async fn the_cost_covers_the_growth_of_the_databases() {
    fn letters(random: &mut StdRng, count: usize) -> String {
        (0..count).map(|_| char::from(random.random_range(b'a'..=b'z'))).collect()
    }
    fn words(random: &mut StdRng, count: usize, length: usize) -> String {
        Vec::from_iter((0..count).map(|_| letters(random, length))).join(" ")
    }
    fn links(random: &mut StdRng) -> String {
        (0..100).map(|_| format!("a.b/?{} ", words(random, 6, 4).replace(' ', "&"))).collect()
    }
    fn tags(random: &mut StdRng, name: &str, count: usize) -> Value {
        (0..count).map(|_| json!([name, key(random.random()).to_string()])).collect()
    }
    /// Returns the author, kind, tags and content.
    type Shape = fn(&mut StdRng) -> (u64, u16, Value, String);
    let shapes: [(&str, u64, Shape); 17] = [
        ("tiny", 1_500, |_| (1, 1, json!([]), String::new())),
        ("a new key each", 1_500, |r| (r.random(), 0, json!([]), "{}".to_owned())),
        ("2,100 bytes", 300, |_| (1, 1, json!([]), "long ".repeat(352))),
        ("a little more than a page", 300, |_| (1, 7, json!([]), "+".repeat(3_800))),
        ("100 kB", 10, |r| (1, 1, json!([]), words(r, 10_000, 9))),
        ("thousands of tags", 8, |r| (1, 1, tags(r, "p", 3_000), String::new())),
        ("thousands of short tags", 8, |r| {
            (1, 1, (0..3_000).map(|_| json!(["t", letters(r, 4)])).collect(), String::new())
        }),
        ("unique short words", 100, |r| (1, 1, json!([]), words(r, 600, 4))),
        ("a few unique words", 600, |r| (1, 1, json!([]), words(r, 40, 4))),
        ("unique words in profiles", 100, |r| {
            (r.random(), 0, json!([]), json!({ "about": words(r, 600, 4) }).to_string())
        }),
        ("parameters of links", 100, |r| (1, 1, json!([]), links(r))),
        ("parameters in a tag", 100, |r| (1, 1, json!([["summary", links(r)]]), String::new())),
        ("rare ideographs", 30, |r| {
            (1, 1, json!([]), (0..1_000).map(|_| r.random_range('\u{3400}'..'\u{9FFF}')).collect())
        }),
        ("words between other signs", 100, |r| {
            (1, 1, json!([]), words(r, 500, 4).replace(' ', "·"))
        }),
        ("mail addresses", 100, |r| (1, 1, json!([]), words(r, 300, 4).replace(' ', "@a.b "))),
        ("long d tags", 300, |r| (1, 30_023, json!([["d", letters(r, 1_100)]]), String::new())),
        ("deletions", 10, |r| (1, kinds::DELETION, tags(r, "e", 1_000), String::new())),
    ];
    let (mut random, from) = (StdRng::seed_from_u64(33), unix_now() - HOUR);
    let mut shares = Vec::new();
    for (name, count, shape) in shapes {
        let events = Vec::from_iter((0..count).map(|n| {
            let (author, kind, tags, content) = shape(&mut random);
            event(author, from + n, kind, tags, &content)
        }));
        let bench = Bench::with(&[]).await;
        let before = bench.indexed_size().await;
        bench.deliver(&events, neighbor("town", 1)).await;
        bench.assert_lost(&events, 0..0);
        let growth = bench.indexed_size().await - before;
        let cost: u64 = events.iter().map(|event| budget::cost(event)).sum();
        shares.push((name, cost as f64 / growth as f64));
        bench.store.close().await;
    }
    assert!(shares.iter().all(|(_, share)| *share >= 0.9), "cost per growth: {shares:.2?}");
}

#[tokio::test]
async fn a_profile_stays_while_its_author_has_notes() {
    let strangers_bytes = 100 * note_cost();
    let mut bench =
        Bench::with_budgets(BudgetConfig { strangers_bytes, ..Default::default() }).await;
    let from = unix_now() - HOUR;
    let profiles = [(1, 2), (2, 30 * note_cost()), (3, 2)]
        .map(|(author, bytes)| event(author, from, 0, json!([]), &"x".repeat(bytes as usize)));
    for events in [&profiles[..], &notes(3, 100, from), &notes(2, 1, from)] {
        bench.deliver(events, neighbor("town", 1)).await;
    }
    bench.round().await;
    // The first has no notes, and the second exceeds the share.
    bench.assert_lost(&profiles, 0..2);
    bench.store.close().await;
}

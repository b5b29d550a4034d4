use std::time::Duration;

use nostr_gateway_protocol::test_events::Author;

use super::*;
use crate::{Identity, LocalReason, Role, SharingRule, Viewer, WriterId};

const DAY: Duration = Duration::from_secs(86_400);
const PER_DAY: u64 = 40_000_000;
const BURST: u64 = PER_DAY / 4;

fn name(text: &str) -> TopicName {
    TopicName::new(text).unwrap()
}

fn budgets(topics: &[(&str, u64)]) -> Budgets {
    let config = BudgetConfig { strangers_bytes: PER_DAY, ..BudgetConfig::default() };
    let own = |&(topic, max_bytes)| TopicBudgetConfig { name: name(topic), max_bytes };
    let budgets = Budgets::default();
    budgets.configure(BudgetLimits::new(
        &config,
        &Vec::from_iter(topics.iter().map(own)),
        u64::MAX,
    ));
    budgets
}

fn note(author: u8, size: usize) -> Event {
    Author::new(author).sign(unix_now(), 1, &[], &"x".repeat(size))
}

fn from_peer(event: &Event, topic: &str, peer: u8) -> Candidate {
    let origin = Origin::Gossip { topic: name(topic), peer: PeerId([peer; 32]) };
    Candidate { event: event.clone(), origin, target: Target::Topics(vec![name(topic)]) }
}

fn pool(budgets: &Budgets, candidate: &Candidate) -> Result<Option<Pool>, (Cause, Reason)> {
    let private = PrivateTopics::new([(name("family"), Vec::new())]);
    budgets.admit(candidate, &private).account.map(|account| account.map(|account| account.pool))
}

/// Delivers until the first refusal, and returns the cost of what was admitted.
fn flood(budgets: &Budgets, event: &Event, topic: &str, peer: u8) -> u64 {
    let candidate = from_peer(event, topic, peer);
    let admitted = (0..100_000).take_while(|_| pool(budgets, &candidate).is_ok());
    admitted.count() as u64 * cost(event)
}

#[tokio::test(start_paused = true)]
async fn a_flood_leaves_room_for_other_neighbors_and_topics() {
    let (budgets, junk) = (budgets(&[]), note(1, 20_000));
    let first = flood(&budgets, &junk, "a", 1);
    assert!((BURST * 2 / 3..BURST).contains(&first), "{first}");
    assert!(!budgets.may_fetch(&name("a"), PeerId([1; 32]), true));
    assert!(budgets.may_fetch(&name("a"), PeerId([2; 32]), true));
    let others: u64 = (2..=255).map(|peer| flood(&budgets, &junk, "a", peer)).sum();
    assert!(others > BURST / 10 && first + others <= BURST * 9 / 10, "{others}");
    assert!(flood(&budgets, &junk, "b", 1) > BURST / 20);
}

#[tokio::test(start_paused = true)]
async fn no_day_admits_more_than_the_daily_amount() {
    let (budgets, junk) = (budgets(&[]), note(1, 20_000));
    let mut total = 0;
    for _ in 0..240 {
        total += (1..=20).map(|peer| flood(&budgets, &junk, "a", peer)).sum::<u64>();
        tokio::time::advance(DAY / 240).await;
    }
    assert!((PER_DAY * 9 / 10..=PER_DAY).contains(&total), "{total}");
}

#[tokio::test(start_paused = true)]
async fn small_events_and_work_pass_after_large_events_have_stopped() {
    let (budgets, small) = (budgets(&[]), note(2, 100));
    flood(&budgets, &note(1, 20_000), "a", 1);
    assert!(flood(&budgets, &small, "a", 1) > BURST / 50);
    let mut mined = small;
    mined.id.0[..3].fill(0);
    assert!(flood(&budgets, &mined, "a", 1) > BURST / 50);
}

#[tokio::test(start_paused = true)]
async fn known_authors_and_private_topics_are_not_metered() {
    let (budgets, known, owner) = (budgets(&[]), note(2, 20_000), note(3, 20_000));
    let follows = Follows { known: vec![known.pubkey], ..Follows::default() };
    budgets.authors().set_follows(follows.into());
    budgets.owners().set([owner.pubkey].into());
    let junk = note(1, 20_000);
    flood(&budgets, &junk, "a", 1);
    assert_eq!(pool(&budgets, &from_peer(&known, "a", 1)), Ok(Some(Pool::Known)));
    assert_eq!(pool(&budgets, &from_peer(&owner, "a", 1)), Ok(None));
    assert_eq!(pool(&budgets, &from_peer(&junk, "family", 1)), Ok(None));

    budgets.set_disk_pressure(DiskPressure::Public);
    assert_eq!(
        pool(&budgets, &from_peer(&known, "a", 2)),
        Err((Cause::Budget, Reason::new(Prefix::RateLimited, LOW_DISK)))
    );
    assert_eq!(pool(&budgets, &from_peer(&junk, "family", 1)), Ok(None));
    budgets.set_disk_pressure(DiskPressure::Private);
    assert!(pool(&budgets, &from_peer(&junk, "family", 1)).is_err());
    assert_eq!(pool(&budgets, &from_peer(&owner, "a", 1)), Ok(None));
}

#[tokio::test(start_paused = true)]
async fn a_topic_can_have_its_own_budget_or_none() {
    let (budgets, junk) = (budgets(&[("small", PER_DAY / 10), ("lifted", 0)]), note(1, 20_000));
    assert!(flood(&budgets, &junk, "small", 1) <= BURST / 10);
    assert!(flood(&budgets, &junk, "a", 1) > BURST * 2 / 3);
    assert_eq!(flood(&budgets, &junk, "lifted", 1), 100_000 * cost(&junk));
    let old = Author::new(1).sign(unix_now() - 32 * 86_400, 1, &[], "");
    assert_eq!(
        pool(&budgets, &from_peer(&old, "a", 2)),
        Err((Cause::Limit, Reason::restricted(TOO_OLD)))
    );
    assert_eq!(pool(&budgets, &from_peer(&old, "lifted", 2)), Ok(Some(Pool::Strangers)));
    let found = Candidate { target: Target::Found(Vec::new()), ..from_peer(&old, "a", 2) };
    assert_eq!(pool(&budgets, &found), Ok(Some(Pool::Strangers)));
}

#[tokio::test(start_paused = true)]
async fn an_event_that_is_not_stored_costs_only_its_download() {
    let (budgets, junk) = (budgets(&[]), note(1, 20_000));
    let admission = budgets.admit(&from_peer(&junk, "a", 1), &PrivateTopics::default());
    assert_eq!(budgets.burst(None), Some((cost(&junk), BURST)));
    budgets.settle(admission.delivery.unwrap(), &Outcome::Shadowed);
    let bytes = junk.json().len() as u64;
    assert_eq!(budgets.burst(None), Some((bytes + DISCARDED_ID_COST, BURST)));
    let counted = Deliveries { events: 1, bytes, refused: 1, over_budget: 0 };
    assert_eq!(Vec::from_iter(budgets.deliveries().into_values()), [counted]);
}

#[tokio::test]
async fn the_way_in_decides_the_pool_and_mentions_and_authentication_do_not() {
    let (budgets, owner) = (budgets(&[]), note(3, 0).pubkey);
    budgets.owners().set([owner].into());
    let of = |kind, role, local: Option<LocalReason>| {
        let event = Author::new(1).sign(unix_now(), kind, &[&["p", &owner.to_string()]], "");
        let identity = Identity { role, writer: Some(WriterId(7)), site: None, is_visitor: false };
        // A program that has authenticated is no cache.
        let keys = (role != Role::Program).then_some(event.pubkey).into_iter().collect();
        let viewer = Viewer::new(identity, keys, &PrivateTopics::default()).into();
        let origin = Origin::Client { connection: 1, address: [127, 0, 0, 1].into(), viewer };
        let target = Target::Routed(SharingRule { local, ..SharingRule::default() });
        pool(&budgets, &Candidate { event, origin, target }).unwrap()
    };
    assert_eq!(of(1, Role::Program, None), None);
    assert_eq!(of(1, Role::Program, Some(LocalReason::NewAuthor)), None);
    assert_eq!(of(1, Role::Program, Some(LocalReason::Localhost)), Some(Pool::Clients));
    assert_eq!(of(1, Role::Page, None), Some(Pool::Clients));
    assert_eq!(of(1, Role::Remote, None), Some(Pool::Remote));
    assert_eq!(of(kinds::GIFT_WRAP, Role::Page, None), Some(Pool::Messages));
    assert_eq!(of(kinds::GIFT_WRAP, Role::Remote, None), Some(Pool::Messages));
}

#[test]
fn defaults_shrink_on_a_small_disk_and_settings_do_not() {
    let config = BudgetConfig { known_bytes: 123, ..BudgetConfig::default() };
    let limits = BudgetLimits::new(&config, &[], 2_000_000_000);
    assert_eq!(limits.max_bytes(Pool::Strangers, None), Some(100_000_000));
    assert_eq!(limits.max_bytes(Pool::Known, None), Some(123));
}

//! Tests the planner with fixed and with random relay lists of the authors.

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::*;
use crate::follow::relay_address::AddressRules;

fn address(name: &str) -> RelayAddress {
    AddressRules::default().read(&format!("wss://{name}.example.org")).unwrap()
}

fn addresses(names: &str) -> Vec<RelayAddress> {
    names.split_whitespace().map(address).collect()
}

fn key(number: usize) -> PublicKey {
    let mut key = [0; 32];
    key[..8].copy_from_slice(&(number as u64).to_be_bytes());
    PublicKey(key)
}

/// Planner input that can be changed between plans.
#[derive(Default)]
struct World {
    authors: BTreeMap<PublicKey, KnownRelayList>,
    read_relays: BTreeMap<PublicKey, Vec<RelayAddress>>,
    health: BTreeMap<RelayAddress, RelayHealth>,
    fallback: Vec<RelayAddress>,
    last_resort: Vec<RelayAddress>,
    limits: Limits,
    plan: Plan,
}

impl World {
    /// One author for each list; `-` is no list.
    fn new(lists: &[&str]) -> Self {
        let mut world = Self::default();
        for (number, list) in lists.iter().enumerate() {
            world.list(number, list);
        }
        world
    }

    fn list(&mut self, author: usize, list: &str) {
        let list = if list == "-" {
            KnownRelayList::Absent
        } else {
            KnownRelayList::Relays(addresses(list))
        };
        self.authors.insert(key(author), list);
    }

    fn away(&mut self, relay: &str, seconds: u64) {
        self.health.insert(address(relay), RelayHealth::Away(Duration::from_secs(seconds)));
    }

    fn plan(&mut self) -> &Plan {
        self.plan = Plan::make(&PlanInput {
            authors: &self.authors,
            read_relays: &self.read_relays,
            health: &self.health,
            fallback: &self.fallback,
            last_resort: &self.last_resort,
            limits: self.limits,
            current: &self.plan,
        });
        self.check();
        &self.plan
    }

    /// Checks what must hold for every plan.
    fn check(&self) {
        let Plan { relays, authors, left_out } = &self.plan;
        assert_eq!(authors.len(), self.authors.len());
        let health = |relay: &RelayAddress| self.health.get(relay).copied().unwrap_or_default();
        for (author, place) in authors {
            let list = self.authors[author].relays();
            assert!(place.homes.len() <= self.limits.per_author);
            for home in &place.homes {
                assert!(list.contains(home) && relays[home].homes.contains(author));
                assert_ne!(health(home), RelayHealth::Dead);
            }
            for stand_in in &place.stand_ins {
                assert!(!place.homes.contains(stand_in));
                assert!(relays[stand_in].stand_ins.contains(author));
                let there = match health(stand_in) {
                    RelayHealth::Good => true,
                    RelayHealth::Away(time) => time < self.limits.stand_in_after,
                    RelayHealth::Dead => false,
                };
                assert!(there, "{stand_in} stands in and is away");
            }
            let unique: BTreeSet<_> = place.homes.iter().chain(&place.stand_ins).collect();
            assert_eq!(unique.len(), place.homes.len() + place.stand_ins.len());
            assert!(!place.homes.is_empty() || place.why.is_some());
        }
        let homes = relays.values().filter(|opened| opened.role == Role::Home).count();
        assert!(homes <= self.limits.relays.max(1));
        let mut homes_by_host = BTreeMap::new();
        for (relay, opened) in relays {
            assert!(!left_out.contains_key(relay), "{relay} is open and left out");
            let has_authors = !opened.homes.is_empty() || !opened.stand_ins.is_empty();
            assert_eq!(has_authors, opened.role != Role::Inbox, "{relay}");
            let here = |author: &PublicKey, place: fn(&AuthorAssignment) -> &Vec<RelayAddress>| {
                place(&authors[author]).contains(relay)
            };
            assert!(opened.homes.iter().all(|author| here(author, |place| &place.homes)));
            assert!(opened.stand_ins.iter().all(|author| here(author, |place| &place.stand_ins)));
            if opened.role == Role::Home {
                let of_host = homes_by_host.entry(relay.host()).or_insert(0);
                *of_host += 1;
                assert!(*of_host <= self.limits.per_host);
            }
        }
    }

    fn open(&self) -> Vec<String> {
        let name = |relay: &RelayAddress| relay.host().split('.').next().unwrap().to_owned();
        self.plan.relays.keys().map(name).collect()
    }

    fn place(&self, author: usize) -> &AuthorAssignment {
        &self.plan.authors[&key(author)]
    }
}

#[test]
fn the_fewest_relays_cover_all_authors() {
    let mut world = World::new(&["big a", "big b", "big c", "big d", "e"]);
    world.limits.per_author = 1;
    world.plan();
    assert_eq!(world.open(), ["big", "e"]);
    assert_eq!(world.place(0).homes, addresses("big"));
    let left = world.plan.left_out[&address("a")];
    assert_eq!((left.authors, left.without_home, left.why), (1, 0, WhyLeftOut::NotNeeded));
}

#[test]
fn a_second_home_is_opened_even_for_one_author() {
    let mut world = World::new(&["big", "big", "big two", "big three two", "big"]);
    world.plan();
    assert_eq!(world.open(), ["big", "two"]);
    assert_eq!(world.place(3).homes, addresses("big two"));
    world.limits.per_author = 1;
    world.plan = Plan::default();
    world.plan();
    assert_eq!(world.open(), ["big"]);
}

#[test]
fn connections_that_are_left_go_to_the_relays_where_authors_read() {
    let mut world = World::new(&["a", "a", "a", "a"]);
    for (author, relays) in ["a z", "x y", "y", "w"].into_iter().enumerate() {
        world.read_relays.insert(key(author), addresses(relays));
    }
    world.limits.relays = 2;
    world.plan();
    assert_eq!(world.open(), ["a", "y"]);
    world.limits.relays = 9;
    world.plan();
    assert_eq!(world.open(), ["a", "w", "y"]);
}

#[test]
fn with_a_limit_the_relays_with_the_most_authors_are_opened() {
    let mut world = World::new(&["a", "a", "a", "b", "b", "c"]);
    world.limits.relays = 2;
    world.plan();
    assert_eq!(world.open(), ["a", "b"]);
    assert_eq!(world.place(5).why, Some(SubstitutionReason::TooFew));
    // There is no fallback, so the two relays with the most authors are used.
    assert_eq!(world.place(5).stand_ins, addresses("a b"));
    let left = world.plan.left_out[&address("c")];
    assert_eq!((left.authors, left.without_home, left.why), (1, 1, WhyLeftOut::NoRoom));
}

#[test]
fn authors_without_a_relay_are_read_from_the_fallback() {
    let mut world = World::new(&["a", "a", "-", ""]);
    world.fallback = addresses("f1 f2 f3");
    world.plan();
    assert_eq!(world.open(), ["a", "f1", "f2"]);
    assert_eq!(world.place(2).why, Some(SubstitutionReason::NoList));
    assert_eq!(world.place(3).why, Some(SubstitutionReason::NothingUsable));
    assert_eq!(world.place(2).stand_ins, addresses("f1 f2"));
    world.away("f1", 60);
    world.plan();
    assert_eq!(world.place(2).stand_ins, addresses("f2 f3"));
    world.list(2, "a");
    world.list(3, "a");
    world.plan();
    assert_eq!(world.open(), ["a"], "the fallback is closed when no author needs it");
}

#[test]
fn the_last_resort_is_used_when_there_is_no_other_relay() {
    let mut world = World::new(&["-"]);
    world.last_resort = addresses("d");
    world.plan();
    assert_eq!(world.open(), ["d"]);
    assert_eq!(world.plan.relays[&address("d")].role, Role::Fallback);
    world.last_resort.clear();
    world.plan();
    assert!(world.open().is_empty());
    assert_eq!(world.place(0).why, Some(SubstitutionReason::NoList));
}

#[test]
fn authors_are_read_from_other_relays_of_their_list_while_one_is_away() {
    let mut world = World::new(&["a x", "a x", "a x", "a y", "a", "b"]);
    world.limits.per_author = 1;
    world.fallback = addresses("f");
    world.plan();
    assert_eq!(world.open(), ["a", "b"]);
    world.away("a", 10);
    world.plan();
    assert_eq!(world.open(), ["a", "b"], "a short interruption changes nothing");

    world.away("a", 40);
    world.plan();
    assert_eq!(world.open(), ["a", "b", "x", "y"], "there is room for more");
    assert_eq!(world.place(0).homes, addresses("a"), "where it is still tried");
    assert_eq!(world.place(0).stand_ins, addresses("x"));
    assert_eq!(world.place(0).why, Some(SubstitutionReason::Away));
    assert_eq!(world.place(3).stand_ins, addresses("y"));
    assert!(world.place(4).stand_ins.is_empty(), "its list has no other");

    world.away("a", 200);
    world.plan();
    assert_eq!(world.place(4).stand_ins, addresses("f"), "after a while the fallback");

    world.health.insert(address("a"), RelayHealth::Good);
    world.plan();
    assert_eq!(world.open(), ["a", "b"]);
    assert!((0..6).all(|author| world.place(author).stand_ins.is_empty()));
}

#[test]
fn stand_ins_use_only_the_connections_of_relays_that_are_away() {
    let mut world = World::new(&["a x", "a x", "a y", "b", "c"]);
    (world.limits.per_author, world.limits.relays) = (1, 3);
    world.plan();
    assert_eq!(world.open(), ["a", "b", "c"]);
    world.away("a", 40);
    world.plan();
    assert_eq!(world.open(), ["a", "b", "c", "x"]);
    assert!(world.place(2).stand_ins.is_empty());
}

#[test]
fn one_home_of_two_is_replaced_only_by_an_open_relay() {
    let mut world = World::new(&["a b", "a b", "a b d", "a b c", "c", "c", "c"]);
    world.plan();
    assert_eq!(world.place(3).homes, addresses("a c"));
    world.away("a", 40);
    world.plan();
    assert_eq!(world.place(3).stand_ins, addresses("b"));
    assert_eq!(world.place(3).why, Some(SubstitutionReason::OneAway));
    assert!(world.place(2).stand_ins.is_empty(), "d is not worth a connection");
    assert_eq!(world.open(), ["a", "b", "c"]);
}

#[test]
fn a_relay_that_was_given_up_is_no_home_until_it_is_tried_again() {
    let mut world = World::new(&["a b", "a", "a"]);
    world.limits.per_author = 1;
    world.plan();
    assert_eq!(world.open(), ["a"]);
    world.health.insert(address("a"), RelayHealth::Dead);
    world.plan();
    assert_eq!(world.open(), ["b"]);
    assert_eq!(world.place(1).why, Some(SubstitutionReason::AllDead));
    assert_eq!(world.place(1).stand_ins, addresses("b"));
    let left = world.plan.left_out[&address("a")];
    assert_eq!((left.authors, left.without_home, left.why), (3, 2, WhyLeftOut::Dead));
    world.health.clear();
    world.plan();
    assert_eq!(world.place(1).homes, addresses("a"));
    assert_eq!(world.open(), ["a"], "and b is closed, because no author needs it");
}

#[test]
fn one_host_cannot_take_all_connections() {
    let rules = AddressRules::default();
    let mut world = World::default();
    for author in 0..20 {
        let url = format!("wss://crowd.example.org:{}", 8_000 + author);
        world.authors.insert(key(author), KnownRelayList::Relays(vec![rules.read(&url).unwrap()]));
    }
    world.list(20, "alone");
    world.plan();
    assert_eq!(world.plan.relays.len(), world.limits.per_host + 1);
    assert_eq!(world.place(20).homes, addresses("alone"));
    let full = world.plan.left_out.values().filter(|left| left.why == WhyLeftOut::HostFull);
    assert_eq!(full.count(), 20 - world.limits.per_host);
}

#[test]
fn without_room_a_relay_with_many_more_authors_replaces_another() {
    let mut world = World::new(&["a", "a", "a", "b"]);
    (world.limits.per_author, world.limits.relays) = (1, 2);
    world.plan();
    assert_eq!(world.open(), ["a", "b"]);
    world.list(4, "c");
    world.list(5, "c");
    world.plan();
    assert_eq!(world.open(), ["a", "b"], "one more is not enough to move");
    world.list(6, "c");
    world.plan();
    assert_eq!(world.open(), ["a", "c"]);
}

/// Lists as they are in use: a few relays with most authors, and many with few.
fn random(rng: &mut StdRng, authors: usize, relays: usize) -> World {
    let mut world = World::default();
    for author in 0..authors {
        let list = random_list(rng, relays);
        world.authors.insert(key(author), list);
    }
    world
}

fn random_list(rng: &mut StdRng, relays: usize) -> KnownRelayList {
    if rng.random_ratio(1, 20) {
        return KnownRelayList::Absent;
    }
    let length = rng.random_range(0..=6);
    let relay = |rng: &mut StdRng| {
        let part: f64 = rng.random();
        let number = (part.powi(3) * relays as f64) as usize;
        // Some share a host.
        let host = if number.is_multiple_of(7) { number / 70 * 70 } else { number };
        let url = format!("wss://r{host}.example.org/{}", number % 7 * number);
        AddressRules::default().read(&url).unwrap()
    };
    let mut list: Vec<RelayAddress> = Vec::new();
    for _ in 0..length {
        let relay = relay(rng);
        if !list.contains(&relay) {
            list.push(relay);
        }
    }
    KnownRelayList::Relays(list)
}

fn random_health(rng: &mut StdRng) -> RelayHealth {
    match rng.random_range(0..4) {
        0 => RelayHealth::Good,
        1 => RelayHealth::Dead,
        _ => RelayHealth::Away(Duration::from_secs(rng.random_range(0..300))),
    }
}

/// Every author who could have a home within the limits has one, when there is room.
fn assert_covered(world: &World) {
    let homes = world.plan.relays.values().filter(|opened| opened.role == Role::Home).count();
    let has_room = homes + world.fallback.len().min(world.limits.per_author) < world.limits.relays;
    for (author, place) in &world.plan.authors {
        let alive = world.authors[author].relays().iter();
        let alive = alive.filter(|relay| world.health.get(relay) != Some(&RelayHealth::Dead));
        let full = alive.clone().all(|relay| {
            world.plan.left_out.get(relay).is_some_and(|left| left.why == WhyLeftOut::HostFull)
        });
        if alive.count() > 0 && has_room && !full {
            assert!(!place.homes.is_empty(), "there was room for {author}");
        }
    }
}

#[test]
fn plans_for_random_lists_and_relays_are_valid_and_stable() {
    for seed in 0..40 {
        let mut rng = StdRng::seed_from_u64(seed);
        let relays = rng.random_range(1..400);
        let authors = rng.random_range(0..300);
        let mut world = random(&mut rng, authors, relays);
        world.limits.relays = rng.random_range(1..60);
        world.limits.per_author = rng.random_range(1..4);
        if rng.random() {
            world.fallback = addresses("f1 f2");
        }
        for _ in 0..6 {
            world.plan();
            assert_covered(&world);
            let made = world.plan.clone();
            world.plan();
            assert_eq!(made, world.plan, "a plan in force is its own successor (seed {seed})");
            // Random changes.
            for _ in 0..rng.random_range(0..10) {
                let author = key(rng.random_range(0..authors.max(1)));
                match rng.random_range(0..3) {
                    0 => drop(world.authors.remove(&author)),
                    1 => drop(world.authors.insert(author, random_list(&mut rng, relays))),
                    _ => {
                        let known: Vec<_> =
                            world.plan.relays.keys().chain(world.plan.left_out.keys()).collect();
                        if let Some(relay) = known.choose(&mut rng) {
                            let health = random_health(&mut rng);
                            world.health.insert((*relay).clone(), health);
                        }
                    }
                }
            }
        }
    }
}

#[test]
fn the_same_input_gives_the_same_plan() {
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = random(&mut rng, 100, 80);
        let first = world.plan().clone();
        world.plan = Plan::default();
        assert_eq!(&first, world.plan(), "seed {seed}");
    }
}

#[test]
fn small_changes_of_lists_move_few_authors() {
    for seed in 0..10 {
        let mut rng = StdRng::seed_from_u64(1_000 + seed);
        let mut world = random(&mut rng, 400, 300);
        world.limits.relays = 40;
        world.plan();
        let mut moves = 0;
        for step in 0..30 {
            let before = world.plan.clone();
            let changed = key(rng.random_range(0..400));
            world.authors.insert(changed, random_list(&mut rng, 300));
            let after = world.plan();
            let is_open = |relay: &&RelayAddress| after.relays.contains_key(*relay);
            let mut moved = 0;
            for (author, place) in before.authors.iter().filter(|(author, _)| **author != changed) {
                let stay = place.homes.iter().filter(is_open);
                let now = &after.authors[author].homes;
                assert!(stay.clone().all(|home| now.contains(home)), "seed {seed}, step {step}");
                moved += usize::from(stay.count() < place.homes.len());
            }
            // Without room, one list may cause one relay to replace another.
            assert!(moved <= 40, "{moved} of 400 moved (seed {seed}, step {step})");
            moves += moved;
        }
        assert!(moves <= 120, "{moves} moves by 30 new lists of 400 (seed {seed})");
    }
}

/// After many small changes, a plan is not much worse than one made from scratch.
#[test]
fn keeping_the_current_plan_does_not_cost_many_relays() {
    for seed in 0..4 {
        let mut rng = StdRng::seed_from_u64(2_000 + seed);
        let mut world = random(&mut rng, 300, 200);
        world.limits.relays = 200;
        world.plan();
        for _ in 0..200 {
            let author = key(rng.random_range(0..300));
            world.authors.insert(author, random_list(&mut rng, 200));
            world.plan();
        }
        let kept = world.plan.relays.len();
        world.plan = Plan::default();
        let fresh = world.plan().relays.len();
        assert!(kept * 3 <= fresh * 4 + 9, "{kept} relays instead of {fresh} (seed {seed})");
    }
}

#[test]
fn planning_for_thousands_of_authors_is_fast() {
    let mut rng = StdRng::seed_from_u64(7);
    let mut world = random(&mut rng, 5_000, 3_000);
    world.limits.relays = 200;
    let started = std::time::Instant::now();
    world.plan();
    world.plan();
    // Some tens of milliseconds when optimised; the bound is for a debug build on a busy machine.
    assert!(started.elapsed() < Duration::from_secs(30), "{:?}", started.elapsed());
    assert!(world.plan.relays.len() <= 200);
}

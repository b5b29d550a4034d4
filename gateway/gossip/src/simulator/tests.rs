//! Tests with simulated swarms.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use nostr_gateway_protocol::{Event, EventId, hex};
use rand::RngExt;
use sha2::{Digest, Sha256};

use super::{measure::quantile, world::World};
use crate::discovery::dht_slot::Slot;

/// Size of the large swarm, unless `SIM_NODES` is set. CI sets it to thousands.
const NODES: usize = 400;

pub fn large_count() -> usize {
    std::env::var("SIM_NODES").ok().and_then(|n| n.parse().ok()).unwrap_or(NODES)
}

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub fn note(world: &World, number: u64, length: usize) -> Event {
    let id = hex::encode(&Sha256::digest(number.to_be_bytes()));
    let json = format!(
        r#"{{"id":"{id}","pubkey":"{0:064x}","created_at":{1},"kind":1,"tags":[],"content":"{2}","sig":"{0:0128x}"}}"#,
        1,
        world.unix(),
        "x".repeat(length),
    );
    Event::parse(&json).unwrap()
}

/// Starts nodes one after the other.
pub fn grown(seed: u64, count: usize, apart: Duration) -> World {
    let mut world = World::new(seed);
    for _ in 0..count {
        world.add(&[]);
        world.run(apart);
    }
    world
}

/// Publishes events one after the other, at one node or at random ones.
fn publish(
    world: &mut World,
    first: u64,
    count: u64,
    apart: Duration,
    by: Option<usize>,
) -> Published {
    let mut published = Published::default();
    for number in first..first + count {
        let living: Vec<_> = world.living().map(|(node, _)| node).collect();
        let random_node = living[world.random.random_range(0..living.len())];
        let node = by.unwrap_or(random_node);
        let event = note(world, number, 300);
        world.publish(node, &event);
        published.at.insert(event.id, world.now);
        published.events.push(event);
        world.run(apart);
    }
    published
}

fn say_deliveries(world: &World, what: &str, published: &Published) {
    let (hops, millis) = world.deliveries(&published.at);
    println!(
        "{what}: hops: median {}, most {}; ms: median {}, 99 % {}",
        quantile(&hops, 0.5),
        quantile(&hops, 1.0),
        quantile(&millis, 0.5),
        quantile(&millis, 0.99)
    );
}

#[derive(Default)]
struct Published {
    events: Vec<Event>,
    at: BTreeMap<EventId, Duration>,
}

pub fn say(world: &World, started_at: Instant, what: &str) {
    println!(
        "{what}: {} nodes, {} s in {:.1} s, {} happenings, {} components ({} to reconcile), {} one-sided links, \
         up to {} connections, {} comparisons, {} pulled",
        world.living().count(),
        world.now.as_secs(),
        started_at.elapsed().as_secs_f64(),
        world.happened,
        world.components(),
        world.reconciling_components(),
        world.one_sided(),
        world.most_connections(),
        world.compared,
        world.pulled,
    );
}

#[test]
fn a_swarm_of_a_hundred_delivers_all_events_in_few_hops() {
    let started_at = Instant::now();
    let (mut medians, mut hops) = (Vec::new(), Vec::new());
    for seed in 0..5 {
        let mut world = grown(seed, 100, Duration::from_millis(200));
        world.run(seconds(60));
        assert_eq!(world.components(), 1, "seed {seed}");
        // One node publishes: the tree forms around it.
        let node = world.random.random_range(0..100);
        let before = (world.frames, world.control);
        let published = publish(&mut world, 0, 50, Duration::from_millis(300), Some(node));
        // All nodes publish and share one tree.
        let by_all = publish(&mut world, 100, 50, Duration::from_millis(300), None);
        world.run(seconds(10));
        assert_eq!(world.missing(&published.events) + world.missing(&by_all.events), 0);
        println!(
            "for each event {} copies and {} other messages; {} neighbors each",
            (world.frames - before.0) / 100,
            (world.control - before.1) / 100,
            world.nodes.iter().map(|node| node.neighbors.len()).sum::<usize>() / world.nodes.len()
        );
        say_deliveries(&world, "by one", &published);
        say_deliveries(&world, "by all", &by_all);
        medians.push(quantile(&world.deliveries(&published.at).0, 0.5));
        hops.extend(world.deliveries(&by_all.at).0);
        say(&world, started_at, "hundred");
    }
    assert!(medians.iter().all(|median| *median <= 4), "{medians:?}");
    // In a shared tree, an event goes up to the center and down again.
    hops.sort_unstable();
    assert!(quantile(&hops, 0.5) <= 8, "{}", quantile(&hops, 0.5));
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let trace = |seed| {
        let mut world = grown(seed, 40, Duration::from_millis(100));
        world.network.loss = 0.02;
        publish(&mut world, 0, 10, Duration::from_millis(300), None);
        world.kill(3);
        world.run(seconds(2));
        world.restart(3);
        world.part(0..20, 1);
        world.run(seconds(20));
        world.part(0..20, 0);
        world.run(seconds(20));
        (world.trace, world.happened)
    };
    assert_eq!(trace(5), trace(5));
    assert_ne!(trace(5), trace(6));
}

/// Programs built on distributed-topic-tracker read only these slots.
#[test]
fn a_swarm_that_started_together_has_a_record_in_every_minute() {
    for (seed, count) in [(41, 5), (42, 7), (43, 20)] {
        let mut world = grown(seed, count, Duration::from_millis(200));
        world.run(seconds(60));
        for _ in 0..12 {
            world.run(seconds(60));
            let minute = world.unix() / 60 - 1;
            let records = world.dht.get(0, Slot::Minute(minute));
            assert!(!records.is_empty(), "{count} nodes after {:?}", world.now);
        }
    }
}

/// Two nodes that know each other only by their configuration.
fn pair(seed: u64) -> World {
    let mut world = World::new(seed);
    world.has_dht = false;
    world.add(&[]);
    world.add(&[0]);
    let second = world.nodes[1].id;
    world.nodes[0].configured.push(second);
    world.run(seconds(10));
    assert_eq!(world.components(), 1);
    world
}

/// Returns how long the two nodes need to reconnect, or `None` after two minutes.
fn healing(world: &mut World) -> Option<Duration> {
    let begin = world.now;
    let healed = world.run_until(begin + seconds(120), |world| world.components() == 1);
    healed.then(|| world.now - begin)
}

/// The killed node had either joined the other, or been joined by it.
#[test]
fn a_restarted_gateway_with_the_same_key_rejoins_at_once() {
    for (seed, node) in (0..10).flat_map(|seed| [(seed, 0), (seed, 1)]) {
        let mut world = pair(seed);
        world.kill(node);
        world.run(seconds(1));
        world.restart(node);
        assert!(healing(&mut world).unwrap() < seconds(1), "seed {seed}");
        world.run(seconds(40));
        assert_eq!((world.components(), world.most_connections()), (1, 1), "seed {seed}");
    }
}

/// Each node was unreachable when the other dialed it.
#[test]
fn two_nodes_that_wait_for_each_other_reconnect() {
    for seed in 0..10 {
        let mut world = pair(seed);
        world.part([1], 1);
        world.run(seconds(60));
        world.part([1], 0);
        assert!(healing(&mut world).unwrap() < seconds(3), "seed {seed}");
    }
}

#[test]
fn the_tree_settles_with_many_publishers_and_stays_sparse_with_loss_and_kills() {
    let mut world = grown(11, 100, Duration::from_millis(100));
    world.run(seconds(30));
    let mut first = 0;
    let mut load = |world: &mut World, what: &str| {
        let (frames, control, links) =
            (world.frames, world.control, world.living().count() as f64 - 1.0);
        let published = publish(world, first, 250, Duration::from_millis(40), None);
        first += 250;
        let [copies, others] =
            [world.frames - frames, world.control - control].map(|n| n as f64 / 250.0 / links);
        println!(
            "{what}: for each event and node {copies:.2} copies and {others:.2} other messages"
        );
        world.run(seconds(2));
        say_deliveries(world, what, &published);
        (
            copies,
            others,
            quantile(&world.deliveries(&published.at).1, 0.99),
            world.missing(&published.events),
        )
    };
    load(&mut world, "new");
    for (what, loss, kills) in [("settled", 0.0, 0), ("loss", 0.01, 0), ("kills", 0.0, 10)] {
        world.network.loss = loss;
        (0..kills).for_each(|node| world.kill(node * 7));
        if kills > 0 {
            assert_eq!(load(&mut world, "just killed").3, 0);
        }
        let (copies, others, p99_ms, missing) = load(&mut world, what);
        // Each repair adds links to the tree until a message prunes them. Without a tree, there are four copies.
        let max_copies = if what == "settled" { 1.5 } else { 2.5 };
        assert!(
            copies < max_copies && others < 1.2 && p99_ms < 1_000,
            "{what}: {copies}, {others}, {p99_ms}"
        );
        assert!(missing == 0 || loss > 0.0, "{what}: {missing}");
    }
}

#[test]
fn an_event_gets_around_the_gateways_that_refuse_it() {
    for (seed, count, interval_ms) in [(51, 8, 1_000), (52, 8, 40), (53, 100, 1_000), (54, 100, 40)]
    {
        let mut world = grown(seed, count, Duration::from_millis(100));
        world.run(seconds(30));
        publish(&mut world, 0, 20, seconds(1), None);
        let refusing = Vec::from_iter((1..count).step_by(5));
        refusing.iter().for_each(|node| world.nodes[*node].refuses = true);
        let published = publish(&mut world, 100, 30, Duration::from_millis(interval_ms), Some(0));
        world.run(seconds(2));
        say_deliveries(&world, "refused by a fifth", &published);
        let millis = world.deliveries(&published.at).1;
        assert_eq!(millis.len(), 30 * (count - 1 - refusing.len()), "seed {seed}");
        // Under load, each detour in a row costs up to half a second, until the tree has changed.
        let (p99, max) = (quantile(&millis, 0.99), quantile(&millis, 1.0));
        let limit = if (count, interval_ms) == (100, 40) { 1_500 } else { 1_000 };
        assert!(p99 < 1_000 && max < limit, "seed {seed}: {p99}, {max}");
    }
}

#[test]
fn the_sides_of_a_partition_reconnect() {
    for (seed, count) in [(21, 2), (22, 6), (23, 40), (24, 100)] {
        let started_at = Instant::now();
        let mut world = grown(seed, count, Duration::from_millis(200));
        world.run(seconds(60));
        assert_eq!(world.components(), 1);
        world.part(count / 2..count, 1);
        let published = publish(&mut world, 0, 60, seconds(1), None);
        assert!(world.components() >= 2);
        assert!(world.missing(&published.events) > 0);
        world.part(count / 2..count, 0);
        let back = world.now;
        let healed = world.run_until(back + seconds(120), |world| world.components() == 1);
        let after = world.now - back;
        let equal =
            world.run_until(back + seconds(180), |world| world.missing(&published.events) == 0);
        let equal_after = world.now - back;
        println!(
            "{count} nodes: one again {healed} after {after:?}, equal {equal} after {equal_after:?}"
        );
        say(&world, started_at, "parted");
        assert!(healed && equal && equal_after < seconds(60));
        // No node was alone, so discovery was slow, but the nodes dialed the neighbors that they had lost.
        assert!(count != 6 || after <= seconds(3), "{after:?}");
    }
}

#[test]
fn the_remaining_nodes_reconnect_after_many_are_killed() {
    let started_at = Instant::now();
    let mut world = grown(31, 200, Duration::from_millis(100));
    world.run(seconds(60));
    for node in 0..200 {
        if node % 3 == 0 {
            world.kill(node);
        }
    }
    let killed = world.now;
    // The other nodes notice this only when their connections time out.
    world.run(seconds(7));
    let closed = world.run_until(killed + seconds(120), |world| world.components() == 1);
    println!("one again after {:?}", world.now - killed);
    assert!(closed);
    let published = publish(&mut world, 0, 10, Duration::from_millis(300), None);
    let end = world.now + seconds(90);
    assert!(world.run_until(end, |world| world.missing(&published.events) == 0));
    say(&world, started_at, "killed");
}

/// `SIM_NODES` sets the number of nodes.
#[test]
fn a_large_swarm_is_connected_and_delivers_all_events() {
    let started_at = Instant::now();
    let count = large_count();
    let mut world = grown(3, count, Duration::from_millis(20));
    say(&world, started_at, "started");
    let end = world.now + seconds(180);
    assert!(world.run_until(end, |world| world.components() == 1));
    say(&world, started_at, "one swarm");
    // This is worse than a bad line with QUIC: whole messages are lost, not packets.
    world.network.loss = 0.02;
    let published = publish(&mut world, 0, 20, Duration::from_millis(500), None);
    world.network.loss = 0.0;
    let missed = world.missing(&published.events);
    let end = world.now + seconds(90);
    let has_all = world.run_until(end, |world| world.missing(&published.events) == 0);
    println!("{missed} copies were missed by gossip");
    say_deliveries(&world, "large", &published);
    say(&world, started_at, "published");
    assert!(has_all);
    assert_eq!(world.reconciling_components(), 1);
}

//! The budget for strangers in simulated gateways, and how far a flood gets with it.

use std::{collections::BTreeSet, time::Duration};

use iroh::EndpointId;
use nostr_gateway_pipeline::budget::{Meter, cost, weight};
use nostr_gateway_protocol::{Event, EventId, TopicName};
use tokio::time::Instant;

use super::{
    measure::quantile,
    tests::{grown, large_count, note, say},
    world::{Node, World},
};
use crate::peer_id;

/// Only the events of the flood have more content, in bytes.
const MAX_HONEST_CONTENT: usize = 1_000;

pub struct Budget {
    meter: Meter,
    topic: TopicName,
    /// The peers that have delivered events of the flood.
    carriers: BTreeSet<EndpointId>,
}

impl Node {
    /// Charges a new event to the peer that delivers it. Returns whether it fits.
    pub fn admits(&mut self, from: EndpointId, event: &Event, now: Instant) -> bool {
        let is_new = !self.events.contains_key(&event.id);
        let Some(budget) = self.budget.as_mut().filter(|_| is_new) else { return true };
        budget.carriers.extend((event.content.len() > MAX_HONEST_CONTENT).then_some(from));
        let cost = cost(event);
        budget.meter.take(&budget.topic, peer_id(&from), cost, weight(event, cost), now)
    }
}

/// A swarm with budgets, after one gateway has flooded it and another has published a few honest events.
struct Flooded {
    world: World,
    flooder: usize,
    burst: u64,
    flood: Vec<Event>,
    honest: Vec<Event>,
}

fn flooded(count: usize) -> Flooded {
    const PER_DAY: u64 = 800_000;
    const FLOOD: u64 = 200;
    let mut world = grown(3, count, Duration::from_millis(20));
    let end = world.now + Duration::from_secs(180);
    assert!(world.run_until(end, |world| world.components() == 1));
    let flooder = count / 2;
    let publisher = count / 3;
    let now = world.instant();
    for node in &mut world.nodes {
        let (meter, topic) = (Meter::new(PER_DAY, now), TopicName::new("town").unwrap());
        node.budget = Some(Budget { meter, topic, carriers: BTreeSet::new() });
    }
    let flood = Vec::from_iter((0..FLOOD).map(|number| note(&world, number, 3_000)));
    let honest = Vec::from_iter((FLOOD..FLOOD + 3).map(|number| note(&world, number, 100)));
    for (node, events, apart_ms) in [(flooder, &flood, 40), (publisher, &honest, 500)] {
        for event in events {
            world.publish(node, event);
            world.run(Duration::from_millis(apart_ms));
        }
    }
    world.run(Duration::from_secs(10));
    Flooded { world, flooder, burst: Meter::new(PER_DAY, now).burst(), flood, honest }
}

#[test]
fn budgets_admit_the_same_events_in_each_run() {
    let stored = || -> Vec<Vec<EventId>> {
        let nodes = flooded(40).world.nodes;
        nodes.into_iter().map(|node| node.events.into_keys().collect()).collect()
    };
    assert!(stored() == stored());
}

/// `SIM_NODES` sets the number of nodes.
#[test]
fn a_flood_costs_each_gateway_of_a_large_swarm_at_most_one_burst() {
    let started_at = std::time::Instant::now();
    let count = large_count();
    let Flooded { world, flooder, burst, flood, honest } = flooded(count);

    let has = |node: &Node, event: &Event| node.events.contains_key(&event.id);
    let (mut stored, mut expected, mut arrived) = (Vec::<u64>::new(), 0, 0);
    for (_, node) in world.living().filter(|(index, _)| *index != flooder) {
        stored.push(flood.iter().filter(|event| has(node, event)).map(cost).sum());
        let clean = node.neighbors.difference(&node.budget.as_ref().unwrap().carriers);
        let clean = Vec::from_iter(clean.map(|peer| &world.nodes[world.index[peer]]));
        for event in honest.iter().filter(|event| clean.iter().any(|peer| has(peer, event))) {
            expected += 1;
            arrived += usize::from(has(node, event));
        }
    }
    stored.sort_unstable();
    let (sent, max) = (flood.iter().map(cost).sum::<u64>(), quantile(&stored, 1.0));
    println!(
        "flood of {sent} bytes, burst {burst}: reached {} of {} gateways; stored: median {}, most {max}",
        stored.iter().filter(|bytes| **bytes > 0).count(),
        stored.len(),
        quantile(&stored, 0.5),
    );
    println!(
        "honest events: {arrived} of {expected} copies beside a neighbor without the flood; {} missing in all",
        world.missing(&honest)
    );
    say(&world, started_at, "flooded");
    assert!(0 < max && max <= burst && sent > 5 * burst);
    assert!(expected > count && arrived * 100 >= expected * 95);
    assert_eq!(world.drops, 0, "all gateways obey a Prune");
}

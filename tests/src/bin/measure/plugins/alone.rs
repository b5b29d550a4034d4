//! Measures calls of the plugin chain on one core, without a gateway process.

use std::{fs, time::Instant};

use nostr_gateway::{
    pipeline::{Context, Decision, Direction, Origin, PeerId, Policy},
    plugins::{HostServices, PluginChain},
    protocol::{TopicName, VerifiedEvent},
};
use nostr_gateway_tests::{
    events,
    report::{Row, Samples},
};
use nostr_sdk::Keys;

use super::fixtures::single_plugins;
use crate::setup::{Setup, TOPIC};

pub fn rows(setup: &Setup) -> Vec<Row> {
    let goal = "p50 ≤ 2 µs, p99 ≤ 6 µs, ≥ 400,000/s";
    let mut rows = Vec::new();
    for (id, builder) in single_plugins(setup) {
        let folder = builder.data_dir().join("plugins");
        assert!(fs::exists(&folder).unwrap());
        let chain = PluginChain::load(&folder, true, HostServices::none().unwrap()).unwrap();
        let mut worker = chain.worker();
        let keys = Keys::generate();
        let events: Vec<VerifiedEvent> = (0..100)
            .map(|n| {
                let text = format!("{n} {}", "lorem ipsum dolor sit amet ".repeat(8));
                let event = events::event(&keys, 1, &text, &[], events::now());
                VerifiedEvent::from_store(&events::json(&event)).unwrap()
            })
            .collect();
        let town = TopicName::new(TOPIC).unwrap();
        let origin = Origin::Gossip { topic: town.clone(), peer: PeerId([7; 32]) };
        let (topics, received_at) = ([town], events::now());
        let context =
            Context { direction: Direction::In, origin: &origin, topics: &topics, received_at };
        let rounds = setup.or(10_000, 100);
        let mut times = Vec::with_capacity(rounds * events.len());
        let started_at = Instant::now();
        for _ in 0..rounds {
            for event in &events {
                let started_at = Instant::now();
                let decision = worker.evaluate(event, &context);
                times.push(started_at.elapsed().as_secs_f64() * 1e6);
                assert_eq!(decision, Decision::Accept);
            }
        }
        let each_second = times.len() as f64 / started_at.elapsed().as_secs_f64();
        let times = Samples::of(times);
        let (p50, p99) = (times.median(), times.percentile(0.99));
        rows.push(
            Row::new(format!("alone: {id}"), goal)
                .figure("p50 µs", p50)
                .figure("p99 µs", p99)
                .figure("calls/s", each_second)
                .met(p50 <= 2.0 && p99 <= 6.0 && each_second >= 400_000.0),
        );
    }
    rows
}

//! Measures plugins in a running gateway.

mod alone;
mod apply;
mod fixtures;
mod hostile;
mod load;
mod queries;
mod swap;

use std::time::Duration;

use nostr_gateway_tests::{
    Gateway,
    report::{Row, Samples},
};
use tokio::time::Instant;

use self::{
    fixtures::{Calls, blocklist, fixture, single_plugins},
    load::{Frames, connect},
};
use crate::{
    Measurement, named,
    setup::{Setup, status_kib},
};

const TRAP_ROUNDS: usize = 5;

pub fn all(setup: &Setup) -> Vec<Measurement<'_>> {
    vec![
        named("call", call(setup)),
        named("alone", async move { alone::rows(setup) }),
        named("chain", chain(setup)),
        named("queries", queries::row(setup)),
        named("swap", swap::rows(setup)),
        named("traps", traps(setup)),
        named("hostile", hostile::rows(setup)),
        named("apply", apply::rows(setup)),
    ]
}

/// Publishes all events over four connections. Returns events per second.
async fn publish(gateway: &Gateway, frames: &Frames) -> f64 {
    const CLIENTS: usize = 4;
    let started_at = Instant::now();
    let clients: Vec<_> = (0..CLIENTS)
        .map(|n| tokio::spawn(load::flood(gateway.url(), frames.clone(), n, CLIENTS, 64)))
        .collect();
    for client in clients {
        client.await.unwrap();
    }
    frames.len() as f64 / started_at.elapsed().as_secs_f64()
}

/// Reads call times from the gateway's metrics after publishing.
async fn call(setup: &Setup) -> Vec<Row> {
    let frames = Frames::sign(setup.or(50_000, 2_000), 1, None);
    let goal = "p50 ≤ 2 µs, p99 ≤ 6 µs";
    let mut rows = Vec::new();
    for (id, builder) in single_plugins(setup) {
        let gateway = builder.start().await;
        publish(&gateway, &frames).await;
        let calls = Calls::of(&gateway, &id).await;
        assert_eq!(calls.count() as usize, frames.len());
        let (p50, p99) = (calls.at_most_us(0.5), calls.at_most_us(0.99));
        let row = Row::new(format!("a call: {id}"), goal)
            .figure("p50 at most µs", p50)
            .figure("p99 at most µs", p99)
            // Includes the time in which the system ran other threads on the core.
            .figure("mean µs", calls.mean_us());
        rows.push(row.met(p50 <= 2.0 && p99 <= 6.0));
    }
    rows
}

/// Compares throughput without plugins, with five filters and with five blocklists. Each round starts a new
/// gateway for each case and publishes the same events.
async fn chain(setup: &Setup) -> Vec<Row> {
    let frames = Frames::sign(setup.or(20_000, 1_000), 1, None);
    let mut rates: [Vec<f64>; 3] = Default::default();
    for round in 0..setup.or(5, 1) {
        // Rotate the order, because the first case may have an advantage.
        for turn in 0..rates.len() {
            let choice = (turn + round) % rates.len();
            let builder = setup.sharing();
            for n in 1..=5 {
                match choice {
                    0 => {}
                    1 => drop(fixture(&builder, &format!("fixtures-{n}"), "")),
                    _ => blocklist(&builder, &format!("blocklist-{n}"), &[]),
                }
            }
            let gateway = builder.start().await;
            rates[choice].push(publish(&gateway, &frames).await);
        }
    }
    let [without, small, lists] = rates.map(|rates| Samples::of(rates).median());
    let row = |name, with: f64| {
        let costs = (1.0 - with / without) * 100.0;
        Row::new(name, "costs ≤ 20 %")
            .figure("events/s without", without)
            .figure("with", with)
            .figure("costs %", costs)
            .met(costs <= 20.0)
    };
    vec![
        row("publishing through five filters", small),
        row("publishing through five blocklists", lists),
    ]
}

async fn traps(setup: &Setup) -> Row {
    let builder = setup.sharing();
    fixture(&builder, "a", "");
    let gateway = builder.start().await;
    let mut socket = connect(&gateway.url()).await;
    let mut trap = async |times: usize| {
        let mut took = Duration::ZERO;
        for _ in 0..times {
            let (time, text) = load::one_by_one(&mut socket, &load::frame(1, "panic")).await;
            assert!(text.contains("error: plugin a failed"), "{text}");
            took += time;
            // Never two failures in a row: the second one would suspend the plugin briefly.
            let (_, text) = load::one_by_one(&mut socket, &load::frame(1, "hold:2")).await;
            assert!(text.contains("blocked: held 2"), "{text}");
        }
        took
    };
    let times = setup.or(1_000, 50);
    // Warm up, so that caches and pools are filled.
    trap(times / 10).await;
    let mut resident = vec![status_kib(&gateway, "VmRSS:")];
    let mut took = Duration::ZERO;
    // The plugin's log keeps 1,000 entries of each type, so it grows only in the first round.
    for _ in 0..TRAP_ROUNDS {
        took += trap(times).await;
        resident.push(status_kib(&gateway, "VmRSS:"));
    }
    let first = resident[1] - resident[0];
    let later = (resident[TRAP_ROUNDS] - resident[1]) / (TRAP_ROUNDS - 1) as f64;
    Row::new(format!("{times} traps"), "memory flat: less than 1 MiB more")
        .figure("resident before KiB", resident[0])
        .figure("growth by the first KiB", first)
        .figure("by each further round KiB", later)
        .figure("mean ms until OK", took.as_secs_f64() * 1e3 / (TRAP_ROUNDS * times) as f64)
        .met(first.max(later) <= 1_024.0)
}

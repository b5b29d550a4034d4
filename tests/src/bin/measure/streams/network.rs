//! Measures what a timeline finds and downloads in the model of the public network.

use std::{fs, rc::Rc, time::Duration};

use nostr_gateway_tests::{
    Gateway, RawClient, events,
    proc::{cpu_seconds, private_bytes},
    report::Row,
    scripted::network::{Network, Written},
};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::POLL_INTERVAL;
use crate::setup::{Setup, status_kib};

const SEED: u64 = 1;
const RECALL_TIME: Duration = Duration::from_secs(300);
/// The measurement goes on if the timeline is not live by then, because rate limits can make that take hours.
const LIVE_TIMEOUT: Duration = Duration::from_secs(600);

pub async fn rows(setup: &Setup) -> Vec<Row> {
    let follows = setup.or(setup.follows, 20);
    let mut network = Network::new(SEED, follows, setup.or(250, 4));
    for relay in &mut network.relays {
        Rc::get_mut(relay).unwrap().restart().await;
    }
    let mut gateway = setup.builder("timeline").start().await;
    let recall = first_run(&mut gateway, &network).await;
    // The other rows take many minutes.
    eprintln!("{}", recall.text());
    let idle = idle(setup, &gateway).await;

    let stored = gateway.command(&["export"]).await.stdout.len() as f64;
    let before = network.bytes_sent();
    let gateway = restart(gateway).await;
    let share = 100.0 * (network.bytes_sent() - before) as f64 / stored;
    let restart = Row::new("downloaded by a restart", "≤ 10 % of what is stored")
        .figure("%", share)
        .figure("stored MB", stored / 1e6)
        .met(share <= 10.0);
    vec![recall, idle, restart, day(setup, gateway, &mut network).await]
}

async fn count(gateway: &Gateway, kind: u16) -> f64 {
    RawClient::connect(&gateway.url()).await.count(&[json!({"kinds": [kind]})]).await as f64
}

async fn first_run(gateway: &mut Gateway, network: &Network) -> Row {
    let key = network.owner.public_key().to_hex();
    let index = network.index().url();
    let started_at = Instant::now();
    let arguments = ["timeline", "on", &key, "--relay", &index, "--allow-private-relays"];
    gateway.command(&arguments).await.assert_success();
    // The harness writes the file again for each command and start.
    let config = fs::read_to_string(gateway.config_file()).unwrap();
    gateway.configure(|builder| builder.table(&config[config.find("[[upstream]]").unwrap()..]));
    while count(gateway, 1).await == 0.0 && started_at.elapsed() < RECALL_TIME {
        sleep(POLL_INTERVAL).await;
    }
    let first = started_at.elapsed().as_secs_f64();
    let notes = network.history.notes as f64;
    let mut found = 0.0;
    while found < notes && started_at.elapsed() < RECALL_TIME {
        sleep(Duration::from_secs(1)).await;
        found = count(gateway, 1).await;
    }
    let found_after = started_at.elapsed().as_secs_f64();
    wait_until_live(gateway).await;
    let missing = notes - count(gateway, 1).await;
    Row::new(format!("network, {notes} notes"), "first ≤ 5 s, ≥ 98 % in 5 min, then all")
        .figure("first notes s", first)
        .figure("% in time", 100.0 * found / notes)
        .figure("after s", found_after)
        .figure("live or given up after s", started_at.elapsed().as_secs_f64())
        .figure("missing", missing)
        .figure(
            "% of reactions",
            100.0 * count(gateway, 7).await / network.history.reactions as f64,
        )
        .met(first <= 5.0 && found >= 0.98 * notes && missing == 0.0)
}

async fn idle(setup: &Setup, gateway: &Gateway) -> Row {
    // Longer than the interval at which cursors are saved.
    let time = Duration::from_secs(setup.or(250, 1));
    let before = cpu_seconds(gateway);
    sleep(time).await;
    let share = 100.0 * (cpu_seconds(gateway) - before) / time.as_secs_f64();
    let megabytes = private_bytes(gateway.pid()) as f64 / 1e6;
    let anonymous = status_kib(gateway, "RssAnon:") * 1_024.0 / 1e6;
    let max = if setup.follows > 500 { 120.0 } else { 45.0 };
    Row::new("network, idle", "≤ 0.5 % of a core, ≤ 45 MB anonymous (120 above 500 follows)")
        .figure("% of a core", share)
        .figure("private MB", megabytes)
        .figure("of these anonymous", anonymous)
        .met(share <= 0.5 && anonymous <= max)
}

/// Publishes a day's events within two minutes. A restart then stands for the daily visits and passes. It reads
/// all of these events again from the open relays, too, which a real day does only with the answers.
async fn day(setup: &Setup, gateway: Gateway, network: &mut Network) -> Row {
    let before = network.bytes_sent();
    let mut written = Written::default();
    while written.notes + written.reactions < setup.or(5_000, 20) {
        network.write(events::now(), &mut written);
        sleep(Duration::from_millis(25)).await;
    }
    wait_until_live(&gateway).await;
    let live = count(&gateway, 1).await - network.history.notes as f64;
    let gateway = restart(gateway).await;
    let factor = (network.bytes_sent() - before) as f64 / written.bytes as f64;
    let missing = (network.history.notes + written.notes) as f64 - count(&gateway, 1).await;
    Row::new(
        format!("a day with {} events", written.notes + written.reactions),
        "≤ 8 times their size",
    )
    .figure("times", factor)
    .figure("% of notes live", 100.0 * live / written.notes as f64)
    .figure("missing", missing)
    .met(factor <= 8.0 && missing == 0.0)
}

async fn restart(mut gateway: Gateway) -> Gateway {
    gateway.interrupt().await;
    let gateway = gateway.restart().await;
    wait_until_live(&gateway).await;
    gateway
}

async fn wait_until_live(gateway: &Gateway) {
    let end = Instant::now() + LIVE_TIMEOUT;
    while Instant::now() < end
        && gateway.command(&["timeline", "status", "--json"]).await.json()["state"] != "live"
    {
        sleep(Duration::from_secs(1)).await;
    }
}

//! Measures streams between relays and a gateway.

mod backfill;
mod conversations;
mod follow;
mod network;

use std::time::Duration;

use nostr_gateway_tests::{
    ReferenceRelay,
    flapping_relay::restart_and_compare,
    load::{self, Listener, Notes},
    report::{Row, Samples},
};
use tokio::time::sleep;

use crate::{
    Measurement, named,
    setup::{Setup, TOPIC},
};

/// Timeout for the stream's connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Time from the connection until live events arrive.
const SETTLE: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub fn all(setup: &Setup) -> Vec<Measurement<'_>> {
    vec![
        named("catch-up-nip77", backfill::negentropy(setup)),
        named("catch-up-paging", backfill::paging(setup)),
        named("live", live(setup)),
        named("restarts", restarts(setup)),
        named("follow", follow::rows(setup)),
        named("context", conversations::context(setup)),
        named("timeline", conversations::timeline(setup)),
        named("network", network::rows(setup)),
    ]
}

/// Configures a stream between the relay and the topic.
fn stream(url: &str, direction: &str) -> String {
    format!(
        "[[upstream]]\nname = \"bench\"\nurls = [{url:?}]\ndirection = {direction:?}\n\
         topics = [{TOPIC:?}]\n"
    )
}

/// Measures the latency relay → gateway → client, relative to a client of the relay itself.
async fn live(setup: &Setup) -> Row {
    let notes = Notes::sign(setup.or(3_000, 200));
    let relay = ReferenceRelay::start(&[]).await;
    let table = stream(&relay.url(), "down");
    let gateway = setup.builder("bridge").table(&table).start().await;
    let direct = Listener::start(&relay.url(), &notes).await;
    let bridged = Listener::start(&gateway.topic_url(TOPIC), &notes).await;
    // Wait until the stream is live.
    gateway.wait_for_metric("nostr_gateway_upstream_connects_total", 1, CONNECT_TIMEOUT).await;
    sleep(SETTLE).await;
    load::write(relay.url(), notes.clone(), 0, 1, Some(100.0)).await;
    load::wait_for_delivery(&[&direct, &bridged], setup.delivery_timeout(3)).await;
    let (added, missing) = bridged.delay_after(&direct);
    let added = Samples::of(added);
    Row::new(format!("live, {} events at 100/s", notes.count()), "adds ≤ 2 ms p50")
        .figure("adds p50 ms", added.median())
        .figure("p99 ms", added.percentile(0.99))
        .figure("missing", missing as f64)
        .met(added.median() <= 2.0 && missing == 0)
}

/// Publishes on both sides of a bridge while the relay restarts repeatedly.
async fn restarts(setup: &Setup) -> Row {
    let (times, count) = (setup.or(50, 5), setup.or(20_000, 1_000));
    let mut relay = ReferenceRelay::start(&[]).await;
    let table = stream(&relay.url(), "both");
    let gateway = setup.builder("bridge").table(&table).start().await;
    let timeout = Duration::from_secs(120);
    let took = restart_and_compare(&mut relay, &gateway, TOPIC, (times, count), timeout).await;
    let since = took.equal.saturating_sub(took.published);
    Row::new(format!("{times} restarts, {count} events"), "equal ≤ 10 s after the last restart")
        .figure("equal after s", took.equal.as_secs_f64())
        .figure("after the last event s", since.as_secs_f64())
        .met(took.equal <= Duration::from_secs(10))
}

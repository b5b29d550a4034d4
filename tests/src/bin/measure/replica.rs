//! Measures how long a new replica takes to get a relay's history, against a late joiner of a topic with the same events.

use std::time::Duration;

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, events, http,
    report::{Row, Samples},
};
use nostr_sdk::Keys;
use tokio::time::{Instant, sleep};

use crate::setup::{COMMAND_TIMEOUT, Setup, TOPIC, events_file, status_kib, stored};

const MARK: &str = "[[private_topic]]\nname = 'replicas'\nreplicas = true";
const AUTHORS: usize = 1_000;
/// The events are spread over this time, which a late joiner fetches by default.
const HISTORY_S: usize = 20 * 86_400;

struct CatchUp {
    seconds: f64,
    peak_mb: f64,
}

pub async fn compare(setup: &Setup) -> Vec<Row> {
    let count = setup.events.unwrap_or(setup.or(100_000, 300));
    let source = setup.builder("source").start_within(COMMAND_TIMEOUT);
    import_notes(&source, count).await;

    let started_at = Instant::now();
    let source = source.table(MARK).start().await;
    let first_start = started_at.elapsed().as_secs_f64();
    source.command(&["topic", "create", "replicas", "--private"]).await.assert_success();

    let mut turns = Vec::new();
    for _ in 0..if count <= 100_000 { setup.or(3, 1) } else { 1 } {
        turns
            .push((late_joiner(setup, &source, count).await, replica(setup, &source, count).await));
    }

    let median =
        |figure: fn(&(CatchUp, CatchUp)) -> f64| Samples::of(turns.iter().map(figure)).median();
    let ratio = median(|(joiner, replica)| replica.seconds / joiner.seconds);
    let row = Row::new(format!("a new replica with {count} events"), "ratio ≤ 2")
        .figure("ratio", ratio)
        .figure("seconds", median(|(_, replica)| replica.seconds))
        .figure("of a late joiner", median(|(joiner, _)| joiner.seconds))
        .figure("peak anonymous MB", median(|(_, replica)| replica.peak_mb))
        .figure("MB of a late joiner", median(|(joiner, _)| joiner.peak_mb))
        .figure("seconds of the first start", first_start);
    vec![row.met(ratio <= 2.0)]
}

async fn import_notes(gateway: &GatewayBuilder, count: usize) {
    let (authors, now) = (Vec::from_iter((0..AUTHORS).map(|_| Keys::generate())), events::now());
    let note = |n: usize| {
        let age = ((count - n) * HISTORY_S / count) as u64;
        events::event(&authors[n % AUTHORS], 1, &format!("note {n}"), &[], now - age)
    };
    let (_dir, file) = events_file((0..count).map(note));

    let mut import = gateway.spawn_command(&["import", "--topic", TOPIC, &file]);
    assert!(import.exit(COMMAND_TIMEOUT).await.success(), "{:?}", import.stderr());
}

async fn late_joiner(setup: &Setup, source: &Gateway, count: usize) -> CatchUp {
    let joiner = setup.knowing("joiner", &[source]).await.without_budgets().start().await;
    watch(&joiner, async || stored(&joiner).await >= count as u64).await
}

/// Until it passes `/health?strict`, which includes the comparison of placements.
async fn replica(setup: &Setup, source: &Gateway, count: usize) -> CatchUp {
    let invite = source.command(&["topic", "invite", "replicas"]).await.stdout;
    let replica = setup.builder("replica").table(MARK).start().await;
    replica.command(&["topic", "join", invite.trim()]).await.assert_success();

    let is_ready = async || http::get(&replica.relay, "/health?strict").await.status == 200;
    let caught_up = watch(&replica, is_ready).await;
    assert_eq!(stored(&replica).await, count as u64, "it is ready too early");
    caught_up
}

async fn watch(gateway: &Gateway, is_done: impl AsyncFn() -> bool) -> CatchUp {
    let (started_at, mut peak_kib) = (Instant::now(), 0.0_f64);
    while !is_done().await {
        assert!(started_at.elapsed() < COMMAND_TIMEOUT, "{}", gateway.status().await);
        peak_kib = peak_kib.max(status_kib(gateway, "RssAnon:"));
        sleep(Duration::from_millis(250)).await;
    }
    CatchUp { seconds: started_at.elapsed().as_secs_f64(), peak_mb: peak_kib * 1.024 / 1e3 }
}

//! Timing tests of retention.

use std::time::{Duration, Instant};

use nostr_gateway_tests::{GatewayBuilder, REPLY_TIMEOUT, RawClient, events, report};
use nostr_sdk::Keys;

use super::medians;
use crate::{
    GATEWAY,
    common::tools_export::{file, lines},
};

/// If the removal were one step, an event would wait for all of it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn speed_goal_a_large_removal_does_not_delay_clients() {
    const STORED: u64 = 12_000;
    const KEPT: u64 = 100;
    let (keys, oldest) = (Keys::generate(), events::now() - 2 * STORED);
    let reaction = |n: u64| {
        let target = format!("{n:064x}");
        events::event(&keys, 7, &"x".repeat(200), &[&["t", "x"], &["e", &target]], oldest + n)
    };
    let reactions: Vec<_> = (0..STORED).map(reaction).collect();
    let (_dir, path) = file(&lines(&reactions));
    let [slowest, took] = medians(async || {
        // Deferred sharing would write to the store during the removal.
        let mut gateway = GatewayBuilder::new(GATEWAY, "A").share_all().start().await;
        gateway.command(&["import", &path]).await.assert_success();
        gateway.interrupt().await;
        let rule = format!("[[retention]]\nkinds = [7]\nmax_events = {KEPT}");
        let gateway = gateway.restart_with(|builder| builder.table(&rule)).await;
        let mut client = RawClient::connect(&gateway.url()).await;
        let deadline = Instant::now() + REPLY_TIMEOUT;
        let (mut removed, mut slowest, mut took) = (0, Duration::ZERO, Duration::ZERO);
        while removed < STORED - KEPT {
            let (note, sent_at) = (events::note(&Keys::generate(), "meanwhile"), Instant::now());
            assert!(sent_at < deadline, "only {removed} events were removed");
            client.publish_accepted(&note).await;
            let waited = sent_at.elapsed();
            removed = gateway.metric("nostr_gateway_evicted_total").await;
            if removed > 0 {
                slowest = slowest.max(waited);
                took += sent_at.elapsed();
            }
        }
        report(&format!("removing {removed} events took {took:?}, the slowest OK {slowest:?}"));
        [slowest, took]
    })
    .await;
    assert!(slowest < took / 3 && slowest < Duration::from_secs(2), "{slowest:?} of {took:?}");
}

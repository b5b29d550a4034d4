//! Measures what a read hook costs the queries of clients.

use nostr_gateway_tests::{
    Gateway,
    report::{Row, Samples},
};

use super::fixtures::query_fixture;
use crate::setup::Setup;

/// Two gateways with the same events answer the simple queries of `bench` by turns. One has a hook that accepts all.
pub async fn row(setup: &Setup) -> Row {
    let events = format!("--events={}", setup.or(50_000, 300));
    let builder = setup.sharing();
    query_fixture(&builder, "hook");
    let hooked = builder.start().await;
    let plain = setup.sharing().start().await;
    for gateway in [&plain, &hooked] {
        setup.bench(gateway, &["--only=publish", &events]).await;
    }
    let rate = async |gateway: &Gateway| {
        let duration = setup.or("--duration=2", "--duration=0.2");
        let report = setup.bench(gateway, &["--only=query", &events, duration]).await;
        report["query"]["per_second"].as_f64().unwrap()
    };
    let calls_before = accepted(&hooked).await;
    let mut rates = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..setup.or(7, 1) {
        let without = rate(&plain).await;
        rates.push(without);
        ratios.push(rate(&hooked).await / without);
    }
    assert!(accepted(&hooked).await > calls_before, "the hook was not called");
    let ratio = Samples::of(ratios).median();
    Row::new("queries through a read hook", "≥ 0.9 of the rate without it")
        .figure("queries/s without", Samples::of(rates).median())
        .figure("ratio", ratio)
        .met(ratio >= 0.9)
}

async fn accepted(gateway: &Gateway) -> u64 {
    gateway.metric(r#"nostr_gateway_plugin_calls_total{plugin="hook",verdict="accept""#).await
}

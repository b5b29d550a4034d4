//! Helper functions of the bridge scenarios.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, GatewayBuilder, poll_until};

use crate::common::bridge::{FLOW, builder};

pub use nostr_gateway_tests::assert_events::{
    assert_filter_has_exactly, assert_has_exactly, difference,
};

/// Timeout for two gateways to connect.
pub const MEETING: Duration = Duration::from_secs(60);

/// A gateway with another one as configured peer.
pub async fn beside(name: &str, other: &Gateway) -> GatewayBuilder {
    let peers = format!("[{:?}]", other.as_peer().await);
    builder(name).set("discovery", "peers", &peers)
}

/// Configuration of a stream for the topic `town`, with additional lines of TOML.
pub fn stream(name: &str, url: &str, direction: &str, more: &str) -> String {
    format!(
        "[[upstream]]\nname = {name:?}\nurls = [{url:?}]\ndirection = {direction:?}\n\
         topics = [\"town\"]\n{more}\n"
    )
}

/// Waits until both gateways are neighbors in `town`.
pub async fn meet(gateways: [&Gateway; 2]) {
    for gateway in gateways {
        gateway.wait_for_neighbors("town", 1, MEETING).await;
    }
}

/// Waits until a number has not changed for `quiet`, and returns it.
pub async fn settled(what: &str, quiet: Duration, mut number: impl AsyncFnMut() -> u64) -> u64 {
    let mut last = number().await;
    let mut since = tokio::time::Instant::now();
    poll_until(&format!("{what} stops changing"), FLOW, async || {
        let now = number().await;
        if now != last {
            (last, since) = (now, tokio::time::Instant::now());
        }
        (since.elapsed() >= quiet).then_some(now)
    })
    .await
}

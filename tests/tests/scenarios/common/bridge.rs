//! Helpers for the tests of bridges.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, GatewayBuilder};
use serde_json::Value;

use crate::GATEWAY;

/// Timeout for a few thousand events over a bridge, on a busy machine.
pub const FLOW: Duration = Duration::from_secs(90);

/// A gateway in one topic.
pub fn builder(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name).topics(&["town"])
}

/// The stream and its only relay, as shown by `upstream show NAME --json`.
pub async fn shown(gateway: &Gateway, name: &str) -> (Value, Value) {
    let stream = gateway.command(&["upstream", "show", name, "--json"]).await.json();
    let relays = stream["relays"].as_array().unwrap_or_else(|| panic!("no relays: {stream}"));
    assert_eq!(relays.len(), 1, "{stream}");
    let relay = relays[0].clone();
    (stream, relay)
}

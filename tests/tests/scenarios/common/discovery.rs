//! Helpers for the tests of peer discovery.

use std::{sync::Arc, time::Duration};

use nostr_gateway_tests::{Gateway, GatewayBuilder, Namespace};
use serde_json::Value;

use crate::GATEWAY;

pub const MEETING: Duration = Duration::from_secs(60);

pub fn gateway(name: &str, namespace: &Arc<Namespace>) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name).namespace(namespace.clone()).topics(&["town"])
}

pub async fn meet(gateway: &Gateway) -> Value {
    gateway.wait_for_neighbors("town", 1, MEETING).await;
    gateway.topic_status("town").await
}

pub fn first_neighbor(topic: &Value) -> u64 {
    topic["first_neighbor_ms"].as_u64().unwrap()
}

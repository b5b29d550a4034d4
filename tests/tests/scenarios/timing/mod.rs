//! Tests of speed goals, and scenarios that depend on speed. `just timing` runs them one at a time against an
//! optimized gateway. They need an idle machine, root and the programs of the system tests.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "test code fails loudly")]

use std::time::Duration;

use nostr_gateway_tests::{gateway_binary, median};

#[allow(dead_code, reason = "some of it is only for the scenarios")]
#[path = "../common/mod.rs"]
mod common;

mod bridge_misbehaving_relays;
mod discovery;
mod fair_queries;
mod inbox;
mod internet;
mod load_and_faults;
mod plugin_authoring;
mod plugin_host;
mod plugin_programs;
mod plugin_web_of_trust;
mod plugins;
mod search;
mod sync;
mod tools_export;

const GATEWAY: &str = gateway_binary!();
const DHT_TESTNET: &str = env!("CARGO_BIN_EXE_dht-testnet-under-test");
const STOCK_NODE: &str = env!("CARGO_BIN_EXE_stock-dtt-node");

/// Takes three samples, and returns the median of each of their times.
async fn medians<const N: usize>(mut sample: impl AsyncFnMut() -> [Duration; N]) -> [Duration; N] {
    let samples = [sample().await, sample().await, sample().await];
    std::array::from_fn(|index| median(&samples.map(|times| times[index])))
}

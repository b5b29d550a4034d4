//! Tests the gateway binary with machine faults: kills, power failures, and disks that are full or return
//! errors.
//!
//! Every test compares a store with the published events (`ledger.rs`) and checks its tables for consistency
//! (`tables.rs`). `FAULT_SEED` repeats the random choices of a run, and `FAULT_ROUNDS` sets its length.
//! `tests/README.md` describes them.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "test code fails loudly")]

mod clients;
mod damage;
mod disk;
mod image;
mod kill;
mod ledger;
mod power;
mod random;
mod tables;
mod town;
mod trace;

use std::{env, time::SystemTime};

use ledger::MAX_REACTIONS;
use nostr_gateway_tests::{GatewayBuilder, report};
use random::Random;

static GATEWAY: nostr_gateway_tests::GatewayBinary = nostr_gateway_tests::gateway_binary!();

/// A gateway in the topic `town` that keeps [`MAX_REACTIONS`] events of kind 7.
fn gateway(binary: &str, name: &str) -> GatewayBuilder {
    let reactions = format!("[[retention]]\nkinds = [7]\nmax_events = {MAX_REACTIONS}");
    // Old events on `/` would be local copies, which retention removes first, whatever their age.
    let builder = GatewayBuilder::new(binary, name).topics(&["town"]).share_all();
    // The harness's log level logs each event, which would take more time than the event itself.
    builder.table(&reactions).env("RUST_LOG", "info")
}

/// Creates the random choices of a test. Prints the seed that repeats them.
fn random(test: &str) -> Random {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let seed = setting("FAULT_SEED").unwrap_or(now.as_micros() as u64);
    report(&format!("{test}: FAULT_SEED={seed}"));
    Random::new(seed)
}

/// `FAULT_ROUNDS`, or the default for a run of all tests.
fn rounds(default: usize) -> usize {
    setting("FAULT_ROUNDS").map_or(default, |rounds| rounds as usize)
}

fn setting(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is no number: {text}")))
}

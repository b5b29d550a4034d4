//! Exchanges events with other Nostr relays: the `[[upstream]]` streams and the one-time `sync`.

mod backfill;
pub mod client;
pub mod config;
mod egress_policy;
pub mod follow;
mod intake;
mod key;
mod losses;
pub mod one_time_sync;
mod publish;
mod refused_events;
mod relay;
mod relay_query;
mod relay_status;
mod seen;
mod stream;
mod streams;
#[cfg(test)]
mod tests;

pub use client::RelayClientOptions;
pub use config::UpstreamConfig;
pub use egress_policy::EgressPolicy;
pub use follow::{Exception, FollowStatus};
pub use intake::Intake;
pub use key::load_or_create as own_key;
pub use publish::{ok_message, outcomes as publish_outcomes};
pub use stream::{ConfiguredRelayStatus, StreamSetup, StreamStatus};
pub use streams::{Applied, StartStreams, StreamError, StreamReport, Streams};
// The helpers that are shared with the scenarios expect these in the crate root.
#[cfg(test)]
use tests::{events, free_port};

#[cfg(any(test, fuzz_checks))]
nostr_gateway_protocol::parsers! {
    relay_address: crate::client::fuzz::relay_address,
    relay_document: crate::client::fuzz::relay_document,
}

//! nostr-gateway: a local Nostr relay that shares events with other gateways over gossip topics.
//!
//! `ARCHITECTURE.md` gives an overview. [`pipeline`] connects all parts, with the types of [`protocol`].

/// Chosen for events, which are many small allocations on several threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

pub mod admin;
pub mod allocator;
pub mod app;
#[cfg(test)]
mod architecture;
pub mod audit;
pub mod ca_certs;
pub mod cli;
pub mod config;
pub mod data_dir;
pub mod files;
#[cfg(test)]
mod fuzz;
pub mod gossip;
pub mod metrics;
pub mod owners;
pub mod page;
pub mod permissions;
pub mod pipeline;
pub mod plugins;
mod plural;
pub mod relay;
pub mod secrets;
pub mod service_manager;
pub mod store;
pub mod subscriptions;
mod text_encoding;
pub mod upstream;

pub use nostr_gateway_protocol as protocol;
pub use nostr_gateway_util::{clock, tasks};

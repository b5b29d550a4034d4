//! nostr-gateway: a local Nostr relay that shares events with other gateways over gossip topics.
//!
//! `ARCHITECTURE.md` gives an overview. Programs can build on [`config::Config`], [`app::App`] and
//! [`protocol`]; all other items are internal.

pub mod admin;
pub mod app;
pub mod cli;
pub mod commands;
pub mod config;
pub mod owners;
pub mod page;
#[cfg(test)]
mod reference;

pub use nostr_gateway_gossip as gossip;
pub use nostr_gateway_pipeline::{self as pipeline, audit, metrics};
pub use nostr_gateway_plugin_host as plugins;
pub use nostr_gateway_protocol as protocol;
pub use nostr_gateway_relay::{self as relay, subscriptions};
pub use nostr_gateway_secrets as secrets;
pub use nostr_gateway_store::{self as store, data_dir};
pub use nostr_gateway_sys::{
    allocator, ca_certs, clock, files, permissions, service_manager, tasks,
};
use nostr_gateway_sys::{plural, terminal, text_encoding};
pub use nostr_gateway_upstream as upstream;

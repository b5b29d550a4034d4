//! nostr-gateway: a local Nostr relay that shares events with other gateways over gossip topics.
//!
//! `ARCHITECTURE.md` gives an overview. Programs can build on [`config::Config`], [`app::App`] and
//! [`protocol`]; all other items are internal.
//!
//! This crate connects the others ([`app::App::start`]), and lets the operator control them. The command
//! `nostr-gateway ban npub1…` takes this way:
//!
//! 1. [`cli::main`] parses the arguments, and builds a [`Ban`](commands::rules::Ban). Like every
//!    [`Command`](commands::Command), this one type defines its name, its work, its reply and the text for it.
//! 2. A `Session` (`cli/session.rs`) looks for a gateway in the data directory. If one runs,
//!    [`commands::encode`] turns the command into JSON for its control socket. There [`admin::Admin`] receives
//!    it, and [`commands::parse`] turns it into an [`AnyCommand`](commands::AnyCommand).
//! 3. If none runs, the session locks the directory, and [`app::Offline`] starts what the command
//!    [`Needs`](commands::Needs). For a ban that is the [`app::GatewayCore`]: store, plugins and pipeline.
//! 4. Either way, [`AnyCommand::execute`](commands::AnyCommand::execute) runs the command on a
//!    [`commands::Gateway`], which holds the started parts. The web [`page`] runs its commands in the same way.
//! 5. [`Command::run`](commands::Command::run) passes the key to the [`relay::RuleEditor`], which saves the rule,
//!    deletes the key's events and writes a line in the audit file. Most other commands describe that line in
//!    [`Command::audit`](commands::Command::audit).
//! 6. The result returns as a [`commands::Reply`], with JSON or a [`commands::CommandError`]. The command line
//!    prints the JSON with `--json`, and otherwise [`Command::text`](commands::Command::text).

pub mod admin;
pub mod app;
mod autostart;
#[allow(rustdoc::all, reason = "its comments are help texts")]
pub mod cli;
#[allow(rustdoc::all, reason = "its comments are help texts")]
pub mod commands;
pub mod config;
pub mod deliveries;
mod first_steps;
mod log_queue;
pub mod owners;
pub mod page;
pub mod private_dht;
pub mod problems;
#[cfg(test)]
mod reference;
mod replicas;
pub mod ways;

pub use nostr_gateway_gossip as gossip;
pub use nostr_gateway_pipeline::{self as pipeline, audit, metrics};
pub use nostr_gateway_plugin_host as plugins;
pub use nostr_gateway_protocol as protocol;
pub use nostr_gateway_relay::{self as relay, subscriptions};
pub use nostr_gateway_secrets as secrets;
pub use nostr_gateway_store::{self as store, data_dir};
pub use nostr_gateway_sys::{
    allocator, ca_certs, clock, filesystem, permissions, service_manager, tasks,
};
use nostr_gateway_sys::{plural, terminal, text_encoding};
pub use nostr_gateway_upstream as upstream;

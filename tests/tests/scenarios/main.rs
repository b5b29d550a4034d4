//! End-to-end scenarios with the gateway binary and real relays, DHT nodes and clients. All traffic stays on
//! loopback or in separate network namespaces.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "test code fails loudly")]

use tokio::sync::RwLock;

mod about_time;
mod access;
mod auth;
mod bad_messages;
mod bad_start;
mod bans;
mod bench;
mod bridge;
mod bridge_both;
mod bridge_catch_up;
mod bridge_chain;
mod bridge_docs;
mod bridge_live;
mod bridge_misbehaving_relays;
mod bridge_trust;
mod bridge_up;
mod client_quirks;
mod control;
mod count;
mod deletion;
mod discovery;
mod doctor;
mod end_to_end;
mod fair_queries;
mod follow;
mod full_disk;
mod harness;
mod inbox;
mod internet;
mod interop;
mod json_log;
mod lifecycle;
mod load_and_faults;
mod malformed_peers;
mod management;
mod metrics;
mod monitoring_files;
mod nat;
mod negentropy;
mod outbox;
mod owners;
mod page;
mod permissions;
mod personal_events;
mod plugin_authoring;
mod plugin_blocklist_and_rate_limit;
mod plugin_cleanup;
mod plugin_host;
mod plugin_programs;
mod plugin_review;
mod plugin_scripts;
mod plugin_topic_router;
mod plugin_verdicts;
mod plugin_web_of_trust;
mod plugins;
mod private_absence;
mod private_audience;
mod private_concurrent_admins;
mod private_members;
mod private_outsiders;
mod private_replay;
mod private_sites;
mod private_topics;
mod protocol_node;
mod proxies;
mod rate_limits;
mod read_access;
mod refusals;
mod relay;
mod relay_http;
mod retention;
mod search;
mod secrets;
mod service;
mod several_machines;
mod sharing;
mod sync;
mod sync_differences;
mod tools_backup;
mod tools_delete;
mod tools_export;
mod tools_formats;
mod tools_import;
mod tools_sync;
mod topic_links;
mod upgrade;
mod upstream_confidentiality;
mod upstream_efficiency;
mod upstream_plugins;
mod upstream_reload;
mod upstream_up;

/// The gateway binary, built from this tree together with these scenarios.
const GATEWAY: &str = env!("CARGO_BIN_EXE_nostr-gateway-under-test");
const DHT_TESTNET: &str = env!("CARGO_BIN_EXE_dht-testnet-under-test");
const STOCK_NODE: &str = env!("CARGO_BIN_EXE_stock-dtt-node");
const PKARR_RELAY: &str = env!("CARGO_BIN_EXE_pkarr-relay");
const IROH_RELAY: &str = env!("CARGO_BIN_EXE_iroh-relay");
const WS_PIPE: &str = env!("CARGO_BIN_EXE_ws-pipe");

/// Locked exclusively by scenarios that need the whole machine (`about_time.rs`), and shared by the others.
static MACHINE: RwLock<()> = RwLock::const_new(());

//! Runs plugins, which accept, reject or route events: WebAssembly components, or programs.
//!
//! [`PluginChain::open`] loads a directory of plugins. The chain is the pipeline's
//! [`Policy`](nostr_gateway_pipeline::Policy), and evaluates a verified event like this:
//!
//! 1. A thread of the pipeline passes the event to its own [`ChainWorker`](chain::worker::ChainWorker).
//! 2. The worker switches to the current [`ChainVersion`](chain::version::ChainVersion), an immutable list with a
//!    [`ChainEntry`](chain::entry::ChainEntry) for each plugin, and calls those whose scope covers the event.
//! 3. A component gets it as a [`LoweredEvent`](wasm::convert::LoweredEvent), in an
//!    [`Instance`](wasm::instance::Instance) that this worker reuses. All components share one time
//!    [`Budget`](chain::time_budget::Budget) for the event.
//! 4. For a [`Program`](program::Program), the worker returns a [`ProgramQuery`](chain::progress::ProgramQuery)
//!    and is free for other events. The answer resumes the evaluation, with the same version of the chain.
//! 5. Each call gives a [`Verdict`](chain::verdict::Verdict), or fails. A failure rejects the event, unless the
//!    manifest lets it pass, and counts towards a quarantine in [`PluginHealth`](chain::health::PluginHealth).
//! 6. [`ChainProgress`](chain::progress::ChainProgress) turns the verdicts into the pipeline's
//!    [`Decision`](nostr_gateway_pipeline::Decision). The first rejection ends the chain; the last route counts.
//!
//! Components are untrusted: their time, memory and output are limited, they reach only what their manifest
//! lists, and a failure ends only one call. Programs have no sandbox.
//!
//! [`PluginChain::watch`] loads changed plugins in the background, and [`PluginChain::apply`] evaluates stored
//! events again. [`PluginChain::run_background`] runs jobs, timers and downloads.
//! [`package`] installs plugins, and [`test_run`] runs one alone for `plugin test`.

mod chain;
pub mod config;
#[cfg(any(test, fuzz_checks))]
mod fuzz;
mod host_services;
mod job_queue;
mod kv;
mod log_target;
pub mod package;
pub mod program;
mod recent;
mod sanitize;
mod scripted_http;
mod shadow_waits;
mod summary;
pub mod test_run;
mod trace;
pub mod used_lists;
mod wasm;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

pub use chain::{
    ChainConfig, PluginChain, PluginsError,
    hiding::{Applied, ApplyError, Example},
};
pub use host_services::HostServices;
pub use kv::Kv;
pub use package::fingerprint::fingerprint;
pub use recent::{LogAction, LogPage, LogSelection};
pub use summary::{ManifestSummary, PluginDetails, PluginState, PluginSummary};
pub use wasm::{capabilities::downloads::DOWNLOADS_DIR, compile_cache::CompileCache};

/// Returns the plugins directory, and whether the configuration names it. A named
/// directory must exist; the default one need not.
pub fn dir(config: &config::PluginsConfig, data_dir: &Path) -> (PathBuf, bool) {
    let is_named = !config.dir.as_os_str().is_empty();
    (if is_named { config.dir.clone() } else { data_dir.join("plugins") }, is_named)
}

#[cfg(any(test, fuzz_checks))]
nostr_gateway_protocol::parsers! {
    manifest: crate::fuzz::manifest,
    program: crate::program::fuzz::program,
}

//! Test harness for the end-to-end scenarios: starts real gateways, relays, DHTs and clients. Every wait has
//! a timeout, and every part is stopped when it is dropped.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "test code fails loudly")]

pub mod assert_events;
mod child;
pub mod client;
mod compiled_plugins;
mod counting_proxy;
mod dht;
pub mod events;
pub mod flapping_relay;
mod gateway;
pub mod http;
mod keyring;
mod lan;
pub mod load;
mod netns;
pub mod plugins;
pub mod proc;
mod realistic_events;
mod reference_relay;
pub mod report;
pub mod scripted;
pub mod tls;
mod tls_proxy;
pub mod trials;
mod uplink;
mod web_server;

pub use child::Child;
pub use client::{
    Difference, REPLY_TIMEOUT, RawClient, publish_until_the_end, sdk_client, wait_for_acks,
};
pub use counting_proxy::CountingProxy;
pub use dht::Testnet;
pub use gateway::{CommandResult, Gateway, GatewayBuilder};
pub use keyring::{Keyring, SessionBus};
pub use lan::{Lan, Mapping};
pub use netns::{Namespace, Network, Traffic};
pub use realistic_events::realistic_events;
pub use reference_relay::{ReferenceRelay, free_port};
pub use scripted::ScriptedRelay;
pub use tls_proxy::TlsProxy;
pub use web_server::WebServer;

/// The type of [`gateway_binary!`], for a `static`. It coerces to `&str`.
pub type GatewayBinary = &'static std::sync::LazyLock<String>;

/// The path of the gateway under test: `NOSTR_GATEWAY_BINARY`, an absolute path, or else the binary that is
/// built together with the tests. The variable is read at run time, so changing it rebuilds nothing.
#[macro_export]
macro_rules! gateway_binary {
    () => {{
        static PATH: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
            std::env::var("NOSTR_GATEWAY_BINARY")
                .unwrap_or_else(|_| env!("CARGO_BIN_EXE_nostr-gateway-under-test").to_owned())
        });
        &PATH
    }};
}

/// The path of libfaketime, for `LD_PRELOAD`. The program `faketime` cannot be asked for it: it fails if a killed process
/// with the same process id has left its semaphore.
pub fn libfaketime() -> String {
    let folders = std::fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let mut paths = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    paths.find(|path| path.exists()).expect("libfaketime").display().to_string()
}

/// Prints a line that is visible without `--nocapture`, for measurements.
pub fn report(line: &str) {
    use std::io::Write;
    // The test harness captures only `print!` and its relatives.
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// The median duration. Unlike the maximum, it is not distorted by a moment in which the machine stalled.
pub fn median(times: &[std::time::Duration]) -> std::time::Duration {
    let mut sorted = times.to_vec();
    sorted.sort();
    sorted[sorted.len() / 2]
}

/// Polls `check` until it returns a value; panics at the deadline.
pub async fn poll_until<T>(
    what: &str,
    deadline: std::time::Duration,
    mut check: impl AsyncFnMut() -> Option<T>,
) -> T {
    let end = tokio::time::Instant::now() + deadline;
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(tokio::time::Instant::now() < end, "timed out after {deadline:?}: {what}");
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}

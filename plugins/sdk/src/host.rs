//! The host functions. A component imports them; in native tests,
//! [`crate::testing`] provides a mock.

#[cfg(target_family = "wasm")]
pub use crate::bindings::nostr_gateway::plugin::{clock, config, kv, log, lookup};

#[cfg(not(target_family = "wasm"))]
pub use crate::testing::host::{clock, config, kv, log, lookup};

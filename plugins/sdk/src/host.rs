//! The host functions. A component imports them; in native tests,
//! [`crate::testing`] provides a mock.

#[cfg(target_family = "wasm")]
pub use crate::bindings::nostr_gateway::plugin::{
    clock, config, downloads, facts, hiding, http, jobs, known_authors, kv, log, lookup,
};

#[cfg(not(target_family = "wasm"))]
pub use crate::testing::{
    background::{downloads, http, jobs},
    host::{clock, config, facts, hiding, known_authors, kv, log, lookup},
};

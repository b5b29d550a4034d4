//! Helpers that several files of scenarios share.

pub mod bridge;
pub mod discovery;
pub mod inbox;
pub mod interop;
pub mod load_and_faults;
pub mod malformed_peers;
pub mod measure;
pub mod plugin_authoring;
pub mod plugin_host;
pub mod plugin_programs;
pub mod plugin_web_of_trust;
pub mod plugins;
pub mod protocol_node;
pub mod search;
pub mod sharing;
pub mod sync;
pub mod tools_export;

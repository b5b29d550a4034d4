//! Capabilities that the host offers to plugins: one file for each, and their shared state.

mod clock;
mod config;
mod kv;
mod log;
mod lookup;

use std::{collections::BTreeMap, sync::Arc};

pub use log::PluginLog;
pub use lookup::{LookupQuota, Lookups};

use super::{call_error::CallError, deadline::Deadline, memory::InstanceMemory};
use crate::kv::KvTable;

/// Host state of one instance.
pub struct Host {
    pub limits: InstanceMemory,
    /// Deadline of the current call.
    pub deadline: Deadline,
    /// Shared by all instances of the plugin, so that they share one limit.
    pub log: Arc<PluginLog>,
    /// The values of `[config]` as JSON.
    pub config: Arc<BTreeMap<String, String>>,
    /// Shared by all instances of the plugin.
    pub kv: Arc<KvTable>,
    pub lookups: Lookups,
    /// An exception that an interpreter has logged in this call. Its trap does not say what went wrong.
    pub uncaught: Option<CallError>,
}

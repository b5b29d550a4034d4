//! The `[plugins]` section of the configuration: directory, quarantine and time limits.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// `[plugins]`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginsConfig {
    /// The directory with one folder per plugin; empty for `plugins` in the data directory.
    pub dir: PathBuf,
    /// Consecutive failures that put a plugin in quarantine; 0 disables quarantine.
    pub quarantine_after: u32,
    /// Seconds between checks by rotation policies.
    pub rotation_check_s: u64,
    /// Time limit for all plugins together per event, in milliseconds.
    pub budget_ms: u64,
}

impl Default for PluginsConfig {
    fn default() -> Self {
        Self { dir: PathBuf::new(), quarantine_after: 10, rotation_check_s: 60, budget_ms: 100 }
    }
}

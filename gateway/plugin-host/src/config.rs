//! The `[plugins]` section of the configuration: directory, quarantine and time limits.

use std::path::PathBuf;

use nostr_gateway_pipeline::{
    section,
    settings::{Unit, checks},
};

/// The default of `quarantine_after`.
pub(crate) const ONLY_WHEN_SLOW: u32 = 1_000_000;

section! {
    /// Plugins that accept, reject or route events.
    PluginsConfig ["plugins"] {
        /// The directory with one folder per plugin; empty for `plugins` in the data directory.
        dir: PathBuf = PathBuf::new(), Text(checks::any);
        /// Consecutive failures that put a plugin in quarantine; 0 for never. It is retried after 10
        /// seconds, then with delays growing to 10 minutes. With the default, ten slow failures are enough.
        quarantine_after: u32 = ONLY_WHEN_SLOW, Number(0, 1_000_000);
        /// Seconds between two calls of the plugins that rotate the secrets of private topics.
        rotation_check_s: u64 = 60, Amount(Unit::Seconds, 1, 86_400);
        /// Time limit for all plugins together per event, in milliseconds.
        budget_ms: u64 = 100, Amount(Unit::Milliseconds, 1, 60_000);
    }
}

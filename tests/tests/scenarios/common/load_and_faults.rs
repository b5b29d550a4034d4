//! Helpers for the tests of topics under load.

use std::time::Duration;

/// Timeout for a few hundred events between processes on a busy machine.
pub const SOON: Duration = Duration::from_secs(60);

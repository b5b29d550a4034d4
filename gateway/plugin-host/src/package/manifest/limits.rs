//! Resource limits of plugins, as set in their manifests.

use std::ops::RangeInclusive;

use serde::Deserialize;

pub const TIME_MS: RangeInclusive<u64> = 1..=5_000;
pub const MEMORY_MIB: RangeInclusive<u64> = 1..=1_024;
pub const OUTPUT_BYTES: RangeInclusive<u64> = 4_096..=16_777_216;
pub const KV_BYTES: RangeInclusive<u64> = 1_024..=67_108_864;
pub const KV_KEYS: RangeInclusive<u64> = 1..=1_000_000;
pub const INTERVAL_S: RangeInclusive<u64> = 1..=604_800;

/// Time limit for a program's answer, in milliseconds. Higher than for components, because only events in the
/// program's scope wait for it.
pub const PROGRAM_TIME_MS: RangeInclusive<u64> = 1..=10_000;

/// Marks a time limit that the manifest does not set.
const UNSPECIFIED: u64 = u64::MAX;

/// `[limits]`: resource limits of one instance. There is one instance per worker thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsOfCall {
    /// Maximum duration of a call in milliseconds. For a component,
    /// only time counts in which its thread runs.
    #[serde(default = "LimitsOfCall::unspecified_time")]
    pub time_ms: u64,
    /// The linear memory, in MiB.
    pub memory_mib: u64,
    /// Maximum size of one output of a plugin, like a verdict or a log message, in bytes.
    pub output_bytes: u64,
    /// Maximum stored data of all instances together, in bytes and keys.
    pub kv_bytes: u64,
    pub kv_keys: u64,
}

impl Default for LimitsOfCall {
    fn default() -> Self {
        Self {
            time_ms: 50,
            memory_mib: 64,
            output_bytes: 262_144,
            kv_bytes: 1_048_576,
            kv_keys: 10_000,
        }
    }
}

impl LimitsOfCall {
    /// Returns the limits of a manifest without `[limits]`.
    pub(super) fn unspecified() -> Self {
        Self { time_ms: UNSPECIFIED, ..Self::default() }
    }

    const fn unspecified_time() -> u64 {
        UNSPECIFIED
    }

    /// Sets a missing time limit to its default, which is different for programs.
    pub(super) fn complete(&mut self, is_program: bool) {
        if self.time_ms == UNSPECIFIED {
            self.time_ms =
                if is_program { *PROGRAM_TIME_MS.end() } else { Self::default().time_ms };
        }
    }
}

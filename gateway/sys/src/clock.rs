//! The current time. It can be frozen for tests of plugins.

use std::{
    cell::Cell,
    time::{SystemTime, UNIX_EPOCH},
};

thread_local! {
    static FROZEN_AT: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Seconds since the Unix epoch; 0 if the clock is before that.
pub fn unix_now() -> u64 {
    FROZEN_AT.get().unwrap_or_else(|| {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
    })
}

/// Freezes this thread's clock. Tests of plugins use this to always get the same result for old events.
pub fn freeze_at(seconds: u64) {
    FROZEN_AT.set(Some(seconds));
}

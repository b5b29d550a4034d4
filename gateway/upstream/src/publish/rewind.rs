//! Rewinds the cursor of a stream that started while the clock was ahead: its history has left out events.

use std::time::Duration;

use nostr_gateway_pipeline::{EventReader, PublishCursor};
use nostr_gateway_sys::clock::unix_now;

use crate::config::History;

/// How often a running stream checks whether the clock was set back.
pub const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Smaller steps are ordinary adjustments of the clock, in seconds.
const CLOCK_TOLERANCE_S: u64 = 60;
/// Stored events that the clock is compared with.
const SAMPLE: usize = 100;

/// Returns the cursor with which the stream would start now, if the clock was set back to before its start.
pub async fn rewound(
    cursor: PublishCursor,
    history: History,
    reader: &dyn EventReader,
) -> Option<PublishCursor> {
    let now = unix_now();
    let since = history.since(now);
    // A longer history in the configuration is no reason by itself.
    let was_set_back = cursor.saved_at > now.saturating_add(CLOCK_TOLERANCE_S);
    if !was_set_back || history == History::None || since >= cursor.since {
        return None;
    }
    // A clock that is behind looks the same, and would publish old events. But it is also behind the stored ones.
    let after = cursor.started_at.saturating_sub(SAMPLE as u64);
    let sample = reader.log_after(after, SAMPLE).await.ok()?;
    let past = sample.iter().filter(|entry| entry.event.created_at <= now).count();
    (2 * past > sample.len()).then_some(PublishCursor { seq: 0, since, saved_at: now, ..cursor })
}

//! Rewinds the cursor of a stream that started while the clock was ahead: it has left out events as too old.

use std::time::Duration;

use nostr_gateway_pipeline::{
    EventReader,
    sending::{Moment, PublishCursor},
};
use nostr_gateway_sys::clock::unix_now;

/// How often a running stream checks whether the clock was set back.
pub const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Smaller steps are ordinary adjustments of the clock, in seconds.
const CLOCK_TOLERANCE_S: u64 = 60;
/// Stored events that the clock is compared with.
const SAMPLE: usize = 100;

/// Returns the cursor with which the stream would start now, if the clock was set back to before its start.
pub async fn rewound(
    cursor: PublishCursor,
    history_s: u64,
    reader: &dyn EventReader,
) -> Option<PublishCursor> {
    let now = unix_now();
    let since = now.saturating_sub(history_s);
    // A longer history in the configuration is no reason by itself.
    let was_set_back = cursor.saved_at > now.saturating_add(CLOCK_TOLERANCE_S);
    if !was_set_back || since >= cursor.since {
        return None;
    }
    // A clock that is behind looks the same, and would publish old events. But it is also behind the stored ones.
    let after = cursor.start.seq.saturating_sub(SAMPLE as u64);
    let sample = reader.log_after(after, SAMPLE).await.ok()?;
    let past = sample.iter().filter(|entry| entry.event.created_at <= now).count();

    let seq = if history_s == 0 { cursor.start.seq } else { 0 };
    let start = Moment { time: cursor.start.time.min(now), ..cursor.start };
    (2 * past > sample.len()).then_some(PublishCursor {
        seq,
        start,
        since,
        saved_at: now,
        ..cursor
    })
}

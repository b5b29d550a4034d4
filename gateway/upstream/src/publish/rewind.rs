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

/// Whether the cursor was saved at a later time than it is now.
pub fn is_from_future(cursor: &PublishCursor) -> bool {
    cursor.saved_at > unix_now().saturating_add(CLOCK_TOLERANCE_S)
}

/// Returns the cursor with which the stream would have started, if the clock was set back to before its start.
/// `noticed_at` is the Unix time at which the cursor was first found to be from the future.
pub async fn rewound(
    cursor: PublishCursor,
    noticed_at: u64,
    history_s: u64,
    reader: &dyn EventReader,
) -> Option<PublishCursor> {
    let began_at = latest_start(&cursor, noticed_at);
    let since = began_at.saturating_sub(history_s);
    if since >= cursor.since {
        return None;
    }

    // A clock that is behind looks the same, and would publish old events. But it is also behind the stored ones.
    let now = unix_now();
    let after = cursor.start.seq.saturating_sub(SAMPLE as u64);
    let sample = reader.log_after(after, SAMPLE).await.ok()?;
    let past = sample.iter().filter(|entry| entry.event.created_at <= now).count();

    let seq = if history_s == 0 { cursor.start.seq } else { 0 };
    let start = Moment { time: cursor.start.time.min(began_at), ..cursor.start };
    (2 * past > sample.len()).then_some(PublishCursor {
        seq,
        start,
        since,
        saved_at: now,
        ..cursor
    })
}

/// The latest time at which the stream can have begun. If that was by the wrong clock, it had run until its last save.
fn latest_start(cursor: &PublishCursor, noticed_at: u64) -> u64 {
    if cursor.start.time <= noticed_at {
        return noticed_at;
    }
    noticed_at.saturating_sub(cursor.saved_at.saturating_sub(cursor.start.time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_by_the_wrong_clock_precedes_the_correction_by_the_time_that_the_stream_has_run() {
        for (time, saved_at, expected) in
            [(9_000, 9_000, 5_000), (9_000, 9_300, 4_700), (4_000, 9_000, 5_000)]
        {
            let cursor = PublishCursor {
                start: Moment { seq: 0, time },
                saved_at,
                ..PublishCursor::default()
            };
            assert_eq!(latest_start(&cursor, 5_000), expected);
        }
    }
}

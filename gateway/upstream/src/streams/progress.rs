//! Estimates how much of a stream's fetching is done, and how long the rest takes.

use nostr_gateway_pipeline::Span;
use nostr_gateway_sys::clock::unix_now;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::backfill::NOSTR_EPOCH;

/// Less says too little about the rest.
const MIN_SHARE_FOR_ESTIMATE: f64 = 0.02;
const HOUR_S: f64 = 3_600.0;

/// How far a stream has come with what it has missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FetchProgress {
    /// Below 100.
    pub percent: u8,
    /// The seconds that the slowest relay still needs at its present speed; `None` until that is known.
    pub remaining_s: Option<u64>,
}

/// One task at one relay: its backfill, or its context.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stage {
    /// In Unix seconds; `None` while nothing is being fetched.
    started_at: Option<u64>,
    per_mille: u16,
}

impl Stage {
    /// Records the share that is done, from 0 to 1.
    pub fn advance(&mut self, share: f64) {
        self.started_at.get_or_insert_with(unix_now);
        self.per_mille = (share.clamp(0.0, 1.0) * 1_000.0) as u16;
    }

    pub fn share(self) -> f64 {
        f64::from(self.per_mille) / 1_000.0
    }

    pub fn remaining_s(self) -> Option<u64> {
        let share = self.share();
        let elapsed = unix_now().saturating_sub(self.started_at?) as f64;
        (share >= MIN_SHARE_FOR_ESTIMATE).then(|| (elapsed * (1.0 - share) / share).ceil() as u64)
    }
}

/// The share of a span that lies after a time. Reading goes from the newest events to the oldest.
pub fn share_read(span: Span, reached: u64) -> f64 {
    let length = span.until.saturating_sub(span.from.max(NOSTR_EPOCH)).max(1) as f64;
    let read = (span.until.saturating_sub(reached) as f64).min(length);
    if span.from > NOSTR_EPOCH {
        return read / length;
    }

    // No one knows where a whole history begins. A day is about as likely as a month, or as years.
    (read / HOUR_S).ln_1p() / (length / HOUR_S).ln_1p()
}

impl FetchProgress {
    /// Sums up the stages of all relays, given those that are not done, and the number of the others.
    pub(crate) fn of(open: &[Stage], done: usize) -> Self {
        let sum = open.iter().map(|stage| stage.share()).sum::<f64>() + done as f64;
        let percent = 100.0 * sum / (open.len() + done).max(1) as f64;
        Self {
            percent: (percent as u8).min(99),
            remaining_s: open.iter().filter_map(|stage| stage.remaining_s()).max(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_of_a_whole_history_grows_from_its_first_day() {
        const DAY_S: u64 = 86_400;
        let until = NOSTR_EPOCH + 2_000 * DAY_S;
        for (from, days_read, percent) in [
            (until - 30 * DAY_S, 0, 0),
            (until - 30 * DAY_S, 15, 50),
            (until - 30 * DAY_S, 31, 100),
            (0, 0, 0),
            (0, 1, 29),
            (0, 30, 61),
            (0, 2_000, 100),
        ] {
            let share = share_read(Span { from, until }, until - days_read * DAY_S);
            assert_eq!((100.0 * share) as u8, percent, "{days_read} days since {from}");
        }
    }
}

//! Counts the bytes that a relay sends, and keeps requests within its read budget.
//!
//! Some relays let an address read so many bytes at once, and as many each minute. Beyond that, they cut answers
//! without a word. `evidence.rs` notices that.

use std::time::Duration;

use nostr_gateway_sys::{backoff::doubled, leaky_bucket::LeakyBucket};
use tokio::time::Instant;

use crate::relays::Priority;

/// No relay is assumed to have a smaller budget, unless it says so.
const MIN_BUDGET: f64 = 256.0 * 1_024.0;
/// The usual longest event, and as much again for what a relay adds to its budget until a probe arrives.
pub(crate) const MAX_EVIDENCE_BYTES: f64 = 128.0 * 1_024.0;
/// Enough to notice that another device at this address has used up the budget.
const SHARED_EVIDENCE_BYTES: f64 = 8.0 * 1_024.0;
/// The gateway takes this share of the rate.
const OWN_SHARE: f64 = 0.9;
/// History waits until so little of the budget is in use, so that a whole page fits.
const HISTORY_SHARE: f64 = 0.5;
const LIVE_SHARE: f64 = 0.8;
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// A cut that follows a pause this soon counts as one more in a row.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

/// How soon evidence must follow an answer. A budget refills, so that is urgent only if one may have been reached.
const URGENT_DELAY: Duration = Duration::from_secs(2);
const USUAL_DELAY: Duration = Duration::from_secs(30);

/// What a relay must send after an answer, to show that it has not cut it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::relays) struct RequiredEvidence {
    pub bytes: u64,
    pub within: Duration,
}

/// All connections to a relay share this.
pub(in crate::relays) struct ReadMeter {
    /// Bytes at once, and each minute.
    budget: Option<f64>,
    /// What the relay should count as used.
    used: LeakyBucket,
    /// The bytes read, which fade with a time constant of a minute. When a budget is reached, this equals it,
    /// however fast it was read.
    recent: f64,
    updated_at: Instant,
    /// How often the relay has cut an answer, on any connection.
    cuts: u64,
    cuts_in_row: u32,
    paused_until: Instant,
}

impl ReadMeter {
    pub fn new() -> Self {
        let now = Instant::now();
        Self {
            budget: None,
            used: LeakyBucket::new(now),
            recent: 0.0,
            updated_at: now,
            cuts: 0,
            cuts_in_row: 0,
            paused_until: now,
        }
    }

    pub fn set_budget(&mut self, budget: Option<usize>) {
        self.update();
        self.budget = budget.map(|bytes| bytes as f64);
    }

    pub const fn has_budget(&self) -> bool {
        self.budget.is_some()
    }

    pub const fn cuts(&self) -> u64 {
        self.cuts
    }

    pub fn record_bytes(&mut self, bytes: u64) {
        self.update();
        self.recent += bytes as f64;
        if self.budget.is_some() {
            self.used.level += bytes as f64;
        }
    }

    /// Records that the relay has answered a probe, or sent a marker.
    pub fn record_evidence(&mut self) {
        // Short answers fit right after a pause. The pauses must still grow until a long event does.
        if Instant::now() >= self.paused_until + RECOVERY_TIME {
            self.cuts_in_row = 0;
        }
    }

    /// Records that the relay has cut an answer. Returns a new budget, if it has named one or the cut shows one.
    pub fn record_cut(&mut self, named: Option<usize>) -> Option<usize> {
        self.update();

        // Further cuts in a row say nothing, because little was read since the first.
        let is_lower = self.budget.is_none_or(|known| self.recent < LIVE_SHARE * known);
        let shows_budget = self.cuts_in_row == 0 && self.recent >= MIN_BUDGET && is_lower;
        let measured = shows_budget.then_some(self.recent as usize);
        let learned = named.or(measured);
        self.budget = learned.map(|bytes| bytes as f64).or(self.budget);

        self.record_unexplained_cut();
        learned
    }

    /// Pauses the reading as after any cut, but learns no budget from it.
    pub fn record_unexplained_cut(&mut self) {
        let now = self.update();
        self.paused_until = now + doubled(MIN_PAUSE, self.cuts_in_row, MAX_PAUSE);
        self.cuts += 1;
        self.cuts_in_row = self.cuts_in_row.saturating_add(1);
        self.used.level = self.budget.unwrap_or(0.0);
    }

    /// When a request may be sent.
    pub fn due(&mut self, priority: Priority) -> Instant {
        let now = self.update();
        let share = match priority {
            Priority::Probe => return now,
            Priority::Owner | Priority::Live => LIVE_SHARE,
            Priority::History => HISTORY_SHARE,
        };
        let wait_s = self.budget.map_or(0.0, |budget| {
            (self.used.level - share * budget).max(0.0) / refill_per_s(budget)
        });
        // Rounded up, so that the request is due when that time has passed.
        self.paused_until.max(now + Duration::from_millis((wait_s * 1_000.0).ceil() as u64))
    }

    /// Whether so little of a known budget is left that the last answer may well be cut.
    pub fn is_nearly_used_up(&mut self) -> bool {
        self.update();
        let margin = |budget: f64| MAX_EVIDENCE_BYTES.min(budget / 8.0);
        self.budget.is_some_and(|budget| self.used.level > budget - margin(budget))
    }

    /// Whether the gateway alone has read enough to reach a known or an unknown budget.
    pub fn may_be_used_up(&mut self) -> bool {
        self.is_nearly_used_up() || self.budget.is_none() && self.recent >= MIN_BUDGET
    }

    /// For an answer that has just ended. A cut leaves room for shorter events, so one event is not always enough.
    pub fn required_evidence(&mut self) -> RequiredEvidence {
        let (bytes, within) = match (self.is_nearly_used_up(), self.budget) {
            (true, Some(budget)) => (budget / 8.0, URGENT_DELAY),
            (false, Some(_)) => (SHARED_EVIDENCE_BYTES, URGENT_DELAY),
            (_, None) if self.recent >= MIN_BUDGET => (self.recent / 8.0, URGENT_DELAY),
            (_, None) => (1.0, USUAL_DELAY),
        };
        RequiredEvidence { bytes: bytes.clamp(1.0, MAX_EVIDENCE_BYTES) as u64, within }
    }

    fn update(&mut self) -> Instant {
        let now = Instant::now();
        self.recent *= (-(now - self.updated_at).as_secs_f64() / 60.0).exp();
        self.updated_at = now;
        self.used.drain(self.budget.map_or(0.0, refill_per_s), now);
        now
    }
}

fn refill_per_s(budget: f64) -> f64 {
    OWN_SHARE * budget / 60.0
}

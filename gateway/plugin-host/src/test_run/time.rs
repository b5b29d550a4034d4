//! Lets time pass between the lines of a test: the timer runs, jobs are retried, and events expire.
//!
//! Each line sets the plugin's clock, also backward, as the events of an export do. But time passes only when a line is
//! later than all before it.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::StoreError;
use nostr_gateway_protocol::Event;
use nostr_gateway_sys::clock;

use super::{Answer, TestCase, TestQuery, TestRun};
use crate::chain::entry::ChainEntry;

/// Runs of the timer between two lines. The rest of a longer gap is skipped, so that a file may span years.
const MAX_TIMER_RUNS: u32 = 1_000;
/// The same for the times at which jobs run. One that always hits the rate limit would be retried without end.
const MAX_STOPS: u32 = 5_000;
/// While events wait, time passes in steps of at most this many seconds. The store takes a leap for a sleep of the
/// machine, in which they do not age.
const MAX_STEP_S: u64 = 120;
/// The time that jobs can tell apart: about 136 years.
const MAX_ELAPSED_S: u64 = u32::MAX as u64;

/// When things are due. All times are Unix seconds.
pub struct Schedule {
    /// The times of the first line and of the latest one; `None` before the first.
    span: Option<(u64, u64)>,
    /// `None` if the timer does not run by itself.
    timer_s: Option<u64>,
    next_timer: u64,
    expiries: BTreeSet<u64>,
}

impl Schedule {
    pub fn new(entry: &ChainEntry, cases: &[TestCase]) -> Self {
        // An author who writes lines for the timer decides when it runs.
        let has_timer_lines = cases.iter().any(|case| matches!(case.query, TestQuery::Timer));
        let timer_s = entry.manifest().and_then(|manifest| manifest.timer_s);

        Self {
            span: None,
            timer_s: timer_s.filter(|_| !has_timer_lines),
            next_timer: 0,
            expiries: BTreeSet::new(),
        }
    }

    pub fn add_expiry(&mut self, event: &Event) {
        self.expiries.extend(event.expires_at());
    }

    /// Whether an event has expired since the last call.
    fn take_expired(&mut self, now: u64) -> bool {
        self.expiries.extract_if(..=now, |_| true).count() > 0
    }
}

impl TestRun {
    /// Does all that is due up to this time, each thing at its own time. Returns why the timer has failed, if it has.
    pub(super) fn pass_time(&mut self, until: u64) -> Result<Option<String>, StoreError> {
        let (started_at, mut now) = match self.schedule.span {
            Some((_, latest)) if until <= latest => return Ok(None),
            Some(span) => span,
            None => (until, until),
        };
        let (mut stops, mut timer_runs, mut timer_failure) = (0, 0, None);

        loop {
            stops += 1;
            now = if stops < MAX_STOPS { self.next_stop(started_at, now, until) } else { until };
            clock::simulate(now);
            if let Some(background) = &self.background {
                background.set_elapsed((now - started_at).min(MAX_ELAPSED_S));
            }
            self.gateway.runtime.block_on(self.gateway.store.running_since(now))?;

            if self.schedule.take_expired(now) {
                (self.gateway.remove_expired)()?;
            }
            if let Some(interval) = self.schedule.timer_s
                && self.schedule.next_timer <= now
            {
                if let Answer::Failed(why) = self.run_timer() {
                    timer_failure.get_or_insert(why);
                }
                timer_runs += 1;
                let earliest = if timer_runs + 1 < MAX_TIMER_RUNS { now } else { until };
                self.schedule.next_timer = now.saturating_add(interval).max(earliest);
            }
            self.settle()?;

            if now == until {
                self.schedule.span = Some((started_at, now));
                return Ok(timer_failure);
            }
        }
    }

    /// The next time after `now` at which something is due, or `until`.
    fn next_stop(&self, started_at: u64, now: u64, until: u64) -> u64 {
        let Schedule { timer_s, next_timer, expiries, .. } = &self.schedule;
        let job = self.background.as_ref().and_then(|background| background.next_job());
        let job = job
            .filter(|elapsed| *elapsed <= MAX_ELAPSED_S)
            .map(|elapsed| started_at.saturating_add(elapsed).min(now.saturating_add(MAX_STEP_S)));

        let due = [job, timer_s.map(|_| *next_timer), expiries.first().copied()];
        let next = due.into_iter().flatten().min().unwrap_or(until);
        next.max(now.saturating_add(1)).min(until)
    }
}

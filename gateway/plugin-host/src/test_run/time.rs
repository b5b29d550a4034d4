//! Lets time pass between the lines of a test: the timer runs, jobs are retried, and events expire.
//!
//! Each line sets the plugin's clock, also backward, as the events of an export do. But time passes only when a line is
//! later than all before it.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::StoreError;
use nostr_gateway_protocol::Event;
use nostr_gateway_sys::clock;

use super::{Answer, TestCase, TestQuery, TestRun};
use crate::chain::{background::ManualBackground, entry::ChainEntry};

/// How often a test stops between its lines for the timer, and for jobs. After that, these run only at the times of
/// the lines, so that a file may span years.
const MAX_TIMER_STOPS: u32 = 2_000;
const MAX_JOB_STOPS: u32 = 5_000;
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
    timer_stops: u32,
    job_stops: u32,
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
            timer_stops: 0,
            job_stops: 0,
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
        let mut timer_failure = None;

        loop {
            now = self.next_stop(started_at, now, until);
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
                self.schedule.next_timer = now.saturating_add(interval);
            }
            self.settle()?;

            if now == until {
                self.schedule.span = Some((started_at, now));
                return Ok(timer_failure);
            }
        }
    }

    /// The next time after `now` at which something is due, or `until`.
    fn next_stop(&mut self, started_at: u64, now: u64, until: u64) -> u64 {
        let Schedule { timer_s, next_timer, expiries, timer_stops, job_stops, .. } =
            &mut self.schedule;

        let timer = timer_s.map(|_| *next_timer).filter(|_| *timer_stops < MAX_TIMER_STOPS);
        let job = self.background.as_ref().and_then(ManualBackground::next_job);
        let job = job
            .filter(|_| *job_stops < MAX_JOB_STOPS)
            .map(|elapsed| started_at.saturating_add(elapsed).min(now.saturating_add(MAX_STEP_S)));

        let due = [timer, job, expiries.first().copied()].into_iter().flatten().min();
        let next = due.unwrap_or(until).max(now.saturating_add(1)).min(until);
        if next < until {
            *timer_stops += u32::from(timer.is_some_and(|at| at <= next));
            *job_stops += u32::from(job.is_some_and(|at| at <= next));
        }
        next
    }
}

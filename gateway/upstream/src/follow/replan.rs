//! Decides when to read all lists again, and when to plan again: soon after a change, but not for each of
//! hundreds of lists.

use std::time::Duration;

/// A plan is due after this long without a further change.
const DEBOUNCE_DELAY: Duration = Duration::from_secs(1);
/// Maximum delay between the first change and the plan.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// Average interval between plans under constant changes.
const PLAN_INTERVAL: Duration = Duration::from_secs(60);
/// Burst size of the rate limit on plans, which keeps a constantly changing list from causing reconnects.
const BURST: u32 = 12;
/// If relays are searched for lists, the first plan waits this long for missing ones.
const INITIAL_DELAY: Duration = Duration::from_secs(5);
/// How often all lists are read again, because bans and removals in the store are not announced.
const REREAD_INTERVAL: Duration = Duration::from_secs(3_600);
/// The same after the store failed: until then, deleted lists may still be in use.
const READ_AFTER_FAILURE: Duration = Duration::from_secs(10);

/// Times are since the start.
#[derive(Debug)]
pub(super) struct ReplanSchedule {
    /// The first and the last change since the last plan.
    changes: Option<(Duration, Duration)>,
    /// There is no plan yet, and lists may still arrive.
    waits_for_lists: bool,
    /// Theoretical arrival time of the next plan, as in GCRA.
    paid: Duration,
    /// When to read all lists again.
    next_read: Duration,
}

impl ReplanSchedule {
    /// The start counts as a change.
    pub fn new(discovers_lists: bool) -> Self {
        let changes = Some((Duration::ZERO, Duration::ZERO));
        let (waits_for_lists, paid) = (discovers_lists, Duration::ZERO);
        Self { changes, waits_for_lists, paid, next_read: REREAD_INTERVAL }
    }

    pub const fn has_changes(&self) -> bool {
        self.changes.is_some()
    }

    pub fn changed(&mut self, now: Duration) {
        let first = self.changes.map_or(now, |(first, _)| first);
        self.changes = Some((first, now));
    }

    /// The store failed while lists were read. Some may have changed.
    pub fn read_failed(&mut self, now: Duration) {
        self.changed(now);
        self.next_read = self.next_read.min(now + READ_AFTER_FAILURE);
    }

    /// Whether to read all lists again now.
    pub fn reads_all(&mut self, now: Duration) -> bool {
        let is_due = now >= self.next_read;
        if is_due {
            self.next_read = now + REREAD_INTERVAL;
        }
        is_due
    }

    pub fn is_due(&self, now: Duration, lists_are_missing: bool) -> bool {
        let Some((first, last)) = self.changes else { return false };
        if self.waits_for_lists && lists_are_missing && now < INITIAL_DELAY {
            return false;
        }
        if now + PLAN_INTERVAL * (BURST - 1) < self.paid {
            return false;
        }
        now.saturating_sub(last) >= DEBOUNCE_DELAY || now.saturating_sub(first) >= MAX_DELAY
    }

    pub fn planned(&mut self, now: Duration) {
        self.paid = self.paid.max(now) + PLAN_INTERVAL;
        self.changes = None;
        self.waits_for_lists = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn a_plan_waits_for_further_changes_but_not_forever() {
        let mut schedule = ReplanSchedule::new(false);
        assert!(!schedule.is_due(at(900), true));
        assert!(schedule.is_due(at(1_000), true));
        schedule.planned(at(1_000));
        assert!(!schedule.is_due(at(60_000), true));
        for change in (60_000..69_900).step_by(300) {
            schedule.changed(at(change));
            assert!(!schedule.is_due(at(change + 299), true), "{change}");
        }
        assert!(schedule.is_due(at(70_000), true));
    }

    #[test]
    fn constant_changes_lead_to_one_plan_per_minute() {
        let mut schedule = ReplanSchedule::new(false);
        let mut plans = Vec::new();
        for second in 0..3_600 {
            let now = Duration::from_secs(second);
            // Twice a minute there is a quiet moment.
            if second % 30 > 1 {
                schedule.changed(now);
            }
            if schedule.is_due(now, false) {
                schedule.planned(now);
                plans.push(second);
            }
        }
        let last = plans.iter().filter(|second| **second >= 1_800).count();
        assert!((28..=32).contains(&last), "{plans:?}");
        assert!(plans.iter().filter(|second| **second < 120).count() >= 10, "{plans:?}");
    }

    #[test]
    fn all_lists_are_read_hourly_and_soon_after_a_failure() {
        let mut schedule = ReplanSchedule::new(false);
        assert!(!schedule.reads_all(at(3_599_000)));
        assert!(schedule.reads_all(at(3_600_000)));
        for failure in [4_000_000, 4_009_000] {
            schedule.read_failed(at(failure));
            assert!(!schedule.reads_all(at(failure)));
        }
        assert!(schedule.reads_all(at(4_010_000)));
        assert!(!schedule.reads_all(at(4_100_000)));
    }

    #[test]
    fn the_first_plan_waits_for_missing_lists() {
        let mut schedule = ReplanSchedule::new(true);
        assert!(!schedule.is_due(at(4_999), true));
        assert!(schedule.is_due(at(1_500), false), "all are there");
        assert!(schedule.is_due(at(5_000), true));
        schedule.planned(at(5_000));
        schedule.changed(at(6_000));
        assert!(schedule.is_due(at(7_000), true));
    }
}

//! Keeps orders below the limits of Let's Encrypt: five failed validations an hour, and five certificates a week.

use serde::{Deserialize, Serialize};

const MAX_IN_PERIOD: usize = 4;
const MIN_INTERVAL_S: u64 = 60;
const HOUR_S: u64 = 3_600;
const WEEK_S: u64 = 7 * 86_400;

/// The times of the last orders, oldest first. An order counts as failed until its certificate has come.
#[derive(Default, Serialize, Deserialize)]
pub struct Orders {
    pub failed: Vec<u64>,
    pub issued: Vec<u64>,
}

impl Orders {
    /// Drops old entries, and corrects those of a clock that was ahead.
    pub fn trim(&mut self, now: u64) {
        for times in [&mut self.failed, &mut self.issued] {
            times.drain(..times.len().saturating_sub(MAX_IN_PERIOD));
            times.iter_mut().for_each(|at| *at = now.min(*at));
        }
    }

    /// When the next order may begin, given the lifetime of the present certificate.
    pub fn next(&self, lifetime_s: Option<u64>) -> u64 {
        let after_issue = match lifetime_s {
            // Waits a third of the lifetime, because with a wrong clock even a new certificate seems due for renewal.
            Some(lifetime_s) => earliest(&self.issued, 1, lifetime_s / 3),
            None => earliest(&self.issued, MAX_IN_PERIOD, WEEK_S),
        };
        let after_failure = earliest(&self.failed, 1, MIN_INTERVAL_S);
        let after_many_failures = earliest(&self.failed, MAX_IN_PERIOD, HOUR_S);
        after_issue.max(after_failure).max(after_many_failures)
    }
}

/// The earliest time of a further order, if any period may have only `max` of these.
fn earliest(times: &[u64], max: usize, period_s: u64) -> u64 {
    times.iter().nth_back(max - 1).map_or(0, |at| at + period_s)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_restarts_stay_below_the_limits() {
        const DAY: u64 = 86_400;
        for (fails, lifetime_s, expected) in [
            (true, None, [0, 60, 120, 180, 3_600]),
            (false, None, [0, 0, 0, 0, 7 * DAY]),
            (false, Some(90 * DAY), [0, 30, 60, 90, 120].map(|days| days * DAY)),
        ] {
            let mut orders = Orders::default();
            for at in expected {
                assert_eq!(orders.next(lifetime_s), at);
                if fails { &mut orders.failed } else { &mut orders.issued }.push(at);
                orders.trim(at);
            }
        }
        let mut ahead = Orders { failed: vec![u64::MAX], issued: Vec::new() };
        ahead.trim(1_000);
        assert_eq!(ahead.next(None), 1_060);
    }
}

//! Flood protection of an inbox. Senders are anonymous and endpoint ids cost nothing, so it limits totals:
//! a few small messages are free, and the others need a proof of work that grows with their number.

use std::time::{Duration, Instant};

use nostr_gateway_protocol::inbox::{InboxReply, MAX_WORK_BITS};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);
/// A message counts once for each started unit of this many bytes.
const UNIT_BYTES: u32 = 4_096;
const FREE_PER_MINUTE: u32 = 10;
const FREE_PER_DAY: u32 = 200;
const MIN_WORK_BITS: u8 = 18;
/// The work doubles with each further such number in an hour.
const UNITS_PER_BIT: u32 = 50;
/// 50 MiB.
const MAX_UNITS_PER_DAY: u32 = 12_800;

/// A counter that starts again after a fixed time.
#[derive(Default)]
struct Window {
    ends_at: Option<Instant>,
    count: u32,
}

impl Window {
    fn at(&mut self, now: Instant, length: Duration) -> &mut u32 {
        if self.ends_at.is_none_or(|end| now >= end) {
            *self = Self { ends_at: Some(now + length), count: 0 };
        }
        &mut self.count
    }
}

#[derive(Default)]
pub struct InboxQuota {
    free_minute: Window,
    free_day: Window,
    stored_hour: Window,
    stored_day: Window,
}

impl InboxQuota {
    /// Answers an offer of this many bytes.
    pub fn admit(&mut self, bytes: u32, has_work: impl Fn(u8) -> bool, now: Instant) -> InboxReply {
        let units = bytes.div_ceil(UNIT_BYTES).max(1);
        if *self.stored_day.at(now, DAY) + units > MAX_UNITS_PER_DAY {
            return InboxReply::Later;
        }
        let (minute, day) = (self.free_minute.at(now, MINUTE), self.free_day.at(now, DAY));
        if *minute + units <= FREE_PER_MINUTE && *day + units <= FREE_PER_DAY {
            *minute += units;
            *day += units;
            return InboxReply::Accepted;
        }
        let more = *self.stored_hour.at(now, HOUR) / UNITS_PER_BIT + units.ilog2();
        let bits =
            MIN_WORK_BITS.saturating_add(more.try_into().unwrap_or(u8::MAX)).min(MAX_WORK_BITS);
        if has_work(bits) { InboxReply::Accepted } else { InboxReply::Work(bits) }
    }

    /// Counts a new message. Offers do not raise the work, because one proof can be repeated at no cost.
    pub fn record_stored(&mut self, bytes: u32, now: Instant) {
        *self.stored_hour.at(now, HOUR) += bytes.div_ceil(UNIT_BYTES);
        *self.stored_day.at(now, DAY) += bytes.div_ceil(UNIT_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_without_work_cannot_close_the_inbox() {
        let (mut quota, start, mut stored) = (InboxQuota::default(), Instant::now(), 0);
        for second in 0..86_400 {
            let now = start + Duration::from_secs(second);
            if quota.admit(1_000, |_| false, now) == InboxReply::Accepted {
                quota.record_stored(1_000, now);
                stored += 1;
            } else {
                assert_eq!(quota.admit(1_000, |bits| bits <= 22, now), InboxReply::Accepted);
            }
        }
        assert_eq!(stored, FREE_PER_DAY);
    }

    #[test]
    fn work_grows_up_to_the_daily_limit() {
        let (mut quota, now) = (InboxQuota::default(), Instant::now());
        assert_eq!(quota.admit(128 << 10, |_| false, now), InboxReply::Work(23));
        quota.record_stored(49 << 20, now);
        assert_eq!(quota.admit(128 << 10, |_| false, now), InboxReply::Work(26));
        quota.record_stored(1 << 20, now);
        assert_eq!(quota.admit(1, |_| true, now), InboxReply::Later);
        assert_eq!(quota.admit(1, |_| false, now + DAY), InboxReply::Accepted);
    }
}

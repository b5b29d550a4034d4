//! The DHT items that hold a topic's records, and when to write them. The simulator uses the same code.
//!
//! Anyone who knows a topic can sign its items. Most DHT nodes keep the item with the highest sequence number,
//! and of equal ones the first, so one write with the highest number blocks a slot for good. Gateways then
//! move to ever larger sets of spare slots, where they meet by chance: blocking a set takes a write to each
//! of its slots, meeting in it only about the square root of that.
//!
//! Gateways need one round to meet in level 1, about two in level 2, and more in the higher levels. Blocking all levels
//! takes 19 writes a second. libtorrent accepts only five packets a second from one address, but that does not stop an
//! attacker: the limit is per DHT node, and the slots are spread over many nodes.

use std::time::Duration;

use rand::{RngExt, seq::index};
use tokio::time::Instant;

use super::rounds::{self, LOW_NEIGHBORS, RoundStatus};

/// Level 0 is the usual slot of an hour. Each further level has 16 times as many slots.
pub const LEVELS: u8 = 5;
/// Spare slots of one level that a round reads, and writes at most.
const SAMPLE: usize = 16;
/// Spare slots of one level that a gateway writes in an hour, at most.
const MAX_SPARE_WRITES: usize = 256;
/// The slot of the previous hour is read for this many minutes, until idle gateways have moved on.
const HOUR_OVERLAP: u64 = rounds::MAX_DELAY.as_secs() / 60 + 2;

/// A gateway without neighbors whose record was overwritten publishes again after this time, or up to three
/// times as long, at random.
const REWRITE_DELAY: Duration = Duration::from_secs(1);

/// One mutable item of the DHT. Times count from the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slot {
    /// The slot of distributed-topic-tracker. All records have the same sequence number.
    Minute(u64),
    /// The slots of gateways. The sequence number is the time, so the last writer wins.
    Hour { hour: u64, level: u8, index: u16 },
}

impl Slot {
    /// The usual slot of the hour that contains this minute.
    pub const fn hour(minute: u64) -> Self {
        Self::Hour { hour: minute / 60, level: 0, index: 0 }
    }

    /// The slots that a lookup in this minute reads, beginning with the usual one of the hour.
    pub fn to_read(minute: u64, only_few: bool) -> Vec<Self> {
        let mut slots = vec![Self::hour(minute), Self::Minute(minute.saturating_sub(1))];
        if !only_few {
            slots.push(Self::Minute(minute));
            slots.extend(
                (minute % 60 < HOUR_OVERLAP).then(|| Self::hour(minute.saturating_sub(60))),
            );
        }
        slots
    }

    /// A random sample of the slots of a level.
    pub fn spares(minute: u64, level: u8, random: &mut impl RngExt) -> Vec<Self> {
        let size = level_size(level);
        let slot = |index| Self::Hour { hour: minute / 60, level, index: index as u16 };
        index::sample(random, size, SAMPLE.min(size)).into_iter().map(slot).collect()
    }

    /// The minute that its records are signed and encrypted for.
    pub const fn minute(self) -> u64 {
        match self {
            Self::Minute(minute) => minute,
            Self::Hour { hour, .. } => hour * 60,
        }
    }
}

pub const fn level_size(level: u8) -> usize {
    1 << (4 * level)
}

/// Counts the writes to spare slots in the current hour.
#[derive(Debug, Default)]
pub struct SpareWrites {
    hour: u64,
    written: [usize; LEVELS as usize],
}

impl SpareWrites {
    /// How many of `free` slots to write now. An eighth of a level is enough for a sample to find one.
    pub fn take(&mut self, minute: u64, level: u8, free: usize) -> usize {
        if self.hour != minute / 60 {
            *self = Self { hour: minute / 60, ..Self::default() };
        }
        let written = &mut self.written[usize::from(level)];
        let count = ((level_size(level) / 8).min(MAX_SPARE_WRITES) - *written).min(free);
        *written += count;
        count
    }

    /// Returns the share of a write that has failed.
    pub fn refund(&mut self, slot: Slot) {
        if let Slot::Hour { hour, level, .. } = slot
            && hour == self.hour
        {
            let written = &mut self.written[usize::from(level)];
            *written = written.saturating_sub(1);
        }
    }
}

/// What we know about our last records.
#[derive(Debug, Default)]
pub struct PublishedRecords {
    minute: Option<Published>,
    hour: Option<Published>,
}

#[derive(Debug)]
struct Published {
    slot: Slot,
    at: Instant,
    /// How long to wait before it is published again, if it is missing.
    max_wait: Duration,
    is_missing: bool,
}

impl PublishedRecords {
    pub fn published(&mut self, slot: Slot, now: Instant, random: &mut impl RngExt) {
        let max_wait = REWRITE_DELAY.mul_f64(1.0 + 2.0 * random.random::<f64>());
        let published = Some(Published { slot, at: now, max_wait, is_missing: false });
        match slot {
            Slot::Minute(_) => self.minute = published,
            Slot::Hour { .. } => self.hour = published,
        }
    }

    /// Records whether a lookup of this slot, which began at `started_at`, lacked our record.
    pub fn observed(&mut self, slot: Slot, started_at: Instant, is_missing: bool) {
        if let Some(last) = self.hour.as_mut().filter(|l| l.slot == slot && l.at <= started_at) {
            last.is_missing = is_missing;
        }
    }

    /// The slots to write in this minute. `republish` is the interval while there are neighbors.
    pub fn due(
        &self,
        status: RoundStatus,
        minute: u64,
        republish: Duration,
        now: Instant,
    ) -> Vec<Slot> {
        let ago = |last: &Published| now.saturating_duration_since(last.at);
        // Gateways that start together overwrite each other, and the last writer has read none of the others.
        // If they cannot reach it, it has to find them.
        let hour = self.hour.as_ref().is_none_or(|last| match status.neighbors {
            _ if last.slot != Slot::hour(minute) => true,
            0 => last.is_missing && ago(last) >= last.max_wait,
            _ => ago(last) >= republish,
        });
        let wants_neighbors = status.neighbors < LOW_NEIGHBORS && !status.is_settled();
        let is_needed = |last: &Published| {
            last.slot != Slot::Minute(minute) && (wants_neighbors || status.is_elected)
        };
        let tracker = !status.is_idle() && self.minute.as_ref().is_none_or(is_needed);
        let due = [hour.then_some(Slot::hour(minute)), tracker.then_some(Slot::Minute(minute))];
        due.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPUBLISH: Duration = Duration::from_secs(300);
    const HOUR: Slot = Slot::hour(7);

    fn status(neighbors: usize, is_idle: bool) -> RoundStatus {
        let unchanged_for = if is_idle { Duration::MAX } else { Duration::ZERO };
        RoundStatus { neighbors, unchanged_for, is_elected: false }
    }

    fn published(now: Instant) -> PublishedRecords {
        let mut records = PublishedRecords::default();
        for slot in records.due(status(0, false), 7, REPUBLISH, now) {
            records.published(slot, now, &mut rand::rng());
        }
        records
    }

    #[test]
    fn records_are_published_every_minute_while_neighbors_are_few() {
        let start = Instant::now();
        let records = published(start);
        let due = |neighbors, is_idle, minutes: u64| {
            let now = start + Duration::from_secs(60 * minutes);
            records.due(status(neighbors, is_idle), 7 + minutes, REPUBLISH, now)
        };
        for neighbors in 0..LOW_NEIGHBORS {
            assert_eq!(due(neighbors, false, 0), []);
            assert_eq!(due(neighbors, false, 1), [Slot::Minute(8)]);
        }
        assert_eq!(due(LOW_NEIGHBORS, false, 4), []);
        assert_eq!(due(LOW_NEIGHBORS, false, 5), [HOUR]);
        assert_eq!(due(1, true, 1), [], "in a settled swarm, only the elected member writes");
        let elected = RoundStatus { is_elected: true, ..status(1, true) };
        assert_eq!(records.due(elected, 8, REPUBLISH, start), [Slot::Minute(8)]);
        assert_eq!(due(0, true, 52), [], "an idle gateway writes once an hour");
        assert_eq!(due(0, true, 53), [Slot::hour(60)]);
    }

    #[test]
    fn overwritten_records_are_republished_while_there_are_no_neighbors() {
        let start = Instant::now();
        let seconds = |seconds| start + Duration::from_secs(seconds);
        let is_due = |records: &PublishedRecords, neighbors, now| {
            records.due(status(neighbors, false), 7, REPUBLISH, seconds(now)) == [HOUR]
        };
        let mut records = published(seconds(1));
        records.observed(HOUR, start, true);
        assert!(!is_due(&records, 0, 9), "that lookup was earlier");
        records.observed(Slot::Minute(7), seconds(2), true);
        assert!(!is_due(&records, 0, 9), "that was another slot");
        records.observed(HOUR, seconds(2), true);
        assert!(!is_due(&records, 0, 1), "all would publish at once");
        assert!(is_due(&records, 0, 4));
        assert!(!is_due(&records, 1, 4), "there is a neighbor");
        records.observed(HOUR, seconds(3), false);
        assert!(!is_due(&records, 0, 9), "it is there again");
    }

    #[test]
    fn spare_writes_are_limited_for_each_hour() {
        let mut writes = SpareWrites::default();
        let mut total =
            |minute, level| (0..99).map(|_| writes.take(minute, level, 16)).sum::<usize>();
        assert_eq!([1, 2, 3, 4].map(|level| total(60, level)), [2, 32, 256, 256]);
        assert_eq!([total(119, 2), total(120, 2)], [0, 32]);
    }
}

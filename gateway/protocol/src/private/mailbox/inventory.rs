//! A short description of a member's stored events, by which others see what it need not be sent.

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};

use super::{
    encoding::{Encoded, encoded_array, serde_as_hex, truncate},
    topic_log::LoggedEvent,
};
use crate::{
    EventId,
    private::{
        Malformed,
        bytes::{Reader, write_count},
    },
};

/// The newest events are listed, because there two members usually differ.
const LISTED_IDS: usize = 32;
/// Ranges double in size with their age, up to this fraction of all events.
const LARGEST_RANGE_DIVISOR: usize = 16;
const MAX_RANGES: usize = 64;

/// The beginning of an event's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ShortId([u8; 8]);

encoded_array!(ShortId);
serde_as_hex!(ShortId);

impl ShortId {
    pub fn of(id: &EventId) -> Self {
        Self(truncate(&id.0))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Inventory {
    ids: BTreeSet<ShortId>,
    /// The last second of the first range.
    until: u64,
    /// Newest first. Each ends where the previous one begins.
    ranges: Vec<Range>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Range {
    from: Bound,
    fingerprint: [u8; 16],
}

/// A place in the order of events. It has the id, because one second may have many.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Bound {
    created_at: u64,
    id: ShortId,
}

impl Bound {
    fn of(event: &LoggedEvent) -> Self {
        Self { created_at: event.created_at, id: ShortId::of(&event.id) }
    }

    /// Returns the events before it, and the others.
    fn split(self, events: &[LoggedEvent]) -> (&[LoggedEvent], &[LoggedEvent]) {
        events.split_at(events.partition_point(|event| Self::of(event) < self))
    }
}

impl Inventory {
    /// Describes events that are ordered by `created_at` and id.
    pub fn of(events: &[LoggedEvent]) -> Self {
        let max_size = LISTED_IDS.max(events.len() / LARGEST_RANGE_DIVISOR);
        let mut ranges = Vec::new();
        let mut size = LISTED_IDS;
        let mut rest = events;
        while let Some(first) = rest.get(rest.len().saturating_sub(size)) {
            let from = Bound::of(first);
            let (older, range) = from.split(rest);
            ranges.push(Range { from, fingerprint: fingerprint(range) });
            rest = older;
            size = max_size.min(size * 2);
        }
        let newest = events.iter().rev().take(LISTED_IDS);
        Self {
            ids: newest.map(|event| ShortId::of(&event.id)).collect(),
            until: events.last().map_or(0, |event| event.created_at),
            ranges,
        }
    }

    /// Returns the events that the described member is not known to have. They are ordered as for [`Self::of`].
    pub fn uncovered<'e>(&self, events: &'e [LoggedEvent]) -> Vec<&'e LoggedEvent> {
        let described = events.partition_point(|event| event.created_at <= self.until);
        let (mut rest, newer) = events.split_at(described);
        let mut uncovered = Vec::from_iter(newer);
        for range in &self.ranges {
            let (older, within) = range.from.split(rest);
            if fingerprint(within) != range.fingerprint {
                uncovered.extend(within);
            }
            rest = older;
        }
        uncovered.extend(rest);
        uncovered.retain(|event| !self.ids.contains(&ShortId::of(&event.id)));
        uncovered
    }
}

fn fingerprint(events: &[LoggedEvent]) -> [u8; 16] {
    let mut hash = Sha256::new();
    for event in events {
        hash.update(event.id.0);
    }
    truncate(&hash.finalize())
}

impl Encoded for Inventory {
    fn write(&self, out: &mut Vec<u8>) {
        write_count(self.ids.len(), out);
        for id in &self.ids {
            id.write(out);
        }
        out.extend_from_slice(&self.until.to_be_bytes());
        write_count(self.ranges.len(), out);
        for range in &self.ranges {
            out.extend_from_slice(&range.from.created_at.to_be_bytes());
            range.from.id.write(out);
            out.extend_from_slice(&range.fingerprint);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut ids = Vec::new();
        for _ in 0..reader.count(LISTED_IDS)? {
            ids.push(ShortId::read(reader)?);
        }
        if !ids.is_sorted_by(|one, next| one < next) {
            return Err(Malformed);
        }
        let until = reader.u64()?;
        let mut ranges = Vec::new();
        for _ in 0..reader.count(MAX_RANGES)? {
            let from = Bound { created_at: reader.u64()?, id: ShortId::read(reader)? };
            ranges.push(Range { from, fingerprint: reader.array()? });
        }
        Ok(Self { ids: ids.into_iter().collect(), until, ranges })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Events with these numbers. Three share each second.
    fn events(numbers: impl Iterator<Item = u64>) -> Vec<LoggedEvent> {
        let event = |number: u64| LoggedEvent {
            seq: number,
            created_at: number / 3,
            id: EventId(Sha256::digest(number.to_be_bytes()).into()),
            bytes: 1,
            is_request: false,
        };
        let mut events = Vec::from_iter(numbers.map(event));
        events.sort_by_key(|event| (event.created_at, event.id));
        events
    }

    fn uncovered(reader: &[LoggedEvent], writer: &[LoggedEvent]) -> BTreeSet<u64> {
        let inventory = Inventory::decode(&Inventory::of(reader).encode()).unwrap();
        inventory.uncovered(writer).iter().map(|event| event.seq).collect()
    }

    #[test]
    fn only_the_new_events_are_uncovered() {
        for count in [0, 1, 31, 33, 1_000, 100_000] {
            let found = uncovered(&events(0..count), &events(0..count + 5));
            assert_eq!(found, (count..count + 5).collect(), "{count}");
        }
    }

    #[test]
    fn a_missing_old_event_uncovers_only_its_range() {
        let all = events(0..10_000);
        for missing in [0, 1, 5_000, 9_900, 9_990] {
            let found = uncovered(&events((0..10_000).filter(|number| *number != missing)), &all);
            assert!(found.contains(&missing), "{missing}");
            assert!(found.len() <= 10_000 / LARGEST_RANGE_DIVISOR + 1, "{}", found.len());
        }
    }

    #[test]
    fn the_inventory_of_a_large_topic_is_small() {
        assert!(Inventory::of(&events(0..100_000)).encode().len() < 1_100);
    }
}

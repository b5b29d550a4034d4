//! The stored events of a topic, which of them another member lacks, and which of these fit into its box.
//!
//! Receipts make mail complete, whatever the reader refuses. The reader's inventory keeps mail small when there is no
//! useful receipt: after a restore, for a new member, and when the reader has got events from another member.
//!
//! Only a long hand-over, or older events that the reader has lost, can displace events from a full box. The displaced
//! events then count as not sent.

use std::collections::BTreeSet;

use super::{
    inventory::{Inventory, ShortId},
    parcel::{MAX_EVENT_BYTES, MAX_PARCEL_BYTES, RECORD_HEADER_BYTES},
    saved::Progress,
};
use crate::EventId;

/// The part of a parcel for the oldest events. The largest one must fit.
const OLDEST_BYTES: usize = RECORD_HEADER_BYTES + MAX_EVENT_BYTES;
/// What is left of a parcel is for fillers and the smallest records.
const USABLE_BYTES: usize = MAX_PARCEL_BYTES - (1 << 10);
/// Events beyond the oldest stay in the box once they are there. Within this limit they never displace the oldest.
const FURTHER_BYTES: usize = USABLE_BYTES - OLDEST_BYTES;
/// The newest events take only so much of that, so that later requests to delete find room.
const NEWEST_BYTES: usize = 7 << 10;

/// A stored event of the topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoggedEvent {
    /// The sequence number with which it last entered the topic.
    pub seq: u64,
    pub created_at: u64,
    pub id: EventId,
    /// The length of its JSON.
    pub bytes: usize,
    /// It is a request to delete or to vanish.
    pub is_request: bool,
}

/// A snapshot of the topic's events.
pub struct TopicLog {
    /// Ordered by `created_at` and id.
    events: Vec<LoggedEvent>,
    /// The highest sequence number among them.
    pub(super) end: u64,
    pub(super) inventory: Inventory,
}

/// The events that a member is not known to have.
#[derive(Default)]
pub(super) struct Backlog {
    /// In the order of the log.
    pub events: Vec<LoggedEvent>,
    /// Those that fit into no parcel. Receipts pass them.
    pub oversized: Vec<EventId>,
    /// The sequence numbers of those that a relay has returned.
    pub sent: BTreeSet<u64>,
}

/// What a parcel has of a backlog.
pub(super) struct Selection {
    /// In the order of the log.
    pub events: Vec<LoggedEvent>,
    pub has_people: bool,
    /// Events are left out for lack of space.
    pub is_full: bool,
}

/// Counts the bytes of the records that are chosen for a parcel.
struct Space {
    used: usize,
}

impl Space {
    /// Takes the space for a record, if the total stays within a limit.
    fn take(&mut self, content_bytes: usize, limit: usize) -> bool {
        let used = self.used + RECORD_HEADER_BYTES + content_bytes;
        if used <= limit {
            self.used = used;
        }
        used <= limit
    }
}

impl Backlog {
    /// The oldest events fill most of a parcel, so that the receipt advances. The rest is for those that were sent,
    /// the introduction, requests to delete, and the newest events. Unless `may_add`, only sent events are chosen.
    pub fn select(
        &self,
        message_bytes: usize,
        people_bytes: Option<usize>,
        may_add: bool,
    ) -> Selection {
        let mut space = Space { used: message_bytes };
        let candidates = if may_add { &self.events[..] } else { &[] };
        let count = candidates.iter().take_while(|one| space.take(one.bytes, OLDEST_BYTES)).count();
        let (oldest, rest) = self.events.split_at(count);
        let oldest_end = space.used.min(OLDEST_BYTES);

        let mut further = Vec::new();
        for seq in &self.sent {
            let event = rest.binary_search_by_key(seq, |event| event.seq).ok().map(|at| rest[at]);
            further.extend(event.filter(|event| space.take(event.bytes, USABLE_BYTES)));
        }
        let has_people = people_bytes.is_some_and(|bytes| space.take(bytes, USABLE_BYTES));

        let unsent = candidates[count..].iter().filter(|event| !self.sent.contains(&event.seq));
        let requests = unsent.clone().filter(|event| event.is_request);
        further.extend(requests.filter(|one| space.take(one.bytes, oldest_end + FURTHER_BYTES)));
        let newest = unsent.rev().filter(|event| !event.is_request);
        further.extend(newest.filter(|one| space.take(one.bytes, oldest_end + NEWEST_BYTES)));

        further.sort_unstable_by_key(|event| event.seq);
        let is_full = may_add && further.len() < rest.len();
        Selection { events: [oldest, &further].concat(), has_people, is_full }
    }

    /// The sequence number of the first event that a selection leaves out.
    pub fn first_omitted(&self, selection: &Selection) -> Option<u64> {
        let mut events = self.events.iter().enumerate();
        let omitted = events.find(|(at, event)| selection.events.get(*at) != Some(event));
        omitted.map(|(_, event)| event.seq)
    }
}

impl TopicLog {
    pub fn new(mut events: Vec<LoggedEvent>) -> Self {
        events.sort_unstable_by_key(|event| (event.created_at, event.id));
        let end = events.iter().map(|event| event.seq).max().unwrap_or(0);
        let inventory = Inventory::of(&events);
        Self { events, end, inventory }
    }

    pub(super) fn contains(&self, id: &EventId) -> bool {
        self.events.iter().any(|event| event.id == *id)
    }

    pub(super) fn backlog(&self, progress: &Progress) -> Backlog {
        let uncovered = match &progress.report {
            Some(report) => report.inventory.uncovered(&self.events),
            None => self.events.iter().collect(),
        };
        let collected_seq = progress.collected_seq();
        let mut backlog = Backlog::default();
        for event in uncovered {
            if progress.received.contains(&ShortId::of(&event.id)) {
                continue;
            }
            if event.bytes > MAX_EVENT_BYTES {
                backlog.oversized.push(event.id);
            } else if event.seq > collected_seq {
                backlog.events.push(*event);
            }
        }
        backlog.events.sort_unstable_by_key(|event| event.seq);
        backlog
    }
}

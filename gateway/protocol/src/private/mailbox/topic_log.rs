//! The stored events of a topic, which of them another member lacks, and which of these fit into its box.

use super::{
    inventory::{Inventory, ShortId},
    parcel::{MAX_EVENT_BYTES, MAX_PARCEL_BYTES, RECORD_HEADER_BYTES},
    saved::Progress,
};
use crate::EventId;

/// The part of a parcel for the oldest events. The largest one must fit.
const OLDEST_BYTES: usize = RECORD_HEADER_BYTES + MAX_EVENT_BYTES;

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
}

/// The events of a backlog that go into one parcel.
#[derive(Default)]
pub(super) struct Selection {
    /// In the order of the log.
    pub ids: Vec<EventId>,
    /// The sequence number of the first event that is left out.
    pub first_omitted: Option<u64>,
}

impl Backlog {
    /// The oldest events fill most of a parcel, so that the receipt advances. The rest is for requests to delete,
    /// and then for the newest events. `used_bytes` of the parcel are taken already.
    pub fn select(&self, mut used_bytes: usize) -> Selection {
        let mut take = |event: &LoggedEvent, limit: usize| {
            let bytes = used_bytes + RECORD_HEADER_BYTES + event.bytes;
            if bytes <= limit {
                used_bytes = bytes;
            }
            bytes <= limit
        };
        let count = self.events.iter().take_while(|event| take(event, OLDEST_BYTES)).count();
        let (oldest, rest) = self.events.split_at(count);

        let requests = rest.iter().filter(|event| event.is_request);
        let newest = rest.iter().rev().filter(|event| !event.is_request);
        let mut further =
            Vec::from_iter(requests.chain(newest).filter(|event| take(event, MAX_PARCEL_BYTES)));
        further.sort_unstable_by_key(|event| event.seq);
        let omitted = rest.iter().enumerate().find(|(at, event)| further.get(*at) != Some(event));
        Selection {
            first_omitted: omitted.map(|(_, event)| event.seq),
            ids: oldest.iter().chain(further).map(|event| event.id).collect(),
        }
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

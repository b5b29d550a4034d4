//! The newest ephemeral events, for subscriptions that are open but not live yet.
//!
//! A subscription becomes live only after its EOSE. It finds the stored events since its REQ in the event log,
//! and the ephemeral ones here. Remote signers (NIP-46) answer within that time.

use std::{collections::VecDeque, sync::Arc};

use nostr_gateway_pipeline::Reach;
use nostr_gateway_protocol::{Event, TopicName};

const MAX_EVENTS: usize = 256;
/// In bytes of JSON. The newest event is kept even if it is larger.
const MAX_BYTES: usize = 1 << 20;

/// An ephemeral event, or a new version of a room's state.
#[derive(Clone)]
pub(super) struct Unstored {
    pub event: Arc<Event>,
    pub topics: Arc<[TopicName]>,
    pub reach: Reach,
}

/// The number of ephemeral events that had been delivered at some time.
#[derive(Debug, Clone, Copy, Default)]
pub struct EphemeralPosition(u64);

#[derive(Default)]
pub(super) struct EphemeralLog {
    /// Oldest first.
    events: VecDeque<Unstored>,
    bytes: usize,
    head: EphemeralPosition,
}

impl EphemeralLog {
    pub fn head(&self) -> EphemeralPosition {
        self.head
    }

    pub fn push(&mut self, ephemeral: Unstored) {
        self.bytes += ephemeral.event.json().len();
        while (self.events.len() >= MAX_EVENTS || self.bytes > MAX_BYTES)
            && let Some(oldest) = self.events.pop_front()
        {
            self.bytes -= oldest.event.json().len();
        }
        self.events.push_back(ephemeral);
        self.head.0 += 1;
    }

    /// The events after `position` that are still kept, oldest first.
    pub fn after(&self, position: EphemeralPosition) -> Vec<Unstored> {
        let count = usize::try_from(self.head.0 - position.0).unwrap_or(usize::MAX);
        self.events.range(self.events.len().saturating_sub(count)..).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_pipeline::Audience;
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    fn ephemeral(created_at: u64, bytes: usize) -> Unstored {
        let event = Author::new(1).sign(created_at, 20_001, &[], &"x".repeat(bytes));
        Unstored {
            event: event.into(),
            topics: Vec::new().into(),
            reach: Reach::first(Audience::Public),
        }
    }

    fn times(log: &EphemeralLog, position: EphemeralPosition) -> Vec<u64> {
        log.after(position).iter().map(|ephemeral| ephemeral.event.created_at).collect()
    }

    #[test]
    fn only_events_after_the_position_are_returned() {
        let mut log = EphemeralLog::default();
        log.push(ephemeral(1, 0));
        let position = log.head();
        assert!(times(&log, position).is_empty());
        log.push(ephemeral(2, 0));
        log.push(ephemeral(3, 0));
        assert_eq!(times(&log, position), [2, 3]);
    }

    #[test]
    fn the_oldest_events_make_room() {
        let mut log = EphemeralLog::default();
        let start = log.head();
        (0..300).for_each(|time| log.push(ephemeral(time, 0)));
        assert_eq!(times(&log, start), (44..300).collect::<Vec<_>>());
        (300..303).for_each(|time| log.push(ephemeral(time, MAX_BYTES * 2 / 5)));
        assert_eq!(times(&log, start), [301, 302]);
        log.push(ephemeral(303, MAX_BYTES));
        assert_eq!(times(&log, start), [303]);
    }
}

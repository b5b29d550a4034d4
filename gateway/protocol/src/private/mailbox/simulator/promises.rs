//! Checks at each write that mail stays readable, so that a writer may be stopped after any of them.

use std::collections::BTreeSet;

use super::world::{RELAYS, World};
use crate::EventId;

impl World {
    /// The events that a reader would get from one relay.
    pub fn readable(&self, writer: usize, reader: usize, url: &str) -> BTreeSet<EventId> {
        let events = self.parcel(writer, reader, url).map(|parcel| parcel.events);
        events.iter().flatten().map(|event| event.id).collect()
    }

    /// `before` is what the relay had for the reader before a write.
    pub(super) fn check_promise(
        &self,
        writer: usize,
        reader: usize,
        url: &str,
        before: &BTreeSet<EventId>,
    ) {
        let gateway = &self.gateways[writer];
        let reader_id = self.id(reader);
        let cards = &gateway.mailbox.as_ref().unwrap().saved().cards;
        let has_mailbox = cards.of(reader_id).is_some_and(|card| card.has_relays());
        // A writer cannot protect what a relay has changed behind its back.
        let is_deceived = gateway.deceived_by.contains(url);
        let is_banned = gateway.banned.contains(&reader_id);
        let is_disputed = !gateway.disk.epochs.disputed().is_empty();
        if !has_mailbox || is_disputed || is_banned || gateway.is_turning_off || is_deceived {
            return;
        }

        let after = self.readable(writer, reader, url);
        let is_read_there = cards.of(reader_id).unwrap().relays.iter().any(|one| one == url);
        for id in before.difference(&after) {
            let has_moved = !is_read_there
                && RELAYS.iter().any(|other| {
                    gateway.deceived_by.contains(*other)
                        || self.readable(writer, reader, other).contains(id)
                });
            let is_done =
                self.gateways[reader].processed.contains(id) || gateway.disk.deleted.contains(id);
            assert!(
                is_done || has_moved,
                "mail from {writer} to {reader} is no longer readable at {url}"
            );
        }
    }
}

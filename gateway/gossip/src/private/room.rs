//! Records the authors that write from this gateway, and tells the pipeline the people of the topic's room.

use std::collections::{BTreeMap, BTreeSet};

use nostr_gateway_pipeline::{LogEntry, Room, Seq, event::origin::is_from_client};
use nostr_gateway_protocol::{
    PublicKey,
    room::{MESSAGE_KINDS, RoomId, RoomKeys},
};

use super::{PrivateTopic, Readers};
use crate::Gossip;

pub(super) const MAX_WRITERS: usize = 8;
/// Keeps a room's list of members near 70 kB. NIP-29 allows an incomplete one.
const MAX_PEOPLE: usize = 1_000;

impl Gossip {
    pub fn room_keys(&self) -> RoomKeys {
        RoomKeys::new(self.stack.endpoint().secret_key().to_bytes())
    }
}

/// Records the authors whose clients post here. Members see their keys anyway.
pub(super) struct WriterRecorder<'t> {
    topic: &'t PrivateTopic,
    guests: BTreeSet<PublicKey>,
    /// The head of the log when each guest was revoked. Its last messages may be read after that.
    revoked_at: BTreeMap<PublicKey, Seq>,
}

impl<'t> WriterRecorder<'t> {
    pub fn new(topic: &'t PrivateTopic) -> Self {
        Self {
            topic,
            guests: topic.topics.rights().snapshot().guests(topic.name()),
            revoked_at: BTreeMap::new(),
        }
    }

    pub fn record(&self, entries: &[LogEntry]) {
        for LogEntry { seq, event, topic, origin, .. } in entries {
            if topic.as_ref() == Some(self.topic.name())
                && is_from_client(origin)
                && MESSAGE_KINDS.contains(&event.kind)
                && self.revoked_at.get(&event.pubkey).is_none_or(|revoked_at| seq > revoked_at)
            {
                self.topic.change_writers(|writers| {
                    if writers.len() < MAX_WRITERS && !writers.contains(&event.pubkey) {
                        writers.push(event.pubkey);
                    }
                });
            }
        }
    }

    /// Removes the writers that were guests, and no longer are.
    pub fn remove_former_guests(&mut self, head: Seq) {
        let guests = self.topic.topics.rights().snapshot().guests(self.topic.name());
        for former in self.guests.difference(&guests) {
            self.revoked_at.insert(*former, head);
            self.topic.change_writers(|writers| writers.retain(|key| key != former));
        }
        self.guests = guests;
    }
}

impl PrivateTopic {
    pub(super) fn change_writers(&self, change: impl FnOnce(&mut Vec<PublicKey>)) {
        let mut details = self.keep.details();
        let writers = details.writers.entry(self.me.to_string()).or_default();
        let before = writers.clone();
        change(writers);
        if *writers != before {
            drop(details);
            self.report_room();
            self.unsaved.notify_one();
            self.tell_members.notify_one();
        }
    }

    /// Must follow each change of the members, or of what they have reported.
    pub(super) fn report_room(&self) {
        // Locked until the end, so that an older report cannot replace a newer one.
        let details = self.keep.details();
        let members =
            Vec::from_iter([self.me].into_iter().chain(self.others()).map(|id| id.to_string()));
        let writers = members.iter().filter_map(|id| details.writers.get(id)).flatten().copied();
        let readers =
            members.iter().filter_map(|id| details.readers.get(id)).flat_map(Readers::keys);
        let room = Room {
            id: RoomId::derive(&self.topic, &self.key),
            joined_at: self.keep.joined_at(),
            people: writers.chain(readers).take(MAX_PEOPLE).collect(),
        };
        self.topics.set_room(self.name(), room);
    }
}

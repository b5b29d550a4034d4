//! The private topics of this gateway, and the state of each. [`crate::rights`] says who may use them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arc_swap::ArcSwap;
use nostr_gateway_protocol::{
    Event, PublicKey, TopicName,
    room::{self, RoomId},
};
use parking_lot::Mutex;

use crate::{
    Audience, Origin, PeerId, Placement, WayOut,
    rights::{AccessConfig, Right, Rights, TopicFacts},
};

/// Cheap to clone; all clones share one list.
#[derive(Clone, Default, Debug)]
pub struct PrivateTopics(Arc<Shared>);

#[derive(Default, Debug)]
struct Shared {
    topics: ArcSwap<BTreeMap<TopicName, PrivateTopic>>,
    /// Serializes changes.
    changing: Mutex<()>,
    rights: Rights,
}

#[derive(Clone, Default, Debug)]
struct PrivateTopic {
    /// Its members serve one relay. Every client may read it.
    is_for_replicas: bool,
    /// False if it was left, or is only in the configuration.
    is_joined: bool,
    progress: TopicProgress,
    /// The former members that are known as removed.
    removed: BTreeSet<PeerId>,
    room: Option<Arc<Room>>,
}

/// A joined private topic as a group (NIP-29).
#[derive(Debug, PartialEq, Eq)]
pub struct Room {
    pub id: RoomId,
    /// Unix seconds.
    pub joined_at: u64,
    /// The writers of all members, and the guests and readers that the others report. It grants nothing.
    pub people: BTreeSet<PublicKey>,
}

/// How far a private topic is in step with its members.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct TopicProgress {
    /// Why nothing is sent.
    pub pause: Option<&'static str>,
    /// It was restored, and still lacks its history.
    pub is_catching_up: bool,
    /// A member that delivers events may have been removed.
    pub is_unconfirmed: bool,
}

impl PrivateTopic {
    /// Whether its room has one of these ids. A stopped gateway does not know the id, so any counts then.
    fn may_have_room(&self, ids: &[RoomId]) -> bool {
        match &self.room {
            Some(room) => ids.contains(&room.id),
            None => self.is_joined && !self.is_for_replicas && !ids.is_empty(),
        }
    }
}

impl PrivateTopics {
    /// Topics with their readers, and no other rights.
    pub fn new(
        topics: impl IntoIterator<Item = (TopicName, impl IntoIterator<Item = PublicKey>)>,
    ) -> Self {
        let mut names = Vec::new();
        let mut readers = Vec::new();
        for (name, keys) in topics {
            readers.extend(keys.into_iter().map(|key| Right::Reader(name.clone(), key)));
            names.push(name);
        }
        Self::with_rights(Rights::new(AccessConfig::default(), readers), names)
    }

    /// `rights` follow all changes of the topics.
    pub fn with_rights(rights: Rights, names: impl IntoIterator<Item = TopicName>) -> Self {
        let private = Self(Arc::new(Shared { rights, ..Shared::default() }));
        names.into_iter().for_each(|name| private.insert(&name));
        private
    }

    pub fn rights(&self) -> &Rights {
        &self.0.rights
    }

    /// Marks the topics whose members serve one relay.
    pub fn with_replicas(self, names: impl IntoIterator<Item = TopicName>) -> Self {
        names.into_iter().for_each(|name| self.change(&name, |topic| topic.is_for_replicas = true));
        self
    }

    /// Makes a topic private. If it already is, nothing changes.
    pub fn insert(&self, name: &TopicName) {
        self.change(name, |_| {});
    }

    /// Makes a topic private, and records whether this gateway exchanges its events with other members.
    pub fn set_joined(&self, name: &TopicName, is_joined: bool) {
        self.change(name, |topic| {
            topic.is_joined = is_joined;
            topic.progress.is_catching_up &= is_joined;
            if !is_joined {
                topic.room = None;
            }
        });
    }

    /// A topic of replicas gets no room, because every client could read its list of members.
    pub fn set_room(&self, name: &TopicName, room: Room) {
        let room = Some(Arc::new(room));
        if self.has(name, |topic| !topic.is_for_replicas && topic.room != room) {
            self.change(name, |topic| {
                if topic.is_joined {
                    topic.room.clone_from(&room);
                }
            });
        }
    }

    pub fn room(&self, name: &TopicName) -> Option<Arc<Room>> {
        self.list().get(name)?.room.clone()
    }

    pub(crate) fn may_be_for_room(&self, name: &TopicName, event: &Event) -> bool {
        self.has(name, |topic| topic.may_have_room(&room::ids_in(event)))
    }

    pub(crate) fn may_be_for_any_room(&self, event: &Event) -> bool {
        let topics = self.list();
        let ids = if topics.is_empty() { Vec::new() } else { room::ids_in(event) };
        topics.values().any(|topic| topic.may_have_room(&ids))
    }

    pub fn is_for_replicas(&self, name: &TopicName) -> bool {
        self.has(name, |topic| topic.is_for_replicas)
    }

    /// The topics whose members serve one relay.
    pub fn replica_topics(&self) -> Vec<TopicName> {
        let list = self.list();
        let marked = list.iter().filter(|(_, topic)| topic.is_for_replicas);
        marked.map(|(name, _)| name.clone()).collect()
    }

    /// Whether any topic is closed to some clients.
    pub(crate) fn has_closed_topic(&self) -> bool {
        self.list().values().any(|topic| !topic.is_for_replicas)
    }

    /// The audience of an event as clients see it: all of them read a topic of replicas.
    pub fn audience_for_clients(&self, placement: &Placement) -> Audience {
        let is_at_replicas = || placement.topics.iter().any(|name| self.is_for_replicas(name));
        match placement.audience {
            Audience::Private if is_at_replicas() => Audience::Public,
            audience => audience,
        }
    }

    pub fn set_progress(&self, name: &TopicName, progress: TopicProgress) {
        if self.has(name, |topic| topic.is_joined && topic.progress != progress) {
            self.change(name, |topic| topic.progress = progress);
        }
    }

    pub fn set_removed(&self, name: &TopicName, removed: &BTreeSet<PeerId>) {
        if self.has(name, |topic| topic.removed != *removed) {
            self.change(name, |topic| topic.removed.clone_from(removed));
        }
    }

    pub fn has_removed_members(&self, name: &TopicName) -> bool {
        self.has(name, |topic| !topic.removed.is_empty())
    }

    /// Whether a member that may have been removed has delivered the event.
    pub(crate) fn is_from_unconfirmed(&self, origin: &Origin) -> bool {
        origin.topic().is_some_and(|name| self.has(name, |topic| topic.progress.is_unconfirmed))
    }

    /// Whether a removed member has delivered the event. Gossip under the old secret counts only during a pause,
    /// because the grace period of a rotation allows it.
    pub(crate) fn is_from_removed(&self, origin: &Origin) -> bool {
        let Some((name, peer)) = origin.peer() else { return false };
        let is_gossip = matches!(origin, Origin::Gossip { .. });
        self.has(name, |topic| {
            topic.removed.contains(&peer) && (!is_gossip || topic.progress.pause.is_some())
        })
    }

    /// Why nothing is sent in a topic.
    pub fn pause(&self, name: &TopicName) -> Option<&'static str> {
        self.list().get(name)?.progress.pause
    }

    /// Whether an unknown event may be a private one that a restored topic still lacks.
    pub fn is_catching_up(&self) -> bool {
        self.list().values().any(|topic| topic.progress.is_catching_up)
    }

    /// The restored topics that still lack their history.
    pub fn catching_up(&self) -> Vec<TopicName> {
        let list = self.list();
        let topics = list.iter().filter(|(_, topic)| topic.progress.is_catching_up);
        topics.map(|(name, _)| name.clone()).collect()
    }

    /// All private topics, also those that were left.
    pub fn names(&self) -> Vec<TopicName> {
        self.list().keys().cloned().collect()
    }

    /// Whether a member or guest has written an event that is in these topics. Replicas take the events of all
    /// their clients, and streams those of any author.
    pub fn is_written_inside(&self, topics: &[TopicName], origin: &Origin) -> bool {
        let has_access = match origin {
            Origin::Upstream { .. } => false,
            Origin::Client { viewer, .. } if !origin.is_from_log() => {
                topics.iter().any(|topic| viewer.may_read_topic(topic))
            }
            _ => !topics.is_empty(),
        };
        has_access && topics.iter().all(|topic| self.way_out(topic) == WayOut::PrivateTopic)
    }

    pub fn is_empty(&self) -> bool {
        self.list().is_empty()
    }

    pub fn contains(&self, name: &TopicName) -> bool {
        self.has(name, |_| true)
    }

    pub fn is_joined(&self, name: &TopicName) -> bool {
        self.has(name, |topic| topic.is_joined)
    }

    /// The way out that a topic is.
    pub fn way_out(&self, name: &TopicName) -> WayOut {
        match self.list().get(name) {
            None => WayOut::PublicTopic,
            Some(topic) if topic.is_for_replicas => WayOut::Replicas,
            Some(_) => WayOut::PrivateTopic,
        }
    }

    /// Whether an event in these topics is in private topics only.
    pub fn are_all_private(&self, topics: &[TopicName]) -> bool {
        !topics.is_empty() && topics.iter().all(|topic| self.contains(topic))
    }

    fn list(&self) -> arc_swap::Guard<Arc<BTreeMap<TopicName, PrivateTopic>>> {
        self.0.topics.load()
    }

    fn has(&self, name: &TopicName, holds: impl FnOnce(&PrivateTopic) -> bool) -> bool {
        self.list().get(name).is_some_and(holds)
    }

    fn change(&self, name: &TopicName, change: impl FnOnce(&mut PrivateTopic)) {
        let _changing = self.0.changing.lock();
        let mut topics = BTreeMap::clone(&self.list());
        change(topics.entry(name.clone()).or_default());

        let facts = BTreeMap::from_iter(topics.iter().map(|(name, topic)| {
            let room = topic.room.as_ref().map(|room| room.id);
            (name.clone(), TopicFacts { is_for_replicas: topic.is_for_replicas, room })
        }));
        self.0.topics.store(Arc::new(topics));
        self.0.rights.set_topics(facts);
    }
}

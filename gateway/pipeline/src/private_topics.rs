//! The private topics of this gateway, and the keys and web sites that may use each.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arc_swap::ArcSwap;
use nostr_gateway_protocol::{PublicKey, TopicName, room::RoomId};
use tokio::sync::watch;

use super::{Origin, PeerId, WayOut, WriterId};

/// Cheap to clone; all clones share one list.
#[derive(Clone, Default, Debug)]
pub struct PrivateTopics(Arc<Shared>);

#[derive(Default, Debug)]
struct Shared {
    list: ArcSwap<List>,
    changed: watch::Sender<()>,
}

#[derive(Clone, Default, Debug)]
pub(super) struct List {
    pub topics: BTreeMap<TopicName, PrivateTopic>,
    /// Owners whose phones read nothing until the operator confirms them.
    unconfirmed_owners: BTreeSet<PublicKey>,
    /// Number of changes, to detect outdated viewers.
    pub version: u64,
}

#[derive(Clone, Default, Debug)]
pub(super) struct PrivateTopic {
    readers: BTreeSet<PublicKey>,
    /// Readers that need no other access to this gateway.
    guests: BTreeSet<PublicKey>,
    /// Origins of web pages on this machine.
    sites: BTreeSet<String>,
    /// The npubs and origins among these that read nothing until the operator confirms them.
    unconfirmed: BTreeSet<String>,
    /// Its members serve one relay. Every client may read it.
    is_for_replicas: bool,
    /// False if it was left, or is only in the configuration.
    is_joined: bool,
    progress: TopicProgress,
    /// The former members that are known as removed.
    removed: BTreeSet<PeerId>,
    pub room: Option<Arc<Room>>,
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

/// A right to read private topics from outside: that of a guest, a reader, a web site or an owner's phone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadRight {
    /// `None` for an owner, who reads all topics.
    pub topic: Option<TopicName>,
    /// An npub, or the origin of a web site.
    pub holder: String,
}

impl ReadRight {
    pub fn of_owner(key: &PublicKey) -> Self {
        Self { topic: None, holder: key.npub() }
    }

    pub fn in_topic(topic: &TopicName, holder: impl Into<String>) -> Self {
        Self { topic: Some(topic.clone()), holder: holder.into() }
    }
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
    /// Whether an untrusted client with these keys, or on this web site, may use the topic.
    pub fn admits(&self, keys: &BTreeSet<PublicKey>, site: Option<&str>) -> bool {
        self.is_for_replicas
            || keys.iter().any(|key| self.is_reader(key) && self.is_confirmed(key))
            || site
                .is_some_and(|site| self.sites.contains(site) && !self.unconfirmed.contains(site))
    }

    fn is_reader(&self, key: &PublicKey) -> bool {
        self.readers.contains(key) || self.guests.contains(key)
    }

    fn is_confirmed(&self, key: &PublicKey) -> bool {
        self.unconfirmed.is_empty() || !self.unconfirmed.contains(&key.npub())
    }
}

impl PrivateTopics {
    pub fn new(
        topics: impl IntoIterator<Item = (TopicName, impl IntoIterator<Item = PublicKey>)>,
    ) -> Self {
        let private = Self::default();
        for (name, readers) in topics {
            let readers: BTreeSet<_> = readers.into_iter().collect();
            private.change(&name, |topic| topic.readers.clone_from(&readers));
        }
        private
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
        self.list().topics.get(name)?.room.clone()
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
    pub(super) fn is_from_unconfirmed(&self, origin: &Origin) -> bool {
        origin.topic().is_some_and(|name| self.has(name, |topic| topic.progress.is_unconfirmed))
    }

    /// Whether a removed member has delivered the event. Gossip under the old secret counts only during a pause,
    /// because the grace period of a rotation allows it.
    pub(super) fn is_from_removed(&self, origin: &Origin) -> bool {
        let Some((name, peer)) = origin.peer() else { return false };
        let is_gossip = matches!(origin, Origin::Gossip { .. });
        self.has(name, |topic| {
            topic.removed.contains(&peer) && (!is_gossip || topic.progress.pause.is_some())
        })
    }

    /// Why nothing is sent in a topic.
    pub fn pause(&self, name: &TopicName) -> Option<&'static str> {
        self.list().topics.get(name)?.progress.pause
    }

    /// Whether an unknown event may be a private one that a restored topic still lacks.
    pub fn is_catching_up(&self) -> bool {
        self.list().topics.values().any(|topic| topic.progress.is_catching_up)
    }

    /// The restored topics that still lack their history.
    pub fn catching_up(&self) -> Vec<TopicName> {
        let list = self.list();
        let topics = list.topics.iter().filter(|(_, topic)| topic.progress.is_catching_up);
        topics.map(|(name, _)| name.clone()).collect()
    }

    pub fn guests(&self, name: &TopicName) -> BTreeSet<PublicKey> {
        self.list().topics.get(name).map(|topic| topic.guests.clone()).unwrap_or_default()
    }

    /// The keys that the configuration lists for a topic.
    pub fn readers(&self, name: &TopicName) -> BTreeSet<PublicKey> {
        self.list().topics.get(name).map(|topic| topic.readers.clone()).unwrap_or_default()
    }

    /// All private topics, also those that were left.
    pub fn names(&self) -> Vec<TopicName> {
        self.list().topics.keys().cloned().collect()
    }

    /// Whether this key is a guest of the topic, and does not wait for a confirmation.
    pub fn is_guest(&self, name: &TopicName, key: &PublicKey) -> bool {
        self.has(name, |topic| topic.guests.contains(key) && topic.is_confirmed(key))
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

    /// Whether the author of a stored event, or the web site that wrote it, may use the topic.
    pub(super) fn admits_writer(
        &self,
        name: &TopicName,
        author: PublicKey,
        writer: Option<WriterId>,
    ) -> bool {
        self.has(name, |topic| {
            let site = topic.sites.iter().find(|site| Some(WriterId::of(site)) == writer);
            topic.admits(&[author].into(), site.map(String::as_str))
        })
    }

    /// Replaces the rights that wait for a confirmation.
    pub fn set_unconfirmed(&self, rights: &BTreeSet<ReadRight>) {
        self.change_list(|list| {
            list.unconfirmed_owners.clear();
            list.topics.values_mut().for_each(|topic| topic.unconfirmed.clear());
            for ReadRight { topic, holder } in rights {
                match topic {
                    Some(name) => {
                        if let Some(topic) = list.topics.get_mut(name) {
                            topic.unconfirmed.insert(holder.clone());
                        }
                    }
                    None => list.unconfirmed_owners.extend(PublicKey::from_text(holder)),
                }
            }
        });
    }

    /// Whether an owner's phone must wait for a confirmation.
    pub fn is_unconfirmed_owner(&self, key: &PublicKey) -> bool {
        self.list().unconfirmed_owners.contains(key)
    }

    /// Lets a web site, or the guest with this npub, use a topic, or ends that. Returns whether this changed anything.
    pub fn set_site(&self, name: &TopicName, site: &str, is_allowed: bool) -> bool {
        if let Some(key) = PublicKey::from_text(site) {
            let changes = self.has(name, |topic| topic.guests.contains(&key) != is_allowed);
            if changes {
                self.change(name, |topic| {
                    _ = if is_allowed {
                        topic.guests.insert(key)
                    } else {
                        topic.guests.remove(&key)
                    }
                });
            }
            return changes;
        }
        let changes = self.has(name, |topic| topic.sites.contains(site) != is_allowed);
        if changes {
            self.change(name, |topic| {
                topic.sites.retain(|other| other != site);
                topic.sites.extend(is_allowed.then(|| site.to_owned()));
            });
        }
        changes
    }

    /// Each topic with each web site that may use it.
    pub fn sites(&self) -> Vec<(TopicName, String)> {
        let list = self.list();
        let each = list.topics.iter().flat_map(|(name, topic)| {
            topic.sites.iter().map(move |site| (name.clone(), site.clone()))
        });
        each.collect()
    }

    /// The topics that this web site may use; without one, those that any may use.
    pub fn allowing_site(&self, site: Option<&str>) -> BTreeSet<TopicName> {
        let allows = |topic: &PrivateTopic| {
            let mut confirmed = topic.sites.difference(&topic.unconfirmed);
            confirmed.any(|allowed| site.is_none_or(|site| site == allowed))
        };
        let list = self.list();
        list.topics
            .iter()
            .filter(|(_, topic)| allows(topic))
            .map(|(name, _)| name.clone())
            .collect()
    }

    pub fn is_empty(&self) -> bool {
        self.list().topics.is_empty()
    }

    pub fn contains(&self, name: &TopicName) -> bool {
        self.has(name, |_| true)
    }

    pub fn is_joined(&self, name: &TopicName) -> bool {
        self.has(name, |topic| topic.is_joined)
    }

    /// The way out that a topic is.
    pub fn way_out(&self, name: &TopicName) -> WayOut {
        match self.0.list.load().topics.get(name) {
            None => WayOut::PublicTopic,
            Some(topic) if topic.is_for_replicas => WayOut::Replicas,
            Some(_) => WayOut::PrivateTopic,
        }
    }

    /// Whether any key may read the topic, in addition to trusted local connections.
    pub fn has_readers(&self, name: &TopicName) -> bool {
        self.has(name, |topic| {
            topic.is_for_replicas || !topic.readers.is_empty() || !topic.guests.is_empty()
        })
    }

    /// Whether the key is a reader of any private topic.
    pub fn is_reader(&self, key: &PublicKey) -> bool {
        self.list().topics.values().any(|topic| topic.is_reader(key))
    }

    /// Whether an event in these topics is in private topics only.
    pub fn are_all_private(&self, topics: &[TopicName]) -> bool {
        !topics.is_empty() && topics.iter().all(|topic| self.contains(topic))
    }

    pub(super) fn list(&self) -> arc_swap::Guard<Arc<List>> {
        self.0.list.load()
    }

    /// Reports every later change.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    fn has(&self, name: &TopicName, holds: impl FnOnce(&PrivateTopic) -> bool) -> bool {
        self.0.list.load().topics.get(name).is_some_and(holds)
    }

    fn change(&self, name: &TopicName, change: impl Fn(&mut PrivateTopic)) {
        self.change_list(|list| change(list.topics.entry(name.clone()).or_default()));
    }

    fn change_list(&self, change: impl Fn(&mut List)) {
        self.0.list.rcu(|list| {
            let mut list = List::clone(list);
            change(&mut list);
            list.version += 1;
            list
        });
        self.0.changed.send_replace(());
    }
}

//! The private topics of this gateway, and the keys and web sites that may use each.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arc_swap::ArcSwap;
use nostr_gateway_protocol::{PublicKey, TopicName};
use tokio::sync::watch;

use super::WayOut;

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
    /// Number of changes, to detect outdated viewers.
    pub version: u64,
}

#[derive(Clone, Default, Debug)]
pub(super) struct PrivateTopic {
    pub readers: BTreeSet<PublicKey>,
    /// Readers that need no other access to this gateway.
    pub guests: BTreeSet<PublicKey>,
    /// Origins of web pages on this machine.
    pub sites: BTreeSet<String>,
    /// Its members serve one relay. Every client may read it.
    pub is_for_replicas: bool,
    /// False if it was left, or is only in the configuration.
    is_joined: bool,
    /// Why nothing is sent.
    pause: Option<&'static str>,
    is_catching_up: bool,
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
            topic.is_catching_up &= is_joined;
        });
    }

    pub fn set_progress(
        &self,
        name: &TopicName,
        pause: Option<&'static str>,
        is_catching_up: bool,
    ) {
        if self.has(name, |topic| {
            topic.is_joined && (topic.pause, topic.is_catching_up) != (pause, is_catching_up)
        }) {
            self.change(name, |topic| {
                (topic.pause, topic.is_catching_up) = (pause, is_catching_up)
            });
        }
    }

    /// Why nothing is sent in a topic.
    pub fn pause(&self, name: &TopicName) -> Option<&'static str> {
        self.list().topics.get(name)?.pause
    }

    /// Whether an unknown event may be a private one that a restored topic still lacks.
    pub fn is_catching_up(&self) -> bool {
        self.list().topics.values().any(|topic| topic.is_catching_up)
    }

    /// The restored topics that still lack their history.
    pub fn catching_up(&self) -> Vec<TopicName> {
        let list = self.list();
        let topics = list.topics.iter().filter(|(_, topic)| topic.is_catching_up);
        topics.map(|(name, _)| name.clone()).collect()
    }

    pub fn guests(&self, name: &TopicName) -> BTreeSet<PublicKey> {
        self.list().topics.get(name).map(|topic| topic.guests.clone()).unwrap_or_default()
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
        self.list()
            .topics
            .values()
            .any(|topic| topic.readers.contains(key) || topic.guests.contains(key))
    }

    /// Whether an event in these topics is in private topics only.
    pub fn are_all_private(&self, topics: &[TopicName]) -> bool {
        !topics.is_empty() && topics.iter().all(|topic| self.contains(topic))
    }

    pub(super) fn list(&self) -> arc_swap::Guard<Arc<List>> {
        self.0.list.load()
    }

    /// Reports every later change.
    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    fn has(&self, name: &TopicName, holds: impl FnOnce(&PrivateTopic) -> bool) -> bool {
        self.0.list.load().topics.get(name).is_some_and(holds)
    }

    fn change(&self, name: &TopicName, change: impl Fn(&mut PrivateTopic)) {
        self.0.list.rcu(|list| {
            let mut list = List::clone(list);
            change(list.topics.entry(name.clone()).or_default());
            list.version += 1;
            list
        });
        self.0.changed.send_replace(());
    }
}

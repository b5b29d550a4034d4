//! Read access of a connection to direct messages and private topics.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arc_swap::{ArcSwap, Guard};

use super::QueryClient;
use crate::protocol::{Event, Filter, OwnUrls, PublicKey, TopicName, kinds};

/// The private topics of this gateway, each with the keys that may read it. Cheap to clone; all clones share
/// one list.
#[derive(Clone, Default, Debug)]
pub struct PrivateTopics(Arc<ArcSwap<List>>);

#[derive(Clone, Default, Debug)]
struct List {
    topics: BTreeMap<TopicName, BTreeSet<PublicKey>>,
    /// Those whose members serve one relay. Every client may read them.
    for_replicas: BTreeSet<TopicName>,
    /// Number of changes, to detect outdated viewers.
    version: u64,
}

impl PrivateTopics {
    pub fn new(
        topics: impl IntoIterator<Item = (TopicName, impl IntoIterator<Item = PublicKey>)>,
    ) -> Self {
        let topics = topics
            .into_iter()
            .map(|(name, readers)| (name, readers.into_iter().collect()))
            .collect();
        Self(Arc::new(ArcSwap::from_pointee(List { topics, ..List::default() })))
    }

    /// Makes a topic private. If it already is, its readers stay.
    pub fn insert(&self, name: &TopicName) {
        self.0.rcu(|list| {
            let mut list = List::clone(list);
            list.topics.entry(name.clone()).or_default();
            list.version += 1;
            list
        });
    }

    /// Marks the topics whose members serve one relay.
    pub fn with_replicas(self, names: impl IntoIterator<Item = TopicName>) -> Self {
        let list =
            List { for_replicas: names.into_iter().collect(), ..List::clone(&self.0.load()) };
        Self(Arc::new(ArcSwap::from_pointee(list)))
    }

    /// Whether the members of this topic serve one relay, so that each needs all of its events.
    pub fn is_for_replicas(&self, name: &TopicName) -> bool {
        self.0.load().for_replicas.contains(name)
    }

    pub fn contains(&self, name: &TopicName) -> bool {
        self.0.load().topics.contains_key(name)
    }

    /// Whether any key may read the topic, in addition to trusted local connections.
    pub fn has_readers(&self, name: &TopicName) -> bool {
        let list = self.0.load();
        list.for_replicas.contains(name)
            || list.topics.get(name).is_some_and(|readers| !readers.is_empty())
    }

    /// Whether an event in these topics is in private topics only.
    pub fn are_all_private(&self, topics: &[TopicName]) -> bool {
        !topics.is_empty() && topics.iter().all(|topic| self.contains(topic))
    }
}

impl List {
    /// The topics that these keys may read. A trusted connection may read all.
    fn readable_by(&self, keys: &BTreeSet<PublicKey>, trusted: bool) -> BTreeSet<TopicName> {
        let topics = self.topics.iter();
        let readable = topics.filter(|(name, readers)| {
            trusted || self.for_replicas.contains(*name) || !readers.is_disjoint(keys)
        });
        readable.map(|(name, _)| name.clone()).collect()
    }
}

/// A snapshot of a connection's read access. Authenticating creates a new one, and so does a new private
/// topic.
#[derive(Clone, Default, Debug, PartialEq, Eq)]
pub struct Viewer {
    keys: BTreeSet<PublicKey>,
    topics: BTreeSet<TopicName>,
    /// The version of the topic list that this is based on.
    version: u64,
    /// The operator, through the control socket or the data directory, which give access to everything
    /// anyway.
    sees_all: bool,
    /// The client whose queries these are; `None` for the gateway itself.
    client: Option<QueryClient>,
    /// URLs that name this relay only for this connection, such as a published port of a container.
    urls: OwnUrls,
}

/// The current viewer of a connection. Cheap to clone; all clones share the same state.
#[derive(Clone)]
pub struct SharedViewer(Arc<Connected>);

struct Connected {
    private: PrivateTopics,
    trusted: bool,
    viewer: ArcSwap<Viewer>,
}

impl SharedViewer {
    /// The viewer of a connection without authenticated keys. `trusted` is as in [`Viewer::new`].
    pub fn new(client: QueryClient, trusted: bool, private: &PrivateTopics) -> Self {
        let client = Some(client);
        let viewer = Viewer { client, ..Viewer::new(BTreeSet::new(), trusted, private) };
        let viewer = ArcSwap::from_pointee(viewer);
        Self(Arc::new(Connected { private: private.clone(), trusted, viewer }))
    }

    /// Sets [`Viewer::urls`].
    pub fn with_urls(self, urls: OwnUrls) -> Self {
        self.0.viewer.store(Arc::new(Viewer { urls, ..Viewer::clone(&self.load()) }));
        self
    }

    /// The current read access, including private topics created after the connection.
    pub fn load(&self) -> Guard<Arc<Viewer>> {
        let Connected { private, trusted, viewer } = &*self.0;
        let now = viewer.load();
        if now.version == private.0.load().version {
            return now;
        }
        // `rcu` repeats this if a key is added at the same moment, so no key is lost.
        viewer.rcu(|viewer| Viewer {
            client: viewer.client,
            urls: viewer.urls.clone(),
            ..Viewer::new(viewer.keys.clone(), *trusted, private)
        });
        viewer.load()
    }

    /// Like [`Self::load`], for longer use.
    pub fn load_full(&self) -> Arc<Viewer> {
        Guard::into_inner(self.load())
    }

    /// Adds a key that the connection has authenticated with.
    pub fn add_key(&self, key: PublicKey) {
        let Connected { private, trusted, viewer } = &*self.0;
        viewer.rcu(|viewer| {
            let mut keys = viewer.keys.clone();
            keys.insert(key);
            Viewer {
                client: viewer.client,
                urls: viewer.urls.clone(),
                ..Viewer::new(keys, *trusted, private)
            }
        });
    }
}

impl Viewer {
    /// A viewer with these authenticated keys (NIP-42). `trusted` means a local connection that is not a
    /// foreign web page: it may read every private topic, but not the direct messages of others.
    pub fn new(keys: BTreeSet<PublicKey>, trusted: bool, private: &PrivateTopics) -> Self {
        let list = private.0.load();
        let topics = list.readable_by(&keys, trusted);
        Self {
            keys,
            topics,
            version: list.version,
            sees_all: false,
            client: None,
            urls: OwnUrls::default(),
        }
    }

    /// The operator, who may read everything, including direct messages and private topics.
    pub fn operator() -> Self {
        Self { sees_all: true, ..Self::default() }
    }

    /// Whether the viewer may read everything.
    pub const fn sees_all(&self) -> bool {
        self.sees_all
    }

    /// The client for which the queries are scheduled; `None` for the gateway itself.
    pub const fn client(&self) -> Option<QueryClient> {
        self.client
    }

    pub fn keys(&self) -> &BTreeSet<PublicKey> {
        &self.keys
    }

    /// Whether the viewer may read an event of this kind and with these parties.
    pub fn may_read(&self, event: &Event) -> bool {
        self.sees_all
            || !kinds::is_for_parties_only(event.kind)
            || parties(event).any(|party| self.keys.contains(&party))
    }

    pub const fn urls(&self) -> &OwnUrls {
        &self.urls
    }

    /// For the recipients that a filter names, whether each is one of the viewer's keys.
    fn recipients(&self, filter: &Filter) -> Vec<bool> {
        let values =
            filter.tags.iter().filter(|(letter, _)| *letter == b'p').flat_map(|(_, values)| values);
        values
            .map(|value| PublicKey::parse(value).is_some_and(|key| self.keys.contains(&key)))
            .collect()
    }

    /// Whether the viewer may read every direct message that the filter could match.
    pub fn reads_all_messages_in(&self, filter: &Filter) -> bool {
        let recipients = self.recipients(filter);
        self.sees_all
            || !recipients.is_empty() && !recipients.contains(&false)
            || filter
                .authors
                .as_ref()
                .is_some_and(|authors| authors.iter().all(|key| self.keys.contains(key)))
    }

    /// Whether the filter names authors or recipients, and none of them is the viewer.
    pub fn is_stranger_to(&self, filter: &Filter) -> bool {
        let mut parties = self.recipients(filter);
        // The authors of gift wraps are random keys.
        if filter.kinds.as_ref().is_some_and(|kinds| kinds.contains(&kinds::DIRECT_MESSAGE)) {
            parties.extend(filter.authors.iter().flatten().map(|key| self.keys.contains(key)));
        }
        !parties.is_empty() && !parties.contains(&true)
    }

    /// Whether this is a deletion request (NIP-09) by one of the viewer's keys.
    pub fn has_requested(&self, event: &Event) -> bool {
        event.kind == kinds::DELETION && self.keys.contains(&event.pubkey)
    }

    /// Whether the viewer may read this private topic.
    pub fn may_read_topic(&self, private: &TopicName) -> bool {
        self.sees_all || self.topics.contains(private)
    }

    /// The private topics that the viewer may read.
    pub fn private_topics(&self) -> &BTreeSet<TopicName> {
        &self.topics
    }

    fn reads_any(&self, topics: &[TopicName]) -> bool {
        topics.iter().any(|topic| self.may_read_topic(topic))
    }
}

/// The keys that may read a direct message: author and recipients for kind 4, only recipients for gift wraps
/// (1059, 21059; NIP-59).
pub fn parties(message: &Event) -> impl Iterator<Item = PublicKey> {
    let author = (message.kind == kinds::DIRECT_MESSAGE).then_some(message.pubkey);
    author.into_iter().chain(message.tag_values("p").filter_map(PublicKey::parse))
}

/// The audience of a new event on `/`. A private event reaches more readers as it joins further topics or
/// becomes public; no reader receives it twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Audience {
    /// Everyone who may read the event has already seen it.
    Empty,
    /// The readers of the private topics that it was added to, except readers of `but`, who have already seen
    /// it.
    Readers { but: Vec<TopicName> },
    /// For a deletion request that is in no topic: its author and these keys.
    Parties(Vec<PublicKey>),
    /// Everyone except the readers of these private topics, who have already seen it.
    Everybody { but: Vec<TopicName> },
}

impl Audience {
    /// The audience of an event that is stored or delivered for the first time.
    pub fn first(private: bool) -> Self {
        if private {
            Self::Readers { but: Vec::new() }
        } else {
            Self::Everybody { but: Vec::new() }
        }
    }

    /// Whether this viewer belongs to the audience; `topics` are those that the event was added to.
    pub fn includes(&self, viewer: &Viewer, topics: &[TopicName]) -> bool {
        match self {
            Self::Empty => false,
            Self::Readers { but } => viewer.reads_any(topics) && !viewer.reads_any(but),
            Self::Parties(keys) => keys.iter().any(|key| viewer.keys.contains(key)),
            Self::Everybody { but } => !viewer.reads_any(but),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_viewer_sees_an_event_once() {
        let [a, b, c] = ["a", "b", "c"].map(|name| TopicName::new(name).unwrap());
        let [x, y] = [PublicKey([1; 32]), PublicKey([2; 32])];
        let private = PrivateTopics::new([
            (a.clone(), vec![x]),
            (b.clone(), vec![x, y]),
            (c.clone(), vec![y]),
        ]);
        let viewer =
            |keys: &[PublicKey]| Viewer::new(keys.iter().copied().collect(), false, &private);
        // The event is stored in `a`, is added to `b` and `c`, and becomes public.
        let steps = [
            (Audience::first(true), Some(a.clone())),
            (Audience::Readers { but: vec![a.clone()] }, Some(b.clone())),
            (Audience::Readers { but: vec![a.clone(), b.clone()] }, Some(c.clone())),
            (Audience::Everybody { but: vec![a, b, c] }, None),
            (Audience::Empty, None),
        ];
        for (keys, expected) in [(&[][..], 3), (&[x][..], 0), (&[y][..], 1), (&[x, y][..], 0)] {
            let shown: Vec<usize> = steps
                .iter()
                .enumerate()
                .filter(|(_, (audience, topic))| audience.includes(&viewer(keys), topic.as_slice()))
                .map(|(n, _)| n)
                .collect();
            assert_eq!(shown, [expected], "{keys:?}");
        }
    }

    #[test]
    fn connections_see_private_topics_created_later() {
        let [old, new] = ["old", "new"].map(|name| TopicName::new(name).unwrap());
        let [reader, other] = [PublicKey([1; 32]), PublicKey([2; 32])];
        let private = PrivateTopics::new([(old.clone(), vec![reader])]);
        let client = QueryClient::Connection(1);
        let [trusted, page] =
            [true, false].map(|trusted| SharedViewer::new(client, trusted, &private));
        let sees = |viewer: &SharedViewer| {
            [&old, &new].map(|topic| viewer.clone().load_full().may_read_topic(topic))
        };
        page.add_key(other);
        let of_before = trusted.load_full();
        assert_eq!([sees(&trusted), sees(&page)], [[true, false], [false, false]]);
        private.insert(&new);
        assert_eq!([sees(&trusted), sees(&page)], [[true, true], [false, false]]);
        assert_eq!(page.load().client(), Some(client));
        assert!(!of_before.may_read_topic(&new), "a snapshot does not change");
        // The keys are kept, and a new one takes effect.
        page.add_key(reader);
        private.insert(&new);
        private.insert(&old);
        assert_eq!(sees(&page), [true, false]);
        assert_eq!([&old, &new].map(|topic| private.has_readers(topic)), [true, false]);
        assert_eq!(*page.load().keys(), BTreeSet::from([reader, other]));
    }
}

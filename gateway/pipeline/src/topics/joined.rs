//! The public topics that this gateway has joined, and the clients on their URLs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use nostr_gateway_protocol::TopicName;
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::{PeerId, StoreError};

/// Limit on joined topics. Each one costs DHT lookups every minute, and a stream to each neighbor on a
/// connection that allows few more.
pub const MAX_TOPICS: usize = 100;

/// The public topics that are currently joined. Cheap to clone; all clones share one set.
#[derive(Clone, Default, Debug)]
pub struct JoinedTopics(Arc<ArcSwap<Joined>>);

#[derive(Clone, Default, Debug)]
struct Joined {
    names: Arc<BTreeSet<TopicName>>,
    places: BTreeMap<TopicName, Arc<TopicVisits>>,
}

/// The URL of a joined topic.
#[derive(Debug)]
struct TopicVisits {
    left: CancellationToken,
    visits: Mutex<Visits>,
}

#[derive(Debug)]
struct Visits {
    open: usize,
    /// When the last visit ended; before the first one, when the topic was joined.
    since: Instant,
}

impl JoinedTopics {
    pub fn new(topics: impl IntoIterator<Item = TopicName>) -> Self {
        let joined = Self::default();
        topics.into_iter().for_each(|topic| joined.insert(topic));
        joined
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.load().names.contains(name)
    }

    /// All joined topics, in alphabetical order.
    pub fn all(&self) -> Arc<BTreeSet<TopicName>> {
        self.0.load().names.clone()
    }

    /// Adds a topic. Events can enter it from now on.
    pub fn insert(&self, topic: TopicName) {
        self.change(|joined| {
            joined.places.entry(topic.clone()).or_default();
        });
    }

    /// Removes a topic. No new events enter it, and clients on its URL are notified.
    pub fn remove(&self, topic: &TopicName) {
        let place = self.0.load().places.get(topic).cloned();
        self.change(|joined| {
            joined.places.remove(topic);
        });
        if let Some(place) = place {
            place.left.cancel();
        }
    }

    /// Registers a client on the topic's URL. `None` if the topic is not joined.
    pub fn enter(&self, topic: &TopicName) -> Option<Visit> {
        let place = self.0.load().places.get(topic)?.clone();
        place.visits().open += 1;
        Some(Visit(place))
    }

    /// How long no client has been on the topic's URL; zero while there is one, or if the topic is not
    /// joined.
    pub fn idle_for(&self, topic: &TopicName) -> Duration {
        let joined = self.0.load();
        let Some(place) = joined.places.get(topic) else { return Duration::ZERO };
        let visits = place.visits();
        if visits.open > 0 { Duration::ZERO } else { visits.since.elapsed() }
    }

    fn change(&self, change: impl Fn(&mut Joined)) {
        self.0.rcu(|joined| {
            let mut joined = Joined::clone(joined);
            change(&mut joined);
            joined.names = Arc::new(joined.places.keys().cloned().collect());
            joined
        });
    }
}

impl Default for TopicVisits {
    fn default() -> Self {
        let visits = Visits { open: 0, since: Instant::now() };
        Self { left: CancellationToken::new(), visits: Mutex::new(visits) }
    }
}

impl TopicVisits {
    fn visits(&self) -> MutexGuard<'_, Visits> {
        self.visits.lock()
    }
}

/// A client on a topic's URL; ends when dropped.
#[derive(Debug)]
pub struct Visit(Arc<TopicVisits>);

impl Visit {
    /// Completes when the topic is left.
    pub fn left(&self) -> WaitForCancellationFutureOwned {
        self.0.left.clone().cancelled_owned()
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        let mut visits = self.0.visits();
        visits.open -= 1;
        visits.since = Instant::now();
    }
}

/// How a topic was joined.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum JoinSource {
    /// It is in `topics.join`.
    Config,
    /// `topic join` or `topic create`.
    Command,
    /// A client connected to its URL (`topics.join_on_visit`).
    Visit,
}

impl JoinSource {
    const ALL: [Self; 3] = [Self::Config, Self::Command, Self::Visit];

    /// The name stored in the database.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Command => "command",
            Self::Visit => "visit",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|how| how.name() == name)
    }
}

/// A topic that is rejoined after a restart although the configuration does not list it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedTopic {
    pub name: TopicName,
    pub how: JoinSource,
    /// Unix seconds.
    pub joined_at: u64,
    pub private: bool,
}

/// The saved state of a private topic, without its secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedPrivateTopic {
    pub name: TopicName,
    /// Unix seconds.
    pub joined_at: u64,
    /// Rosters, admissions and public keys.
    pub state: Vec<u8>,
    /// Initial peers, in the format of `discovery.peers`.
    pub peers: Vec<String>,
    /// When each member was last in contact: ids of 32 bytes, each followed by 8 bytes of Unix seconds.
    pub seen: Vec<u8>,
    /// The topic was left. Its events stay private.
    pub is_left: bool,
    /// JSON with what else is known about the topic and its members.
    pub details: String,
}

/// Persists joined topics.
pub trait TopicStore: Send + Sync + 'static {
    /// Loads all private topics, including those that were left.
    fn private(&self) -> BoxFuture<'_, Result<Vec<SavedPrivateTopic>, StoreError>>;

    /// Commits a private topic, replacing its earlier state.
    fn save_private(&self, topic: SavedPrivateTopic) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Moves events to the review queue that these removed peers have delivered while the topic was unconfirmed:
    /// for each peer, those received since the given Unix time. Returns their number.
    fn withdraw_events(
        &self,
        topic: TopicName,
        removed: Vec<(PeerId, u64)>,
    ) -> BoxFuture<'_, Result<u64, StoreError>>;

    /// The number of the last entry of the [journal](crate::refetch) for a private topic's mail; 0 if there is none.
    fn last_refetch(&self, topic: TopicName) -> BoxFuture<'_, Result<u64, StoreError>>;

    /// Loads all topics, in the order in which they were joined.
    fn load(&self) -> BoxFuture<'_, Result<Vec<SavedTopic>, StoreError>>;

    /// Commits a topic, replacing an earlier entry of the same name.
    fn save(&self, topic: SavedTopic) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Deletes a public topic. Returns after the commit whether it existed.
    fn forget(&self, name: TopicName) -> BoxFuture<'_, Result<bool, StoreError>>;
}

/// Joins a topic when a client opens the URL of one that is not joined.
pub trait VisitHandler: Send + Sync + 'static {
    /// Joins the topic if `topics.join_on_visit` allows one more. Continues when the returned future is
    /// dropped.
    ///
    /// # Errors
    /// Returns a text for the client.
    fn visit(self: Arc<Self>, name: TopicName) -> BoxFuture<'static, Result<(), String>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn visits_are_counted_and_end_with_the_topic() {
        let topic = |name| TopicName::new(name).unwrap();
        let joined = JoinedTopics::new([topic("a")]);
        let seen_elsewhere = joined.clone();
        assert!(joined.enter(&topic("b")).is_none());
        joined.insert(topic("b"));
        assert!(seen_elsewhere.contains("b") && seen_elsewhere.all().len() == 2);

        let (one, two) = (joined.enter(&topic("b")).unwrap(), joined.enter(&topic("b")).unwrap());
        std::thread::sleep(Duration::from_millis(5));
        assert_eq!(joined.idle_for(&topic("b")), Duration::ZERO);
        assert!(joined.idle_for(&topic("a")) >= Duration::from_millis(5));
        drop(one);
        assert_eq!(joined.idle_for(&topic("b")), Duration::ZERO, "one is still there");
        let left = two.left();
        let before = Instant::now();
        // After leaving and joining again, the topic has a new entry.
        joined.insert(topic("b"));
        joined.remove(&topic("b"));
        joined.insert(topic("b"));
        left.await;
        assert!(
            two.0.left.is_cancelled() && !joined.enter(&topic("b")).unwrap().0.left.is_cancelled()
        );
        drop(two);
        assert!(joined.idle_for(&topic("b")) <= before.elapsed());
        let still = joined.enter(&topic("b")).unwrap();
        assert!(tokio::time::timeout(Duration::from_millis(20), still.left()).await.is_err());
    }
}

//! Hidden events: stored and shared with peers, but left out for clients, search and streams.

use nostr_gateway_protocol::{Filter, PublicKey, TopicName, VerifiedEvent};

use crate::{Origin, Seq, StoreError, traits::store::review::Waiting};

/// One decision to hide an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hide {
    /// `None` for everywhere.
    pub topic: Option<TopicName>,
    /// `None` for the operator.
    pub plugin: Option<String>,
    pub reason: String,
    /// The person who decided, if the plugin names one.
    pub by: Option<PublicKey>,
}

impl Hide {
    /// Whether it hides a repost only because of the reposted event. Plugins say so by the beginning of the reason.
    pub fn is_for_original(&self) -> bool {
        self.reason.starts_with("repost of ")
    }
}

/// Where the event of a log entry is hidden.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Hidden {
    /// In the topic of the entry.
    pub in_topic: bool,
    /// Everywhere, or in each of its topics. Readers of all topics then do not get it.
    pub in_all: bool,
}

impl Hidden {
    pub const NOWHERE: Self = Self { in_topic: false, in_all: false };

    /// Whether it is hidden from a reader of the entry's topic, or from one of all topics.
    pub const fn applies(self, reads_by_topic: bool) -> bool {
        if reads_by_topic { self.in_topic } else { self.in_all }
    }
}

/// What the policy adds to its decision about an accepted event.
#[derive(Default)]
pub struct Effects {
    /// Committed together with the event.
    pub hides: Vec<Hide>,
    /// The ids of the plugins that have let it pass, or that are only for other topics.
    pub passed: Vec<String>,
    /// Called after the commit, and dropped if the event is not stored. Must not block.
    pub on_stored: Option<Box<dyn FnOnce() + Send>>,
    /// For a held event. Its jobs start when `on_stored` is called or dropped.
    pub waiting: Waiting,
}

impl Effects {
    pub fn extend(&mut self, more: Self) {
        self.hides.extend(more.hides);
        self.passed.extend(more.passed);
        self.waiting.jobs.extend(more.waiting.jobs);
        self.waiting.needs_review |= more.waiting.needs_review;
        self.on_stored = match (self.on_stored.take(), more.on_stored) {
            (Some(first), Some(second)) => Some(Box::new(|| {
                first();
                second();
            })),
            (first, second) => first.or(second),
        };
    }
}

/// The stored events that a plugin evaluates again. The default is all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    pub filter: Filter,
    pub topic: Option<TopicName>,
    /// Only those that the plugin hides.
    pub only_hidden: bool,
}

impl Selection {
    /// Whether it has all events that the plugin hides.
    pub fn has_all_hidden(&self) -> bool {
        self.filter == Filter::default() && self.topic.is_none()
    }

    pub fn contains(&self, stored: &StoredEvent) -> bool {
        (!self.only_hidden || !stored.hides.is_empty())
            && self.topic.as_ref().is_none_or(|topic| stored.topics.contains(topic))
            && self.filter.matches(&stored.event)
    }
}

/// A stored event, as one plugin evaluates it.
pub struct StoredEvent {
    pub row: Seq,
    pub event: VerifiedEvent,
    pub origin: Origin,
    pub topics: Vec<TopicName>,
    /// How this plugin hides it now.
    pub hides: Vec<Hide>,
    /// The operator has shown it against a plugin.
    pub is_exempt: bool,
}

/// Replaces some decisions about an event. Decisions that were added concurrently stay.
pub struct HidingChange {
    pub row: Seq,
    pub old: Vec<Hide>,
    pub new: Vec<Hide>,
    /// Those of the old ones that may end although no one has taken them back. Relays then do not get the event.
    pub undecided: Vec<Hide>,
}

/// What the evaluation of stored events needs from the store. All methods block.
pub trait HidingStore: Send + Sync + 'static {
    /// Returns the rows of the selected events and perhaps of others, in ascending order.
    fn select_rows(&self, plugin: &str, selection: &Selection) -> Result<Vec<Seq>, StoreError>;

    /// Reads events in the order of their rows, and skips removed ones. Stops early after some megabytes.
    fn read_rows(&self, plugin: &str, rows: &[Seq]) -> Result<Vec<StoredEvent>, StoreError>;

    /// Commits the changes.
    fn change_hiding(&self, changes: Vec<HidingChange>) -> Result<(), StoreError>;

    /// Returns the plugins that hide an event, and an empty name if the operator does.
    fn hiding_plugins(&self) -> Result<Vec<String>, StoreError>;

    /// Undoes some of a plugin's decisions in one short commit, and keeps their events back from relays. Returns how
    /// many; 0 if none is left.
    fn undo_hiding(&self, plugin: &str) -> Result<u64, StoreError>;

    /// Keeps back from relays what a plugin has hidden or rejected that is not stored, in case it is fetched again.
    fn keep_back_remembered(&self, plugin: &str) -> Result<(), StoreError>;

    /// Saves the keys for which a plugin hides. A commit that removes an event of one of them then keeps back what the
    /// plugin has rejected, also in a stopped gateway.
    fn save_moderators(&self, plugin: &str, keys: &[PublicKey]) -> Result<(), StoreError>;

    /// Shows all events of these authors. Those that were hidden are kept back from relays.
    fn show_authors(&self, authors: Vec<PublicKey>) -> Result<(), StoreError>;
}

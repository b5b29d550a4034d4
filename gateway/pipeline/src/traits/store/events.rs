//! Traits and types between the pipeline and the store. Sibling modules never import one another.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::{
    Event, EventId, Filter, PublicKey, Reason, TopicName, VerifiedEvent, hyperloglog::HyperLogLog,
    kinds::TopicPart, private::mailbox::LoggedEvent, references::Reference,
};
use tokio::sync::watch;

use super::{
    context::ByReference,
    review::{PendingReview, Queued},
    scan::Scan,
};
use crate::{
    Budgets, DeferredSharing, Origin, PeerId, Placement, Previous, Reach, Related, StoreError,
    Viewer,
    budget::{Account, Pool},
    event::{hiding::Hide, origin::copy_name},
    refetch::retry::{Discard, Retries},
    replicas::ReplicaCopy,
    sending::Rejected,
};

/// Sequence number in the store's event log: assigned at commit, increasing, never reused. 0 is before the
/// first.
pub type Seq = u64;

/// What the store knows about an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    Unknown,
    /// Stored, and in all of the given topics.
    Known,
    /// Stored, but missing from at least one of the given topics.
    KnownElsewhere,
    Tombstoned(Tombstone),
    /// So old that retention would remove it at once.
    PastRetention,
}

/// Who has deleted an event, so that it stays away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tombstone {
    /// Its author, or the recipient of a gift wrap (NIP-09).
    Deleted,
    /// One of these, by a request to vanish that is not older than the event (NIP-62).
    Vanished,
    /// The operator. It is accepted again when a client publishes or the operator imports it, but not from peers or
    /// relays.
    Removed,
}

impl Tombstone {
    /// What the sender of the event is told.
    pub fn reason(self) -> Reason {
        Reason::blocked(match self {
            Self::Deleted => "the event was deleted by its author (NIP-09)",
            Self::Vanished => "the author requested to vanish (NIP-62)",
            Self::Removed => "deleted by the relay operator",
        })
    }

    /// How it is recorded in the topics that offer the event.
    pub const fn discard_reason(self) -> DiscardReason {
        match self {
            Self::Deleted => DiscardReason::Deleted,
            Self::Vanished => DiscardReason::Vanished,
            Self::Removed => DiscardReason::Removed,
        }
    }
}

/// One event to store.
pub struct Write {
    pub event: VerifiedEvent,
    pub placement: Placement,
    /// A stored copy was found when the event was placed. If not, a copy with another signature may have been
    /// committed since, and the store must not widen its audience.
    pub is_known: bool,
    /// A version that had expired when it arrived. It replaces the older versions, but is not stored.
    pub is_expired: bool,
    /// It comes from the review queue, where it stays until it is stored.
    pub is_approved: bool,
    /// It is public, but the routes choose only the topic of replicas for it. So it shares its files there.
    pub shares_files: bool,
    pub deferred: Option<DeferredSharing>,
    pub hides: Vec<Hide>,
    /// The ids of the plugins that have let it pass, or that are only for other topics.
    pub passed: Vec<String>,
    /// The account that pays for the event if it is new; `None` if no budget applies.
    pub account: Option<Account>,
    /// A request to vanish (NIP-62) that applies to this relay.
    pub vanish: bool,
    /// Number of events in flight in the pipeline at that time, including this one. Tells the group commit
    /// how many more writes to expect.
    pub in_flight: usize,
    pub origin: Origin,
    /// Set if another replica has sent it.
    pub copy: Option<Box<ReplicaCopy>>,
    /// Called once, after the commit or on failure. The event is on disk by then, unless it is public and
    /// from a peer.
    pub done: Box<dyn FnOnce(Result<WriteOutcome, StoreError>) + Send>,
}

impl Write {
    /// A write that has not passed the pipeline: for tests, of plugins, too.
    pub fn direct(
        event: VerifiedEvent,
        placement: Placement,
        origin: Origin,
        done: Box<dyn FnOnce(Result<WriteOutcome, StoreError>) + Send>,
    ) -> Self {
        Self {
            event,
            placement,
            is_known: true,
            is_expired: false,
            is_approved: false,
            shares_files: false,
            deferred: None,
            hides: Vec::new(),
            passed: Vec::new(),
            account: None,
            vanish: false,
            in_flight: 1,
            origin,
            copy: None,
            done,
        }
    }

    /// See [`LogEntry::origin`].
    pub fn log_name(&self) -> String {
        self.copy.as_ref().map_or_else(|| self.origin.log_name(), |copy| copy_name(&copy.origin))
    }
}

/// The result of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    New(Seq),
    /// Already stored; now also in further topics.
    AddedToTopic(Seq),
    Duplicate,
    /// A newer version of this replaceable or addressable event is stored.
    Superseded,
    /// A newer version has expired.
    SupersededByExpired,
    /// See [`Write::is_expired`].
    Expired,
    Tombstoned(Tombstone),
}

/// Why a verified event is not stored, as the store records it so that it is not fetched again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiscardReason {
    /// Refused by a limit, or not allowed in its topic.
    Refused,
    /// Rejected by a plugin.
    Rejected,
    /// Rejected by a plugin as `rate-limited`.
    RateLimited,
    /// A plugin failed on it.
    Failed,
    /// Held for review, or rejected there.
    Held,
    /// Banned by the operator (NIP-86).
    Banned,
    /// A newer version is, or was, stored.
    Superseded,
    Deleted,
    Vanished,
    /// Removed by retention, or expired.
    Evicted,
    /// The same for the event of a stranger. It is fetched again if its author is followed.
    EvictedStranger,
    /// Deleted by the operator with a command, without a ban. Stays recorded when the rules change.
    Removed,
}

/// Events that the operator deletes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Removal {
    /// With its reposts, unless they are allowed.
    Event(EventId),
    Author {
        key: PublicKey,
        /// Except these; sorted.
        keep: Arc<[EventId]>,
        /// The ban is in force already, and has let these in on purpose.
        keeps_requests_to_vanish: bool,
    },
    /// A few hundred events that a command selected. They become [`DiscardReason::Removed`], in their
    /// topics and everywhere else.
    Events(Vec<EventId>),
}

/// Called after the commit of a change.
pub type Committed = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// The write side of the store. All methods block; only worker threads call them.
pub trait EventWriter: Send + Sync + 'static {
    /// Looks up an event, which need not be verified yet, among stored events and tombstones. For a stored
    /// one, waits until it is synced to disk.
    fn presence(&self, event: &Event, topics: &[TopicName]) -> Result<Presence, StoreError>;

    /// The budgets that the store enforces.
    fn budgets(&self) -> Budgets {
        Budgets::default()
    }

    /// Tells when refused events may be fetched again.
    fn retries(&self) -> Arc<Retries> {
        Arc::default()
    }

    /// Whether a limit has removed newer events of this pool, so that it would remove this one at once.
    fn is_past_cutoff(&self, event: &Event, topics: &[TopicName], pool: Pool) -> bool {
        let _ = (event, topics, pool);
        false
    }

    /// Like [`Self::is_past_cutoff`], for an event that a stream keeps.
    fn is_past_cutoff_of_streams(&self, event: &Event, topics: &[TopicName]) -> bool {
        let _ = (event, topics);
        false
    }

    /// Like [`Self::keep`], but only for an event that a stream has brought. A relay also returns what the gateway has sent
    /// it, and a stranger's event must not rise in class by that.
    fn keep_if_streamed(&self, id: &EventId) -> Result<(), StoreError> {
        let _ = id;
        Ok(())
    }

    /// Takes a stored event out of the budgets, because a copy has arrived that no budget applies to.
    fn keep(&self, id: &EventId) -> Result<(), StoreError> {
        let _ = id;
        Ok(())
    }

    /// What is stored of this event and of those that it refers to.
    fn related(&self, event: &Event, origin: &Origin) -> Result<Related, StoreError>;

    /// The topics of the public events whose context this event is.
    fn context_topics(&self, event: &Event) -> Result<BTreeSet<TopicName>, StoreError> {
        let _ = event;
        Ok(BTreeSet::new())
    }

    /// A stored request or version that makes this event obsolete, and whose audience allows the topic. `None`
    /// if the topic has one already.
    fn successor(&self, event: &Event, topic: &TopicName) -> Result<Option<Event>, StoreError> {
        let _ = (event, topic);
        Ok(None)
    }

    /// Deletes what a version would have replaced, had it arrived before its deletion by id.
    fn delete_older_versions(
        &self,
        event: &VerifiedEvent,
        placement: &Placement,
    ) -> Result<(), StoreError>;

    /// Whether the viewer may not learn that this event is or was stored.
    fn conceals(&self, event: &Event, viewer: &Viewer) -> Result<bool, StoreError>;

    /// Queues an event for the next group commit; blocks while the queue is full.
    fn write(&self, write: Write) -> Result<(), StoreError>;

    /// Adds an event to the review queue with the next group commit.
    fn hold_for_review(&self, review: PendingReview, done: Queued) {
        drop(review);
        done(Ok(false));
    }

    /// Records where a private event was meant to go that a plugin has held or rejected. Its copies, its versions and
    /// the answers to it then stay private. A copy from `/` that is about to be shared enters no topic.
    fn keep_private(&self, event: VerifiedEvent, placement: Placement, done: Committed);

    /// Records which peer has delivered an event to an unconfirmed topic, before the event is written.
    fn record_unconfirmed(&self, id: EventId, topic: TopicName, peer: PeerId);

    /// Removes events. Returns their number after the commit.
    fn remove(&self, removal: Removal) -> Result<u64, StoreError>;

    /// Records that this event is not stored, so that it is not fetched while the cause holds. Never blocks;
    /// the record is dropped when the queue is full.
    fn record_discarded(&self, event: &VerifiedEvent, discard: Discard);

    /// Records that a plugin has rejected an event, so that turning it off sends that to no relay. Never blocks.
    fn record_rejected(&self, id: EventId, way: Rejected, plugin: String);

    /// Records that another member has the events of a topic up to this log position, if they were created since this
    /// Unix time. Never blocks.
    fn record_confirmed(&self, topic: TopicName, seq: Seq, since: u64) {
        let _ = (topic, seq, since);
    }
}

/// An entry of the event log: an event was stored, or a stored event was added to a topic, became public or was
/// shown again.
#[derive(Debug, Clone)]
pub struct LogEntry {
    pub seq: Seq,
    pub event: Arc<Event>,
    /// The topic that the event was added to, if any. An event stored in several topics has one entry for
    /// each.
    pub topic: Option<TopicName>,
    pub reach: Reach,
    /// [`Origin::log_name`] of the event's origin.
    pub origin: Arc<str>,
}

impl LogEntry {
    /// Whether this is the event's first entry.
    pub fn is_first(&self) -> bool {
        self.reach.previous == Previous::None
    }
}

/// The part of the store that a subscription covers.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Scope {
    /// All events: the relay's root URL.
    All,
    /// Only the events of one topic: `/topic/NAME`.
    Topic(TopicName),
}

/// The read side of the store. Nothing here waits for the writer.
pub trait EventReader: Send + Sync + 'static {
    /// The log's newest sequence number, updated after each commit. Use it only as a wake-up, and read with
    /// [`Self::log_after`].
    fn head(&self) -> watch::Receiver<Seq>;

    /// Like [`Self::head`], but updated slightly earlier: for consumers that deliver to waiting clients.
    fn head_first(&self) -> watch::Receiver<Seq> {
        self.head()
    }

    /// Up to `max` log entries after `seq`, oldest first. Entries of removed events are skipped, so an empty
    /// result means that there is nothing up to the head as read before the call.
    fn log_after(&self, seq: Seq, max: usize) -> BoxFuture<'_, Result<Vec<LogEntry>, StoreError>>;

    /// The same from memory; `None` if memory no longer holds every entry after `seq`.
    fn recent_log_after(&self, seq: Seq) -> Option<Vec<LogEntry>>;

    /// Runs the filters on one snapshot. The caller must set the `limit` of each filter. Events that the
    /// viewer may not read are skipped and do not count.
    fn scan(&self, filters: Vec<Filter>, scope: Scope, viewer: Arc<Viewer>) -> Scan;

    /// Whether filters with `search` (NIP-50) are supported.
    fn can_search(&self) -> bool {
        true
    }

    /// Counts the distinct events that match at least one filter, ignoring the filters' limits (NIP-45).
    fn count(
        &self,
        filters: Vec<Filter>,
        scope: Scope,
        viewer: Arc<Viewer>,
    ) -> BoxFuture<'_, Result<Count, StoreError>>;

    /// `created_at` and id of every event that matches the filter, for reconciliation (NIP-77). The filter's
    /// limit applies; more than `max` events yield [`IdSet::TooMany`].
    fn ids(
        &self,
        filter: Filter,
        scope: Scope,
        viewer: Arc<Viewer>,
        max: usize,
    ) -> BoxFuture<'_, Result<IdSet, StoreError>>;

    /// The given events that are in the topic.
    fn fetch(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<Arc<Event>>, StoreError>>;

    /// The stored events with these ids and addresses, whatever their audience.
    fn referenced(
        &self,
        names: BTreeSet<Reference>,
    ) -> BoxFuture<'_, Result<ByReference, StoreError>>;

    /// The newest stored answers to these events, whatever their audience. It may include notes that only mention them.
    fn answers(
        &self,
        targets: BTreeSet<Reference>,
    ) -> BoxFuture<'_, Result<ByReference, StoreError>>;

    /// The given ids that are not in the topic.
    fn missing(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>>;

    /// The given ids that the operator deleted, so that they are not fetched from others.
    fn operator_deleted_ids(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>>;

    /// The origin in the first log entry of each given event that is stored; see [`LogEntry::origin`].
    fn origins(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<HashMap<EventId, Arc<str>>, StoreError>>;

    /// The placement of each given event that is not public. One that was removed counts as isolated.
    fn restricted(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<HashMap<EventId, Placement>, StoreError>>;

    /// Whether the viewer would get more events of the filters' personal kinds and authors if these
    /// authenticated. It ignores the other conditions, so that it reveals nothing about these events.
    fn withholds_personal(
        &self,
        filters: Vec<Filter>,
        viewer: Arc<Viewer>,
    ) -> BoxFuture<'_, Result<bool, StoreError>>;

    /// `created_at` and id of all events in this part of the topic and this time span, stored or not wanted.
    /// If there are more than `max`, only the newest, cut at a whole second.
    fn topic_ids(
        &self,
        topic: TopicName,
        part: TopicPart,
        span: Span,
        max: usize,
    ) -> BoxFuture<'_, Result<TopicIds, StoreError>>;

    /// Like [`Self::topic_ids`], without the discarded events.
    fn stored_ids(
        &self,
        topic: TopicName,
        part: TopicPart,
        span: Span,
        max: usize,
    ) -> BoxFuture<'_, Result<TopicIds, StoreError>>;

    /// The newest `max` stored events of a private topic, from one snapshot and in any order.
    fn topic_log(
        &self,
        topic: TopicName,
        max: usize,
    ) -> BoxFuture<'_, Result<Vec<LoggedEvent>, StoreError>>;

    /// The given ids that were discarded from the topic, with their `created_at`.
    fn discarded_ids(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<(u64, EventId)>, StoreError>>;

    /// The versions with these ids that have expired in the topic, and are kept for its members: they prove that the
    /// older versions are replaced.
    fn expired_versions(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<Event>, StoreError>>;

    /// Retention removes events in [`TopicPart::Rest`] of the topic that are older than this Unix time.
    fn kept_since(&self, topic: &TopicName) -> u64;

    /// The `created_at` of the oldest event before [`Self::kept_since`] that the topic still owes to its members.
    fn oldest_owed(&self, topic: TopicName) -> BoxFuture<'_, Result<Option<u64>, StoreError>>;

    /// Like [`Self::kept_since`], for the events of streams, which limits remove earlier.
    fn streams_since(&self, topic: &TopicName) -> u64 {
        self.kept_since(topic)
    }

    /// The events of strangers in this public topic are evicted if they are older than this Unix time.
    fn strangers_since(&self, topic: &TopicName) -> u64 {
        let _ = topic;
        0
    }

    /// A counter since the start that increases with every change to the topic's stored or discarded events,
    /// and rarely otherwise.
    fn version(&self, topic: &TopicName) -> u64;
}

/// The result of a count (NIP-45).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Count {
    pub count: u64,
    /// Counting stopped at a limit: `count` is a lower bound.
    pub approximate: bool,
    /// The authors of the counted events, for queries that support it.
    pub hll: Option<HyperLogLog>,
}

/// Ids to reconcile, in no particular order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdSet {
    All(Vec<(u64, EventId)>),
    TooMany,
}

/// A range of `created_at`, including both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub from: u64,
    pub until: u64,
}

impl Span {
    /// The shortest span that contains both.
    #[must_use]
    pub fn including(self, other: Self) -> Self {
        Self { from: self.from.min(other.from), until: self.until.max(other.until) }
    }
}

/// The ids of a span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicIds {
    /// Sorted, each once.
    pub ids: Vec<(u64, EventId)>,
    /// The list is complete from this time on.
    pub from: u64,
}

/// An ephemeral event for delivery. It is not in the event log.
#[derive(Debug, Clone)]
pub struct EphemeralEvent {
    pub event: VerifiedEvent,
    /// The topics in which it is new.
    pub topics: Arc<[TopicName]>,
    pub reach: Reach,
    pub origin: Origin,
}

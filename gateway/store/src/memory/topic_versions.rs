//! A change counter per topic. If it has not changed, reconciling the topic with a peer again is unnecessary.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
};

use nostr_gateway_pipeline::{
    Seq, Span,
    refetch::{Rule, retry::Released},
    traits::files::FileHash,
};
use nostr_gateway_protocol::{PublicKey, TopicName};
use parking_lot::{Mutex, MutexGuard};
use rusqlite::{Connection, OptionalExtension};

use crate::events::totals::TotalChanges;

/// Limit on topics with a separate counter. Beyond it, all counters are merged.
const MAX_TOPICS_TRACKED: usize = 10_000;

/// The changes of a transaction. It collects the topics whose stored or discarded events change, for
/// [`Versions`] after the commit, and the removed rows, for the in-memory log before the commit.
#[derive(Debug, Default)]
pub(crate) struct ChangeTracker {
    topics: RefCell<BTreeSet<i64>>,
    all: Cell<bool>,
    removed: RefCell<Vec<Seq>>,
    /// The authors and kinds of removed events, unless an arriving event caused the removal.
    pub removed_events: RefCell<Vec<(PublicKey, u16)>>,
    pub totals: TotalChanges,
    /// The files that have gained or lost a note.
    pub files: RefCell<Vec<FileHash>>,
    /// See [`Released`].
    released_topics: RefCell<BTreeMap<i64, u64>>,
    pub released_authors: RefCell<HashSet<Option<u64>>>,
    /// The `created_at` of the events that rules have removed.
    pub removed_spans: RefCell<HashMap<Rule, Span>>,
    /// The journal of what is fetched again has new entries.
    pub has_lifted_rule: Cell<bool>,
    /// An event no longer counts as discarded.
    pub has_revoked: Cell<bool>,
    /// The earliest end of a new refusal's pause.
    pub next_retry: Cell<Option<u64>>,
    /// Authors without events were deleted, so their cached ids are invalid.
    pub authors_removed: Cell<bool>,
    /// The commit must survive a power failure, whatever `storage.durability` says.
    pub must_sync: Cell<bool>,
    /// Clients may show an event that they would no longer get, or lack one that is no longer hidden.
    pub has_withdrawn: Cell<bool>,
    /// The table `decisions` has changed.
    pub has_decided: Cell<bool>,
    /// The request that is being applied does not reach the replicas, so they need the ids that it removes.
    pub is_request_private: Cell<bool>,
    /// The rows and places of the decisions to hide that the current command has deleted.
    pub ended_hides: RefCell<Vec<(i64, String)>>,
}

impl ChangeTracker {
    /// Marks the topic with this id as changed.
    pub fn topic(&self, topic: i64) {
        self.topics.borrow_mut().insert(topic);
    }

    /// Marks all topics as changed, because it is not known which ones are.
    pub fn all(&self) {
        self.all.set(true);
    }

    /// Records that an event of this topic and time may be fetched again.
    pub fn release_topic(&self, topic: i64, created_at: u64) {
        let mut topics = self.released_topics.borrow_mut();
        let oldest = topics.entry(topic).or_insert(created_at);
        *oldest = created_at.min(*oldest);
    }

    /// Records the removal of the event with this row.
    pub fn removed(&self, row: i64) {
        self.removed.borrow_mut().push(row.cast_unsigned());
    }

    pub fn removed_by(&self, rule: Rule, created_at: u64) {
        let second = Span { from: created_at, until: created_at };
        let mut spans = self.removed_spans.borrow_mut();
        let span = spans.entry(rule).or_insert(second);
        *span = span.including(second);
    }

    /// Returns the removed rows and resets the list.
    pub fn take_removed(&self) -> Vec<Seq> {
        self.removed.take()
    }

    /// Returns the names of the changed topics and what was released, and resets both.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub fn take(&self, connection: &Connection) -> rusqlite::Result<(ChangedTopics, Released)> {
        let mut names: Vec<String> = Vec::new();
        let mut name = connection.prepare_cached("SELECT name FROM topics WHERE topic = ?1")?;
        for topic in self.topics.take() {
            names.extend(name.query_row([topic], |row| row.get(0)).optional()?);
        }
        let mut released =
            Released { authors: self.released_authors.take(), ..Released::default() };
        for (topic, oldest) in self.released_topics.take() {
            released
                .topics
                .extend(name.query_row([topic], |row| Ok((row.get(0)?, oldest))).optional()?);
        }
        let has_withdrawn = self.has_withdrawn.take();
        Ok((ChangedTopics { names, all: self.all.take(), has_withdrawn }, released))
    }

    /// Discards all changes after a rollback.
    pub fn forget(&self) {
        self.topics.take();
        self.all.take();
        self.removed.take();
        self.removed_events.take();
        self.released_topics.take();
        self.released_authors.take();
        self.removed_spans.take();
        self.has_lifted_rule.take();
        self.has_revoked.take();
        self.next_retry.take();
        self.totals.forget();
        self.files.take();
        self.authors_removed.take();
        self.must_sync.take();
        self.has_withdrawn.take();
        self.has_decided.take();
        self.is_request_private.take();
        self.ended_hides.take();
    }
}

#[derive(Default)]
pub(crate) struct ChangedTopics {
    names: Vec<String>,
    all: bool,
    has_withdrawn: bool,
}

/// The change counters since the start.
#[derive(Debug, Default)]
pub(crate) struct Versions(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    topics: HashMap<String, u64>,
    /// Added to each counter.
    all: u64,
    withdrawals: u64,
}

impl Versions {
    pub fn of(&self, topic: &TopicName) -> u64 {
        let counts = self.counts();
        counts.all + counts.topics.get(topic.as_str()).copied().unwrap_or(0)
    }

    pub fn withdrawals(&self) -> u64 {
        self.counts().withdrawals
    }

    /// Must be called after the commit, so that a reader of the new count also finds the change in the
    /// database.
    pub fn raise(&self, news: ChangedTopics) {
        let mut counts = self.counts();
        for name in news.names {
            *counts.topics.entry(name).or_insert(0) += 1;
        }
        if counts.topics.len() > MAX_TOPICS_TRACKED {
            // A counter must never return to an earlier value.
            counts.all += counts.topics.values().max().copied().unwrap_or(0) + 1;
            counts.topics.clear();
        }
        counts.all += u64::from(news.all);
        counts.withdrawals += u64::from(news.has_withdrawn);
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_counters_never_decrease_or_repeat() {
        let versions = Versions::default();
        let topic = |name: &str| TopicName::new(name).unwrap();
        let raise = |name: &str| {
            versions.raise(ChangedTopics { names: vec![name.to_owned()], ..Default::default() });
        };
        (0..5).for_each(|_| raise("a"));
        assert_eq!((versions.of(&topic("a")), versions.of(&topic("b"))), (5, 0));
        versions.raise(ChangedTopics { all: true, ..Default::default() });
        assert_eq!((versions.of(&topic("a")), versions.of(&topic("b"))), (6, 1));
        (0..=MAX_TOPICS_TRACKED).for_each(|n| raise(&n.to_string()));
        assert!(versions.of(&topic("a")) > 6);
        assert!(versions.of(&topic("b")) > 1);
        assert!(versions.counts().topics.len() <= MAX_TOPICS_TRACKED);
    }
}

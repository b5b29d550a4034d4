//! Refuses events that retention would remove at once. Otherwise upstream relays and topics would deliver the
//! same old events again and again.

use std::{
    collections::HashMap,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwap;
use nostr_gateway_pipeline::{
    Owners,
    budget::{Authors, Class, Pool},
};
use nostr_gateway_protocol::{Event, TopicName, kinds::WALLET_TOKEN};
use parking_lot::RwLock;

use super::selection::CUTOFF_MARGIN_S;
use crate::{config::RetentionConfig, write::tombstones::is_lasting};

/// The kinds of admitted authors that a rule without kinds spares. However old, they are in use: a moderator's
/// reports, a wallet's tokens, and the current lists.
pub(super) const SPARED_OF_ADMITTED: [RangeInclusive<u16>; 3] =
    [1_984..=1_984, WALLET_TOKEN..=WALLET_TOKEN, 10_000..=19_999];

/// The retention rules, as checked for new events. Without rules, a check costs one atomic load.
#[derive(Default)]
pub(crate) struct RetentionFilter {
    closed: AtomicBool,
    entries: ArcSwap<Vec<Arc<RetentionCutoff>>>,
    pub(super) horizons: Horizons,
}

/// For each topic in which strangers' events were evicted by arrival: the `created_at` before which no more
/// of them are taken. Otherwise a history that does not fit would displace newer events, again and again.
pub(super) type Horizons = Arc<RwLock<HashMap<TopicName, u64>>>;

/// A rule with its current cutoff.
pub(super) struct RetentionCutoff {
    pub rule: RetentionConfig,
    /// Gift wraps for owners and pending deliveries are kept.
    pub spares_messages: bool,
    /// Events before this time were removed to enforce a limit on number or size.
    pub removed_before: AtomicU64,
    /// The same for strangers, known authors and streams, whose events are removed before all others.
    pub lower_classes: [AtomicU64; 3],
}

impl RetentionCutoff {
    pub fn of(&self, class: Class) -> &AtomicU64 {
        self.lower_classes.get(class as usize).unwrap_or(&self.removed_before)
    }

    /// The cutoff that new events of a lower class must meet. What streams have lost, peers must not bring back.
    fn applying_to(&self, class: Class) -> u64 {
        let own = self.of(class).load(Ordering::Acquire);
        own.max(self.of(Class::Streamed).load(Ordering::Acquire))
    }

    /// Lowers the cutoffs to what can be set at this Unix time. Later ones are from a clock that was ahead.
    pub fn limit_to(&self, now: u64) {
        self.removed_before.fetch_min(now, Ordering::AcqRel);
        for cutoff in &self.lower_classes {
            cutoff.fetch_min(now.saturating_sub(CUTOFF_MARGIN_S), Ordering::AcqRel);
        }
    }

    /// Lifts the cutoffs of the lower classes. Returns whether there were any.
    pub fn lift_lower(&self) -> bool {
        self.lower_classes.iter().map(|cutoff| cutoff.swap(0, Ordering::AcqRel)).max() > Some(0)
    }
}

impl RetentionFilter {
    pub(super) fn set(&self, entries: Vec<Arc<RetentionCutoff>>) {
        self.closed.store(!entries.is_empty(), Ordering::Release);
        self.entries.store(entries.into());
    }

    /// The Unix time since when ordinary events of the topic are kept. Ignores rules for specific kinds.
    pub fn open_since(&self, topic: &TopicName, now: u64) -> u64 {
        if !self.closed.load(Ordering::Acquire) {
            return 0;
        }
        let entries = self.entries.load();
        let rules = entries.iter().filter(|entry| {
            entry.rule.kinds.is_empty() && entry.rule.concerns(std::slice::from_ref(topic))
        });
        let since = rules.map(|entry| {
            let max_age = entry.rule.max_age_s;
            let by_age = if max_age == 0 { 0 } else { now.saturating_sub(max_age) };
            by_age.max(entry.removed_before.load(Ordering::Acquire))
        });
        since.max().unwrap_or(0)
    }

    /// The Unix time since when the ordinary events of strangers in the topic are kept.
    pub fn strangers_since(&self, topic: &TopicName) -> u64 {
        let horizon = self.horizons.read().get(topic).copied().unwrap_or(0);
        self.since(Class::Stranger, topic).max(horizon)
    }

    /// The Unix time since when limits of number and size keep the ordinary events of a lower class in the topic.
    pub fn since(&self, class: Class, topic: &TopicName) -> u64 {
        let entries = self.entries.load();
        let rules = entries.iter().filter(|entry| {
            entry.rule.kinds.is_empty() && entry.rule.concerns(std::slice::from_ref(topic))
        });
        rules.map(|entry| entry.applying_to(class)).max().unwrap_or(0)
    }

    /// Whether an event is older than those that were evicted from its pool in these topics.
    pub fn is_past_cutoff(&self, event: &Event, topics: &[TopicName], pool: Pool) -> bool {
        let is_past_horizon = |topic| self.horizons.read().get(topic) > Some(&event.created_at);
        // The horizon spares lasting kinds: an old deletion request may name an event that is still stored.
        pool == Pool::Strangers && !is_lasting(event.kind) && topics.iter().any(is_past_horizon)
            || pool.class() < Class::Kept && self.is_past_cutoff_of(pool.class(), event, topics)
    }

    /// Whether an event is older than those of a lower class that a limit has removed.
    pub fn is_past_cutoff_of(&self, class: Class, event: &Event, topics: &[TopicName]) -> bool {
        self.closed.load(Ordering::Acquire)
            && self.entries.load().iter().any(|entry| {
                event.created_at < entry.applying_to(class)
                    && entry.rule.covers(event.kind)
                    && entry.rule.concerns(topics)
            })
    }

    /// Whether retention would remove an event in these topics. `now` returns the Unix time.
    pub fn refuses(
        &self,
        event: &Event,
        topics: &[TopicName],
        owners: &Owners,
        authors: &Authors,
        now: impl Fn() -> u64,
    ) -> bool {
        if !self.closed.load(Ordering::Acquire) || owners.contains(&event.pubkey) {
            return false;
        }
        let is_spared = SPARED_OF_ADMITTED.iter().any(|kinds| kinds.contains(&event.kind))
            && authors.is_admitted(&event.pubkey);
        self.entries.load().iter().any(|entry| {
            let (rule, max_age) = (&entry.rule, entry.rule.max_age_s);
            let removed_before = entry.removed_before.load(Ordering::Acquire);
            let too_old = max_age != 0 && event.created_at < now().saturating_sub(max_age);
            (too_old || event.created_at < removed_before)
                && rule.covers(event.kind)
                && rule.concerns(topics)
                && !(entry.spares_messages && owners.receive(event))
                && !(is_spared && rule.kinds.is_empty())
        })
    }
}

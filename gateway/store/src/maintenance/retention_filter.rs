//! Refuses events that retention would remove at once. Otherwise upstream relays and topics would deliver the
//! same old events again and again.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use arc_swap::ArcSwap;
use nostr_gateway_pipeline::Owners;
use nostr_gateway_protocol::{Event, TopicName};

use crate::config::RetentionConfig;

/// The retention rules, as checked for new events. Without rules, a check costs one atomic load.
#[derive(Default)]
pub(crate) struct RetentionFilter {
    closed: AtomicBool,
    entries: ArcSwap<Vec<Arc<RetentionCutoff>>>,
}

/// A rule with its current cutoff.
pub(super) struct RetentionCutoff {
    pub rule: RetentionConfig,
    /// Gift wraps for owners and pending deliveries are kept.
    pub spares_messages: bool,
    /// Events before this time were removed to enforce a limit on number or size.
    pub removed_before: AtomicU64,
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

    /// Whether retention would remove an event in these topics. `now` returns the Unix time.
    pub fn refuses(
        &self,
        event: &Event,
        topics: &[TopicName],
        owners: &Owners,
        now: impl Fn() -> u64,
    ) -> bool {
        if !self.closed.load(Ordering::Acquire) || owners.contains(&event.pubkey) {
            return false;
        }
        self.entries.load().iter().any(|entry| {
            let (rule, max_age) = (&entry.rule, entry.rule.max_age_s);
            let removed_before = entry.removed_before.load(Ordering::Acquire);
            let too_old = max_age != 0 && event.created_at < now().saturating_sub(max_age);
            (too_old || event.created_at < removed_before)
                && rule.covers(event.kind)
                && rule.concerns(topics)
                && !(entry.spares_messages && owners.receive(event))
        })
    }
}

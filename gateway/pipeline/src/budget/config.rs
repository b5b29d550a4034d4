//! `[budget]` and `[[topic_budget]]`, and the limits that follow from them.

use std::collections::BTreeMap;

use nostr_gateway_protocol::TopicName;

use super::Pool;
use crate::{
    section,
    settings::{MAX_BYTES, Unit, checks},
};

const GB: u64 = 1_000_000_000;
/// On a smaller disk, the defaults shrink in proportion. Together they take less than a third of it.
const MIN_FULL_SIZE_DISK: u64 = 20 * GB;

section! {
    /// What peers in public topics, caches and web pages may store, in bytes with all indexes; 0 is unlimited.
    /// On a disk of less than 20 GB, the defaults shrink in proportion. Events of owners, local programs, private
    /// topics, imports and streams never count, except context and timelines.
    BudgetConfig ["budget"] {
        /// Bytes of strangers' events from peers, in all topics together: on disk, and also per day.
        /// Strangers are authors who are neither owners nor known. A quarter of the bytes may arrive at once.
        /// 0 also lifts `known_bytes` and `history_days`.
        strangers_bytes: u64 = GB, Amount(Unit::Bytes, 0, MAX_BYTES);
        /// Bytes of events of known authors: those followed by an owner, or by two followed authors.
        known_bytes: u64 = 4 * GB, Amount(Unit::Bytes, 0, MAX_BYTES);
        /// Bytes of direct messages to owners from the inbox, web pages and other machines.
        messages_bytes: u64 = GB / 4, Amount(Unit::Bytes, 0, MAX_BYTES);
        /// Bytes of strangers' events from web pages, and from clients that use this relay as a cache.
        clients_bytes: u64 = GB, Amount(Unit::Bytes, 0, MAX_BYTES);
        /// Days of strangers' history that are taken from peers; 0 for all.
        history_days: u64 = 30, Amount(Unit::Days, 0, 36_500);
        /// Also count what peers delivered to version 0.1.0. That may remove these events.
        include_existing: bool = false, Switch;
    }
}

section! {
    /// Gives a public topic a budget for strangers of its own, in place of its share of
    /// `budget.strangers_bytes`.
    TopicBudgetConfig [["topic_budget"]] {
        /// The topic; each once.
        name: TopicName, Text(checks::topic);
        /// Bytes on disk, and per day. 0 lifts all budgets in this topic, and takes its whole history.
        max_bytes: u64, Amount(Unit::Bytes, 0, MAX_BYTES);
    }
    example = r#"
[[topic_budget]]
name = "global"
max_bytes = "5GB"
"#
}

/// The limits in effect.
#[derive(Debug)]
pub struct BudgetLimits {
    config: BudgetConfig,
    topics: BTreeMap<TopicName, u64>,
}

impl BudgetLimits {
    pub(super) const UNLIMITED: Self = Self {
        config: BudgetConfig {
            strangers_bytes: 0,
            known_bytes: 0,
            messages_bytes: 0,
            clients_bytes: 0,
            history_days: 0,
            include_existing: false,
        },
        topics: BTreeMap::new(),
    };

    /// `disk` is the size of the database's file system, in bytes.
    pub fn new(config: &BudgetConfig, topics: &[TopicBudgetConfig], disk: u64) -> Self {
        let (mut config, default) = (config.clone(), BudgetConfig::default());
        let share = disk.min(MIN_FULL_SIZE_DISK) as f64 / MIN_FULL_SIZE_DISK as f64;
        for (value, default) in [
            (&mut config.strangers_bytes, default.strangers_bytes),
            (&mut config.known_bytes, default.known_bytes),
            (&mut config.messages_bytes, default.messages_bytes),
            (&mut config.clients_bytes, default.clients_bytes),
        ] {
            if *value == default {
                *value = ((default as f64 * share) as u64).max(1);
            }
        }
        let topics = topics.iter().map(|topic| (topic.name.clone(), topic.max_bytes)).collect();
        Self { config, topics }
    }

    /// The topic, if it has a budget of its own.
    pub fn group<'t>(&self, topic: Option<&'t TopicName>) -> Option<&'t TopicName> {
        topic.filter(|topic| self.topics.contains_key(*topic))
    }

    /// The topics with a budget of their own.
    pub fn topics(&self) -> impl Iterator<Item = &TopicName> {
        self.topics.keys()
    }

    /// The limit of a pool, for events that were delivered in this topic; `None` if there is none.
    pub fn max_bytes(&self, pool: Pool, topic: Option<&TopicName>) -> Option<u64> {
        let own = topic.and_then(|topic| self.topics.get(topic));
        let strangers = own.copied().unwrap_or(self.config.strangers_bytes);
        let max = match pool {
            Pool::Strangers => strangers,
            Pool::Known if topic.is_some() && strangers == 0 => 0,
            Pool::Known => self.config.known_bytes,
            Pool::Messages => self.config.messages_bytes,
            Pool::Clients => self.config.clients_bytes,
            Pool::Remote | Pool::Existing => 0,
        };
        (max > 0).then_some(max)
    }

    /// `None` if the whole history of this topic is wanted.
    pub fn history_days(&self, topic: &TopicName) -> Option<u64> {
        let days = self.max_bytes(Pool::Strangers, Some(topic)).map(|_| self.config.history_days);
        days.filter(|days| *days > 0)
    }

    pub const fn includes_existing(&self) -> bool {
        self.config.include_existing
    }
}

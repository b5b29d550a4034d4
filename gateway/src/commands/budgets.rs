//! Reports use against budget, and what each peer has delivered. The admin listener shows both, so they name
//! no authors.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    CommandError, Gateway,
    format::{plain, size, table},
};
use crate::{
    gossip::PeerStatus,
    metrics::{Metrics, PoolLabels},
    pipeline::budget::{Deliveries, DiskPressure, Pool},
    plural::pluralize,
    protocol::TopicName,
};

/// Endpoint ids cost nothing, so only the largest former neighbors are listed.
const MAX_FORMER: usize = 10;

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BudgetReport {
    pools: Vec<PoolUse>,
    /// Of the joined public topics, and of former ones whose events are still stored.
    topics: Vec<TopicUse>,
    /// Events that count for no budget.
    kept_events: u64,
    known_authors: u64,
    low_disk: bool,
    /// What peers have delivered in each topic since the start.
    delivered: BTreeMap<TopicName, Deliveries>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct PoolUse {
    pool: Pool,
    /// A topic with a budget of its own.
    topic: Option<TopicName>,
    events: u64,
    bytes: u64,
    max_bytes: Option<u64>,
    burst_used: Option<u64>,
    burst: Option<u64>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct TopicUse {
    topic: TopicName,
    pool: Pool,
    events: u64,
    bytes: u64,
}

impl BudgetReport {
    /// `all_events` is the number of stored events.
    pub(super) async fn read(gateway: &Gateway, all_events: u64) -> Result<Self, CommandError> {
        let accounts = gateway.store.accounts().await?;
        let core = gateway.core()?;
        let (budgets, joined) = (core.ingest.budgets(), core.joined.all());
        let limits = budgets.limits();
        let mut pools = BTreeMap::<(Pool, Option<&TopicName>), (u64, u64)>::new();
        pools.extend(Pool::ALL.map(|pool| ((pool, None), (0, 0))));
        pools.extend(limits.topics().map(|topic| ((Pool::Strangers, Some(topic)), (0, 0))));
        let mut topics = BTreeMap::<(&TopicName, Pool), (u64, u64)>::new();
        for topic in joined.iter() {
            topics.extend([Pool::Strangers, Pool::Known].map(|pool| ((topic, pool), (0, 0))));
        }
        for used in &accounts {
            let (pool, topic) = (used.account.pool, used.account.topic.as_ref());
            let add = |sum: &mut (u64, u64)| *sum = (sum.0 + used.events, sum.1 + used.bytes);
            let group = limits.group(topic).filter(|_| pool == Pool::Strangers);
            // Known authors in a topic whose budget is lifted do not count for their total.
            if limits.max_bytes(pool, topic) == limits.max_bytes(pool, group) {
                add(pools.entry((pool, group)).or_default());
            }
            if let Some(topic) = topic {
                add(topics.entry((topic, pool)).or_default());
            }
        }
        let pools = Vec::from_iter(pools.into_iter().map(|((pool, topic), (events, bytes))| {
            let burst = budgets.burst(topic).filter(|_| pool == Pool::Strangers);
            let (max_bytes, (burst_used, burst)) = (limits.max_bytes(pool, topic), burst.unzip());
            PoolUse { pool, topic: topic.cloned(), events, bytes, max_bytes, burst_used, burst }
        }));
        let topics = Vec::from_iter(topics.into_iter().map(|((topic, pool), (events, bytes))| {
            TopicUse { topic: topic.clone(), pool, events, bytes }
        }));
        let mut delivered = BTreeMap::<TopicName, Deliveries>::new();
        for ((topic, _), counted) in budgets.deliveries() {
            let sum = delivered.entry(topic).or_default();
            sum.events += counted.events;
            sum.bytes += counted.bytes;
            sum.refused += counted.refused;
            sum.over_budget += counted.over_budget;
        }
        delivered.retain(|topic, _| gateway.require_joined(topic).is_ok());
        let known_authors = budgets.authors().follows().borrow().known.len() as u64;
        let charged: u64 = accounts.iter().map(|used| used.events).sum();
        Ok(Self {
            pools,
            topics,
            kept_events: all_events.saturating_sub(charged),
            known_authors,
            low_disk: budgets.disk_pressure() != DiskPressure::None,
            delivered,
        })
    }

    /// The rows for `status`. A gateway without budgets has none.
    pub(super) fn rows(&self) -> Vec<(&'static str, String)> {
        if self.pools.is_empty() {
            return Vec::new();
        }
        let kept = pluralize(self.kept_events, "event", "events");
        vec![
            ("kept", format!("{kept} outside the budgets")),
            ("known authors", self.known_authors.to_string()),
        ]
    }

    /// The table of the budgets, and that of the topics in which peers have delivered something.
    pub(super) fn tables(&self) -> Vec<String> {
        // Only an upgrade fills that pool.
        let shown = self.pools.iter().filter(|used| used.pool != Pool::Existing || used.events > 0);
        let pools = Vec::from_iter(shown.map(|used| {
            let name = used.pool.name();
            let burst = used.burst_used.zip(used.burst);
            vec![
                used.topic.as_ref().map_or(name.to_owned(), |topic| format!("{name} in {topic}")),
                amount(used.events, used.bytes),
                used.max_bytes.map_or_else(|| "none".to_owned(), size),
                plain(burst.map(|(used, burst)| format!("{} of {}", size(used), size(burst)))),
            ]
        }));
        let mut topics = BTreeMap::<&TopicName, [(u64, u64); 3]>::new();
        for (topic, delivered) in &self.delivered {
            topics.entry(topic).or_default()[0] = (delivered.events, delivered.bytes);
        }
        for used in self.topics.iter().filter(|used| used.events > 0) {
            let column = if used.pool == Pool::Known { 2 } else { 1 };
            let sum = &mut topics.entry(&used.topic).or_default()[column];
            *sum = (sum.0 + used.events, sum.1 + used.bytes);
        }
        let topics = Vec::from_iter(topics.into_iter().map(|(topic, sums)| {
            let amounts = sums.map(|(events, bytes)| amount(events, bytes));
            Vec::from_iter([topic.to_string()].into_iter().chain(amounts))
        }));
        tables([
            (&["BUDGET", "STORED", "LIMIT", "BURST USED"], pools),
            (
                &["TOPIC", "DELIVERED SINCE START", "STORED OF STRANGERS", "OF KNOWN AUTHORS"],
                topics,
            ),
        ])
    }
}

/// Updates the gauges of the budgets. Topics that are not joined have no series.
///
/// # Errors
/// When the database cannot be read.
pub async fn measure(gateway: &Gateway, metrics: &Metrics) -> Result<(), CommandError> {
    let report = BudgetReport::read(gateway, 0).await?;
    let (gauges, joined) = (&metrics.budgets, gateway.core()?.joined.all());
    let labels = |pool: Pool, topic: Option<&TopicName>| {
        topic.is_none_or(|topic| joined.contains(topic)).then(|| PoolLabels {
            pool: pool.name(),
            topic: topic.map(ToString::to_string).unwrap_or_default(),
        })
    };
    let of_pools = |value: fn(&PoolUse) -> Option<u64>| {
        let series = |used: &PoolUse| labels(used.pool, used.topic.as_ref()).zip(value(used));
        Vec::from_iter(report.pools.iter().filter_map(series))
    };
    gauges.bytes.replace(of_pools(|used| Some(used.bytes)));
    gauges.max_bytes.replace(of_pools(|used| used.max_bytes));
    gauges.burst_used.replace(of_pools(|used| used.burst_used));
    gauges.burst.replace(of_pools(|used| used.burst));
    let series = |used: &TopicUse| labels(used.pool, Some(&used.topic)).zip(Some(used.bytes));
    gauges.topic_bytes.replace(Vec::from_iter(report.topics.iter().filter_map(series)));
    gauges.known_authors.set(report.known_authors.cast_signed());
    gauges.low_disk.set(i64::from(report.low_disk));
    Ok(())
}

/// What a peer has delivered since the start, and what budgets count of all that it ever delivered.
#[derive(Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct PeerStats {
    delivered_events: u64,
    delivered_bytes: u64,
    refused_events: u64,
    over_budget_events: u64,
    stored_events: u64,
    stored_bytes: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(super) struct Neighbor {
    #[serde(flatten)]
    pub status: PeerStatus,
    #[serde(flatten)]
    stats: PeerStats,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(super) struct FormerNeighbor {
    id: String,
    #[serde(flatten)]
    stats: PeerStats,
}

/// The neighbors in one topic or in all, and the largest former ones of public topics.
pub(super) async fn neighbors(
    gateway: &Gateway,
    only: Option<&TopicName>,
) -> Result<(Vec<Neighbor>, Vec<FormerNeighbor>), CommandError> {
    let accounts = gateway.store.accounts().await?;
    let (core, mut peers) = (gateway.core()?, gateway.gossip()?.peers());
    peers.retain(|peer| only.is_none_or(|topic| peer.topics.contains_key(topic)));
    let is_selected = |topic: &TopicName| only.is_none_or(|only| only == topic);
    let mut all = HashMap::<String, PeerStats>::new();
    for ((topic, peer), counted) in core.ingest.budgets().deliveries() {
        let id = peer.to_string();
        let is_shown =
            core.joined.contains(topic.as_str()) || peers.iter().any(|peer| peer.id == id);
        if is_selected(&topic) && is_shown {
            let stats = all.entry(id).or_default();
            stats.delivered_events += counted.events;
            stats.delivered_bytes += counted.bytes;
            stats.refused_events += counted.refused;
            stats.over_budget_events += counted.over_budget;
        }
    }
    for used in &accounts {
        if let (Some(topic), Some(peer)) = (&used.account.topic, used.account.peer)
            && is_selected(topic)
        {
            let stats = all.entry(peer.to_string()).or_default();
            stats.stored_events += used.events;
            stats.stored_bytes += used.bytes;
        }
    }
    let current = Vec::from_iter(peers.into_iter().map(|status| {
        let stats = all.remove(&status.id).unwrap_or_default();
        Neighbor { status, stats }
    }));
    let mut former = Vec::from_iter(all);
    former.sort_by_cached_key(|(id, stats)| {
        (Reverse(stats.stored_bytes.max(stats.delivered_bytes)), id.clone())
    });
    let former = former.into_iter().take(MAX_FORMER);
    Ok((current, former.map(|(id, stats)| FormerNeighbor { id, stats }).collect()))
}

/// The tables of the current and the former neighbors that have delivered something.
pub(super) fn delivery_tables(current: &[Neighbor], former: &[FormerNeighbor]) -> Vec<String> {
    let row = |id: &str, stats: PeerStats| {
        (stats.delivered_events > 0 || stats.stored_events > 0).then(|| {
            vec![
                id.to_owned(),
                amount(stats.delivered_events, stats.delivered_bytes),
                format!("{} ({})", stats.refused_events, stats.over_budget_events),
                amount(stats.stored_events, stats.stored_bytes),
            ]
        })
    };
    let current =
        Vec::from_iter(current.iter().filter_map(|peer| row(&peer.status.id, peer.stats)));
    let former = Vec::from_iter(former.iter().filter_map(|peer| row(&peer.id, peer.stats)));
    let names = |first: &'static str| [first, "DELIVERED", "REFUSED (OVER BUDGET)", "STORED"];
    tables([(&names("NEIGHBOR"), current), (&names("FORMER NEIGHBOR"), former)])
}

/// The names of the columns, and the rows.
type Table<'a> = (&'a [&'static str; 4], Vec<Vec<String>>);

/// Formats the tables that have rows.
fn tables(all: [Table<'_>; 2]) -> Vec<String> {
    let filled = all.into_iter().filter(|(_, rows)| !rows.is_empty());
    filled.map(|(names, rows)| table(names, &rows)).collect()
}

/// Like `12 events, 4.1 kB`.
fn amount(events: u64, bytes: u64) -> String {
    format!("{}, {}", pluralize(events, "event", "events"), size(bytes))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    /// The lines of all tables, with single spaces.
    fn lines(tables: &[String]) -> Vec<String> {
        let lines = tables.iter().flat_map(|table| table.lines());
        lines.map(|line| Vec::from_iter(line.split_whitespace()).join(" ")).collect()
    }

    #[test]
    fn status_shows_use_against_budget() {
        let report: BudgetReport = from_value(json!({
            "pools": [
                { "pool": "strangers", "events": 2, "bytes": 2000, "max_bytes": 8000, "burst_used": 500, "burst": 2000 },
                { "pool": "strangers", "topic": "cats", "events": 0, "bytes": 0 },
                { "pool": "existing", "events": 0, "bytes": 0 },
            ],
            "topics": [
                { "topic": "cats", "pool": "strangers", "events": 0, "bytes": 0 },
                { "topic": "town", "pool": "strangers", "events": 2, "bytes": 2000 },
                { "topic": "town", "pool": "known", "events": 1, "bytes": 900 },
            ],
            "delivered": { "town": { "events": 5, "bytes": 700, "refused": 2, "over_budget": 1 } },
            "low_disk": true,
        }))
        .unwrap();
        assert_eq!(
            lines(&report.tables()),
            [
                "BUDGET STORED LIMIT BURST USED",
                "strangers 2 events, 2.0 kB 8.0 kB 500 B of 2.0 kB",
                "strangers in cats 0 events, 0 B none -",
                "TOPIC DELIVERED SINCE START STORED OF STRANGERS OF KNOWN AUTHORS",
                "town 5 events, 700 B 2 events, 2.0 kB 1 event, 900 B",
            ]
        );
        let of_older_gateway = BudgetReport::default();
        assert!(of_older_gateway.rows().is_empty() && of_older_gateway.tables().is_empty());
    }

    #[test]
    fn only_peers_that_delivered_have_a_row() {
        let quiet: Neighbor = from_value(json!({ "id": "a", "topics": { "t": "dht" } })).unwrap();
        let flooder: FormerNeighbor = from_value(json!({
            "id": "b", "delivered_events": 9, "delivered_bytes": 900, "refused_events": 8,
            "over_budget_events": 7, "stored_events": 1, "stored_bytes": 600,
        }))
        .unwrap();
        assert_eq!(
            lines(&delivery_tables(&[quiet], &[flooder])),
            [
                "FORMER NEIGHBOR DELIVERED REFUSED (OVER BUDGET) STORED",
                "b 9 events, 900 B 8 (7) 1 event, 600 B",
            ]
        );
    }
}

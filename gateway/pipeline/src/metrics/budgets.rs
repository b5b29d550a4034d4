//! Gauges of the budgets, which are set for each request.

use std::collections::HashSet;

use parking_lot::Mutex;
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{family::Family, gauge::Gauge},
    registry::Registry,
};

use super::register;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct PoolLabels {
    pub pool: &'static str,
    /// Empty for a budget that topics share.
    pub topic: String,
}

pub struct PoolGauges {
    family: Family<PoolLabels, Gauge>,
    current: Mutex<HashSet<PoolLabels>>,
}

impl PoolGauges {
    /// Sets these series, and removes all others. Clearing the family would hide them from a concurrent request.
    pub fn replace(&self, series: Vec<(PoolLabels, u64)>) {
        let mut current = self.current.lock();
        let previous = std::mem::take(&mut *current);
        for (labels, value) in series {
            self.family.get_or_create(&labels).set(value.cast_signed());
            current.insert(labels);
        }
        for labels in previous.difference(&current) {
            self.family.remove(labels);
        }
    }
}

pub struct BudgetMetrics {
    pub bytes: PoolGauges,
    pub max_bytes: PoolGauges,
    pub burst_used: PoolGauges,
    pub burst: PoolGauges,
    pub topic_bytes: PoolGauges,
    pub known_authors: Gauge,
    pub low_disk: Gauge,
}

impl BudgetMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let known_authors = register(
            registry,
            "known_authors",
            "Known authors: those followed by an owner, or by two followed authors",
        );
        let low_disk = register(
            registry,
            "disk_low",
            "1 while a nearly full disk limits what is taken from peers",
        );
        let mut gauges = |name: &'static str, help: &'static str| PoolGauges {
            family: register(registry, name, help),
            current: Mutex::default(),
        };
        Self {
            bytes: gauges(
                "budget_bytes",
                "Estimated size of the stored events of a budget. The label `pool` names the budget. \
                `remote` has strangers' events from clients on other machines, and `existing` has those that \
                peers delivered while this gateway ran version 0.1.0. The label `topic` is empty unless a joined \
                topic has its own budget",
            ),
            max_bytes: gauges(
                "budget_max_bytes",
                "Limit of a budget. An unlimited budget has no series",
            ),
            burst_used: gauges("budget_burst_used_bytes", "Used part of budget_burst_bytes"),
            burst: gauges(
                "budget_burst_bytes",
                "Bytes of strangers' events that peers may deliver at once, if their budget is limited",
            ),
            topic_bytes: gauges(
                "budget_topic_bytes",
                "Estimated size of the stored events that peers delivered in a joined public topic",
            ),
            known_authors,
            low_disk,
        }
    }
}

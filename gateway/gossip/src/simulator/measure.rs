//! Measurements of a simulated swarm.

use std::collections::{BTreeMap, BTreeSet};

use nostr_gateway_protocol::{Event, EventId};

use super::world::{Node, World};

impl World {
    pub fn living(&self) -> impl Iterator<Item = (usize, &Node)> {
        self.nodes.iter().enumerate().filter(|(_, node)| node.alive)
    }

    /// Returns the number of separate components. A link counts if both sides know it.
    pub fn components(&self) -> usize {
        self.parts(|world, node, peer| world.nodes[peer].neighbors.contains(&world.nodes[node].id))
    }

    /// The same, but a link counts if one side knows it. That is enough to reconcile.
    pub fn reconciling_components(&self) -> usize {
        self.parts(|_, _, _| true)
    }

    fn parts(&self, counts: impl Fn(&Self, usize, usize) -> bool) -> usize {
        let mut edges = vec![Vec::new(); self.nodes.len()];
        for (node, here) in self.living() {
            for peer in here.neighbors.iter().map(|peer| self.index[peer]) {
                if self.nodes[peer].alive && counts(self, node, peer) {
                    edges[node].push(peer);
                    edges[peer].push(node);
                }
            }
        }
        let mut left: BTreeSet<usize> = self.living().map(|(node, _)| node).collect();
        let mut parts = 0;
        while let Some(first) = left.pop_first() {
            parts += 1;
            let mut reached = vec![first];
            while let Some(node) = reached.pop() {
                reached.extend(edges[node].iter().filter(|peer| left.remove(peer)));
            }
        }
        parts
    }

    /// Returns the number of links that only one side knows.
    pub fn one_sided(&self) -> usize {
        self.living()
            .flat_map(|(_, node)| node.neighbors.iter().map(move |peer| (node, self.index[peer])))
            .filter(|(node, peer)| !self.nodes[*peer].neighbors.contains(&node.id))
            .count()
    }

    /// Returns how many copies of these events are missing on all living nodes.
    pub fn missing(&self, events: &[Event]) -> usize {
        self.living()
            .map(|(_, node)| events.iter().filter(|e| !node.events.contains_key(&e.id)).count())
            .sum()
    }

    /// Returns the hops and the delivery times of these events, both sorted.
    pub fn deliveries(
        &self,
        sent: &BTreeMap<EventId, std::time::Duration>,
    ) -> (Vec<u32>, Vec<u64>) {
        let heard = self.living().flat_map(|(_, node)| &node.heard);
        let (mut hops, mut millis): (Vec<_>, Vec<_>) = heard
            .filter_map(|(id, hops, at)| Some((*hops, (*at - *sent.get(id)?).as_millis() as u64)))
            .unzip();
        hops.sort_unstable();
        millis.sort_unstable();
        (hops, millis)
    }

    /// Returns the largest number of open connections of any node.
    pub fn most_connections(&self) -> usize {
        self.living().map(|(_, node)| node.ends.len()).max().unwrap_or(0)
    }
}

/// Returns the value that the given share of all values does not exceed.
pub fn quantile<T: Copy + Default>(sorted: &[T], share: f64) -> T {
    let last = sorted.len().saturating_sub(1);
    sorted.get((last as f64 * share).round() as usize).copied().unwrap_or_default()
}

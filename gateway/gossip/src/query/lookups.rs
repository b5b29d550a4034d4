//! Asks neighbors for the single events that local clients miss, within rate limits.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use nostr_gateway_pipeline::{
    PrivateTopics, QueryClient,
    traits::neighbor_queries::{Askable, MAX_LISTED, NeighborLookup, QueryStore},
};
use nostr_gateway_protocol::{Event, context, references::Reference};
use nostr_gateway_sys::{leaky_bucket::LeakyBucket, recent_set::RecentSet};
use tokio::{sync::mpsc, time::Instant};

use super::{
    MAX_RECENT,
    requester::{Neighbor, Purpose},
    wire::Query,
};
use crate::{fetch::wire::WireError, peer_id};

/// References that are asked for, per second and at once: for one client, and for all.
const CLIENT_RATE: f64 = 10.0;
const CLIENT_BURST: f64 = 500.0;
const TOTAL_RATE: f64 = 40.0;
const TOTAL_BURST: f64 = 2_000.0;
/// What it counts to check a reference in the store.
const CHECK_COST: f64 = 0.02;
/// Above this number of clients, idle ones are removed.
const MAX_CLIENTS: usize = 256;
/// How long a reference is not asked for again, at most.
const MISS_TTL: Duration = Duration::from_secs(120);

pub(super) type LookupRequest = (QueryClient, Vec<Reference>);

pub(super) struct LookupQueue {
    pub requests: mpsc::Sender<LookupRequest>,
    pub has_neighbors: Arc<AtomicBool>,
}

impl NeighborLookup for LookupQueue {
    fn has_neighbors(&self) -> bool {
        self.has_neighbors.load(Ordering::Relaxed)
    }

    fn look_up(&self, client: QueryClient, wanted: Vec<Reference>) {
        let _ = self.requests.try_send((client, wanted));
    }
}

/// Decides which references neighbors are asked for.
pub(super) struct LookupLimiter {
    private: PrivateTopics,
    asked: RecentSet<Reference>,
    clients: HashMap<QueryClient, LeakyBucket>,
    total: LeakyBucket,
}

impl LookupLimiter {
    pub fn new(private: PrivateTopics) -> Self {
        let total = LeakyBucket::new(Instant::now());
        Self {
            private,
            asked: RecentSet::with_ttl(MAX_RECENT, MISS_TTL),
            clients: HashMap::new(),
            total,
        }
    }

    pub async fn admit(
        &mut self,
        (client, mut wanted): LookupRequest,
        store: &dyn QueryStore,
    ) -> Vec<Reference> {
        let is_trusted = client.is_local();
        // Skipping readers for a web page would tell it who they are.
        wanted.retain(|reference| match reference {
            Reference::Address(at)
                if is_trusted && self.private.rights().snapshot().is_named_in_topic(&at.author) =>
            {
                false
            }
            _ => !self.asked.contains(reference),
        });
        let room = self.room(client);
        if room == 0 || wanted.is_empty() {
            return Vec::new();
        }
        let askable = store.askable(wanted, is_trusted, room).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot check which events are missing");
            Askable::default()
        });
        let Askable { references: wanted, examined } = askable;
        self.charge(client, wanted.len() as f64 + examined as f64 * CHECK_COST);
        for reference in &wanted {
            self.asked.insert(reference.clone());
        }
        wanted
    }

    /// How many references the client may ask for now.
    fn room(&mut self, client: QueryClient) -> usize {
        let now = Instant::now();
        let own = self.clients.get_mut(&client).map_or(0.0, |used| used.drain(CLIENT_RATE, now));
        (CLIENT_BURST - own).min(TOTAL_BURST - self.total.drain(TOTAL_RATE, now)) as usize
    }

    fn charge(&mut self, client: QueryClient, cost: f64) {
        let now = Instant::now();
        if self.clients.len() >= MAX_CLIENTS {
            self.clients.retain(|_, used| used.drain(CLIENT_RATE, now) > 0.0);
        }
        self.clients.entry(client).or_insert_with(|| LeakyBucket::new(now)).level += cost;
        self.total.level += cost;
    }
}

/// Asks one neighbor. References that arrive during a query share the next one.
pub(super) async fn run(neighbor: &Neighbor, mut queue: mpsc::Receiver<Reference>) {
    let mut wanted = Vec::new();
    while queue.recv_many(&mut wanted, MAX_LISTED).await > 0 {
        if let Err(error) = look_up(neighbor, &wanted).await {
            neighbor.report(&error);
        }
        wanted.clear();
    }
}

async fn look_up(neighbor: &Neighbor, wanted: &[Reference]) -> Result<(), WireError> {
    let budgets = neighbor.requester.ingest.budgets();
    if !budgets.may_fetch(&neighbor.topic()?, peer_id(&neighbor.peer), true) {
        return Ok(());
    }
    let (_, listed) = neighbor.list(&Query::LookUp(wanted.to_vec())).await?;
    if listed.len() > wanted.len() {
        return Err(WireError::TooMany);
    }
    let is_asked = |event: &Event| context::names(event).any(|name| wanted.contains(&name));
    neighbor.fetch_lacking(&listed, Purpose::Lookup, &is_asked).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_are_limited_per_client_and_in_total() {
        let mut limiter = LookupLimiter::new(PrivateTopics::default());
        let [first, second, third] = [1, 2, 3].map(QueryClient::Connection);
        limiter.charge(first, 2.0 * CLIENT_BURST);
        assert_eq!((limiter.room(first), limiter.room(second)), (0, CLIENT_BURST as usize));
        limiter.charge(second, TOTAL_BURST);
        assert_eq!(limiter.room(third), 0);
    }
}

//! Fetches the wanted files in the background. Members are first asked for sizes, so that only what will be kept
//! is transferred.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures_util::{
    StreamExt,
    future::OptionFuture,
    stream::{self, FuturesUnordered},
};
use nostr_gateway_pipeline::{
    PeerId,
    traits::files::{FileChange, Holding, MAX_HOLDINGS, MemberScope, TopicFile},
};
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::{
    clock::unix_now,
    tasks::{self, OwnedTask},
};
use tokio::time::{Instant, sleep};

use crate::{
    Files,
    catalog::cost,
    rule::{Rank, Reason, Rule},
    wanted::{Batch, Obstacle, Offer},
};

const MAX_TRANSFERS: usize = 2;
/// Members that are asked at the same time.
pub const MAX_QUERIES: usize = 16;
/// For new neighbors, and the ends of pauses and reconciliations.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the files of older notes wait for a reconciliation, which may bring newer notes. The wait is limited,
/// because a reconciliation can stall.
const MAX_HISTORY_WAIT: Duration = Duration::from_secs(60);
const MAX_FRESH_AGE_S: u64 = 10;

pub struct Fetcher {
    files: Arc<Files>,
    query: Option<OwnedTask<()>>,
    transfers: FuturesUnordered<OwnedTask<u64>>,
    /// The costs of the files in flight.
    reserved: u64,
    neighbors: HashMap<TopicName, Vec<PeerId>>,
    waits_for_history_since: Option<Instant>,
}

impl Fetcher {
    pub fn new(files: Arc<Files>) -> Self {
        Self {
            files,
            query: None,
            transfers: FuturesUnordered::new(),
            reserved: 0,
            neighbors: HashMap::new(),
            waits_for_history_since: None,
        }
    }

    pub async fn run(mut self) {
        loop {
            self.end_pauses();
            {
                // So that the notes that have just arrived are ranked, too.
                let files = self.files.clone();
                let _settled = files.settle().await;
                self.start_transfers();
                self.start_query();
            }
            let is_idle = self.files.catalog.lock().wanted.is_idle();
            tokio::select! {
                Some(cost) = self.transfers.next() => self.reserved -= cost.unwrap_or(0),
                Some(_) = OptionFuture::from(self.query.as_mut()) => self.query = None,
                () = self.files.has_wanted.notified() => {}
                () = sleep(POLL_INTERVAL), if !is_idle => {}
            }
        }
    }

    fn end_pauses(&mut self) {
        let Files { services, catalog, .. } = &*self.files;
        catalog.lock().wanted.resume_due(Instant::now());
        for topic in services.private.names() {
            let now = services.peers.members(&topic, MemberScope::Neighbors);
            let before = self.neighbors.entry(topic.clone()).or_default();
            // The query in flight does not ask a new neighbor, so new neighbors are recorded only after it ends.
            if self.query.is_some() {
                before.retain(|peer| now.contains(peer));
                continue;
            }
            if now.iter().any(|peer| !before.contains(peer)) {
                catalog.lock().wanted.resume_topic(&topic);
            }
            *before = now;
        }
    }

    fn start_query(&mut self) {
        if self.query.is_none()
            && let Some(batch) = self.files.catalog.lock().wanted.next_batch(MAX_HOLDINGS)
        {
            let files = self.files.clone();
            self.query = Some(tasks::spawn_owned("file query", async move {
                let offers = files.ask(&batch).await;
                files.record_offers(batch, offers).await;
            }));
        }
    }

    fn start_transfers(&mut self) {
        let files = self.files.clone();
        while self.transfers.len() < MAX_TRANSFERS {
            let Some((file, rank, offer)) = files.catalog.lock().wanted.best_offer() else {
                return;
            };
            if !rank.reason.is_own() && self.may_be_outranked(&file.topic, rank) {
                return;
            }
            let mut catalog = files.catalog.lock();
            let cost = cost(offer.size);
            match catalog.check_room(&file.hash, rank, self.reserved + cost) {
                Ok(()) => catalog.wanted.start(&file),
                // Wait for the transfers in flight. The file may still fit, because a transfer may fail, or count
                // against a different limit (`uploads_bytes` or `others_bytes`).
                Err(_) if !self.transfers.is_empty() => return,
                Err(obstacle) => {
                    catalog.wanted.park(&file, obstacle);
                    continue;
                }
            }
            self.reserved += cost;
            let files = files.clone();
            self.transfers.push(tasks::spawn_owned("file", async move {
                let obstacle =
                    files.transfer(&file, &offer).await.err().unwrap_or(Obstacle::Pending);
                files.catalog.lock().wanted.finish(&file, obstacle, Instant::now());
                cost
            }));
        }
    }

    /// Whether files may be about to appear that would displace one of this rank.
    fn may_be_outranked(&mut self, topic: &TopicName, rank: Rank) -> bool {
        let is_history = rank.time.created_at + MAX_FRESH_AGE_S < unix_now();
        let has_more = is_history
            && (self.files.services.peers.is_reconciling(topic)
                || self.files.catalog.lock().wanted.has_unasked_above(rank));
        if !has_more {
            self.waits_for_history_since = None;
            return false;
        }
        self.waits_for_history_since.get_or_insert_with(Instant::now).elapsed() < MAX_HISTORY_WAIT
    }
}

impl Files {
    /// Asks members about files, until each has a source and a keeper: a current member that never evicts the file.
    /// The search for keepers ends early when all neighbors have responded.
    pub(crate) async fn ask(&self, Batch { topic, hashes, scope }: &Batch) -> Vec<Option<Offer>> {
        let peers = &self.services.peers;
        let rule = self.rule();
        let neighbors = peers.members(topic, MemberScope::Neighbors);
        let mut unanswered_neighbors = neighbors.len();
        let mut answers = stream::iter(peers.members(topic, *scope))
            .map(|peer| async move { (peer, peers.holdings(peer, topic, hashes).await) })
            .buffer_unordered(MAX_QUERIES);
        let mut offers = vec![None; hashes.len()];
        while let Some((peer, holdings)) = answers.next().await {
            let holdings = holdings.unwrap_or_else(|error| {
                tracing::debug!(?peer, %error, "a member has not said which files it has");
                Vec::new()
            });
            for (offer, holding) in offers.iter_mut().zip(holdings) {
                if let Some(holding) = holding {
                    add_holding(offer, peer, holding, &rule, topic);
                }
            }
            unanswered_neighbors -= usize::from(neighbors.contains(&peer));
            // Once all neighbors have responded, an offer without a keeper is enough. The other members may be
            // offline, and then take seconds to fail.
            let is_enough = |offer: &Offer| {
                unanswered_neighbors == 0
                    || rule.reason_of_copy(topic, offer.keeper) == Reason::Copy
            };
            if offers.iter().all(|offer| offer.as_ref().is_some_and(is_enough)) {
                break;
            }
        }
        offers
    }

    async fn record_offers(&self, Batch { topic, hashes, .. }: Batch, offers: Vec<Option<Offer>>) {
        let rule = self.rule();
        let room = self.services.store.room();
        let now = Instant::now();
        let mut keepers = Vec::new();
        for (&hash, offer) in hashes.iter().zip(offers) {
            let file = TopicFile { topic: topic.clone(), hash };
            let mut catalog = self.catalog.lock();
            let Some(entry) = catalog.get(&hash) else { continue };
            let Some(offer) = offer else {
                catalog.wanted.fail(&file, Obstacle::Unavailable, now);
                continue;
            };
            let rank = rule.rank_with_keeper(entry.verdict.rank, &topic, offer.keeper);
            if entry.place(&topic).is_some_and(|place| entry.is_present(place)) {
                catalog.wanted.fail(&file, Obstacle::Unavailable, now);
                if rank.reason == Reason::Copy {
                    keepers.push(FileChange::Delivered(file, offer.keeper));
                }
            } else if offer.size > self.config.max_file_bytes {
                catalog.wanted.fail(&file, Obstacle::TooLarge, now);
            } else if offer.size > room && catalog.check_room(&hash, rank, cost(offer.size)).is_ok()
            {
                catalog.wanted.fail(&file, Obstacle::DiskFull, now);
            } else {
                catalog.wanted.offer(&file, rank, offer);
            }
        }
        // If saving the keepers fails, their files stay orphans, and the members are asked again.
        if !keepers.is_empty() && self.services.store.change_files(keepers).await.is_ok() {
            let _ = self.settle_files(&hashes).await;
        }
    }
}

fn add_holding(
    offer: &mut Option<Offer>,
    peer: PeerId,
    holding: Holding,
    rule: &Rule,
    topic: &TopicName,
) {
    let offer = offer.get_or_insert(Offer { size: holding.size, keeper: None, peers: Vec::new() });
    offer.peers.push(peer);
    offer.size = offer.size.min(holding.size);
    let lacks_keeper =
        offer.keeper.is_none() || rule.reason_of_copy(topic, offer.keeper) == Reason::Orphan;
    if holding.is_kept || lacks_keeper {
        offer.keeper = holding.keeper.or(offer.keeper);
    }
}

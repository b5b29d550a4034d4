//! Sends queries to one neighbor, and passes the listed events that are lacking through the pipeline.

use std::{
    collections::{HashMap, HashSet},
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, StreamExt};
use iroh::{
    EndpointId,
    endpoint::{Connection, RecvStream},
};
use nostr_gateway_pipeline::{
    Candidate, Ingest, Origin, Outcome, Target,
    event::refusals::Cause,
    traits::neighbor_queries::{Listed, QueryStore},
};
use nostr_gateway_protocol::{Event, EventId, TopicName};
use nostr_gateway_sys::{leaky_bucket::LeakyBucket, recent_set::RecentSet, tasks};
use parking_lot::Mutex;
use tokio::{
    io::BufReader,
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    MAX_RECENT,
    batches::BatchHead,
    context::lookback::Lookbacks,
    indirect::IndirectPass,
    public_topics,
    updates::received::Received,
    wanted::Wanted,
    wire::{Query, Status, read_listing},
};
use crate::{
    fetch::{
        claims::Claims,
        reputation::{PeerReputation, TransferDirection},
        transfer::{Progress, Transfer, TransferOptions},
        wire::{MAX_IDS, WireError},
    },
    peer_id,
    sync::SyncContext,
    topics::registry::TopicRegistry,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
const TRANSFER: TransferOptions = TransferOptions {
    waits_for_quota: true,
    skips_oversized: false,
    // More than a response has, so that a slow pipeline cannot make it time out.
    max_in_pipeline: MAX_IDS + 1,
    timeout: REQUEST_TIMEOUT,
};
/// How long events are left to another neighbor that is sending them: for follows, and for a waiting client.
const CLAIM_WAIT: Duration = Duration::from_secs(3);
const LOOKUP_CLAIM_WAIT: Duration = Duration::from_millis(300);
const CLAIM_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a duplicate is not fetched again.
const DUPLICATE_TTL: Duration = Duration::from_secs(6 * 3_600);
/// Responses without any event that a busy neighbor may give for one batch.
const MAX_EMPTY_RESPONSES: u32 = 12;
/// A response may lack this many listed events, or half of them: they may have been removed since.
const MAX_UNSENT: usize = 8;
/// Bytes of events that a neighbor may send in vain before its budget applies: at once, and per second.
const WASTE_BURST: f64 = 4_000_000.0;
const WASTE_RATE: f64 = 100.0;
const BUDGET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The bytes of fetched events that added nothing to the store, by neighbor. A new connection does not reset them.
#[derive(Default)]
struct Waste(HashMap<EndpointId, LeakyBucket>);

impl Waste {
    fn add(&mut self, peer: EndpointId, bytes: usize) {
        let now = Instant::now();
        if !self.0.contains_key(&peer) {
            self.0.retain(|_, wasted| wasted.drain(WASTE_RATE, now) > 0.0);
        }
        self.0.entry(peer).or_insert_with(|| LeakyBucket::new(now)).level += bytes as f64;
    }

    fn is_excessive(&mut self, peer: &EndpointId) -> bool {
        self.0
            .get_mut(peer)
            .is_some_and(|wasted| wasted.drain(WASTE_RATE, Instant::now()) > WASTE_BURST)
    }
}

/// What the tasks of all neighbors share.
pub struct Requester {
    pub(super) store: Arc<dyn QueryStore>,
    pub(super) registry: Arc<TopicRegistry>,
    pub(super) ingest: Ingest,
    pub(super) sync: Arc<SyncContext>,
    pub(super) updates: Mutex<Received>,
    pub(super) indirect: Mutex<IndirectPass>,
    pub(super) lookbacks: Mutex<Lookbacks>,
    pub(super) batches: BatchHead,
    pub(super) wanted: watch::Sender<Wanted>,
    trust: Arc<PeerReputation>,
    max_event_bytes: usize,
    claims: Claims,
    waste: Mutex<Waste>,
}

impl Requester {
    pub fn new(
        store: Arc<dyn QueryStore>,
        registry: Arc<TopicRegistry>,
        sync: Arc<SyncContext>,
        batches: BatchHead,
    ) -> Self {
        Self {
            store,
            registry,
            ingest: sync.start.ingest.clone(),
            indirect: Mutex::default(),
            lookbacks: Mutex::new(Lookbacks::new(Instant::now())),
            batches,
            updates: Mutex::default(),
            trust: sync.start.trust.clone(),
            max_event_bytes: sync.start.max_event_bytes,
            sync,
            claims: Claims::default(),
            wanted: watch::Sender::new(Wanted::default()),
            waste: Mutex::default(),
        }
    }

    pub(super) fn may_ask(&self, peer: &EndpointId) -> bool {
        self.ingest.budgets().has_disk_for_peers(true) && !self.trust.is_banned(peer)
    }

    pub(super) fn report(&self, peer: EndpointId, error: &WireError) {
        if error.is_violation() {
            self.trust.report_violation(peer, "answer");
        }
        tracing::debug!(peer = %peer.fmt_short(), %error, "a query failed");
    }
}

/// Why events are fetched.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Follows,
    /// A client waits. It also gets events that were evicted.
    Lookup,
    /// They make a stored copy obsolete, so they are fetched even if they were evicted.
    Updates,
}

/// Tests whether an event is one that the query asked for.
pub(super) type IsAsked<'a> = &'a (dyn Fn(&Event) -> bool + Sync);

pub(super) struct Neighbor {
    pub requester: Arc<Requester>,
    pub peer: EndpointId,
    pub connection: Connection,
    /// In a session with a further member, the topics that it has confirmed.
    pub member_of: Option<Vec<TopicName>>,
    /// Events that it sent although they were stored. Local and private ones keep counting as lacking.
    duplicates: Mutex<RecentSet<EventId>>,
    has_delivered: AtomicBool,
}

/// A failure that is no violation.
pub(super) fn failure(why: impl ToString) -> WireError {
    WireError::Io(io::Error::other(why.to_string()))
}

fn is_store_failure(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(Cause::Store, _))
}

impl Neighbor {
    pub fn new(requester: Arc<Requester>, peer: EndpointId, connection: Connection) -> Self {
        Self {
            requester,
            peer,
            connection,
            member_of: None,
            duplicates: Mutex::new(RecentSet::with_ttl(MAX_RECENT, DUPLICATE_TTL)),
            has_delivered: AtomicBool::new(false),
        }
    }

    /// Whether an event that it has sent was stored.
    pub fn has_delivered(&self) -> bool {
        self.has_delivered.load(Ordering::Relaxed)
    }

    /// Lets earlier duplicates be fetched again, because a ban may have removed them since.
    pub fn clear_duplicates(&self) {
        *self.duplicates.lock() = RecentSet::with_ttl(MAX_RECENT, DUPLICATE_TTL);
    }

    /// The joined public topics in which it is a neighbor, or a further member.
    pub fn shared_topics(&self) -> Vec<TopicName> {
        let registry = &self.requester.registry;
        let Some(topics) = &self.member_of else {
            return public_topics(registry, Some(&self.peer));
        };
        public_topics(registry, None).into_iter().filter(|topic| topics.contains(topic)).collect()
    }

    /// The `created_at` from which on reconciliation brings the events of all these topics.
    pub fn reconciled_since(&self, topics: &[TopicName]) -> u64 {
        topics.iter().map(|topic| self.requester.sync.fetches_since(topic)).max().unwrap_or(0)
    }

    /// The topic that requests name, and whose budget pays for events that are in no shared topic.
    pub fn topic(&self) -> Result<TopicName, WireError> {
        self.shared_topics().into_iter().next().ok_or_else(|| failure("no longer a neighbor"))
    }

    pub fn may_ask(&self) -> bool {
        self.requester.may_ask(&self.peer)
    }

    /// Whether the next batch may be fetched. Known authors are outside the neighbor's budget, but any event can
    /// claim to be from one.
    fn may_fetch(&self) -> Result<bool, WireError> {
        let is_excessive = self.requester.waste.lock().is_excessive(&self.peer);
        Ok(!is_excessive || self.has_budget()?)
    }

    /// Whether the neighbor's budget has room for events of strangers.
    pub fn has_budget(&self) -> Result<bool, WireError> {
        let is_public = true;
        Ok(self.requester.ingest.budgets().may_fetch(
            &self.topic()?,
            peer_id(&self.peer),
            is_public,
        ))
    }

    pub fn report(&self, error: &WireError) {
        self.requester.report(self.peer, error);
    }

    async fn send(&self, query: &Query) -> Result<RecvStream, WireError> {
        if !self.may_ask() {
            return Err(failure("the disk is nearly full, or the peer is banned"));
        }
        let bytes = query.encode(&self.topic()?);
        let (mut send, receive) = self.connection.open_bi().await.map_err(failure)?;
        send.write_all(&bytes).await.map_err(failure)?;
        send.finish().map_err(failure)?;
        Ok(receive)
    }

    /// Sends a query that is answered with a listing.
    pub async fn list(&self, query: &Query) -> Result<(Status, Vec<Listed>), WireError> {
        let listing = async {
            self.requester.trust.wait_for_quota(self.peer).await;
            let mut response = BufReader::new(self.send(query).await?);
            read_listing(&mut response).await
        };
        let (status, mut listed) = timeout(REQUEST_TIMEOUT, listing).await.map_err(failure)??;
        self.requester.trust.record_bytes(self.peer, TransferDirection::In, 32 * listed.len());
        let shared = self.shared_topics();
        for entry in &mut listed {
            entry.topics = shared.iter().filter(|t| entry.topics.contains(t)).cloned().collect();
        }
        Ok((status, listed))
    }

    /// Fetches the listed events that are lacking, each from only one neighbor at a time.
    pub async fn fetch_lacking(
        &self,
        listed: &[Listed],
        purpose: Purpose,
        is_asked: IsAsked<'_>,
    ) -> Result<(), WireError> {
        let Requester { store, claims, .. } = &*self.requester;
        let wait = if purpose == Purpose::Lookup { LOOKUP_CLAIM_WAIT } else { CLAIM_WAIT };
        for batch in listed.chunks(MAX_IDS) {
            let (mut pending, started_at, mut empty) = (batch.to_vec(), Instant::now(), 0);
            while !pending.is_empty() {
                pending.retain(|entry| !self.duplicates.lock().contains(&entry.id));
                let lacking = store.lacking(pending, purpose == Purpose::Follows);
                pending = lacking.await.map_err(failure)?;
                if !pending.is_empty() && !self.may_fetch()? {
                    if purpose == Purpose::Lookup {
                        return Ok(());
                    }
                    sleep(BUDGET_CHECK_INTERVAL).await;
                    continue;
                }
                let ids: HashSet<_> = pending.iter().map(|entry| entry.id).collect();
                let max_wait = if started_at.elapsed() < wait { wait } else { Duration::ZERO };
                let (mut ids, mut busy) = (ids.into_iter(), Vec::new());
                let claim = claims.take(&mut ids, &mut busy, MAX_IDS, REQUEST_TIMEOUT, max_wait);
                if claim.ids.is_empty() {
                    if !busy.is_empty() {
                        sleep(CLAIM_CHECK_INTERVAL).await;
                    }
                    continue;
                }
                let again = self.fetch(&claim.ids, &pending, is_asked).await?;
                empty += u32::from(again.len() == claim.ids.len());
                if empty > MAX_EMPTY_RESPONSES {
                    return Err(failure("the neighbor stays busy"));
                }
                pending.retain(|entry| busy.contains(&entry.id) || again.contains(&entry.id));
            }
        }
        Ok(())
    }

    /// Fetches and submits events. Returns the ids that can be requested again.
    async fn fetch(
        &self,
        ids: &[EventId],
        listed: &[Listed],
        is_asked: IsAsked<'_>,
    ) -> Result<HashSet<EventId>, WireError> {
        let Requester { trust, max_event_bytes, .. } = &*self.requester;
        let max_bytes = u32::try_from(*max_event_bytes).unwrap_or(u32::MAX);
        let query = Query::Events { max_bytes, ids: ids.to_vec() };
        let send = self.send(&query);
        let mut transfer =
            Transfer::start(TRANSFER, trust, self.peer, ids, *max_event_bytes, send).await?;
        let mut submitted: Result<(), WireError> = Ok(());
        let end = loop {
            let advancing = transfer.advance(|delivered| {
                let event = delivered.event;
                if !is_asked(&event) {
                    return Err(WireError::NotAsked);
                }
                Ok(self.submit(event, listed).boxed())
            });
            match advancing.await {
                Ok(Progress::Decided(result)) => submitted = submitted.and(result),
                Ok(Progress::End(end)) => break Ok(end),
                Err(error) => break Err(error),
            }
        };
        // What arrived before a failure is kept, so that a slow link makes progress.
        let Transfer { mut submissions, unsent, .. } = transfer;
        while let Some(result) = submissions.next().await {
            submitted = submitted.and(result);
        }
        let end = end?;
        submitted?;
        if end.cut {
            Ok(unsent)
        } else if unsent.len() > MAX_UNSENT.max(ids.len() / 2) {
            Err(failure("the listed events were not sent"))
        } else {
            Ok(HashSet::new())
        }
    }

    /// Submits an event once for each shared topic that has it, as delivered by that topic. So none of them
    /// broadcasts it.
    async fn submit(&self, event: Event, listed: &[Listed]) -> Result<(), WireError> {
        let Requester { ingest, waste, sync, .. } = &*self.requester;
        let entry = listed.iter().find(|entry| entry.id == event.id);
        let found_in = entry.map(|entry| entry.topics.clone()).unwrap_or_default();
        let topics = if found_in.is_empty() { vec![self.topic()?] } else { found_in.clone() };
        let (mut is_stored, mut is_duplicate) = (false, false);
        for topic in topics {
            let shared = found_in.contains(&topic).then(|| topic.clone());
            let target = Target::Found(Vec::from_iter(shared.clone()));
            let origin = Origin::Fetch { topic, peer: peer_id(&self.peer) };
            match ingest.submit(Candidate { event: event.clone(), origin, target }).await {
                Outcome::Forged(_) => return Err(WireError::Forged),
                outcome if !outcome.is_settled() => {
                    // Other failures may concern only this event, and would stop every round at it.
                    if is_store_failure(&outcome) || !self.may_ask() {
                        return Err(failure(outcome.reason_label()));
                    }
                }
                outcome @ (Outcome::Refused(..) | Outcome::Shadowed) => {
                    let (ingest, json) = (ingest.clone(), event.json().clone());
                    let record =
                        tasks::blocking(move || ingest.record_refusal(&json, shared, &outcome));
                    if record.await.map_err(failure)?.is_err() {
                        return Err(WireError::Forged);
                    }
                }
                Outcome::Stored(_) | Outcome::AddedToTopic(_) => {
                    is_stored = true;
                    if let Some(topic) = &shared {
                        sync.found(self.peer, topic, event.created_at);
                    }
                }
                Outcome::Duplicate | Outcome::Ephemeral => is_duplicate = true,
            }
        }
        if is_stored {
            self.has_delivered.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let bytes = event.json().len();
        waste.lock().add(self.peer, bytes);
        if is_duplicate {
            self.duplicates.lock().insert(event.id);
            // The pipeline charges only refused events.
            if waste.lock().is_excessive(&self.peer) {
                ingest.budgets().spend(&self.topic()?, peer_id(&self.peer), bytes);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waste_is_counted_per_neighbor() {
        let [first, second] = [1, 2].map(|byte| iroh::SecretKey::from_bytes(&[byte; 32]).public());
        let mut waste = Waste::default();
        waste.add(first, 2 * WASTE_BURST as usize);
        waste.add(second, 1_000);
        assert!(waste.is_excessive(&first) && !waste.is_excessive(&second));
    }
}

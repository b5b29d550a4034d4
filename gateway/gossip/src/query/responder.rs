//! Answers the queries of neighbors from the public events of the joined public topics.

use std::{
    collections::{HashMap, HashSet},
    io,
    sync::Arc,
    time::Duration,
};

use iroh::{
    EndpointId,
    endpoint::{RecvStream, SendStream},
};
use nostr_gateway_pipeline::{
    StoreError, WayOut,
    metrics::Metrics,
    traits::neighbor_queries::{AuthorFeed, Listed, Queried, QueryStore},
};
use nostr_gateway_protocol::{EventId, TopicName};
use nostr_gateway_sys::{clock::unix_now, leaky_bucket::LeakyBucket};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncWriteExt, BufReader},
    sync::Semaphore,
    time::{Instant, sleep},
};

use super::{
    batches::BatchHead,
    public_topics,
    updates::sender::Feeds,
    wire::{ListChange, MAX_AUTHORS, MAX_ONCE, Query, Status, encode_listing},
};
use crate::{
    fetch::{
        reputation::{PeerReputation, TransferDirection},
        response_writer::ResponseWriter,
        wire::{self, ANSWER_BYTES, ResponseEnd, WireError},
    },
    topics::registry::TopicRegistry,
};

/// Seconds of the store's time that a neighbor may use: per second, and at once.
const WORK_RATE: f64 = 0.1;
const WORK_BURST: f64 = 5.0;
/// The least that a read counts, in seconds.
const MIN_WORK: f64 = 0.002;
/// The longest delay for a neighbor over a quota. If more is needed, it is told to come back.
const MAX_DELAY: Duration = Duration::from_secs(5);
/// Concurrent reads of the store for all neighbors.
const MAX_READS: usize = 4;
/// Entries in the lists of all neighbors together.
const MAX_ALL_AUTHORS: usize = 400_000;
/// Events read from the store at a time.
const CHUNK: usize = 32;

pub struct Responder {
    pub(super) store: Arc<dyn QueryStore>,
    pub(super) registry: Arc<TopicRegistry>,
    pub(super) trust: Arc<PeerReputation>,
    pub(super) batches: BatchHead,
    pub(super) metrics: Arc<Metrics>,
    /// Only neighbors: the others are removed when one is added.
    peers: Mutex<HashMap<EndpointId, PeerState>>,
    reads: Semaphore,
    pub(super) update_feeds: Mutex<Feeds>,
}

struct PeerState {
    work: LeakyBucket,
    /// Taken out while a page is read. After a failure it is lost, and the neighbor starts again.
    feed: Option<AuthorFeed>,
    /// The topics of which the last page was read.
    topics: Vec<TopicName>,
}

impl Responder {
    pub fn new(
        store: Arc<dyn QueryStore>,
        registry: Arc<TopicRegistry>,
        trust: Arc<PeerReputation>,
        batches: BatchHead,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            store,
            registry,
            trust,
            batches,
            metrics,
            peers: Mutex::default(),
            update_feeds: Mutex::default(),
            reads: Semaphore::new(MAX_READS),
        }
    }

    /// Answers one query. Without a responder, it is refused.
    pub async fn answer(
        responder: Option<&Self>,
        peer: EndpointId,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<(), WireError> {
        let query = Query::read(&mut BufReader::new(receive)).await?;
        let shared = responder.map(|this| public_topics(&this.registry, Some(&peer)));
        let shared = shared.unwrap_or_default();
        let Some(this) = responder.filter(|_| !shared.is_empty()) else {
            return decline(&query, Status::Refused, send).await;
        };
        this.respond(peer, query, &shared, None, send).await
    }

    /// Answers within the quotas of `peer`. A further member's list is in `session`, a neighbor's is saved here.
    pub(super) async fn respond(
        &self,
        peer: EndpointId,
        query: Query,
        shared: &[TopicName],
        session: Option<&mut Option<AuthorFeed>>,
        send: &mut SendStream,
    ) -> Result<(), WireError> {
        let delay = self.delay(peer);
        if !delay.is_zero() {
            sleep(delay.min(MAX_DELAY)).await;
        }
        if delay > MAX_DELAY {
            return decline(&query, Status::Busy, send).await;
        }
        let topics = public_topics(&self.registry, None);
        let (status, mut listed) = match query {
            Query::Follow(change) => self.follow(peer, change, topics, session).await?,
            Query::LookUp(wanted) => {
                (Status::Complete, self.read(peer, || self.store.find(wanted, topics)).await?)
            }
            Query::Check(subjects) => {
                (Status::Complete, self.read(peer, || self.store.sources(subjects, topics)).await?)
            }
            Query::Events { max_bytes, ids } => {
                return self.send_events(peer, &ids, max_bytes as usize, &topics, send).await;
            }
        };
        // The names of other topics would let the neighbor join them.
        for entry in &mut listed {
            entry.topics.retain(|topic| shared.contains(topic));
        }
        let bytes = encode_listing(status, &listed);
        self.trust.record_bytes(peer, TransferDirection::Out, bytes.len());
        Ok(AsyncWriteExt::write_all(send, &bytes).await?)
    }

    /// How long the neighbor must wait for its quotas.
    pub(super) fn delay(&self, peer: EndpointId) -> Duration {
        let (now, is_new) = (Instant::now(), !self.peers.lock().contains_key(&peer));
        if is_new {
            let topics = self.registry.all();
            let all: HashSet<_> = topics.iter().flat_map(|entry| entry.state.neighbors()).collect();
            self.peers.lock().retain(|other, _| all.contains(other));
        }
        let new = || PeerState { work: LeakyBucket::new(now), feed: None, topics: Vec::new() };
        let used = self.peers.lock().entry(peer).or_insert_with(new).work.drain(WORK_RATE, now);
        let for_work = Duration::from_secs_f64((used - WORK_BURST).max(0.0) / WORK_RATE);
        for_work.max(self.trust.throttle_delay(peer, TransferDirection::Out))
    }

    /// Reads from the store, and charges the time to the neighbor.
    pub(super) async fn read<'a, T>(
        &self,
        peer: EndpointId,
        query: impl FnOnce() -> Queried<'a, T>,
    ) -> Result<T, WireError> {
        let _permit = self.reads.acquire().await;
        let started_at = Instant::now();
        let result = query().await;
        if let Some(state) = self.peers.lock().get_mut(&peer) {
            state.work.level += started_at.elapsed().as_secs_f64().max(MIN_WORK);
        }
        result.map_err(|error: StoreError| {
            tracing::warn!(%error, "cannot read events for a peer");
            WireError::Io(io::Error::other(error))
        })
    }

    async fn follow(
        &self,
        peer: EndpointId,
        change: ListChange,
        topics: Vec<TopicName>,
        mut session: Option<&mut Option<AuthorFeed>>,
    ) -> Result<(Status, Vec<Listed>), WireError> {
        let (saved, of_others) = {
            let mut peers = self.peers.lock();
            let saved = peers.get_mut(&peer).and_then(|state| {
                let before = std::mem::replace(&mut state.topics, topics.clone());
                let mut feed = state.feed.take()?;
                // The listing has passed the stored events of a topic that was not joined then.
                if topics.iter().any(|topic| !before.contains(topic)) {
                    feed.history.retain(|(author, _)| !feed.authors.contains(author));
                    feed.history.extend(feed.authors.iter().map(|author| (*author, u64::MAX)));
                    feed.position = None;
                }
                Some(feed)
            });
            let feeds = peers.values().filter_map(|state| state.feed.as_ref());
            (saved, feeds.map(size).sum::<usize>())
        };
        let saved = session.as_deref_mut().map_or(saved, Option::take);
        let feed = changed(saved, change).filter(|feed| of_others + size(feed) <= MAX_ALL_AUTHORS);
        let Some(feed) = feed else { return Ok((Status::Refused, Vec::new())) };
        let (mut feed, listed) = self.read(peer, || self.store.next_page(feed, topics)).await?;
        let status = if feed.has_more { Status::More } else { Status::Complete };
        if feed.history.is_empty() {
            feed.history.shrink_to_fit();
        }
        if let Some(session) = session {
            *session = Some(feed);
        } else if let Some(state) = self.peers.lock().get_mut(&peer) {
            state.feed = Some(feed);
        }
        Ok((status, listed))
    }

    async fn send_events(
        &self,
        peer: EndpointId,
        ids: &[EventId],
        max_bytes: usize,
        topics: &[TopicName],
        send: &mut SendStream,
    ) -> Result<(), WireError> {
        let mut writer = ResponseWriter::new(send, ANSWER_BYTES);
        writer.trust = Some((&*self.trust, peer));
        let mut gone = Vec::new();
        for chunk in ids.chunks(CHUNK) {
            if writer.room == 0 {
                break;
            }
            let events = self.read(peer, || self.store.events(chunk.to_vec(), topics.to_vec()));
            for event in events.await? {
                if event.json().len() > max_bytes
                    || WayOut::PublicTopic.bars(&event, unix_now()).is_some()
                {
                    gone.push((event.created_at, event.id));
                } else {
                    writer.event(event.id, event.json()).await?;
                }
            }
        }
        writer.flush().await?;
        let end = ResponseEnd { cut: writer.room == 0, gone };
        Ok(wire::write_end(send, &end).await?)
    }
}

async fn decline(query: &Query, status: Status, send: &mut SendStream) -> Result<(), WireError> {
    if matches!(query, Query::Events { .. }) {
        let end = ResponseEnd { cut: status == Status::Busy, gone: Vec::new() };
        return Ok(wire::write_end(send, &end).await?);
    }
    Ok(AsyncWriteExt::write_all(send, &encode_listing(status, &[])).await?)
}

fn size(feed: &AuthorFeed) -> usize {
    feed.authors.len() + feed.history.len()
}

/// Applies a change; `None` if there is no list to change, or it becomes too long.
fn changed(saved: Option<AuthorFeed>, change: ListChange) -> Option<AuthorFeed> {
    let mut feed = if change.is_new { AuthorFeed::default() } else { saved? };
    let removed: HashSet<_> = change.removed.into_iter().collect();
    if feed.history.front().is_some_and(|(author, _)| removed.contains(author)) {
        feed.position = None;
    }
    feed.history.retain(|(author, _)| !removed.contains(author));
    feed.authors.retain(|author| !removed.contains(author));
    // Added authors go first, except for the author to which `position` belongs.
    let in_progress = feed.position.and_then(|_| feed.history.pop_front());
    for author in change.added.into_iter().rev() {
        if feed.authors.insert(author) {
            feed.history.push_front((author, u64::MAX));
        }
    }
    if let Some(entry) = in_progress {
        feed.history.push_front(entry);
    }
    feed.history.extend(change.once.into_iter().map(|author| (author, change.before)));
    (feed.authors.len() <= MAX_AUTHORS && feed.history.len() <= MAX_AUTHORS + MAX_ONCE)
        .then_some(feed)
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::PublicKey;

    use super::*;

    #[test]
    fn changes_apply_only_to_a_known_list() {
        let [a, b, c] = [1, 2, 3].map(|byte| PublicKey([byte; 32]));
        assert!(changed(None, ListChange::default()).is_none());
        let first = ListChange { is_new: true, added: vec![a, b], ..ListChange::default() };
        let mut feed = changed(None, first).unwrap();
        feed.position = Some([1; 3]);
        let second = ListChange {
            is_new: false,
            added: vec![b],
            removed: vec![a],
            once: vec![c],
            before: 7,
        };
        let feed = changed(Some(feed), second).unwrap();
        assert_eq!(feed.authors, HashSet::from([b]));
        assert_eq!(feed.history, [(b, u64::MAX), (c, 7)]);
        assert_eq!(feed.position, None);
    }

    #[test]
    fn added_authors_precede_the_queued_history() {
        let [a, b, c] = [1, 2, 3].map(|byte| PublicKey([byte; 32]));
        let first = ListChange { is_new: true, added: vec![a, b], ..ListChange::default() };
        let mut feed = changed(None, first).unwrap();
        feed.position = Some([1; 3]);
        let feed =
            changed(Some(feed), ListChange { added: vec![c], ..ListChange::default() }).unwrap();
        assert_eq!(feed.history, [a, c, b].map(|author| (author, u64::MAX)));
        assert_eq!(feed.position, Some([1; 3]));
    }
}

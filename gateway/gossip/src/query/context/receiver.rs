//! Tells a neighbor which context is missing, and fetches what it lists.

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use iroh::endpoint::{RecvStream, SendStream};
use nostr_gateway_pipeline::{
    Audience, LogEntry, LogTail,
    budget::Class,
    neighbor_queries::{Listed, MAX_LISTED},
};
use nostr_gateway_protocol::{
    Event, TopicName,
    context::{self, Want},
    references::Reference,
};
use nostr_gateway_sys::backoff::Backoff;
use parking_lot::Mutex;
use tokio::{
    io::BufReader,
    time::{Instant, sleep, timeout},
};

use super::MAX_WANTS;
use crate::{
    fetch::wire::{CONTEXT, WireError, encode_opening},
    peer_id,
    query::{
        requester::{IsAsked, Neighbor, Purpose, failure},
        wire::{Status, encode_wants, read_listing},
    },
};

/// Log entries that are read again for a new stream: at least, at most, and for all streams in a day.
const MIN_LOOKBACK: f64 = 1_000.0;
const MAX_LOOKBACK: f64 = 100_000.0;
const DAILY_LOOKBACK: f64 = 300_000.0;
/// The window moves once a day.
const STREAM_TTL: Duration = Duration::from_secs(86_400);
/// Time between two checks for further shared topics.
const SCOPE_INTERVAL: Duration = Duration::from_secs(15);
const BUDGET_INTERVAL: Duration = Duration::from_secs(5);
/// Listed events that are kept in mind because they were not stored.
const MAX_REFUSED: usize = 10_000;
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(3_600);

pub(in crate::query) async fn run(neighbor: &Neighbor) {
    let refused = Mutex::default();
    tokio::join!(send_lists(neighbor, &refused), retry_refused(neighbor, &refused));
}

/// Fetches refused context when its refusal ends, because the neighbor lists it only once.
async fn retry_refused(neighbor: &Neighbor, refused: &Mutex<Vec<Listed>>) {
    let mut releases = neighbor.requester.ingest.budgets().retries().released();
    loop {
        // A lag is a release too, and the sender lives as long as the pipeline.
        let _ = releases.recv().await;
        sleep(MIN_BACKOFF).await;
        releases = releases.resubscribe();
        let listed = std::mem::take(&mut *refused.lock());
        if let Err(error) = fetch(neighbor, listed, &|_| true, refused).await {
            neighbor.report(&error);
        }
    }
}

/// Fetches events into shared topics, and adds those to `refused` that are not stored afterwards.
async fn fetch(
    neighbor: &Neighbor,
    mut listed: Vec<Listed>,
    is_asked: IsAsked<'_>,
    refused: &Mutex<Vec<Listed>>,
) -> Result<(), WireError> {
    let topics = neighbor.shared_topics();
    listed.iter_mut().for_each(|entry| entry.topics.retain(|topic| topics.contains(topic)));
    listed.retain(|entry| !entry.topics.is_empty());
    let result = neighbor.fetch_lacking(&listed, Purpose::Follows, is_asked).await;
    let ids = listed.iter().map(|entry| Reference::Id(entry.id)).collect();
    let stored = neighbor.requester.sync.start.reader.referenced(ids).await.map_err(failure)?;
    listed.retain(|entry| {
        !stored.of(&Reference::Id(entry.id)).iter().any(|event| event.is_public_in(&entry.topics))
    });
    let mut refused = refused.lock();
    refused.extend(listed);
    let excess = refused.len().saturating_sub(MAX_REFUSED);
    refused.drain(..excess);
    result
}

async fn send_lists(neighbor: &Neighbor, refused: &Mutex<Vec<Listed>>) {
    let requester = &neighbor.requester;
    let mut log = LogTail::new(&*requester.sync.start.reader);
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    let mut looks_back = true;
    loop {
        let topics = neighbor.shared_topics();
        let since = topics.iter().map(|topic| requester.sync.fetches_since(topic)).max();
        if requester.sync.start.connections.serves_updates(&neighbor.peer) {
            if looks_back {
                let mut used = requester.lookback.lock();
                let room = DAILY_LOOKBACK - used.drain(DAILY_LOOKBACK / 86_400.0, Instant::now());
                let entries = log.cursor.min(room.clamp(MIN_LOOKBACK, MAX_LOOKBACK) as u64);
                used.level += entries as f64;
                log.cursor -= entries;
            }
            let list = WantList {
                neighbor,
                refused,
                topics,
                since: since.unwrap_or(0),
                sent: Mutex::default(),
            };
            let result = list.exchange(&mut log).await;
            looks_back = result.is_err() || neighbor.shared_topics() != list.topics;
            match result {
                Ok(()) => backoff.reset(),
                Err(error) => neighbor.report(&error),
            }
        }
        sleep(backoff.next_delay()).await;
    }
}

struct WantList<'n> {
    neighbor: &'n Neighbor,
    refused: &'n Mutex<Vec<Listed>>,
    topics: Vec<TopicName>,
    /// Newer events come by reconciliation.
    since: u64,
    sent: Mutex<HashSet<u64>>,
}

impl WantList<'_> {
    async fn exchange(&self, log: &mut LogTail<'_>) -> Result<(), WireError> {
        let mut request = encode_opening(CONTEXT, &self.neighbor.topic()?);
        request.extend(self.since.to_be_bytes());
        let (mut send, receive) = self.neighbor.connection.open_bi().await.map_err(failure)?;
        send.write_all(&request).await.map_err(failure)?;
        tokio::try_join!(self.send(log, send), self.fetch(receive)).map(drop)
    }

    /// Sends wants until the stream must be replaced.
    async fn send(&self, log: &mut LogTail<'_>, mut send: SendStream) -> Result<(), WireError> {
        let started_at = Instant::now();
        while started_at.elapsed() < STREAM_TTL
            && self.sent.lock().len() < MAX_WANTS / 2
            && self.neighbor.shared_topics() == self.topics
        {
            let entries = timeout(SCOPE_INTERVAL, log.read()).await.unwrap_or_default();
            for wants in self.missing(&entries).await?.chunks(MAX_LISTED) {
                send.write_all(&encode_wants(wants)).await.map_err(failure)?;
            }
        }
        send.write_all(&encode_wants(&[])).await.map_err(failure)
    }

    /// The context of these entries that their topic lacks, and that is not on the list yet.
    async fn missing(&self, entries: &[LogEntry]) -> Result<Vec<Want>, WireError> {
        let mut wants = BTreeSet::new();
        for LogEntry { event, topic, reach, .. } in entries.iter().filter(|_| self.since > 0) {
            if let Some(topic) = topic.as_ref().filter(|topic| self.topics.contains(topic))
                && reach.audience == Audience::Public
            {
                wants.extend(self.wants_of(event).into_iter().map(|want| (want, topic)));
            }
        }
        wants.retain(|(want, _)| !self.sent.lock().contains(&want.key()));
        let references = wants.iter().map(|(want, _)| want.reference().clone()).collect();
        let reader = &self.neighbor.requester.sync.start.reader;
        let stored = reader.referenced(references).await.map_err(failure)?;
        let mut sent = self.sent.lock();
        wants.retain(|(want, topic)| {
            let is_stored = matches!(want, Want::Event(reference)
                if stored.of(reference).iter().any(|e| e.is_public_in(std::slice::from_ref(topic))));
            !is_stored && sent.len() < MAX_WANTS && sent.insert(want.key())
        });
        Ok(wants.into_iter().map(|(want, _)| want).collect())
    }

    fn wants_of(&self, event: &Event) -> Vec<Want> {
        let mut wants = Want::all_of(event);
        if event.created_at >= self.since {
            // Only an address has answers that are older than the event.
            wants.retain(|want| !matches!(want, Want::Answers(Reference::Id(_))));
        } else if self.neighbor.requester.ingest.budgets().class_of(&event.pubkey)
            == Class::Stranger
        {
            // It is context itself, which must not bring further notes.
            wants.retain(|want| context::profile(event.pubkey).contains(want.reference()));
        }
        wants
    }

    async fn fetch(&self, receive: RecvStream) -> Result<(), WireError> {
        let (neighbor, mut receive) = (self.neighbor, BufReader::new(receive));
        let (budgets, peer) = (neighbor.requester.ingest.budgets(), peer_id(&neighbor.peer));
        let is_asked =
            |event: &Event| Want::met_by(event).any(|want| self.sent.lock().contains(&want.key()));
        while let (Status::More, listed) = read_listing(&mut receive).await? {
            while !budgets.may_fetch(&neighbor.topic()?, peer, true) {
                sleep(BUDGET_INTERVAL).await;
            }
            budgets.spend(&neighbor.topic()?, peer, 64 * (listed.len() + 1));
            fetch(neighbor, listed, &is_asked, self.refused).await?;
        }
        Ok(())
    }
}

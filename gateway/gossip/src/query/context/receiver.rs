//! Tells a neighbor which context is missing, and fetches what it lists.
//!
//! The want list names the context of the notes in the event log. It lasts as long as its stream. So a new stream
//! first reads a part of the log again: its [lookback](super::lookback).

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use iroh::endpoint::{RecvStream, SendStream};
use nostr_gateway_pipeline::{
    Audience, LogEntry, LogTail,
    budget::Class,
    traits::neighbor_queries::{Listed, MAX_LISTED},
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
    time::{Instant, sleep, timeout_at},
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

/// The QUIC stream is replaced after this time. Its opening names the start of the reconciliation window, and that
/// start moves once a day.
const STREAM_TTL: Duration = Duration::from_secs(86_400);
/// Time between two checks for further shared topics.
const SCOPE_INTERVAL: Duration = Duration::from_secs(15);
const BUDGET_INTERVAL: Duration = Duration::from_secs(5);
/// What a listed event, and a page, costs of the neighbor's budget.
const LISTED_BYTES: usize = 64;
/// The limit on listed events that were not stored, and wait for the end of their refusal.
const MAX_REFUSED: usize = 10_000;
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(3_600);

pub(in crate::query) async fn run(neighbor: &Neighbor) {
    let refused = Mutex::default();
    tokio::join!(send_lists(neighbor, &refused), retry_refused(neighbor, &refused));
}

/// Fetches refused context when its refusal ends, because the neighbor lists it only once.
async fn retry_refused(neighbor: &Neighbor, refused: &Mutex<Vec<Listed>>) {
    let mut releases = neighbor.requester.ingest.retries().released();
    loop {
        // An error means that releases were missed. The sender lives as long as the pipeline.
        let _ = releases.recv().await;
        // Wait for further refusals to end, so that one fetch covers all their events.
        sleep(MIN_BACKOFF).await;
        releases = releases.resubscribe();
        let listed = std::mem::take(&mut *refused.lock());
        // Their want list may have ended, so only their ids are checked.
        let is_asked = |_: &Event| true;
        if let Err(error) = fetch(neighbor, listed, &is_asked, refused).await {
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

/// Keeps one want list open, and replaces it when it ends.
async fn send_lists(neighbor: &Neighbor, refused: &Mutex<Vec<Listed>>) {
    let requester = &neighbor.requester;
    let reader = &*requester.sync.start.reader;
    let mut log = LogTail::following(reader, requester.batches.clone());
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    // When the next list must begin with a lookback.
    let mut lookback_at = Some(Instant::now());
    loop {
        if requester.sync.start.connections.serves_updates(&neighbor.peer) {
            let topics = neighbor.shared_topics();
            let now = Instant::now();
            if lookback_at.is_some_and(|at| at <= now) {
                let lookback =
                    requester.lookbacks.lock().begin(neighbor.peer, &topics, log.cursor, now);
                log.cursor = lookback.cursor;
                lookback_at = lookback.full_at;
            }
            let since = neighbor.reconciled_since(&topics);
            let ends_at = lookback_at.unwrap_or(now + STREAM_TTL);
            let list =
                WantList { neighbor, refused, topics, since, ends_at, sent: Mutex::default() };
            let result = list.exchange(&mut log).await;
            // After an orderly end, the neighbor has answered all wants for these topics.
            if result.is_err() || neighbor.shared_topics() != list.topics {
                lookback_at = Some(Instant::now());
            }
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
    /// The list is replaced at this time at the latest.
    ends_at: Instant,
    /// The keys of the wants that were sent.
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
        let Neighbor { requester, peer, .. } = self.neighbor;
        while Instant::now() < self.ends_at
            && self.sent.lock().len() < MAX_WANTS / 2
            && self.neighbor.shared_topics() == self.topics
        {
            let next_check = self.ends_at.min(Instant::now() + SCOPE_INTERVAL);
            let entries = timeout_at(next_check, log.read()).await.unwrap_or_default();
            let missing = self.missing(&entries).await?;
            let length = self.sent.lock().len();
            requester.lookbacks.lock().record_wants(peer, length);
            for wants in missing.chunks(MAX_LISTED) {
                send.write_all(&encode_wants(wants)).await.map_err(failure)?;
            }
        }
        // An empty page ends the list.
        send.write_all(&encode_wants(&[])).await.map_err(failure)
    }

    /// The context of these entries that their topic lacks, and that is not on the list yet.
    async fn missing(&self, entries: &[LogEntry]) -> Result<Vec<Want>, WireError> {
        if self.since == 0 {
            // Reconciliation brings events of any age.
            return Ok(Vec::new());
        }
        let mut wants = BTreeSet::new();
        for LogEntry { event, topic, reach, .. } in entries {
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
        let mut missing = Vec::new();
        for (want, topic) in wants {
            let is_stored = match &want {
                Want::Event(name) => stored
                    .of(name)
                    .iter()
                    .any(|event| event.is_public_in(std::slice::from_ref(topic))),
                // There can always be more.
                Want::Answers(_) => false,
            };
            if !is_stored && sent.len() < MAX_WANTS && sent.insert(want.key()) {
                missing.push(want);
            }
        }
        Ok(missing)
    }

    fn wants_of(&self, event: &Event) -> Vec<Want> {
        let mut wants = Want::all_of(event);
        if event.created_at >= self.since {
            // Replies and reactions that name this event's id are newer than it, so reconciliation brings them. Only
            // those that name its address can be older.
            wants.retain(|want| !matches!(want, Want::Answers(Reference::Id(_))));
        } else if self.neighbor.requester.ingest.budgets().class_of(&event.pubkey)
            == Class::Stranger
        {
            // A stranger's old event is itself context, and must not bring further notes. Ask only for the profile.
            wants.retain(|want| context::profile(event.pubkey).contains(want.reference()));
        }
        wants
    }

    /// Fetches what the neighbor lists, until it confirms the end of the list.
    async fn fetch(&self, receive: RecvStream) -> Result<(), WireError> {
        let neighbor = self.neighbor;
        let mut receive = BufReader::new(receive);
        let budgets = neighbor.requester.ingest.budgets();
        let peer = peer_id(&neighbor.peer);
        let is_asked =
            |event: &Event| Want::met_by(event).any(|want| self.sent.lock().contains(&want.key()));
        while let (Status::More, listed) = read_listing(&mut receive).await? {
            while !neighbor.has_budget()? {
                sleep(BUDGET_INTERVAL).await;
            }
            budgets.spend(&neighbor.topic()?, peer, LISTED_BYTES * (listed.len() + 1));
            let skips_evicted = true;
            let lacking = neighbor.requester.store.lacking(listed.clone(), skips_evicted);
            if !lacking.await.map_err(failure)?.is_empty() {
                neighbor.requester.lookbacks.lock().record_found(&neighbor.peer);
            }
            fetch(neighbor, listed, &is_asked, self.refused).await?;
        }
        Ok(())
    }
}

//! Lists the old events that are on a neighbor's want list, within its quotas for queries.

use std::{
    collections::{BTreeSet, HashSet},
    convert::Infallible,
};

use iroh::{
    EndpointId,
    endpoint::{RecvStream, SendStream},
};
use nostr_gateway_pipeline::{
    Audience, EventReader, LogTail, StoreError,
    traits::{
        neighbor_queries::{Listed, MAX_LISTED},
        store::context::Referenced,
    },
};
use nostr_gateway_protocol::{
    TopicName,
    context::{self, Want},
    references::Reference,
};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, BufReader},
    time::{sleep, timeout},
};

use super::MAX_WANTS;
use crate::{
    fetch::{reputation::TransferDirection, request::STALL_TIMEOUT, wire::WireError},
    query::{
        Responder, public_topics,
        requester::failure,
        wire::{Status, encode_listing, read_wants},
    },
};

/// Wants that are looked up between two checks of the quota. One want may match thousands of replies and reactions.
const WANTS_PER_READ: usize = 50;

impl Responder {
    /// Runs until the peer ends its list, or is no longer a neighbor.
    pub async fn send_context(
        &self,
        peer: EndpointId,
        reader: &dyn EventReader,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<(), WireError> {
        let since = timeout(STALL_TIMEOUT, receive.read_u64()).await.map_err(failure)??;
        let log = LogTail::following(reader, self.batches.clone());
        let sender = ContextSender {
            responder: self,
            reader,
            peer,
            since,
            wanted: Mutex::default(),
            send: send.into(),
        };
        tokio::select! {
            result = sender.list_stored(receive) => result,
            Err(error) = sender.list_arriving(log) => Err(error),
        }
    }
}

/// Answers one want list.
struct ContextSender<'a> {
    responder: &'a Responder,
    reader: &'a dyn EventReader,
    peer: EndpointId,
    /// The peer gets newer events by reconciliation.
    since: u64,
    /// The keys of the wants so far.
    wanted: Mutex<HashSet<u64>>,
    send: tokio::sync::Mutex<&'a mut SendStream>,
}

impl ContextSender<'_> {
    /// Reads pages of wants, and lists the stored events for each. An empty page ends the list.
    async fn list_stored(&self, receive: &mut RecvStream) -> Result<(), WireError> {
        let mut receive = BufReader::new(receive);
        loop {
            let wants = read_wants(&mut receive).await?;
            if wants.is_empty() {
                return self.write(&encode_listing(Status::Complete, &[])).await;
            }
            self.responder.metrics.count_peer_request("wants");
            self.wanted.lock().extend(wants.iter().map(Want::key));
            if self.wanted.lock().len() > MAX_WANTS {
                return Err(WireError::Count);
            }
            let mut listed = Vec::new();
            for wants in wants.chunks(WANTS_PER_READ) {
                let topics = self.shared_topics()?;
                sleep(self.responder.delay(self.peer)).await;
                let found = self
                    .responder
                    .read(self.peer, || Box::pin(find(self.reader, wants, &topics, self.since)));
                listed.extend(found.await?);
            }
            self.list(&listed).await?;
        }
    }

    /// Lists the wanted events that are stored after their want has come.
    async fn list_arriving(&self, mut log: LogTail<'_>) -> Result<Infallible, WireError> {
        loop {
            let mut entries = log.read().await;
            let topics = self.shared_topics()?;
            entries.retain(|entry| {
                entry.event.created_at < self.since
                    && entry.reach.audience == Audience::Public
                    && entry.topic.as_ref().is_some_and(|topic| topics.contains(topic))
                    && Want::met_by(&entry.event)
                        .any(|want| self.wanted.lock().contains(&want.key()))
            });
            // An entry has only one topic, and the listing needs all.
            let ids: Vec<_> =
                entries.iter().map(|entry| Want::Event(Reference::Id(entry.event.id))).collect();
            let listed = find(self.reader, &ids, &topics, self.since).await.map_err(failure)?;
            self.list(&listed).await?;
        }
    }

    fn shared_topics(&self) -> Result<Vec<TopicName>, WireError> {
        let topics = public_topics(&self.responder.registry, Some(&self.peer));
        if topics.is_empty() { Err(failure("not a neighbor")) } else { Ok(topics) }
    }

    async fn list(&self, listed: &[Listed]) -> Result<(), WireError> {
        for page in listed.chunks(MAX_LISTED) {
            let page = encode_listing(Status::More, page);
            self.responder.trust.record_bytes(self.peer, TransferDirection::Out, page.len());
            self.write(&page).await?;
        }
        Ok(())
    }

    async fn write(&self, bytes: &[u8]) -> Result<(), WireError> {
        self.send.lock().await.write_all(bytes).await.map_err(failure)
    }
}

/// The wanted events that are public in these topics, and older than `since`.
async fn find(
    reader: &dyn EventReader,
    wants: &[Want],
    topics: &[TopicName],
    since: u64,
) -> Result<Vec<Listed>, StoreError> {
    let mut events = BTreeSet::new();
    let mut targets = BTreeSet::new();
    for want in wants.iter().cloned() {
        match want {
            Want::Event(reference) => events.insert(reference),
            Want::Answers(reference) => targets.insert(reference),
        };
    }
    let is_listed = |event: &Referenced| event.created_at < since && event.is_public_in(topics);
    let mut found = Vec::from_iter(reader.referenced(events).await?.0.into_values().flatten());
    for (target, answers) in reader.answers(targets).await?.0 {
        for answer in answers {
            // The index also has mentions, which the neighbor would count as a violation.
            if is_listed(&answer)
                && let Some(event) = answer.read(reader).await?
                && context::answered(&event).contains(&target)
            {
                found.push(answer);
            }
        }
    }
    let listed =
        found.into_iter().filter(is_listed).map(|Referenced { id, mut placement, .. }| {
            placement.topics.retain(|topic| topics.contains(topic));
            Listed { id, topics: placement.topics }
        });
    Ok(listed.collect())
}

//! Lists the old events that are on a neighbor's want list, within its quotas for queries.

use std::collections::{BTreeSet, HashSet};

use iroh::{
    EndpointId,
    endpoint::{RecvStream, SendStream},
};
use nostr_gateway_pipeline::{
    Audience, EventReader, LogTail, StoreError,
    context::Referenced,
    neighbor_queries::{Listed, MAX_LISTED},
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

/// Wants that are looked up between two checks of the quota. One may have thousands of answers.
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
        let (wanted, send) = (Mutex::new(HashSet::new()), tokio::sync::Mutex::new(send));
        let (mut log, mut receive) = (LogTail::new(reader), BufReader::new(receive));
        let shared = || {
            let topics = public_topics(&self.registry, Some(&peer));
            if topics.is_empty() { Err(failure("not a neighbor")) } else { Ok(topics) }
        };
        let list = async |listed: Vec<Listed>| {
            for page in listed.chunks(MAX_LISTED) {
                let page = encode_listing(Status::More, page);
                self.trust.record_bytes(peer, TransferDirection::Out, page.len());
                send.lock().await.write_all(&page).await.map_err(failure)?;
            }
            Ok::<_, WireError>(())
        };
        let stored = async {
            loop {
                let (wants, mut listed) = (read_wants(&mut receive).await?, Vec::new());
                if wants.is_empty() {
                    let end = encode_listing(Status::Complete, &[]);
                    return send.lock().await.write_all(&end).await.map_err(failure);
                }
                wanted.lock().extend(wants.iter().map(Want::key));
                if wanted.lock().len() > MAX_WANTS {
                    return Err(WireError::Count);
                }
                for wants in wants.chunks(WANTS_PER_READ) {
                    let topics = shared()?;
                    sleep(self.delay(peer)).await;
                    listed.extend(
                        self.read(peer, || Box::pin(find(reader, wants, &topics, since))).await?,
                    );
                }
                list(listed).await?;
            }
        };
        let new = async {
            loop {
                let (mut entries, topics) = (log.read().await, shared()?);
                entries.retain(|entry| {
                    entry.event.created_at < since
                        && entry.reach.audience == Audience::Public
                        && entry.topic.as_ref().is_some_and(|topic| topics.contains(topic))
                        && Want::met_by(&entry.event)
                            .any(|want| wanted.lock().contains(&want.key()))
                });
                let ids = entries.iter().map(|entry| Want::Event(Reference::Id(entry.event.id)));
                let ids = Vec::from_iter(ids);
                list(find(reader, &ids, &topics, since).await.map_err(failure)?).await?;
            }
        };
        tokio::select! {
            result = stored => result,
            result = new => result,
        }
    }
}

/// The wanted events that are public in these topics, and older than `since`.
async fn find(
    reader: &dyn EventReader,
    wants: &[Want],
    topics: &[TopicName],
    since: u64,
) -> Result<Vec<Listed>, StoreError> {
    let (mut events, mut targets) = (BTreeSet::new(), BTreeSet::new());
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
            let event = if is_listed(&answer) { answer.read(reader).await? } else { None };
            found.extend(event.filter(|e| context::answered(e).contains(&target)).map(|_| answer));
        }
    }
    let listed =
        found.into_iter().filter(is_listed).map(|Referenced { id, mut placement, .. }| {
            placement.topics.retain(|topic| topics.contains(topic));
            Listed { id, topics: placement.topics }
        });
    Ok(listed.collect())
}

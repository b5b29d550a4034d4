//! Answers a request for events: sends those that are stored, and waits briefly for the others.

use std::{
    collections::HashSet,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use iroh::{
    EndpointId,
    endpoint::{RecvStream, SendStream},
};
use nostr_gateway_pipeline::{Seq, StoreError, replicas::ReplicaCopy};
use nostr_gateway_protocol::{Event, EventId, TopicName};
use nostr_gateway_sys::clock::unix_now;
use tokio::{
    io::AsyncReadExt,
    sync::{Semaphore, watch},
    time::{Instant, timeout_at},
};

use super::Shared;
use crate::fetch::{
    reputation::TransferDirection,
    response_writer::ResponseWriter,
    wire::{self, ANSWER_BYTES, ResponseEnd, WireError},
};

/// Bytes of the peer's quota that each requested id uses up.
const ID_COST: usize = 64;
/// Events read from the store at a time, for a fetch and for a take.
const CHUNK: usize = 32;
const CHUNK_TAKEN: usize = 64;
/// The longest delay for a peer over its quota. If more is needed, it gets an empty response, marked as cut.
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// How long the response to a fetch waits for events that are not here yet. We forward an announcement as soon
/// as we have one of its events.
const MISSING_EVENTS_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between checks while waiting. They read the recent log in memory.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often a waiting response may read the store, if the log in memory does not go back far enough.
const MAX_STORE_READS: u32 = 3;

impl Shared {
    /// Sends the events that a [`wire::FETCH`] or [`wire::TAKE`] asks for.
    pub(super) async fn answer(
        &self,
        (peer, turns): (EndpointId, &Semaphore),
        kind: u8,
        topic: &TopicName,
        is_joined: bool,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<(), WireError> {
        let taken = kind == wire::TAKE;
        let longest = if taken { receive.read_u32().await? as usize } else { usize::MAX };
        let ids = wire::read_ids(receive, if taken { wire::MAX_TAKEN } else { wire::MAX_IDS });
        let ids = ids.await?;
        // Looking up missing events has a cost, too.
        self.trust.record_bytes(peer, TransferDirection::Out, ids.len() * ID_COST);
        let mut rest = ResponseEnd::default();
        if taken && !is_joined && self.sync_context.recently_left(topic) {
            // We offered these events before we left. An empty response would look like a violation.
            return Err(WireError::Io(io::ErrorKind::NotConnected.into()));
        }
        if is_joined {
            let pause = self.trust.throttle_delay(peer, TransferDirection::Out);
            tokio::time::sleep(pause.min(MAX_BACKOFF)).await;
            let room = if pause > MAX_BACKOFF { 0 } else { ANSWER_BYTES };
            let trust = Some((&*self.trust, peer));
            let mut answer = ResponseWriter { longest, trust, ..ResponseWriter::new(send, room) };
            let _turn = turns.acquire().await;
            // Subscribe before reading the store, so that later commits wake us.
            let mut head = self.reader.head();
            let seen = *head.borrow_and_update();
            let chunk = if taken { CHUNK_TAKEN } else { CHUNK };
            self.send_known(&mut answer, (topic, peer), &ids, chunk).await?;
            let missing = answer.missing(&ids);
            if answer.room > 0 && !missing.is_empty() {
                let gone = self.reader.discarded_ids(topic.clone(), missing.clone()).await;
                rest.gone = gone.unwrap_or_else(|error| {
                    tracing::warn!(%error, "cannot look up discarded events for a peer");
                    answer.room = 0;
                    Vec::new()
                });
                if !taken {
                    let gone = rest.gone.iter().chain(&answer.too_long);
                    let gone: HashSet<_> = gone.map(|(_, id)| *id).collect();
                    let late: Vec<_> =
                        missing.into_iter().filter(|id| !gone.contains(id)).collect();
                    self.send_when_stored(&mut answer, (topic, peer), &late, head, seen).await?;
                } else if let Some(topic_sync) = self.sync_context.topic(topic) {
                    // The peer discarded these events itself and told us so, but has forgotten it.
                    let echoed = topic_sync.gone_at(peer, &missing);
                    topic_sync.has_echoed.fetch_or(!echoed.is_empty(), Ordering::AcqRel);
                    rest.gone.extend(echoed);
                }
                rest.gone.append(&mut answer.too_long);
                // Compare by id alone: the sources may have different times.
                rest.gone.sort_unstable_by_key(|(_, id)| *id);
                rest.gone.dedup_by_key(|(_, id)| *id);
            }
            self.sync_context.bytes("events out", answer.bytes);
            rest.cut = answer.room == 0 && answer.sent.len() < ids.len();
        }
        // The response for a topic that we are not in is the same as for missing events.
        wire::write_end(send, &rest).await?;
        self.count("served");
        Ok(())
    }

    /// Sends the events that are stored now.
    async fn send_known(
        &self,
        answer: &mut ResponseWriter<'_>,
        (topic, peer): (&TopicName, EndpointId),
        ids: &[EventId],
        chunk: usize,
    ) -> Result<(), WireError> {
        let _permit = self.requests.acquire().await;
        for ids in ids.chunks(chunk) {
            if answer.room == 0 {
                break;
            }
            let found = match self.read(topic, ids).await {
                Ok(found) => found,
                Err(error) => {
                    tracing::warn!(%error, "cannot read events for a peer");
                    // Cut the response short: an empty one would mean that the events are missing.
                    answer.room = 0;
                    break;
                }
            };
            let now = unix_now();
            for (event, copy) in found {
                let with_field = copy.as_ref().map(|copy| copy.attached_to(&event));
                let json = with_field.as_deref().unwrap_or(event.json());
                let is_only_for_replicas =
                    copy.is_some_and(|copy| copy.is_only_for_replicas(&event));
                if json.len() > answer.longest
                    || is_only_for_replicas && !self.is_replica(topic, &peer)
                    || self.private.way_out(topic).bars_transfer(&event, now).is_some()
                {
                    answer.too_long.push((event.created_at, event.id));
                } else {
                    answer.event(event.id, json).await?;
                }
            }
        }
        answer.flush().await
    }

    fn is_replica(&self, topic: &TopicName, peer: &EndpointId) -> bool {
        let topic_sync = self.sync_context.topic(topic);
        topic_sync.is_some_and(|own| own.replicas.as_ref().is_some_and(|all| all.is_replica(peer)))
    }

    /// Reads the topic's events with these ids, including its expired versions. In a topic of replicas, each comes
    /// with how it is stored here.
    async fn read(
        &self,
        topic: &TopicName,
        ids: &[EventId],
    ) -> Result<Vec<(Arc<Event>, Option<ReplicaCopy>)>, StoreError> {
        let mut found = Vec::new();
        if let Some(services) = self.sync_context.replica_services(topic) {
            let copies = services.reader.copies(topic.clone(), ids.to_vec()).await?;
            found.extend(copies.into_iter().map(|(event, copy)| (event, Some(copy))));
        } else {
            let stored = self.reader.fetch(topic.clone(), ids.to_vec()).await?;
            found.extend(stored.into_iter().map(|event| (event, None)));
            if found.len() < ids.len() {
                let expired = self.reader.expired_versions(topic.clone(), ids.to_vec()).await?;
                found.extend(expired.into_iter().map(|event| (Arc::new(event), None)));
            }
        }

        // A ban removes only stored events.
        let (ingest, now) = (&self.sync_context.start.ingest, unix_now());
        found.retain(|(event, _)| !(event.is_expired_version(now) && ingest.is_banned(event)));
        Ok(found)
    }

    /// Waits a short time for the missing events, and sends those that arrive. `seen` is the sequence number
    /// of the log from before the store was read.
    async fn send_when_stored(
        &self,
        answer: &mut ResponseWriter<'_>,
        (topic, peer): (&TopicName, EndpointId),
        ids: &[EventId],
        mut head: watch::Receiver<Seq>,
        mut seen: Seq,
    ) -> Result<(), WireError> {
        let deadline = Instant::now() + MISSING_EVENTS_TIMEOUT;
        let mut reads_left = MAX_STORE_READS;
        loop {
            let missing: HashSet<_> =
                ids.iter().filter(|id| !answer.sent.contains(*id)).copied().collect();
            if missing.is_empty() || answer.room == 0 {
                return Ok(());
            }
            match timeout_at(deadline, head.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) | Err(_) => return Ok(()),
            }
            // Commits come in quick succession, so do not check after each.
            tokio::time::sleep(POLL_INTERVAL).await;
            let newest = *head.borrow_and_update();
            let is_for_replicas = self.private.is_for_replicas(topic);
            let Some(entries) = self.reader.recent_log_after(seen).filter(|_| !is_for_replicas)
            else {
                // The log in memory does not go back far enough, or lacks what a replica must know: read the store,
                // but only a few times.
                if reads_left == 0 {
                    return Ok(());
                }
                reads_left -= 1;
                seen = newest;
                let missing: Vec<_> = missing.into_iter().collect();
                self.send_known(answer, (topic, peer), &missing, CHUNK).await?;
                continue;
            };
            seen = entries.last().map_or(newest, |entry| entry.seq.max(newest));
            let now = unix_now();
            for entry in entries.iter().filter(|entry| entry.topic.as_ref() == Some(topic)) {
                let event = &entry.event;
                if !missing.contains(&event.id) {
                    continue;
                }
                if entry
                    .reach
                    .audience
                    .barred_from(self.private.way_out(topic), event, now)
                    .is_some()
                {
                    answer.too_long.push((event.created_at, event.id));
                } else {
                    let _permit = self.requests.acquire().await;
                    answer.event(event.id, event.json()).await?;
                    answer.flush().await?;
                }
            }
        }
    }
}

//! Holds each announcement back until one of its events is stored in the topic, so that ids of refused or
//! invented events go no further.

use std::{
    collections::{HashSet, VecDeque},
    future::pending,
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::{EventReader, Seq, StoreError};
use nostr_gateway_protocol::{EventId, TopicName};
use tokio::{sync::watch, time::Instant};

/// Longer than the first attempts of a fetch. Later, a reconciliation brings the events to the neighbors.
const HOLD_TIMEOUT: Duration = Duration::from_secs(10);
const PAGE: usize = 500;

pub struct HeldAnnouncements<V> {
    reader: Arc<dyn EventReader>,
    topic: TopicName,
    head: watch::Receiver<Seq>,
    /// The log has been read up to here.
    cursor: Seq,
    /// Oldest first.
    held: VecDeque<Held<V>>,
}

struct Held<V> {
    ids: Vec<EventId>,
    verdict: V,
    until: Instant,
    /// Whether the events that were stored before it have been looked up.
    is_looked_up: bool,
}

impl<V> HeldAnnouncements<V> {
    pub fn new(reader: Arc<dyn EventReader>, topic: TopicName) -> Self {
        Self { head: reader.head(), reader, topic, cursor: 0, held: VecDeque::new() }
    }

    pub fn add(&mut self, ids: Vec<EventId>, verdict: V, now: Instant) {
        if self.held.is_empty() {
            self.cursor = *self.head.borrow();
        }
        self.held.push_back(Held { ids, verdict, until: now + HOLD_TIMEOUT, is_looked_up: false });
    }

    pub fn next_expiry(&self) -> Option<Instant> {
        self.held.front().map(|oldest| oldest.until)
    }

    pub fn expire(&mut self, now: Instant) {
        self.held.retain(|held| now < held.until);
    }

    /// Waits until announcements have a stored event, and returns their verdicts. Cancel safe.
    pub async fn stored(&mut self) -> Vec<V> {
        loop {
            if self.held.is_empty() {
                return pending().await;
            }
            let stored = self.next_ids().await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot look up announced events");
                self.held.clear();
                HashSet::new()
            });
            if stored.is_empty() {
                continue;
            }
            let is_done = |held: &Held<V>| held.ids.iter().any(|id| stored.contains(id));
            let (done, rest): (VecDeque<_>, _) = self.held.drain(..).partition(is_done);
            self.held = rest;
            if !done.is_empty() {
                return done.into_iter().map(|held| held.verdict).collect();
            }
        }
    }

    /// Some events of the topic: those of a new announcement, or the next ones in the log.
    async fn next_ids(&mut self) -> Result<HashSet<EventId>, StoreError> {
        if let Some(new) = self.held.iter_mut().find(|held| !held.is_looked_up) {
            let stored = self.reader.fetch(self.topic.clone(), new.ids.clone()).await?;
            new.is_looked_up = true;
            return Ok(stored.iter().map(|event| event.id).collect());
        }
        let cursor = self.cursor;
        let Ok(head) = self.head.wait_for(|head| *head > cursor).await.map(|head| *head) else {
            return pending().await;
        };
        let entries = match self.reader.recent_log_after(cursor) {
            Some(entries) => entries,
            None => self.reader.log_after(cursor, PAGE).await?,
        };
        self.cursor = entries.last().map_or(head, |entry| entry.seq);
        let own = entries.iter().filter(|entry| entry.topic.as_ref() == Some(&self.topic));
        Ok(own.map(|entry| entry.event.id).collect())
    }
}

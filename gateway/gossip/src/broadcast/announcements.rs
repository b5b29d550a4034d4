//! Holds each announcement back until one of its events is stored in the topic, so that ids of refused or
//! invented events go no further.

use std::{
    collections::{HashSet, VecDeque},
    future::pending,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use nostr_gateway_pipeline::{EventReader, LogPage, Seq, StoreError};
use nostr_gateway_protocol::{EventId, TopicName};
use tokio::{sync::watch, time::Instant};

/// Longer than the first attempts of a fetch. Later, a reconciliation brings the events to the neighbors.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const PAGE: usize = 500;

pub struct PendingAnnouncements<V> {
    reader: Arc<dyn EventReader>,
    topic: TopicName,
    head: watch::Receiver<Seq>,
    /// The log has been read up to here.
    cursor: Seq,
    /// Oldest first.
    pending: VecDeque<PendingAnnouncement<V>>,
    /// Kept here, because a busy topic cancels [`Self::stored`] more often than a read takes.
    reading: Option<BoxFuture<'static, Result<Read, StoreError>>>,
}

/// Stored ids, and how far the log has been read for them.
type Read = (HashSet<EventId>, Seq);

struct PendingAnnouncement<V> {
    ids: Vec<EventId>,
    validation: V,
    until: Instant,
    /// Whether the events that were stored before it have been looked up.
    is_looked_up: bool,
}

impl<V> PendingAnnouncements<V> {
    pub fn new(reader: Arc<dyn EventReader>, topic: TopicName) -> Self {
        Self {
            head: reader.head(),
            reader,
            topic,
            cursor: 0,
            pending: VecDeque::new(),
            reading: None,
        }
    }

    pub fn add(&mut self, ids: Vec<EventId>, validation: V, now: Instant) {
        if self.pending.is_empty() {
            self.cursor = *self.head.borrow();
        }
        self.pending.push_back(PendingAnnouncement {
            ids,
            validation,
            until: now + FETCH_TIMEOUT,
            is_looked_up: false,
        });
    }

    pub fn next_expiry(&self) -> Option<Instant> {
        self.pending.front().map(|oldest| oldest.until)
    }

    pub fn expire(&mut self, now: Instant) {
        self.pending.retain(|pending| now < pending.until);
    }

    /// Waits until announcements have a stored event, and returns their validations. Cancel safe.
    pub async fn stored(&mut self) -> Vec<V> {
        loop {
            if self.pending.is_empty() {
                return pending().await;
            }
            let reading = match &mut self.reading {
                Some(reading) => reading,
                None => {
                    let next = self.next_read().await;
                    self.reading.insert(next)
                }
            };
            let (stored, cursor) = reading.await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot look up announced events");
                self.pending.clear();
                Read::default()
            });
            (self.reading, self.cursor) = (None, self.cursor.max(cursor));
            if stored.is_empty() {
                continue;
            }
            let is_done =
                |pending: &PendingAnnouncement<V>| pending.ids.iter().any(|id| stored.contains(id));
            let (done, rest): (VecDeque<_>, _) = self.pending.drain(..).partition(is_done);
            self.pending = rest;
            if !done.is_empty() {
                return done.into_iter().map(|pending| pending.validation).collect();
            }
        }
    }

    /// Some events of the topic: those of a new announcement, or the next ones in the log.
    async fn next_read(&mut self) -> BoxFuture<'static, Result<Read, StoreError>> {
        let (reader, topic, cursor) = (self.reader.clone(), self.topic.clone(), self.cursor);
        if let Some(new) = self.pending.iter_mut().find(|pending| !pending.is_looked_up) {
            new.is_looked_up = true;
            let ids = new.ids.clone();
            return async move {
                Ok((reader.fetch(topic, ids).await?.iter().map(|event| event.id).collect(), cursor))
            }
            .boxed();
        }
        let Ok(head) = self.head.wait_for(|head| *head > cursor).await.map(|head| *head) else {
            return pending().boxed();
        };
        async move {
            let LogPage { entries, end } = LogPage::read(&*reader, cursor, head, PAGE).await?;
            let own = entries.iter().filter(|entry| entry.topic.as_ref() == Some(&topic));
            Ok((own.map(|entry| entry.event.id).collect(), end))
        }
        .boxed()
    }
}

//! Looks up events by id, first in memory in the newest part of the event log, then in the database.
//!
//! Under load, peers fetch mostly events that were stored a moment ago, and most other requested ids are not
//! stored at all. So memory answers nearly every request without a reader thread.
//!
//! When a stored event is added to another topic, the database shows it slightly earlier than memory. So the
//! database is queried when memory does not have the event in the topic.

use std::{collections::HashMap, sync::Arc};

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{Presence, Seq, StoreError};
use nostr_gateway_protocol::{Event, EventId, Filter, TopicName};
use rusqlite::params;

use crate::{
    Store,
    events::{discarded, expired_versions},
    memory::bloom::prefix,
    query,
};

/// Ids looked up before the lock is released for the writer.
const LOOKUP_BATCH: usize = 1_000;

impl Store {
    /// See [`nostr_gateway_pipeline::EventReader::fetch`].
    pub(crate) fn fetch_by_id(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<Arc<Event>>, StoreError>> {
        let is_private = self.is_private(&topic);
        let (mut found, mut unclear) = (Vec::new(), Vec::new());
        for ids in ids.chunks(LOOKUP_BATCH) {
            let guard = self.recent_log.read_guard();
            for id in ids {
                match guard.find(id).filter(|cached| cached.is_in(&topic)) {
                    Some(cached) if is_private || cached.is_public() => {
                        found.push((cached.row(), cached.event().clone()));
                    }
                    Some(_) => {}
                    None if self.may_contain(id) => unclear.push(*id),
                    None => {}
                }
            }
        }
        if unclear.is_empty() {
            return Box::pin(async { Ok(in_order(found)) });
        }
        self.query(move |connection| {
            found.extend(query::fetch(connection, &topic, is_private, &unclear)?);
            Ok(in_order(found))
        })
    }

    /// See [`nostr_gateway_pipeline::EventReader::missing`].
    pub(crate) fn missing_of(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>> {
        let (mut missing, mut unclear) = (Vec::new(), Vec::new());
        for ids in ids.chunks(LOOKUP_BATCH) {
            let guard = self.recent_log.read_guard();
            for id in ids {
                if guard.find(id).is_some_and(|cached| cached.is_in(&topic)) {
                    continue;
                }
                if self.may_contain(id) { &mut unclear } else { &mut missing }.push(*id);
            }
        }
        if unclear.is_empty() {
            return Box::pin(async { Ok(missing) });
        }
        self.query(move |connection| {
            missing.extend(query::missing(connection, &topic, unclear)?);
            Ok(missing)
        })
    }

    /// See [`nostr_gateway_pipeline::EventReader::operator_deleted_ids`].
    pub(crate) fn find_removed(
        &self,
        mut ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>> {
        ids.retain(|id| self.may_contain(id));
        if ids.is_empty() {
            return Box::pin(async { Ok(ids) });
        }
        self.query(move |connection| {
            let mut removed = Vec::new();
            for id in ids {
                if discarded::is_removed(connection, &id)? {
                    removed.push(id);
                }
            }
            Ok(removed)
        })
    }

    /// See [`nostr_gateway_pipeline::EventReader::origins`].
    pub(crate) fn origins_of(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<HashMap<EventId, Arc<str>>, StoreError>> {
        self.query(move |connection| {
            let mut origin = connection.prepare_cached(
                "SELECT name FROM events JOIN origins USING (origin) \
                 WHERE substr(id, 1, 8) = ?1 AND id = ?2",
            )?;
            let mut origins = HashMap::new();
            for id in ids {
                let mut found = origin.query(params![&id.0[..8], &id.0])?;
                if let Some(row) = found.next()? {
                    origins.insert(id, row.get::<_, Box<str>>(0)?.into());
                }
            }
            Ok(origins)
        })
    }

    /// See [`nostr_gateway_pipeline::EventReader::discarded_ids`]. Only the database has this information.
    pub(crate) fn find_discarded(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<(u64, EventId)>, StoreError>> {
        let is_private = self.is_private(&topic);
        self.query(move |connection| match query::topic_number(connection, &topic)? {
            Some(topic) => Ok(discarded::find(connection, topic, is_private, &ids)?),
            None => Ok(Vec::new()),
        })
    }

    /// See [`nostr_gateway_pipeline::EventReader::expired_versions`].
    pub(crate) fn find_expired_versions(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<Event>, StoreError>> {
        let is_private = self.is_private(&topic);
        self.query(move |connection| {
            let Some(number) = query::topic_number(connection, &topic)? else {
                return Ok(Vec::new());
            };
            let of_topic = discarded::find(connection, number, is_private, &ids)?;
            let ids = of_topic.into_iter().map(|(_, id)| id);
            Ok(expired_versions::proofs(connection, &topic, is_private, ids)?)
        })
    }

    /// The expired versions that are kept for members and match, each with whether it is private. No query finds them.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn kept_expired_versions(
        &self,
        filter: Filter,
        topic: Option<TopicName>,
    ) -> Result<Vec<(Event, bool)>, StoreError> {
        self.query(move |connection| {
            let snapshot = connection.unchecked_transaction()?;
            Ok(expired_versions::matching_proofs(&snapshot, &filter, topic.as_ref())?)
        })
        .await
    }

    /// The result of [`super::presence::presence`] for an event, if it is in memory.
    pub(crate) fn recent_presence(
        &self,
        id: &EventId,
        topics: &[TopicName],
    ) -> Option<(Presence, Seq)> {
        let guard = self.recent_log.read_guard();
        let cached = guard.find(id)?;
        let is_known = topics.iter().all(|topic| cached.is_in(topic));
        let presence = if is_known { Presence::Known } else { Presence::KnownElsewhere };
        Some((presence, cached.row()))
    }

    /// Returns false only if neither the event nor a tombstone of it is stored.
    fn may_contain(&self, id: &EventId) -> bool {
        self.memory.ids.may_contain(prefix(&id.0))
    }
}

/// Sorts by `created_at`, then by the order in which the events were stored.
fn in_order(mut found: Vec<(Seq, Arc<Event>)>) -> Vec<Arc<Event>> {
    found.sort_unstable_by_key(|(row, event)| (event.created_at.cast_signed(), *row));
    found.into_iter().map(|(_, event)| event).collect()
}

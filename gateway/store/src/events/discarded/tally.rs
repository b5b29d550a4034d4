//! Counts discarded events by their causes, for the operator.

use std::{
    collections::{BTreeMap, HashMap},
    time::Instant,
};

use nostr_gateway_pipeline::{DiscardReason, StoreError};
use nostr_gateway_protocol::{EventId, TopicName};
use parking_lot::Mutex;
use rusqlite::{OptionalExtension, params};

use super::{ALL_TOPICS, reason_of};
use crate::Store;

/// A count is reused for this many times as long as it took, because the page polls it.
const CACHE_FACTOR: u32 = 50;

/// Numbers of events by reason and plugin.
pub type Tally = BTreeMap<(DiscardReason, Option<String>), usize>;

/// The last count of each topic, and until when it is used.
pub(crate) type TallyCache = Mutex<HashMap<TopicName, (Tally, Instant)>>;

impl Store {
    /// Counts the events that were discarded from a topic.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn tally_discarded(&self, topic: &TopicName) -> Result<Tally, StoreError> {
        self.tallies.lock().retain(|_, (_, until)| Instant::now() < *until);
        if let Some((tally, _)) = self.tallies.lock().get(topic) {
            return Ok(tally.clone());
        }
        let name = topic.clone();
        let counting = self.query(move |connection| {
            let started_at = Instant::now();
            let mut tally = Tally::new();
            let mut select = connection.prepare_cached(
                "SELECT cause, plugin FROM gone WHERE topic = (SELECT topic FROM topics WHERE name = ?1)",
            )?;
            for key in select.query_map([name.as_str()], key_of)? {
                *tally.entry(key?).or_default() += 1;
            }
            Ok((tally, started_at + started_at.elapsed() * CACHE_FACTOR))
        });
        let (tally, until) = counting.await?;
        self.tallies.lock().insert(topic.clone(), (tally.clone(), until));
        Ok(tally)
    }

    /// Counts the given events that were discarded from the topic, and returns those that were not discarded.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn explain_missing(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> Result<(Tally, Vec<EventId>), StoreError> {
        // The reconciliation just before may have discarded some, or stored them after all.
        self.refusals.flush(&self.writes).await;
        self.tallies.lock().remove(&topic);
        let ids = self.missing_of(topic.clone(), ids).await?;
        let counting = self.query_on(&self.readers.long, None, move |connection, _| {
            let mut select = connection.prepare(
                "SELECT cause, plugin FROM gone INDEXED BY gone_by_id \
                 WHERE substr(id, 1, 8) = ?1 AND id = ?2 \
                 AND topic IN (?3, (SELECT topic FROM topics WHERE name = ?4)) ORDER BY topic",
            )?;
            let mut tally = Tally::new();
            let mut others = Vec::new();
            for id in ids {
                let values = params![&id.0[..8], id.0, ALL_TOPICS, topic.as_str()];
                match select.query_row(values, key_of).optional()? {
                    Some(key) => *tally.entry(key).or_default() += 1,
                    None => others.push(id),
                }
            }
            Ok((tally, others))
        });
        counting.await
    }
}

fn key_of(row: &rusqlite::Row<'_>) -> rusqlite::Result<(DiscardReason, Option<String>)> {
    Ok((reason_of(row.get(0)?), row.get(1)?))
}

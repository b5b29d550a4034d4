//! The store's part in serving one relay from several gateways; see [`nostr_gateway_pipeline::replicas`].
//!
//! A topic of replicas has a row `replicas/ID` in the table `state`. Its value is the row of `events` up to which the
//! earlier events were added to it. The writer adds later ones as it stores them.

pub(crate) mod copies;
pub(crate) mod decisions;
pub(crate) mod history;
mod obedience;
mod placements;
pub(crate) mod private_events;
pub(crate) mod removed_requests;
pub(crate) mod removed_versions;

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    Audience, PeerId, Placement, Span, StoreError, TopicIds,
    replicas::{Copies, DecisionPage, PlacementItem, ReplicaReader},
};
use nostr_gateway_protocol::{EventId, TopicName};
use rusqlite::Connection;
use tokio::sync::watch;

use crate::{Store, events::audience};

/// An SQL condition: the row of `topics` is a topic of replicas.
pub(crate) const IS_REPLICA_TOPIC: &str =
    "EXISTS (SELECT 1 FROM state WHERE state.name = 'replicas/' || topics.topic)";

/// The ids and names of the topics of replicas.
pub(crate) fn topics(connection: &Connection) -> rusqlite::Result<Vec<(i64, TopicName)>> {
    let mut select = connection.prepare_cached(
        "SELECT topic, topics.name FROM state CROSS JOIN topics \
         ON topic = CAST(substr(state.name, length('replicas/') + 1) AS INTEGER) \
         WHERE state.name GLOB 'replicas/*'",
    )?;

    let mut topics = Vec::new();
    for row in select.query_map([], |row| <(i64, String)>::try_from(row))? {
        let (id, name) = row?;
        topics.extend(TopicName::new(&name).ok().map(|name| (id, name)));
    }
    Ok(topics)
}

/// Whether this gateway is a replica.
pub(crate) fn any(connection: &Connection) -> rusqlite::Result<bool> {
    connection.prepare_cached("SELECT 1 FROM state WHERE name GLOB 'replicas/*'")?.exists([])
}

pub(crate) fn has(connection: &Connection, topic: &TopicName) -> rusqlite::Result<bool> {
    Ok(topics(connection)?.iter().any(|(_, name)| name == topic))
}

pub(crate) fn is_replica_topic(connection: &Connection, topic: i64) -> rusqlite::Result<bool> {
    let sql = "SELECT 1 FROM state WHERE name = 'replicas/' || ?1";
    connection.prepare_cached(sql)?.exists([topic])
}

/// Whether the event in this row belongs to other private topics, or to none.
fn is_private(connection: &Connection, row: i64) -> rusqlite::Result<bool> {
    let Placement { audience, topics: own, .. } = audience::placement_of(connection, row)?;
    if !matches!(audience, Audience::Private | Audience::Isolated) {
        return Ok(false);
    }
    Ok(topics(connection)?.iter().all(|(_, name)| !own.contains(name)))
}

impl Store {
    /// Whether the gateway was a replica when it last ran.
    pub fn is_replica(&self) -> bool {
        !self.memory.replica_topics.read().is_empty()
    }
}

impl ReplicaReader for Store {
    fn copies(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Copies, StoreError>> {
        let private = self.private.clone();
        self.query(move |connection| Ok(copies::read(connection, &topic, &ids, &private)?))
    }

    fn placement_items(
        &self,
        topic: TopicName,
        span: Span,
        max: usize,
    ) -> BoxFuture<'_, Result<TopicIds, StoreError>> {
        let private = self.private.clone();
        self.query_on(&self.readers.long, None, move |connection, _| {
            Ok(placements::in_span(connection, &topic, span, max, &private)?)
        })
    }

    fn placement_items_of(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<PlacementItem>, StoreError>> {
        let private = self.private.clone();
        self.query(move |connection| Ok(placements::of_events(connection, &ids, &private)?))
    }

    fn placed_otherwise(
        &self,
        topic: TopicName,
        items: Vec<PlacementItem>,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>> {
        let private = self.private.clone();
        self.query_on(&self.readers.long, None, move |connection, _| {
            Ok(placements::differing(connection, &topic, &items, &private)?)
        })
    }

    fn decision_changes(&self) -> watch::Receiver<()> {
        self.memory.decision_changes.subscribe()
    }

    fn decisions_after(&self, number: u64) -> BoxFuture<'_, Result<DecisionPage, StoreError>> {
        self.query(move |connection| Ok(decisions::after(connection, number)?))
    }

    fn decision_cursor(&self, peer: PeerId) -> BoxFuture<'_, Result<u64, StoreError>> {
        self.query(move |connection| Ok(decisions::cursor(connection, peer)?))
    }
}

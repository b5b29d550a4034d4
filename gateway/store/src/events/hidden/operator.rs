//! Hides, shows and lists events for the operator's commands.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{
    Audience, Placement, Seq, StoreError, event::hiding::Hide, replicas::DecisionList,
};
use nostr_gateway_protocol::{Event, EventId, TopicName};
use rusqlite::{Connection, params};

use crate::{
    Store,
    events::{audience, event_rows},
    memory::topic_versions::ChangeTracker,
    replicas::decisions,
};

/// Selects by topic and plugin, each of which may be null. What is hidden everywhere is also hidden in its topics.
const MATCHING: &str = "FROM hidden WHERE (?2 IS NULL OR plugin = ?2) \
     AND (?1 IS NULL OR place = ?1 OR place = '' AND EXISTS (SELECT 1 FROM memberships \
     WHERE topic = (SELECT topic FROM topics WHERE name = ?1) AND memberships.event = hidden.event \
     AND created_at = (SELECT created_at FROM events WHERE row = hidden.event)))";

pub struct HiddenEvent {
    pub event: Event,
    pub audience: Audience,
    /// With their Unix times.
    pub decisions: Vec<(Hide, u64)>,
}

pub struct HiddenPage {
    /// The one that was stored last comes first.
    pub events: Vec<HiddenEvent>,
    /// The number of matching events on all pages.
    pub total: u64,
    /// Where the next page begins.
    pub next: Option<Seq>,
}

/// Returns whether the decision is new.
pub(crate) fn hide(connection: &Connection, id: EventId, hide: &Hide) -> rusqlite::Result<bool> {
    let mut author = None;
    if let Some(row) = event_rows::row_of(connection, &id)? {
        super::add(connection, row, hide)?;
        author = Some(event_rows::read_event(connection, row)?.pubkey);
    }
    super::by_id::save(connection, id, author, hide)
}

/// Returns how many decisions it has ended.
pub(crate) fn unhide(
    connection: &Connection,
    changed: &ChangeTracker,
    id: EventId,
) -> rusqlite::Result<u64> {
    let mut ended = connection.execute("DELETE FROM hidden_ids WHERE id = ?1", [id.0])? as u64;
    if let Some(row) = event_rows::row_of(connection, &id)? {
        connection.execute(
            "INSERT OR IGNORE INTO unhidden \
             SELECT event FROM hidden WHERE event = ?1 AND plugin <> ''",
            [row],
        )?;
        ended += super::end(connection, changed, "event = ?1", [row])?;
    }
    Ok(ended)
}

impl Store {
    /// Reads a stored event, whatever its audience.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn placed_event(
        &self,
        id: EventId,
    ) -> Result<Option<(Event, Placement)>, StoreError> {
        self.query(move |connection| {
            let snapshot = connection.unchecked_transaction()?;
            let Some(row) = event_rows::row_of(&snapshot, &id)? else { return Ok(None) };
            Ok(Some((
                event_rows::read_event(&snapshot, row)?,
                audience::placement_of(&snapshot, row)?,
            )))
        })
        .await
    }

    /// Hides an event and its reposts for the operator. Returns whether that is new. It need not be stored. Blocks.
    ///
    /// # Errors
    /// When the database cannot be written.
    pub fn hide_event(&self, id: EventId, decision: Hide) -> Result<bool, StoreError> {
        *self.memory.has_hidden_ids.lock() = Some(true);
        let added = self.write_hidden(move |connection, changed| {
            let item = decisions::hidden_item(&id, decision.topic.as_ref());
            decisions::record(
                connection,
                changed,
                DecisionList::Hidden,
                &item,
                Some(&decision.reason),
            )?;
            Ok(hide(connection, id, &decision)?.into())
        })?;

        self.update_reposts(id)?;
        Ok(added > 0)
    }

    /// Shows an event everywhere. If a plugin has hidden it, no plugin can do so again. Returns whether it
    /// was hidden. It need not be stored. Blocks.
    ///
    /// # Errors
    /// When the database cannot be written.
    pub fn unhide_event(&self, id: EventId) -> Result<bool, StoreError> {
        let removed = self.write_hidden(move |connection, changed| {
            let hides = decisions::hides_of(connection, &id)?.into_iter().map(|(item, _)| item);
            for item in BTreeSet::from_iter(hides.chain([decisions::hidden_item(&id, None)])) {
                decisions::record(connection, changed, DecisionList::Hidden, &item, None)?;
            }
            unhide(connection, changed, id)
        })?;

        self.update_reposts(id)?;
        Ok(removed > 0)
    }

    /// Lists up to `max` hidden events that were stored before a sequence number.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn hidden_events(
        &self,
        topic: Option<TopicName>,
        plugin: Option<String>,
        before: Option<Seq>,
        max: u32,
    ) -> Result<HiddenPage, StoreError> {
        self.query_on(&self.readers.long, None, move |connection, _| {
            let snapshot = connection.unchecked_transaction()?;
            let topic = topic.as_ref().map(TopicName::as_str);
            let count = format!("SELECT count(DISTINCT event) {MATCHING}");
            let total: i64 =
                snapshot.query_row(&count, params![topic, plugin], |row| row.get(0))?;
            let before = before.and_then(|seq| i64::try_from(seq).ok()).unwrap_or(i64::MAX);
            let mut select = snapshot.prepare(&format!(
                "SELECT DISTINCT event {MATCHING} AND event < ?3 ORDER BY event DESC LIMIT ?4 + 1"
            ))?;
            let mut rows: Vec<i64> = select
                .query_map(params![topic, plugin, before, max], |row| row.get(0))?
                .collect::<Result<_, _>>()?;
            let has_more = rows.len() > max as usize;
            rows.truncate(max as usize);
            let next = rows.last().filter(|_| has_more).map(|row| row.cast_unsigned());
            let mut events = Vec::with_capacity(rows.len());
            for row in rows {
                let event = event_rows::read_event(&snapshot, row)?;
                let audience = audience::of_row(&snapshot, row)?;
                events.push(HiddenEvent {
                    event,
                    audience,
                    decisions: super::decisions(&snapshot, row)?,
                });
            }
            Ok(HiddenPage { events, total: total.cast_unsigned(), next })
        })
        .await
    }
}

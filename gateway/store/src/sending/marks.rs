//! Carries what is hidden or kept back through an export and its import.

use std::collections::{BTreeSet, HashMap};

use nostr_gateway_pipeline::{Audience, StoreError, replicas::DecisionList};
use nostr_gateway_protocol::{Event, EventId, TopicName};
use rusqlite::{Connection, Row};
use serde::{Deserialize, Serialize};

use super::kept_back;
use crate::{
    Store,
    events::{audience, event_rows, hidden},
    memory::topic_versions::ChangeTracker,
    replicas::decisions,
};

/// The reason with which an import hides an event.
pub(super) const IMPORTED: &str = "hidden where it was exported";

/// One decision against an event, as an exported line has it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptBackMark {
    /// `None` for everywhere.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<TopicName>,
    /// Empty for the operator.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub plugin: String,
    /// The operator hides it from clients, too. What plugins hide is for the plugins of each gateway to say.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
}

fn mark(row: &Row<'_>) -> rusqlite::Result<KeptBackMark> {
    let topic = TopicName::new(row.get_ref(0)?.as_str()?).ok();
    Ok(KeptBackMark { topic, plugin: row.get(1)?, hidden: row.get(2)? })
}

fn marks_of(
    connection: &Connection,
    id: &EventId,
    items: &[[u8; 32]],
) -> rusqlite::Result<BTreeSet<KeptBackMark>> {
    let mut hides = connection
        .prepare_cached("SELECT place, plugin, plugin = '' FROM hidden WHERE event = ?1")?;
    let mut marks: BTreeSet<_> =
        hides.query_map([event_rows::row_of(connection, id)?], mark)?.collect::<Result<_, _>>()?;

    let mut kept = connection.prepare_cached(
        "SELECT place, plugin, hides FROM kept_back WHERE item = ?1 AND cause NOT NULL",
    )?;
    for item in items {
        for found in kept.query_map([item], mark)? {
            marks.insert(found?);
        }
    }
    Ok(marks)
}

/// Hides an event that an import has just stored, if its marks say so. Returns whether they do.
pub(crate) fn hide_imported(
    connection: &Connection,
    changed: &ChangeTracker,
    row: i64,
    id: &EventId,
) -> rusqlite::Result<bool> {
    let mut select =
        connection.prepare_cached("SELECT place FROM kept_back WHERE item = ?1 AND hides")?;
    let places: Vec<String> =
        select.query_map([id.0], |row| row.get(0))?.collect::<Result<_, _>>()?;
    if places.is_empty() {
        return Ok(false);
    }

    for place in places {
        let item = decisions::hidden_item(id, TopicName::new(&place).ok().as_ref());
        decisions::record(connection, changed, DecisionList::Hidden, &item, Some(IMPORTED))?;
    }
    let sql = "INSERT OR IGNORE INTO hidden SELECT ?1, place, '', ?3, NULL, unixepoch() \
               FROM kept_back WHERE item = ?2 AND hides";
    connection.execute(sql, (row, id.0, IMPORTED)).map(|_| true)
}

/// Tells replicas that an import's marks no longer hide an event in this place.
pub(super) fn share_release(
    connection: &Connection,
    changed: &ChangeTracker,
    id: &EventId,
    place: &str,
) -> rusqlite::Result<()> {
    let item = decisions::hidden_item(id, TopicName::new(place).ok().as_ref());
    let hides = decisions::hides_of(connection, id)?;
    if hides.iter().any(|(saved, reason)| *saved == item && reason == IMPORTED) {
        decisions::record(connection, changed, DecisionList::Hidden, &item, None)?;
    }
    Ok(())
}

impl Store {
    /// The marks of those of these events that are hidden or kept back.
    pub async fn kept_back_marks(
        &self,
        events: &[&Event],
    ) -> Result<HashMap<EventId, BTreeSet<KeptBackMark>>, StoreError> {
        let events = Vec::from_iter(events.iter().map(|event| (event.id, kept_back::items(event))));
        self.query(move |connection| {
            let snapshot = connection.unchecked_transaction()?;
            let mut all = HashMap::new();
            if hidden::any(&snapshot)? || kept_back::may_be_any(&snapshot)? {
                for (id, items) in &events {
                    all.insert(*id, marks_of(&snapshot, id, items)?);
                }
            }
            Ok(all)
        })
        .await
    }

    /// Keeps events back that are about to be imported. Returns their number. For one that is public here already,
    /// the decisions of this gateway hold.
    pub async fn keep_back_imported(
        &self,
        events: Vec<(EventId, Vec<KeptBackMark>)>,
    ) -> Result<u64, StoreError> {
        self.change(move |connection| {
            let mut insert = connection.prepare_cached(
                "INSERT INTO kept_back (item, place, plugin, cause, hides) VALUES (?1, ?2, ?3, 'import', ?4) \
                 ON CONFLICT DO UPDATE SET cause = 'import', hides = hides OR ?4",
            )?;
            let mut kept = 0;
            for (id, marks) in &events {
                if let Some(row) = event_rows::row_of(connection, id)?
                    && audience::of_row(connection, row)? == Audience::Public
                {
                    continue;
                }
                for KeptBackMark { topic, plugin, hidden } in marks {
                    insert.execute((id.0, topic.as_ref().map_or("", TopicName::as_str), plugin, hidden))?;
                }
                kept += 1;
            }
            Ok(kept)
        })
        .await
    }
}

//! Finds the stored reposts of an event, and applies the operator's decisions about that event to them.

use std::sync::Arc;

use nostr_gateway_pipeline::{StoreError, event::hiding::Hide, rights::moderation::RuleList};
use nostr_gateway_protocol::{
    Event, EventId,
    embedded::{REPOST_KINDS, copies, originals},
};
use rusqlite::{Connection, OptionalExtension};

use super::by_id::{REPOST, restore};
use crate::{Store, events::event_rows, read::reader_pool::TimeSlice, write::tombstones};

/// No index has the events inside reposts, so this reads all reposts.
const WITH_ID: &str = "SELECT json FROM events INDEXED BY events_by_kind WHERE kind IN (?2, ?3, ?4) AND instr(json, ?1) \
    UNION ALL SELECT json FROM review_queue WHERE instr(json, ?1)";

pub(crate) struct Repost {
    pub id: EventId,
    /// The operator has exempted it from bans.
    pub is_allowed: bool,
}

impl Store {
    /// Whether this is a repost of an event that is hidden here, or has one inside that its author has deleted.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn reposts_withdrawn_event(&self, repost: Arc<Event>) -> Result<bool, StoreError> {
        let memory = self.memory.clone();
        self.query(move |connection| {
            for id in originals(&repost) {
                if is_hidden(connection, &id)? {
                    return Ok(true);
                }
            }
            for copy in copies(&repost) {
                if tombstones::find(connection, &copy, &memory.ids, &memory.vanished)?.is_some() {
                    return Ok(true);
                }
            }
            Ok(false)
        })
        .await
    }

    /// The stored and held reposts that show an event, also inside another repost. Blocks, but not the writer.
    pub(crate) fn reposts_of(&self, id: EventId) -> Result<Vec<Repost>, StoreError> {
        let (reply, result) = crossbeam_channel::bounded(1);
        let job =
            move |connection: &Connection, _: TimeSlice| drop(reply.send(find(connection, id)));
        self.readers.long.run(self.readers.own(), Box::new(job))?;
        Ok(result.recv().map_err(|_| StoreError::Closed)??)
    }

    /// The reposts that the ban of an event removes with it. Blocks.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub fn reposts_to_ban(&self, id: EventId) -> Result<Vec<EventId>, StoreError> {
        let reposts = self.reposts_of(id)?.into_iter();
        Ok(reposts.filter(|repost| !repost.is_allowed).map(|repost| repost.id).collect())
    }

    /// Applies the saved decisions about an event to its stored reposts. Blocks.
    pub(crate) fn update_reposts(&self, id: EventId) -> Result<(), StoreError> {
        let reposts = self.reposts_of(id)?;
        let memory = self.memory.clone();
        let updated = self.write_hidden(move |connection, changed| {
            for repost in &reposts {
                let Some(row) = event_rows::row_of(connection, &repost.id)? else { continue };

                // Removes what followed from the earlier decisions, and then applies the present ones.
                for (hide, _) in super::decisions(connection, row)? {
                    let is_from_operator = hide.plugin.is_none() && hide.reason == REPOST;
                    if is_from_operator || is_overruled(connection, row, &hide)? {
                        super::end_one(connection, changed, row, &hide)?;
                    }
                }
                restore(connection, &memory, row, &event_rows::read_event(connection, row)?)?;
            }
            Ok(0)
        });
        updated.map(drop)
    }
}

/// The operator can also hide an event that is not stored.
fn is_hidden(connection: &Connection, id: &EventId) -> rusqlite::Result<bool> {
    let sql =
        "SELECT 1 FROM hidden WHERE event = ?1 UNION ALL SELECT 1 FROM hidden_ids WHERE id = ?2";
    connection.prepare_cached(sql)?.exists((event_rows::row_of(connection, id)?, id.0))
}

fn find(connection: &Connection, id: EventId) -> rusqlite::Result<Vec<Repost>> {
    let mut allowed =
        connection.prepare("SELECT 1 FROM moderation WHERE list = ?1 AND item = ?2")?;
    let mut select = connection.prepare(WITH_ID)?;
    let [note, generic, approval] = REPOST_KINDS;
    let mut rows = select.query((id.to_string(), note, generic, approval))?;

    let mut reposts = Vec::new();
    while let Some(row) = rows.next()? {
        let event = event_rows::parse(row.get_ref(0)?.as_str()?)?;
        if originals(&event).contains(&id) {
            let is_allowed =
                allowed.exists((RuleList::AllowedEvents.name(), event.id.to_string()))?;
            reposts.push(Repost { id: event.id, is_allowed });
        }
    }
    Ok(reposts)
}

/// Whether a plugin hides a repost only for its original, which the operator has shown against plugins.
pub(super) fn is_overruled(
    connection: &Connection,
    row: i64,
    hide: &Hide,
) -> rusqlite::Result<bool> {
    if hide.plugin.is_none() || !hide.is_for_original() {
        return Ok(false);
    }

    // A plugin's decision can come after the event was removed.
    let Some(repost) = event_rows::read_event(connection, row).optional()? else {
        return Ok(false);
    };

    // Of several events inside each other, none may be hidden for itself.
    let mut unhidden = connection.prepare_cached("SELECT 1 FROM unhidden WHERE event = ?1")?;
    let mut is_shown = false;
    for id in originals(&repost) {
        let Some(original) = event_rows::row_of(connection, &id)? else { continue };
        if super::decisions(connection, original)?.iter().any(|(hide, _)| !hide.is_for_original()) {
            return Ok(false);
        }
        is_shown |= unhidden.exists([original])?;
    }
    Ok(is_shown)
}

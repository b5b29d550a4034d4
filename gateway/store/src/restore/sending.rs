//! Reads from the previous data what was kept from relays, and what was still to be sent.

use std::{collections::BTreeSet, sync::Arc};

use nostr_gateway_pipeline::{
    DiscardReason, Placement, Seq, StoreError,
    sending::{LiveProgress, SendingStream},
};
use nostr_gateway_protocol::{
    Event, EventId, PublicKey,
    kinds::{self, DELETION, VANISH},
};
use rusqlite::{Connection, Row};

use super::Aside;
use crate::{
    Store,
    events::{audience, discarded, event_rows},
    sending::{
        kept_back::LEFT_OUT,
        owed::{OwedEvents, OwedTo},
        remembered, removed_unsent, streams,
    },
};

/// A stored event that has yet to leave.
pub struct UnsentEvent {
    /// The position of its last log entry.
    pub seq: Seq,
    pub event: Event,
    pub placement: Placement,
}

/// What streams have made of the events that are newer than the backup.
#[derive(Default)]
pub struct NewerEvents {
    /// They are still owed to the relay with this URL.
    owed: Vec<(EventId, Arc<str>)>,
    /// A stream has left them out for their time, but an import would count as their writing. With their `place`.
    left_out: Vec<(EventId, String)>,
}

/// The decisions against events and authors, as the columns `item`, `place` and `plugin` of `kept_back`.
type Decisions = BTreeSet<(Vec<u8>, String, String)>;

/// What the previous data kept from relays.
pub struct Withholdings {
    decisions: Decisions,
    /// From earlier restores, whose previous data can still be imported.
    left_out: Vec<(EventId, String)>,
}

fn left_out(connection: &Connection) -> rusqlite::Result<Vec<(EventId, String)>> {
    if !connection.table_exists(None, "kept_back")? {
        return Ok(Vec::new());
    }

    let sql = "SELECT item, place FROM kept_back WHERE cause ISNULL AND instr(place, ?1) = 1";
    let read = |row: &Row<'_>| Ok((EventId(row.get(0)?), row.get(1)?));
    connection.prepare(sql)?.query_map([LEFT_OUT], read)?.collect()
}

fn decisions(connection: &Connection) -> rusqlite::Result<Decisions> {
    let [deleted, rejected, held] =
        [DiscardReason::Removed, DiscardReason::Rejected, DiscardReason::Held]
            .map(discarded::number);
    let mut sql = format!(
        "SELECT unhex(item), '', '' FROM moderation WHERE list IN ('banned_pubkeys', 'banned_events') \
         UNION ALL SELECT id, place, '' FROM hidden_ids \
         UNION ALL SELECT id, place, plugin FROM hidden CROSS JOIN events ON row = event \
         UNION ALL SELECT id, '', coalesce(plugin, '') FROM gone \
         WHERE cause & 15 IN ({deleted}, {rejected}, {held}) AND id NOT IN (SELECT id FROM review_queue)"
    );
    if connection.table_exists(None, "kept_back")? {
        sql += &format!(
            " UNION ALL SELECT item, iif(cause ISNULL, '', place), plugin FROM kept_back \
             WHERE cause NOT NULL OR place NOT GLOB '{LEFT_OUT}*' \
             UNION ALL SELECT id, '', '' FROM upstream_dropped WHERE cause = 'withheld'"
        );
    }
    connection.prepare(&sql)?.query_map([], |row| row.try_into())?.collect()
}

impl Aside {
    pub fn withholdings(&self) -> Result<Withholdings, StoreError> {
        Ok(Withholdings { decisions: decisions(&self.0)?, left_out: left_out(&self.0)? })
    }

    /// Empty for an earlier format.
    pub fn sending_streams(&self) -> Result<Vec<SendingStream>, StoreError> {
        if self.0.table_exists(None, "upstream_records")? {
            Ok(streams::load(&self.0)?)
        } else {
            Ok(Vec::new())
        }
    }

    /// The events that wait to be shared or delivered, those whose delivery has failed, and the owed ones that clients
    /// have published here. Oldest first.
    ///
    /// The current lists of the `owners` count as such. An older one would say where the outbox sends, or look as if
    /// the list had been wiped.
    pub fn unsent_events(
        &self,
        owners: &BTreeSet<PublicKey>,
    ) -> Result<Vec<UnsentEvent>, StoreError> {
        let queued = "SELECT id FROM held_events UNION SELECT id FROM deliveries \
                      WHERE state IN ('pending', 'failed') AND channel <> 'stream'";
        let mut rows = BTreeSet::from_iter(
            self.select(queued, |row| event_rows::row_of(&self.0, &EventId(row.get(0)?)))?,
        );

        // This reads all events, and damage is a common reason for a restore.
        if let Err(error) = self.add_owed_rows(&mut rows).and(self.add_list_rows(owners, &mut rows))
        {
            tracing::warn!("cannot find all unsent events of the previous data: {error}");
        }

        let mut last_entry = self.0.prepare(
            "SELECT coalesce(max(seq), ?1) FROM joins WHERE event = ?1 AND seq > ?1 AND topic > 0",
        )?;
        let mut events = Vec::new();
        for row in rows {
            events.push(UnsentEvent {
                seq: last_entry.query_row([row], |row| row.get(0).map(i64::cast_unsigned))?,
                event: event_rows::read_event(&self.0, row)?,
                placement: audience::placement_of(&self.0, row)?,
            });
        }
        events.sort_by_key(|unsent| unsent.seq);
        Ok(events)
    }

    fn add_list_rows(
        &self,
        owners: &BTreeSet<PublicKey>,
        rows: &mut BTreeSet<i64>,
    ) -> Result<(), StoreError> {
        let mut select = self.0.prepare(
            "SELECT row, kind FROM events JOIN authors USING (author) WHERE pubkey = ?1 AND identifier NOT NULL",
        )?;
        for owner in owners {
            for found in select.query_map([owner.0], |row| row.try_into())? {
                let (row, kind): (i64, u16) = found?;
                if kinds::is_list_or_profile(kind) {
                    rows.insert(row);
                }
            }
        }
        Ok(())
    }

    /// Examines the events after the end of the backup's log.
    pub fn newer_events(&self, backup_head: Seq) -> NewerEvents {
        // Damage is a common reason for a restore, so what was found until then counts.
        let mut newer = NewerEvents::default();
        if let Err(error) = self.add_newer_events(backup_head, &mut newer) {
            tracing::warn!("cannot examine all newer events of the previous data: {error}");
        }
        newer
    }

    fn add_newer_events(
        &self,
        backup_head: Seq,
        newer: &mut NewerEvents,
    ) -> Result<(), StoreError> {
        let owed = OwedEvents::load(&self.0, &LiveProgress::default())?;
        if !owed.has_streams() {
            return Ok(());
        }

        let mut select = self.0.prepare("SELECT row, id FROM events WHERE row > ?1")?;
        for found in select.query_map([backup_head.cast_signed()], |row| row.try_into())? {
            let (row, id): (i64, [u8; 32]) = found?;
            let mut place = LEFT_OUT.to_owned();
            for to in owed.of_row(&self.0, row)? {
                if let OwedTo::Stream(url) = to {
                    place += &format!(" {url}");
                    newer.owed.push((EventId(id), url));
                }
            }
            if owed.is_from_other_time(&self.0, row)? {
                newer.left_out.push((EventId(id), place));
            }
        }
        Ok(())
    }

    fn add_owed_rows(&self, rows: &mut BTreeSet<i64>) -> Result<(), StoreError> {
        // An earlier format has only the cursors of streams, so all that one has not passed may be owed.
        let passed: i64 = if self.0.table_exists(None, "upstream_records")? {
            i64::MAX
        } else {
            self.0.query_row(
                "SELECT coalesce(min(seq), ?1) FROM upstream_up",
                [i64::MAX],
                |row| row.get(0),
            )?
        };

        let owed = OwedEvents::load(&self.0, &LiveProgress::default())?;
        let sql = "SELECT row FROM events WHERE origin = (SELECT origin FROM origins WHERE name = 'client') \
                   ORDER BY row DESC";
        for row in self.0.prepare(sql)?.query_map([], |row| row.get(0))? {
            let row = row?;
            if row > passed || !owed.of_row(&self.0, row)?.is_empty() {
                rows.insert(row);
            }
        }
        Ok(())
    }
}

impl Store {
    /// For those of these events that the restored data lacks: reports the owed ones, and remembers the others.
    pub async fn record_newer_events(&self, newer: NewerEvents) -> Result<(), StoreError> {
        let saved = self.change(move |connection| {
            remembered::add_left_out(connection, &newer.left_out)?;
            removed_unsent::add_after_restore(connection, &newer.owed)
        });
        saved.await.map(drop)
    }

    /// Makes what the outbox has not sent wait for the operator, because later bans and deletions are not known. A
    /// request to delete must reach what was sent, whatever has happened since.
    pub async fn doubt_outbox(&self) -> Result<(), StoreError> {
        let sql = "UPDATE deliveries SET state = 'failed', detail = 'a restore has lost whether it was banned or deleted' \
                   WHERE state = 'pending' AND channel IN ('outbox', 'relay') AND NOT EXISTS (SELECT 1 FROM events \
                       WHERE substr(events.id, 1, 8) = substr(deliveries.id, 1, 8) AND events.id = deliveries.id \
                       AND kind IN (?1, ?2))";
        self.change(move |connection| connection.execute(sql, [DELETION, VANISH])).await.map(drop)
    }

    /// Keeps back what the previous data kept from relays, unless the restored data does so itself.
    pub async fn keep_withholdings(&self, previous: Withholdings) -> Result<(), StoreError> {
        let saved = self.change(move |connection| {
            let sql = "INSERT OR IGNORE INTO kept_back (item, place, plugin, cause) VALUES (?1, ?2, ?3, 'restore')";
            let mut insert = connection.prepare(sql)?;
            let restored = decisions(connection)?;
            remembered::add_left_out(connection, &previous.left_out)?;
            previous.decisions.difference(&restored).map(|columns| insert.execute(columns.clone())).sum()
        });
        saved.await.map(drop)
    }
}

//! Turns the salvaged rows into a consistent database, after its migration to the current schema.

use nostr_gateway_protocol::kinds;
use rusqlite::Connection;

use crate::{
    events::{
        event_rows,
        totals::{self, WHOLE_STORE},
    },
    memory::{bloom::BloomFilter, topic_versions::ChangeTracker},
    sending::streams,
    tables::rights,
    tag_index,
    write::{deletion_requests, remove, tombstones},
};

/// Finds a row if streams have sent, and a table is damaged that says what they must not send.
const SENDING_IN_DOUBT: &str = "SELECT 1 FROM repair_damaged WHERE name IN \
    ('moderation', 'hidden', 'hidden_ids', 'kept_back', 'gone', 'joins', 'origins', 'upstream_records', 'upstream_up') \
    AND EXISTS (SELECT 1 FROM upstream_up UNION ALL SELECT 1 FROM upstream_records)";

const RIGHTS_IN_DOUBT: &str = "SELECT 1 FROM repair_damaged WHERE name = 'unconfirmed_access'";

/// What the new database holds.
pub(super) struct RepairSummary {
    pub events: u64,
    pub made_private: u64,
    pub lost_private_topics: Vec<String>,
    pub is_sending_in_doubt: bool,
}

/// `was_migrated` means that the damaged database had an earlier schema.
pub(super) fn run(
    database: &mut Connection,
    was_migrated: bool,
) -> rusqlite::Result<RepairSummary> {
    let transaction = database.transaction()?;
    if was_migrated {
        // Earlier versions saved in the origin that an event was local.
        transaction.execute_batch(
            "INSERT OR IGNORE INTO repair_doubtful \
             SELECT row FROM events WHERE origin NOT IN (SELECT origin FROM origins)",
        )?;
    }
    let is_sending_in_doubt = transaction.prepare(SENDING_IN_DOUBT)?.exists([])?;
    if transaction.prepare(RIGHTS_IN_DOUBT)?.exists([])? {
        rights::save_loss_of_unconfirmed(&transaction)?;
    }
    transaction.execute_batch(include_str!("reconcile.sql"))?;
    if is_sending_in_doubt {
        streams::save_doubt(&transaction)?;
    }
    transaction.commit()?;
    tag_index::fill_if_missing(database)?;
    deletion_requests::apply_stored_requests(database)?;
    remove_deleted(database)?;
    let doubtful = "SELECT count(*) FROM repair_doubtful JOIN events USING (row)";
    let made_private: i64 = database.query_row(doubtful, [], |row| row.get(0))?;
    database.execute_batch("DROP TABLE repair_doubtful")?;
    let lost_private_topics = database
        .prepare("SELECT name FROM private_topics WHERE state = x''")?
        .query_map([], |row| row.get(0))?
        .collect::<rusqlite::Result<_>>()?;
    let events = totals::total(database, WHOLE_STORE, |_| true)?.events;
    Ok(RepairSummary {
        events,
        made_private: made_private.unsigned_abs(),
        lost_private_topics,
        is_sending_in_doubt,
    })
}

/// Removes the events that have a tombstone. Checks all, because a disk that loses a write leaves the earlier
/// version of a page in use.
fn remove_deleted(database: &mut Connection) -> rusqlite::Result<()> {
    let transaction = database.transaction()?;
    // It is not loaded, so it rules out nothing.
    let unloaded = BloomFilter::default();
    let mut deleted = Vec::new();
    {
        // A request to vanish matches its own tombstone.
        let mut events = transaction.prepare("SELECT row, json FROM events WHERE kind <> ?1")?;
        let mut rows = events.query([kinds::VANISH])?;
        while let Some(row) = rows.next()? {
            let event = event_rows::parse(row.get_ref(1)?.as_str()?)?;
            if let Some(tombstone) = tombstones::find(&transaction, &event, &unloaded, &unloaded)? {
                deleted.push((row.get::<_, i64>(0)?, tombstone.discard_reason()));
            }
        }
    }
    let changed = ChangeTracker::default();
    for (row, why) in deleted {
        remove::remove_row(&transaction, &changed, row, why)?;
    }
    changed.totals.write(&transaction)?;
    transaction.commit()
}

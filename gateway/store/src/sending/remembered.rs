//! Remembers what plugins have rejected, and keeps that back once they are no longer asked about it. Likewise for what
//! streams had left out before a restore, once it is imported.
//!
//! `gone` has the events of peers. For the others, `kept_back` has a row without a cause, which keeps nothing back yet.

use nostr_gateway_pipeline::{
    DiscardReason, Origin, Write,
    sending::{PluginScopes, Rejected},
};
use nostr_gateway_protocol::EventId;
use rusqlite::{Connection, OptionalExtension};
use sha2::{Digest, Sha256};

use super::streams;
use crate::discarded;

/// Limit on the rows of events that are not stored. Anyone can cause them.
const MAX_UNSTORED: u32 = 10_000;
/// The place of a stored event that was rejected on its way out. No topic's name begins with a space.
const TO_RELAYS: &str = " relays";
/// The place of an event that a stream had left out for its time, until a restore removed it.
pub(crate) const LEFT_OUT: &str = " left out";

const INSERT: &str = "INSERT OR IGNORE INTO kept_back (item, place, plugin) VALUES (?1, ?2, ?3)";

pub(crate) fn add_rejected(
    connection: &Connection,
    id: EventId,
    way: Rejected,
    plugin: &str,
) -> rusqlite::Result<()> {
    match way {
        Rejected::FromRelay => add_unstored(connection, id, "", plugin),
        Rejected::ToRelay => {
            connection.prepare_cached(INSERT)?.execute((id.0, TO_RELAYS, plugin)).map(drop)
        }
    }
}

fn add_unstored(
    connection: &Connection,
    id: EventId,
    place: &str,
    plugin: &str,
) -> rusqlite::Result<()> {
    if streams::any(connection)? {
        connection.prepare_cached(INSERT)?.execute((id.0, place, plugin))?;

        let sql = "DELETE FROM kept_back WHERE number = (SELECT max(number) FROM kept_back) - ?1 \
                   AND cause ISNULL AND place NOT IN (?2, ?3)";
        connection.prepare_cached(sql)?.execute((MAX_UNSTORED, TO_RELAYS, LEFT_OUT))?;
    }
    Ok(())
}

pub(crate) fn add_left_out(connection: &Connection, id: EventId) -> rusqlite::Result<()> {
    connection.prepare_cached(INSERT)?.execute((id.0, LEFT_OUT, "")).map(drop)
}

/// Keeps a new event back if it was left out and an import brings it, which would count as its writing. A fetched copy
/// goes by its date again.
pub(crate) fn end_left_out(connection: &Connection, write: &Write) -> rusqlite::Result<()> {
    let sql = if write.origin == Origin::Import {
        "UPDATE kept_back SET cause = 'import' WHERE item = ?1 AND place = ?2"
    } else {
        "DELETE FROM kept_back WHERE item = ?1 AND place = ?2 AND cause ISNULL"
    };
    connection.prepare_cached(sql)?.execute((write.event.id.0, LEFT_OUT)).map(drop)
}

/// Updates the rows of an event that is being removed. An evicted one may be fetched again.
pub(crate) fn before_removal(
    connection: &Connection,
    row: i64,
    id: EventId,
    why: DiscardReason,
) -> rusqlite::Result<()> {
    connection
        .prepare_cached("DELETE FROM kept_back WHERE item = ?1 AND cause = 'review'")?
        .execute([id.0])?;

    let mut outgoing = connection.prepare_cached(
        "DELETE FROM kept_back WHERE item = ?1 AND place = ?2 AND cause ISNULL RETURNING '', plugin",
    )?;
    let mut decisions: Vec<(String, String)> =
        outgoing.query_map((id.0, TO_RELAYS), |row| row.try_into())?.collect::<Result<_, _>>()?;
    if why != DiscardReason::Evicted {
        return Ok(());
    }

    let mut hides = connection
        .prepare_cached("SELECT place, plugin FROM hidden WHERE event = ?1 AND plugin <> ''")?;
    for hide in hides.query_map([row], |row| row.try_into())? {
        decisions.push(hide?);
    }
    decisions.iter().try_for_each(|(place, plugin)| add_unstored(connection, id, place, plugin))
}

/// Keeps back what the selected plugins have rejected, except for the events of peers.
pub(crate) fn keep_back(
    connection: &Connection,
    is_selected: impl Fn(&str) -> bool,
) -> rusqlite::Result<usize> {
    let mut select = connection
        .prepare("SELECT DISTINCT plugin FROM kept_back WHERE cause ISNULL AND plugin <> ''")?;
    let plugins: Vec<String> = select.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;

    // An incoming event that is stored by now was accepted while the plugin was asked.
    let mut update = connection.prepare(
        "UPDATE kept_back SET cause = 'plugin' WHERE cause ISNULL AND plugin = ?1 AND (place = ?2 \
         OR NOT EXISTS (SELECT 1 FROM events WHERE substr(id, 1, 8) = substr(item, 1, 8) AND id = item))",
    )?;
    let selected = plugins.iter().filter(|plugin| is_selected(plugin));
    selected.map(|plugin| update.execute((plugin, TO_RELAYS))).sum()
}

/// Keeps back what the plugins have rejected that are off or have another scope now, before it is fetched again.
pub(crate) fn apply_scopes(
    connection: &Connection,
    enforced: &PluginScopes,
) -> rusqlite::Result<usize> {
    let mut unchanged = Vec::new();
    for (plugin, scope) in enforced {
        let former = replace_digest(connection, &format!("scope/{plugin}"), scope)?;
        if former.is_none_or(|former| former == digest(scope)) {
            unchanged.push(plugin.as_str());
        }
    }

    let kept = keep_back(connection, |plugin| !unchanged.contains(&plugin))?;
    if !streams::any(connection)? {
        return Ok(kept);
    }

    let of_peers = "INSERT OR IGNORE INTO kept_back (item, place, plugin, cause) \
         SELECT id, coalesce(name, ''), plugin, 'plugin' FROM gone LEFT JOIN topics USING (topic) \
         WHERE cause & 15 IN (?2, ?3) AND plugin NOT NULL AND plugin NOT IN (SELECT value FROM json_each(?1)) \
         AND id NOT IN (SELECT id FROM review_queue)";
    let [rejected, held] = [DiscardReason::Rejected, DiscardReason::Held].map(discarded::number);
    let unchanged = serde_json::json!(unchanged).to_string();
    Ok(kept + connection.execute(of_peers, (unchanged, rejected, held))?)
}

/// Keeps back what the plugins have rejected that a stream's changed list leaves out.
pub(super) fn apply_plugin_list(
    connection: &Connection,
    stream: &str,
    plugins: Option<&[String]>,
) -> rusqlite::Result<usize> {
    let list = serde_json::json!(plugins).to_string();
    let former = replace_digest(connection, &format!("plugins_of/{stream}"), &list)?;
    let is_changed = former.is_some_and(|former| former != digest(&list));
    match plugins {
        Some(plugins) if is_changed => {
            keep_back(connection, |plugin| plugins.iter().all(|listed| listed != plugin))
        }
        _ => Ok(0),
    }
}

/// The table `state` holds only numbers.
fn digest(text: &str) -> i64 {
    Sha256::digest(text).iter().take(8).fold(0, |number, byte| number << 8 | i64::from(*byte))
}

/// Saves the digest of a text, and returns the former one.
fn replace_digest(
    connection: &Connection,
    name: &str,
    text: &str,
) -> rusqlite::Result<Option<i64>> {
    let select = "SELECT value FROM state WHERE name = ?1";
    let former = connection.query_row(select, [name], |row| row.get(0)).optional()?;
    connection.execute("REPLACE INTO state VALUES (?1, ?2)", (name, digest(text)))?;
    Ok(former)
}

//! Remembers what plugins have rejected, and keeps that back once they are no longer asked about it. Likewise for what
//! streams had left out before a restore, once it is imported.
//!
//! Such an event has a row in `kept_back` without a cause, which keeps nothing back yet. An event of a peer gets that row
//! only when its row in `gone` may end. If a plugin has rejected events without such a row, all that a stream fetches
//! again of that time is kept back.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{
    DiscardReason, Origin, Write,
    budget::UsedLists,
    refetch::Rule,
    sending::{PluginScopes, Rejected},
};
use nostr_gateway_protocol::{
    Event, EventId, PublicKey, TopicName, context, kinds, references::Reference,
};
use rusqlite::{Connection, OptionalExtension};
use sha2::{Digest, Sha256};

use super::{
    kept_back::{self, LEFT_OUT},
    streams,
};
use crate::{
    events::{discarded, event_rows},
    memory::topic_versions::ChangeTracker,
    tables::{refetch, stream_retries},
};

/// Limit on the rows of events that are not stored. Anyone can cause them.
const MAX_UNSTORED: u32 = 10_000;
/// The same after a change of the rules, which adds the events of peers.
const MAX_WITH_PEERS: u32 = 100_000;
/// The place of a stored event that was rejected on its way out. No topic's name begins with a space.
const TO_RELAYS: &str = " relays";

const INSERT: &str = "INSERT OR IGNORE INTO kept_back (item, place, plugin) VALUES (?1, ?2, ?3)";

/// Remembers the events of peers that a plugin has rejected or held, unless it is in the JSON list `?1`.
const ADD_OF_PEERS: &str = "INSERT OR IGNORE INTO kept_back (item, place, plugin) \
    SELECT id, coalesce(name, ''), plugin FROM gone LEFT JOIN topics USING (topic) \
    WHERE cause & 15 IN (?2, ?3) AND plugin NOT NULL AND plugin NOT IN (SELECT value FROM json_each(?1)) \
    AND id NOT IN (SELECT id FROM review_queue)";

/// Gives remembered rows their cause. An event that is not stored may return in any topic. A stored one was let into
/// those that it has.
const KEEP_BACK: &str = "UPDATE OR REPLACE kept_back SET cause = 'plugin', place = iif( \
        EXISTS (SELECT 1 FROM events WHERE substr(id, 1, 8) = substr(item, 1, 8) AND id = item), place, '') \
    WHERE cause ISNULL";

pub(crate) fn add_rejected(
    connection: &Connection,
    id: EventId,
    way: Rejected,
    plugin: &str,
) -> rusqlite::Result<()> {
    match way {
        Rejected::FromRelay(delivery) => {
            stream_retries::record_rejection(connection, id, plugin, &delivery)?;
            if delivery.topics.is_empty() {
                return add_unstored(connection, id, "", plugin);
            }
            let mut topics = delivery.topics.iter();
            topics.try_for_each(|topic| add_unstored(connection, id, topic.as_str(), plugin))
        }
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
    if !streams::any(connection)? {
        return mark_forgotten(connection, plugin);
    }
    connection.prepare_cached(INSERT)?.execute((id.0, place, plugin))?;

    let sql = "DELETE FROM kept_back WHERE number = (SELECT max(number) FROM kept_back) - ?1 \
               AND cause ISNULL AND place NOT GLOB ' *' RETURNING plugin";
    let dropped: Option<String> =
        connection.prepare_cached(sql)?.query_row([MAX_UNSTORED], |row| row.get(0)).optional()?;
    dropped.map_or(Ok(()), |plugin| mark_forgotten(connection, &plugin))
}

/// Records in the table `state` that a plugin has rejected events that have no row.
fn mark_forgotten(connection: &Connection, plugin: &str) -> rusqlite::Result<()> {
    let sql = "INSERT OR IGNORE INTO state VALUES ('forgotten/' || ?1, 1)";
    connection.prepare_cached(sql)?.execute([plugin]).map(drop)
}

/// Has the streams fetch again what plugins have refused. `is_silenced` tells which are no longer asked about that.
fn lift_rejections(
    connection: &Connection,
    changed: &ChangeTracker,
    is_silenced: impl Fn(&str) -> bool,
) -> rusqlite::Result<()> {
    let sql =
        "SELECT substr(name, length('forgotten/') + 1) FROM state WHERE name GLOB 'forgotten/*'";
    let mut plugins: Vec<String> =
        connection.prepare(sql)?.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
    plugins.retain(|plugin| is_silenced(plugin));
    refetch::lift(connection, changed, Rule::Plugin, &plugins)
}

/// Remembers those of these events that are not stored. Their places begin with [`LEFT_OUT`].
pub(crate) fn add_left_out(
    connection: &Connection,
    events: &[(EventId, String)],
) -> rusqlite::Result<()> {
    for (id, place) in events {
        if event_rows::row_of(connection, id)?.is_none() {
            connection.prepare_cached(INSERT)?.execute((id.0, place, ""))?;
        }
    }
    Ok(())
}

/// Settles the earlier rejections of an event that arrives again. They end if the plugin lets it pass, the operator
/// approves it, or a client publishes it. Otherwise the plugin was not asked, and the event is kept back.
pub(crate) fn before_write(connection: &Connection, write: &Write) -> rusqlite::Result<()> {
    keep_back_unchecked(connection, write)?;
    if !streams::any(connection)? {
        return Ok(());
    }

    let id = write.event.id.0;
    let is_decided = write.is_approved || matches!(write.origin, Origin::Client { .. });
    if !is_decided {
        let sql = format!("{ADD_OF_PEERS} AND substr(id, 1, 8) = substr(?4, 1, 8) AND id = ?4");
        let [rejected, held] = reasons_of_plugins();
        let passed = serde_json::json!(write.passed).to_string();
        connection.prepare_cached(&sql)?.execute((passed, rejected, held, id))?;
    }

    let mut select = connection.prepare_cached(
        "SELECT number, place, plugin FROM kept_back WHERE item = ?1 AND cause ISNULL AND place NOT GLOB ' *'",
    )?;
    let rejections: Vec<(i64, String, String)> =
        select.query_map([id], |row| row.try_into())?.collect::<Result<_, _>>()?;

    for (number, place, plugin) in rejections {
        // To let it into one topic says nothing about another.
        let mut topics = write.placement.topics.iter().map(TopicName::as_str);
        if !is_decided && !write.passed.contains(&plugin) {
            connection.execute(&format!("{KEEP_BACK} AND number = ?1"), [number])?;
        } else if place.is_empty() || topics.any(|topic| topic == place) {
            connection.execute("DELETE FROM kept_back WHERE number = ?1", [number])?;
        }
    }
    Ok(())
}

/// Keeps a new event of a stream back if it comes only because a plugin is no longer asked: that may have rejected the
/// event, or has rejected what it answers.
fn keep_back_unchecked(connection: &Connection, write: &Write) -> rusqlite::Result<()> {
    let Write { event, origin, passed, .. } = write;
    if write.is_approved
        || kinds::is_request(event.kind)
        || !matches!(origin, Origin::Upstream { .. })
    {
        return Ok(());
    }

    let mut plugins = refetch::silenced_plugins(connection, &origin.log_name(), event.created_at)?;
    plugins.extend(plugins_of_answered(connection, event)?);
    for plugin in plugins {
        if !passed.contains(&plugin) && event_rows::row_of(connection, &event.id)?.is_none() {
            let sql =
                "REPLACE INTO kept_back (item, place, plugin, cause) VALUES (?1, '', ?2, 'plugin')";
            connection.prepare_cached(sql)?.execute((event.id.0, plugin))?;
        }
    }
    Ok(())
}

/// The plugins past which the events that this one answers have returned.
fn plugins_of_answered(connection: &Connection, event: &Event) -> rusqlite::Result<Vec<String>> {
    let mut plugins = Vec::new();
    if !kept_back::may_be_any(connection)? {
        return Ok(plugins);
    }

    let mut select = connection.prepare_cached(
        "SELECT plugin FROM kept_back WHERE item = ?1 AND place = '' AND cause = 'plugin'",
    )?;
    for target in context::answered(event) {
        let Reference::Id(id) = target else { continue };
        for plugin in select.query_map([id.0], |row| row.get(0))? {
            plugins.push(plugin?);
        }
    }
    Ok(plugins)
}

fn reasons_of_plugins() -> [i64; 2] {
    [DiscardReason::Rejected, DiscardReason::Held].map(discarded::number)
}

/// Keeps a new event back if it was left out and an import brings it, which would count as its writing. A fetched copy
/// goes by its date again.
pub(crate) fn end_left_out(connection: &Connection, write: &Write) -> rusqlite::Result<()> {
    let sql = if write.origin == Origin::Import {
        "UPDATE kept_back SET cause = 'import' WHERE item = ?1 AND instr(place, ?2) = 1 AND cause ISNULL"
    } else {
        "DELETE FROM kept_back WHERE item = ?1 AND instr(place, ?2) = 1 AND cause ISNULL"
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

/// Keeps back all that a plugin has rejected, whatever it says about these events later.
pub(crate) fn keep_back_rejected(connection: &Connection, plugin: &str) -> rusqlite::Result<()> {
    add_of_peers(connection)?;
    keep_back(connection, |other| other == plugin).map(drop)
}

fn add_of_peers(connection: &Connection) -> rusqlite::Result<()> {
    if streams::any(connection)? {
        let [rejected, held] = reasons_of_plugins();
        connection.execute(ADD_OF_PEERS, ("[]", rejected, held))?;
    }
    Ok(())
}

/// Keeps back the remembered events of the selected plugins.
pub(crate) fn keep_back(
    connection: &Connection,
    is_selected: impl Fn(&str) -> bool,
) -> rusqlite::Result<usize> {
    let mut select = connection
        .prepare("SELECT DISTINCT plugin FROM kept_back WHERE cause ISNULL AND plugin <> ''")?;
    let plugins: Vec<String> = select.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;

    let mut update = connection.prepare(&format!("{KEEP_BACK} AND plugin = ?1"))?;
    let selected = plugins.iter().filter(|plugin| is_selected(plugin));
    selected.map(|plugin| update.execute([plugin])).sum()
}

/// Saves a plugin's moderators as names in the table `state`: `moderator/KEY/PLUGIN`.
pub(crate) fn save_moderators(
    connection: &Connection,
    plugin: &str,
    keys: &[PublicKey],
) -> rusqlite::Result<()> {
    let prefix = format!("moderator/{}/", PublicKey([0; 32]));
    let sql =
        "DELETE FROM state WHERE name GLOB 'moderator/*' AND substr(name, length(?1) + 1) = ?2";
    connection.execute(sql, (prefix, plugin))?;

    let mut insert = connection.prepare("REPLACE INTO state VALUES (?1, 1)")?;
    keys.iter().try_for_each(|key| insert.execute([format!("moderator/{key}/{plugin}")]).map(drop))
}

/// Keeps back what the plugins have rejected that lose a list, or an event of one of their moderators. That may have
/// been the reason. `removed` has authors and kinds.
pub(crate) fn after_removals(
    connection: &Connection,
    removed: &[(PublicKey, u16)],
    used_lists: &[UsedLists],
) -> rusqlite::Result<()> {
    for lists in used_lists {
        if removed
            .iter()
            .any(|(author, kind)| *kind == lists.kind && lists.authors.contains(author))
        {
            keep_back_rejected(connection, &lists.plugin)?;
        }
    }

    let mut plugins = BTreeSet::<String>::new();
    for author in BTreeSet::from_iter(removed.iter().map(|(author, _)| author)) {
        // '0' is the character after '/'.
        let mut select = connection.prepare_cached(
            "SELECT substr(name, length(?1) + 2) FROM state WHERE name > ?1 || '/' AND name < ?1 || '0'",
        )?;
        for plugin in select.query_map([format!("moderator/{author}")], |row| row.get(0))? {
            plugins.insert(plugin?);
        }
    }

    if !plugins.is_empty() {
        keep_back(connection, |plugin| plugins.contains(plugin))?;
    }
    Ok(())
}

/// Keeps back what the plugins have rejected that are off or have another scope now, before it is fetched again.
pub(crate) fn apply_scopes(
    connection: &Connection,
    changed: &ChangeTracker,
    enforced: &PluginScopes,
) -> rusqlite::Result<usize> {
    let mut unchanged = Vec::new();
    for (plugin, scope) in enforced {
        let former = replace_digest(connection, &format!("scope/{plugin}"), scope)?;
        if former.is_none_or(|former| former == digest(scope)) {
            unchanged.push(plugin.as_str());
        }
    }

    // Their rows in `gone` are about to be deleted.
    add_of_peers(connection)?;
    let kept = keep_back(connection, |plugin| !unchanged.contains(&plugin))?;
    lift_rejections(connection, changed, |plugin| !unchanged.contains(&plugin))?;

    let sql = "DELETE FROM kept_back WHERE number <= (SELECT max(number) FROM kept_back) - ?1 \
               AND cause ISNULL AND place NOT GLOB ' *' RETURNING plugin";
    let dropped: BTreeSet<String> = connection
        .prepare(sql)?
        .query_map([MAX_WITH_PEERS], |row| row.get(0))?
        .collect::<Result<_, _>>()?;
    dropped.iter().try_for_each(|plugin| mark_forgotten(connection, plugin))?;
    Ok(kept)
}

/// Keeps back what the plugins have rejected that a stream's changed list leaves out.
pub(super) fn apply_plugin_list(
    connection: &Connection,
    changed: &ChangeTracker,
    stream: &str,
    plugins: Option<&[String]>,
) -> rusqlite::Result<usize> {
    let list = serde_json::json!(plugins).to_string();
    let former = replace_digest(connection, &format!("plugins_of/{stream}"), &list)?;
    let is_changed = former.is_some_and(|former| former != digest(&list));
    match plugins {
        Some(plugins) if is_changed => {
            let is_left_out = |plugin: &str| plugins.iter().all(|listed| listed != plugin);
            lift_rejections(connection, changed, is_left_out)?;
            keep_back(connection, is_left_out)
        }
        _ => Ok(0),
    }
}

/// The table `state` holds only numbers.
pub(crate) fn digest(text: &str) -> i64 {
    Sha256::digest(text).iter().take(8).fold(0, |number, byte| number << 8 | i64::from(*byte))
}

/// Saves the digest of a text, and returns the former one.
pub(crate) fn replace_digest(
    connection: &Connection,
    name: &str,
    text: &str,
) -> rusqlite::Result<Option<i64>> {
    let select = "SELECT value FROM state WHERE name = ?1";
    let former = connection.query_row(select, [name], |row| row.get(0)).optional()?;
    connection.execute("REPLACE INTO state VALUES (?1, ?2)", (name, digest(text)))?;
    Ok(former)
}

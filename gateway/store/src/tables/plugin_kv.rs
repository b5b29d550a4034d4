//! The plugins' key-value data. The writer thread commits it together with events, so no other connection
//! needs the write lock.

use std::{path::Path, time::Duration};

use nostr_gateway_pipeline::{KvChange, KvPair, KvStore, Namespace, StoreError};
use rusqlite::{Connection, OpenFlags, params};

use crate::{
    Store,
    database::open,
    events::hidden,
    sending::{kept_back, remembered},
    write::{
        queue::{Change, WriteCommand},
        wal_sync,
    },
};

/// A value that was saved by a clock that was ahead lives no longer than it had left then.
pub(crate) const LOAD: &str = "SELECT key, value, expires_at - max(written_at - unixepoch(), 0) \
     FROM plugin_kv WHERE plugin = ?1";
const SET: &str = "INSERT OR REPLACE INTO plugin_kv (plugin, key, value, expires_at, written_at) \
     VALUES (?1, ?2, ?3, ?4, unixepoch())";
const REMOVE: &str = "DELETE FROM plugin_kv WHERE plugin = ?1 AND key = ?2";

/// How long another program may lock the file.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

impl KvStore for Store {
    fn load(&self, plugin: &str) -> Result<Vec<KvPair>, StoreError> {
        // Opens a connection, because this happens only when a plugin is loaded.
        let connection = open::reader(&self.data_dir.join("gateway.db"))?;
        let mut pairs = connection.prepare(LOAD)?;
        let pair = |row: &rusqlite::Row<'_>| {
            let expires_at: Option<i64> = row.get(2)?;
            Ok(KvPair {
                key: row.get(0)?,
                value: row.get(1)?,
                expires_at: expires_at.map(|at| at.max(0).cast_unsigned()),
            })
        };
        Ok(pairs.query_map([plugin], pair)?.collect::<Result<_, _>>()?)
    }

    fn save(&self, changes: Vec<KvChange>) -> Result<(), StoreError> {
        let change: Change = Box::new(move |connection, _| {
            for change in &changes {
                apply(connection, change)?;
            }
            Ok(0)
        });
        self.writes.send_and_wait(|answer| WriteCommand::Run(change, answer)).map(drop)
    }
}

/// Deletes the data of a plugin in a data directory without a running gateway. Does not create a missing
/// database.
///
/// # Errors
/// When the database cannot be changed.
pub fn forget_plugin(data_dir: &Path, plugin: &str) -> Result<(), StoreError> {
    let Some(connection) = open_offline(data_dir, "plugin_kv")? else { return Ok(()) };
    let sql = "DELETE FROM plugin_kv WHERE plugin IN (?1, ?2)";
    connection.execute(sql, (plugin, Namespace::public(plugin).to_string()))?;
    Ok(())
}

/// Like [`forget_plugin`], but shows the events that the plugin has hidden, and keeps them back from relays, with
/// those that it has rejected. Returns the number of the hidden ones. In a database of an earlier format, the next start does that.
///
/// # Errors
/// When the database cannot be changed.
pub fn undo_hiding(data_dir: &Path, plugin: &str) -> Result<u64, StoreError> {
    let Some(connection) = open_offline(data_dir, "kept_back")? else { return Ok(0) };
    let events = hidden::count_of_plugin(&connection, plugin)?;
    kept_back::replace_hiding(&connection, plugin, u32::MAX)?;
    remembered::keep_back_rejected(&connection, plugin)?;
    Ok(events)
}

/// `None` unless there is a database with this table.
fn open_offline(data_dir: &Path, table: &str) -> Result<Option<Connection>, StoreError> {
    let file = data_dir.join("gateway.db");
    if !file.exists() {
        return Ok(None);
    }
    // Closing the database copies the log.
    wal_sync::settle_at_start(&file).map_err(|error| StoreError::Other(error.to_string()))?;
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(file, flags)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    Ok(connection.table_exists(None, table)?.then_some(connection))
}

fn apply(connection: &Connection, change: &KvChange) -> rusqlite::Result<()> {
    match change {
        KvChange::Set { plugin, pair } => {
            let expires_at = pair.expires_at.map(|at| i64::try_from(at).unwrap_or(i64::MAX));
            connection
                .prepare_cached(SET)?
                .execute(params![&**plugin, pair.key, pair.value, expires_at])?;
        }
        KvChange::Removed { plugin, key } => {
            connection.prepare_cached(REMOVE)?.execute(params![&**plugin, key])?;
        }
    }
    Ok(())
}

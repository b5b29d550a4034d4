//! Reads stored events for plugins that evaluate them again, and saves the results.

use std::time::{Duration, Instant};

use nostr_gateway_pipeline::{
    LookupBudget, Origin, Role, Seq, StoreError, Viewer,
    event::hiding::{Hide, HidingChange, HidingStore, Selection, StoredEvent},
};
use nostr_gateway_protocol::{Filter, PublicKey, VerifiedEvent};
use rusqlite::{Connection, OptionalExtension};

use crate::{
    Store,
    events::event_rows,
    memory::topic_versions::ChangeTracker,
    query,
    read::reader_pool::TimeSlice,
    sending::{kept_back, remembered},
    write::queue::WriteCommand,
};

/// A longer snapshot would keep the write-ahead log from restarting.
const SELECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Decisions that are undone per commit. Other writes wait a few milliseconds for it.
const UNDO_CHUNK: u32 = 2_000;

impl HidingStore for Store {
    fn select_rows(&self, plugin: &str, selection: &Selection) -> Result<Vec<Seq>, StoreError> {
        let Selection { filter, topic, only_hidden } = selection;
        let mut rows: Vec<i64> = self.readers.with_own_connection(|connection| {
            if *only_hidden && filter.ids.is_none() && filter.authors.is_none() {
                let mut select =
                    connection.prepare("SELECT event FROM hidden WHERE plugin = ?1")?;
                let rows = select.query_map([plugin], |row| row.get(0))?;
                return Ok(rows.collect::<rusqlite::Result<Vec<i64>>>()?);
            }
            if *filter == Filter::default() && topic.is_none() {
                // A covering index: no event is read.
                let mut select =
                    connection.prepare("SELECT row FROM events INDEXED BY events_by_kind")?;
                let rows = select.query_map([], |row| row.get(0))?;
                return Ok(rows.collect::<rusqlite::Result<Vec<i64>>>()?);
            }
            let (snapshot, viewer) =
                (connection.unchecked_transaction()?, Viewer::from(Role::Operator));
            let cost = &mut LookupBudget::new(u64::MAX, Instant::now() + SELECT_TIMEOUT);
            query::select(
                &snapshot,
                &self.memory,
                filter,
                topic.as_ref(),
                &viewer,
                usize::MAX,
                cost,
            )
            .map_err(|error| StoreError::Other(error.to_string()))
        })?;
        rows.sort_unstable();
        rows.dedup();
        Ok(rows.into_iter().map(i64::cast_unsigned).collect())
    }

    fn read_rows(&self, plugin: &str, rows: &[Seq]) -> Result<Vec<StoredEvent>, StoreError> {
        self.readers.with_own_connection(|connection| {
            let snapshot = connection.unchecked_transaction()?;
            let (mut page, mut bytes) = (Vec::with_capacity(rows.len()), 0);
            for row in rows {
                let Some(stored) = read(&snapshot, plugin, row.cast_signed())? else { continue };
                bytes += stored.event.json().len();
                page.push(stored);
                if bytes >= crate::query::PAGE_BYTES {
                    break;
                }
            }
            Ok(page)
        })
    }

    fn change_hiding(&self, changes: Vec<HidingChange>) -> Result<(), StoreError> {
        let result = self.write_hidden(move |connection, changed| {
            for HidingChange { row, old, new, undecided } in &changes {
                for hide in old.iter().filter(|hide| !new.contains(hide)) {
                    let was_hidden =
                        super::end_one(connection, changed, row.cast_signed(), hide)? > 0;
                    if was_hidden
                        && (undecided.contains(hide) || is_by_banned_key(connection, hide)?)
                    {
                        let (place, plugin) = super::key(hide);
                        kept_back::add(connection, row.cast_signed(), place, plugin)?;
                    }
                }
                for hide in new {
                    super::add(connection, row.cast_signed(), hide)?;
                }
            }
            Ok(0)
        });
        result.map(drop)
    }

    fn hiding_plugins(&self) -> Result<Vec<String>, StoreError> {
        // On a reader thread, because a connection of the calling thread would outlive the store.
        let (reply, result) = crossbeam_channel::bounded(1);
        let job =
            move |connection: &Connection, _: TimeSlice| drop(reply.send(plugins(connection)));
        self.readers.quick.run(self.readers.own(), Box::new(job))?;
        Ok(result.recv().map_err(|_| StoreError::Closed)??)
    }

    fn undo_hiding(&self, plugin: &str) -> Result<u64, StoreError> {
        let plugin = plugin.to_owned();
        self.write_hidden(move |connection, _| {
            Ok(kept_back::replace_hiding(connection, &plugin, UNDO_CHUNK)? as u64)
        })
    }

    fn keep_back_remembered(&self, plugin: &str) -> Result<(), StoreError> {
        let plugin = plugin.to_owned();
        let keep_back = Box::new(move |connection: &Connection, _: &ChangeTracker| {
            Ok(remembered::keep_back(connection, |id| id == plugin)? as u64)
        });
        self.writes.send_and_wait(|answer| WriteCommand::Run(keep_back, answer)).map(drop)
    }

    fn save_moderators(&self, plugin: &str, keys: &[PublicKey]) -> Result<(), StoreError> {
        let plugin = plugin.to_owned();
        let keys = keys.to_vec();
        let save = Box::new(move |connection: &Connection, _: &ChangeTracker| {
            remembered::save_moderators(connection, &plugin, &keys).map(|()| 0)
        });
        self.writes.send_and_wait(|answer| WriteCommand::Run(save, answer)).map(drop)
    }

    fn show_authors(&self, authors: Vec<PublicKey>) -> Result<(), StoreError> {
        let shown = self.write_hidden(move |connection, changed| {
            let condition = "event IN (SELECT row FROM authors \
                 CROSS JOIN events INDEXED BY events_by_author USING (author) WHERE pubkey = ?1)";
            for author in &authors {
                kept_back::add_of_new_owner(connection, author)?;
                super::end(connection, changed, condition, [author.0])?;
                connection.execute("DELETE FROM hidden_ids WHERE pubkey = ?1", [author.0])?;
            }
            Ok(0)
        });
        shown.map(drop)
    }
}

impl Store {
    /// Runs a change in the writer, and waits for its commit.
    pub(crate) fn write_hidden(
        &self,
        change: impl Fn(&Connection, &ChangeTracker) -> rusqlite::Result<u64> + Send + 'static,
    ) -> Result<u64, StoreError> {
        let change = move |connection: &Connection, changed: &ChangeTracker| {
            let rows_before = connection.total_changes();
            let count = change(connection, changed)?;
            if connection.total_changes() != rows_before {
                changed.has_withdrawn.set(true);
            }
            Ok(count)
        };
        self.writes.send_and_wait(|answer| WriteCommand::Run(Box::new(change), answer))
    }
}

/// A ban deletes the reports of a moderator, also of one that the plugin has not named.
fn is_by_banned_key(connection: &Connection, hide: &Hide) -> rusqlite::Result<bool> {
    let Some(key) = hide.by else { return Ok(false) };
    let sql = "SELECT 1 FROM moderation WHERE list = 'banned_pubkeys' AND item = ?1";
    connection.prepare_cached(sql)?.exists([key.to_string()])
}

/// The distinct values of `plugin`, with one index lookup for each.
fn plugins(connection: &Connection) -> rusqlite::Result<Vec<String>> {
    let mut next = connection.prepare("SELECT min(plugin) FROM hidden WHERE plugin > ?1")?;
    let mut found: Option<String> =
        connection.query_row("SELECT min(plugin) FROM hidden", [], |row| row.get(0))?;
    let mut plugins = Vec::new();
    while let Some(plugin) = found {
        found = next.query_row([&plugin], |row| row.get(0))?;
        plugins.push(plugin);
    }
    Ok(plugins)
}

/// Reads one event; `None` if it is removed or unreadable.
fn read(connection: &Connection, plugin: &str, row: i64) -> rusqlite::Result<Option<StoredEvent>> {
    let mut select = connection.prepare_cached(
        "SELECT json, name, EXISTS (SELECT 1 FROM unhidden WHERE event = ?1), \
         EXISTS (SELECT 1 FROM hidden WHERE event = ?1) \
         FROM events JOIN origins USING (origin) WHERE row = ?1",
    )?;
    let found: Option<(String, String, bool, bool)> =
        select.query_row([row], |found| found.try_into()).optional()?;
    let Some((json, origin, is_exempt, is_hidden)) = found else { return Ok(None) };
    let Ok(event) = VerifiedEvent::from_store(&json) else { return Ok(None) };
    let topics = event_rows::topics_of(connection, (event.created_at.cast_signed(), row))?;
    let decisions = if is_hidden { super::decisions(connection, row)? } else { Vec::new() };
    let hides = decisions.into_iter().map(|(hide, _)| hide);
    Ok(Some(StoredEvent {
        row: row.cast_unsigned(),
        event,
        origin: Origin::of_log_name(&origin),
        topics: Vec::from_iter(topics),
        hides: hides.filter(|hide| hide.plugin.as_deref() == Some(plugin)).collect(),
        is_exempt,
    }))
}

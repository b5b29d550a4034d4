//! The tables `upstream_records` and `upstream_up`: when each stream has sent, and the cursors of its relays.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use nostr_gateway_pipeline::{
    StoreError,
    sending::{Moment, PublishCursor, SendingStream},
};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::{Connection, OptionalExtension, Row, params};

use crate::{Store, database::open};

/// Whether any stream has ever sent.
pub(crate) fn any(connection: &Connection) -> rusqlite::Result<bool> {
    connection.prepare_cached("SELECT 1 FROM upstream_up")?.exists([])
}

pub(crate) fn load(connection: &Connection) -> rusqlite::Result<Vec<SendingStream>> {
    let doubt_until = load_doubt(connection)?;
    let mut streams = BTreeMap::<Arc<str>, SendingStream>::new();
    let named = |name: &Arc<str>| SendingStream {
        name: name.clone(),
        doubt_until,
        ..SendingStream::default()
    };

    let mut select = connection.prepare_cached("SELECT * FROM upstream_up")?;
    let mut rows = select.query([])?;
    while let Some(row) = rows.next()? {
        let stream = streams.entry(row.get("stream")?).or_insert_with_key(named);
        stream.cursors.insert(row.get("url")?, cursor(row)?);
    }

    let mut select = connection.prepare_cached("SELECT stream, record FROM upstream_records")?;
    let mut rows = select.query([])?;
    while let Some(row) = rows.next()? {
        // A damaged record counts as lost, and must not keep the gateway from starting.
        let stream = streams.entry(row.get("stream")?).or_insert_with_key(named);
        stream.record = serde_json::from_str(row.get_ref("record")?.as_str()?).unwrap_or_default();
    }
    Ok(streams.into_values().collect())
}

fn cursor(row: &Row<'_>) -> rusqlite::Result<PublishCursor> {
    let number = |column: &str| row.get(column).map(i64::cast_unsigned);
    Ok(PublishCursor {
        seq: number("seq")?,
        start: Moment { seq: number("began")?, time: number("began_at")? },
        first_period: number("first_period")? as usize,
        since: number("since")?,
        known_after: number("known_after")?,
        saved_at: number("written_at")?,
    })
}

/// Saves the record of a stream, and the cursors of the relays that it did not have until now.
pub(super) fn save(connection: &Connection, stream: &SendingStream) -> rusqlite::Result<usize> {
    let former = saved_urls(connection, &stream.name)?;
    let mut known =
        connection.prepare("SELECT 1 FROM upstream_up WHERE stream = ?1 AND url = ?2")?;
    for (url, cursor) in &stream.cursors {
        let is_added = stream.record.urls.contains(url) && !former.contains(url);
        if is_added || !known.exists((&stream.name, url))? {
            save_cursor(connection, &stream.name, url, cursor)?;
        }
    }

    if stream.record.is_removed || former.iter().any(|url| !stream.record.urls.contains(url)) {
        super::unrecorded::extend(connection)?;
    }

    let record = serde_json::json!(stream.record).to_string();
    move_dropped(connection, stream, &former)?;
    connection.execute("REPLACE INTO upstream_records VALUES (?1, ?2)", (&stream.name, record))
}

fn saved_urls(connection: &Connection, stream: &str) -> rusqlite::Result<Vec<Arc<str>>> {
    let sql = "SELECT value FROM upstream_records, json_each(record, '$.urls') WHERE stream = ?1 AND json_valid(record)";
    connection.prepare(sql)?.query_map([stream], |row| row.get(0))?.collect()
}

/// What has failed at a replaced address is still to be sent, now to the new one.
fn move_dropped(
    connection: &Connection,
    stream: &SendingStream,
    former: &[Arc<str>],
) -> rusqlite::Result<()> {
    let urls = &stream.record.urls;
    let replaced = former.iter().filter(|url| !urls.contains(url));
    for (old, new) in replaced.zip(urls.iter().filter(|url| !former.contains(url))) {
        let sql = "UPDATE OR IGNORE upstream_dropped SET url = ?3 WHERE stream = ?1 AND url = ?2 AND state <> 'dismissed'";
        connection.execute(sql, (&stream.name, old, new))?;
    }
    Ok(())
}

pub(super) fn save_cursor(
    connection: &Connection,
    stream: &str,
    url: &str,
    cursor: &PublishCursor,
) -> rusqlite::Result<usize> {
    let mut replace = connection.prepare_cached(
        "REPLACE INTO upstream_up (stream, url, seq, began, began_at, first_period, since, known_after, written_at) \
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)",
    )?;
    replace.execute(params![
        stream,
        url,
        cursor.seq.cast_signed(),
        cursor.start.seq.cast_signed(),
        cursor.start.time.cast_signed(),
        cursor.first_period as i64,
        cursor.since.cast_signed(),
        cursor.known_after.cast_signed(),
        cursor.saved_at.cast_signed(),
    ])
}

pub(super) fn load_doubt(connection: &Connection) -> rusqlite::Result<Option<Moment>> {
    let mut select = connection.prepare_cached("SELECT value FROM state WHERE name = ?1")?;
    let mut number =
        |name: &str| select.query_row([name], |row| row.get(0).map(i64::cast_unsigned));
    let mut read = || Ok(Moment { seq: number("doubt_until")?, time: number("doubt_until_time")? });
    read().optional()
}

/// Records that the decisions about what was written until now are lost.
pub(crate) fn save_doubt(connection: &Connection) -> rusqlite::Result<usize> {
    connection.execute(
        "REPLACE INTO state VALUES ('doubt_until', ?1), ('doubt_until_time', ?2)",
        [open::head(connection)?, unix_now()].map(u64::cast_signed),
    )
}

impl Store {
    /// Records that a restore cannot tell what was banned or hidden since its backup, if a stream could send that.
    pub async fn doubt_earlier_events(&self) -> Result<(), StoreError> {
        if self.query(|connection| Ok(any(connection)?)).await? {
            // Events have whole seconds, and the saved time must be after that of every earlier one.
            tokio::time::sleep(Duration::from_secs(1)).await;
            self.change(save_doubt).await?;
        }
        Ok(())
    }
}

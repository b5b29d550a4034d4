//! The tables of [`nostr_gateway_pipeline::refetch`]: `refused_spans`, and `refetch_journal`.
//!
//! A row names its source by a kind and an origin. The kind `all` stands for every kind, and the empty origin for every
//! origin. A removed event has both, because any source may have it.

use nostr_gateway_pipeline::{
    Span, StoreError,
    refetch::{Entry, RefusedSpans, Rule, Source, Subject},
};
use nostr_gateway_protocol::{EventId, PublicKey};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::{Connection, params};

use super::{SmallTables, number, read_failed};
use crate::memory::topic_versions::ChangeTracker;

/// Older entries are merged into one for each source.
const MAX_ENTRIES: i64 = 10_000;

const fn name(rule: Rule) -> &'static str {
    match rule {
        Rule::Ban => "ban",
        Rule::Plugin => "plugin",
        Rule::Limit => "limit",
    }
}

pub(crate) fn add_refused(connection: &Connection, spans: &RefusedSpans) -> rusqlite::Result<()> {
    for ((source, rule), span) in spans {
        let (kind, origin) = source.names();
        // A lifted ban has one entry for all relays, because it names its author or event.
        let origin = if *rule == Rule::Ban { "" } else { &origin };
        add_span(connection, kind, origin, *rule, *span)?;
    }
    Ok(())
}

pub(crate) fn add_removed(connection: &Connection, rule: Rule, span: Span) -> rusqlite::Result<()> {
    add_span(connection, "all", "", rule, span)
}

fn add_span(
    connection: &Connection,
    kind: &str,
    origin: &str,
    rule: Rule,
    span: Span,
) -> rusqlite::Result<()> {
    let mut upsert = connection.prepare_cached(
        "INSERT INTO refused_spans (source, origin, rule, since, until) VALUES (?1, ?2, ?3, ?4, ?5) \
         ON CONFLICT DO UPDATE SET since = min(since, ?4), until = max(until, ?5) WHERE ?4 < since OR ?5 > until",
    )?;
    upsert.execute((kind, origin, name(rule), number(span.from), number(span.until))).map(drop)
}

/// Has the sources fetch again what a ban has kept away. The spans stay, because they are those of all bans.
pub(crate) fn lift_ban(
    connection: &Connection,
    changed: &ChangeTracker,
    subject: Subject,
) -> rusqlite::Result<()> {
    append(connection, changed, Rule::Ban, subject, None)
}

/// The same after a change of plugins or limits. What they still refuse is recorded again when it is fetched.
///
/// The events are kept back for each of the `silenced` plugins that does not see them when they return.
pub(crate) fn lift(
    connection: &Connection,
    changed: &ChangeTracker,
    rule: Rule,
    silenced: &[String],
) -> rusqlite::Result<()> {
    if silenced.is_empty() {
        append(connection, changed, rule, Subject::All, None)?;
    }
    for plugin in silenced {
        append(connection, changed, rule, Subject::All, Some(plugin))?;
    }
    connection.execute("DELETE FROM refused_spans WHERE rule = ?1", [name(rule)]).map(drop)
}

fn append(
    connection: &Connection,
    changed: &ChangeTracker,
    rule: Rule,
    subject: Subject,
    plugin: Option<&str>,
) -> rusqlite::Result<()> {
    let (author, id) = match subject {
        Subject::All => (None, None),
        Subject::Author(key) => (Some(key.0), None),
        Subject::Event(id) => (None, Some(id.0)),
    };

    // Events from the future need no entry, because no progress has passed them.
    let added = connection.execute(
        "INSERT INTO refetch_journal (source, origin, since, until, author, id, plugin) \
         SELECT source, origin, since, min(until, ?5), ?2, ?3, ?4 FROM refused_spans WHERE rule = ?1",
        params![name(rule), author, id, plugin, number(unix_now())],
    )?;
    if added > 0 {
        changed.has_lifted_rule.set(true);
        merge_old(connection)?;
    }
    Ok(())
}

/// Has a private topic's members mail again what was discarded here. Only the latest such entry matters.
pub(crate) fn add_for_mail(connection: &Connection, topic: &str) -> rusqlite::Result<()> {
    let mut insert = connection.prepare_cached(
        "INSERT INTO refetch_journal (source, origin, since, until) \
         SELECT 'mail', name, 0, unixepoch() FROM private_topics WHERE name = ?1",
    )?;
    if insert.execute([topic])? > 0 {
        let sql = "DELETE FROM refetch_journal WHERE source = 'mail' AND origin = ?1 AND number < last_insert_rowid()";
        connection.prepare_cached(sql)?.execute([topic])?;
    }
    Ok(())
}

/// Each merged entry has the highest of its numbers, so that only a source that is behind it reads more than it must.
fn merge_old(connection: &Connection) -> rusqlite::Result<()> {
    let sql = "SELECT coalesce((SELECT number FROM refetch_journal ORDER BY number DESC LIMIT 1 OFFSET ?1), 0)";
    let last: i64 = connection.query_row(sql, [MAX_ENTRIES], |row| row.get(0))?;
    connection.execute(
        "REPLACE INTO refetch_journal (number, source, origin, since, until, plugin) \
         SELECT max(number), source, origin, min(since), max(until), plugin FROM refetch_journal \
         WHERE number <= ?1 GROUP BY source, origin, plugin HAVING count(*) > 1",
        [last],
    )?;
    connection
        .execute(
            "DELETE FROM refetch_journal WHERE number <= ?1 AND number NOT IN ( \
             SELECT max(number) FROM refetch_journal WHERE number <= ?1 GROUP BY source, origin, plugin)",
            [last],
        )
        .map(drop)
}

/// The plugins for which an event is kept back that a stream's relay delivers with this `created_at`.
pub(crate) fn silenced_plugins(
    connection: &Connection,
    origin: &str,
    created_at: u64,
) -> rusqlite::Result<Vec<String>> {
    let mut select = connection.prepare_cached(
        "SELECT DISTINCT plugin FROM refetch_journal INDEXED BY refetch_journal_kept_back \
         WHERE plugin NOT NULL AND origin = ?1 AND ?2 BETWEEN since AND until",
    )?;
    select.query_map((origin, number(created_at)), |row| row.get(0))?.collect()
}

/// The entries of a source after this number, oldest first.
pub(crate) async fn entries(
    tables: &SmallTables,
    source: Source,
    after: u64,
) -> Result<Vec<Entry>, StoreError> {
    type Row = (i64, i64, i64, Option<Vec<u8>>, Option<Vec<u8>>);

    let (kind, origin) = source.names();
    let query = sqlx::query_as(
        "SELECT number, since, until, author, id FROM refetch_journal \
         WHERE origin IN (?2, '') AND number > ?3 AND source IN (?1, 'all') ORDER BY number",
    );
    let query = query.bind(kind).bind(origin).bind(number(after));
    let rows: Vec<Row> = query.fetch_all(&tables.readers).await.map_err(read_failed)?;

    let entry = |(number, since, until, author, id): Row| {
        let author = author.and_then(|bytes| bytes.try_into().ok()).map(PublicKey);
        let id = id.and_then(|bytes| bytes.try_into().ok()).map(EventId);
        Entry {
            number: number.cast_unsigned(),
            span: Span { from: since.cast_unsigned(), until: until.cast_unsigned() },
            subject: author.map(Subject::Author).or(id.map(Subject::Event)).unwrap_or(Subject::All),
        }
    };
    Ok(rows.into_iter().map(entry).collect())
}

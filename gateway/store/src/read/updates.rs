//! The store's side of [updates](nostr_gateway_pipeline::traits::store::updates), the short notices that an event is obsolete.
//!
//! For sending, [`next`] lists them, and [`source_of`] finds the signed event behind one. For receiving, [`has_copy`]
//! and [`copies_after`] find the stored events that a neighbor's updates may concern.

use std::ops::RangeInclusive;

use nostr_gateway_pipeline::{
    Seq,
    traits::{
        neighbor_queries::{Listed, MAX_LISTED},
        store::updates::{
            Events, FeedPosition, Header, Subject, Update, UpdateFeed, UpdateScope, prefix,
        },
    },
};
use nostr_gateway_protocol::{EventId, PublicKey, TopicName, kinds};
use rusqlite::{Connection, Params};

use super::{disclosure::listed, requests_by_tag};
use crate::{
    events::{audience, event_rows},
    tag_index::{TagIndex, keys::tag_key},
};

/// The event kinds of requests to delete or to vanish, and of events that have versions.
const KINDS: [RangeInclusive<i64>; 6] =
    [0..=0, 3..=3, 5..=5, 62..=62, 10_000..=19_999, 30_000..=39_999];
/// Log entries, and stored events, that are read for one page.
const MAX_LOG_ENTRIES: Seq = 10_000;
const MAX_ROWS: usize = 1_000;
/// Events that are read for one subject.
const MAX_CANDIDATES: usize = 20;

/// The rows that were stored, or entered a topic, in a part of the log.
const LOG: &str = "(SELECT row AS seq, row AS event FROM events WHERE row > ?1 AND row <= ?2 \
     UNION ALL SELECT seq, event FROM joins WHERE seq > ?1 AND seq <= ?2) CROSS JOIN events ON row = event";

struct Found {
    row: i64,
    header: Header,
    is_disclosable: bool,
}

/// Reads up to `max` events. `from` includes the table `events`, and the conditions.
fn select(
    connection: &Connection,
    from: &str,
    values: impl Params,
    max: usize,
) -> rusqlite::Result<Vec<Found>> {
    let mut statement = connection.prepare_cached(&format!(
        "SELECT row, id, (SELECT pubkey FROM authors WHERE author = events.author), kind, \
         events.created_at, identifier, audience FROM {from}"
    ))?;
    let rows = statement.query_map(values, |found| {
        let (row, id, author, kind, created_at, identifier, audience) = found.try_into()?;
        let header = Header {
            id: prefix(&id),
            author: prefix(&author),
            kind,
            created_at: i64::cast_unsigned(created_at),
            identifier,
        };
        let is_disclosable = audience::decode(audience, kind).is_disclosable();
        Ok(Found { row, header, is_disclosable })
    })?;
    rows.take(max).collect()
}

impl Found {
    /// What this event makes obsolete. Only a request must be read for that, because its tags name the targets.
    fn updates(&self, connection: &Connection) -> rusqlite::Result<Vec<Update>> {
        Ok(match self.header.identifier {
            Some(_) => Vec::from_iter(self.header.as_version()),
            None => Update::all_of(&event_rows::read_event(connection, self.row)?),
        })
    }

    /// Its updates, if it is public, and no reconciliation brings it to the neighbor.
    fn updates_in(
        &self,
        connection: &Connection,
        scope: &UpdateScope,
    ) -> rusqlite::Result<Vec<Update>> {
        let is_reconciled = |entry: &Listed| {
            self.header.created_at >= scope.since
                && entry.topics.iter().any(|topic| scope.shared.contains(topic))
        };
        match listed(connection, self.row, &scope.topics)? {
            Some(entry) if !is_reconciled(&entry) => self.updates(connection),
            _ => Ok(Vec::new()),
        }
    }
}

/// The next page for a neighbor: first the updates of new events, and then those of stored ones.
pub(super) fn next(
    connection: &Connection,
    feed: &mut UpdateFeed,
    head: Seq,
) -> rusqlite::Result<Vec<Update>> {
    let after = feed.cursor.unwrap_or(head);
    let mut updates = Vec::new();
    let mut until = head.min(after + MAX_LOG_ENTRIES).max(after);
    let sql = format!(
        "SELECT seq, row FROM {LOG} WHERE identifier NOT NULL OR kind IN (5, 62) ORDER BY seq"
    );
    let mut log = connection.prepare_cached(&sql)?;
    let span = [after, until].map(u64::cast_signed);
    for entry in log.query_map(span, |row| <(i64, i64)>::try_from(row))? {
        let (seq, row) = entry?;
        for found in select(connection, "events WHERE row = ?1", [row], 1)? {
            updates.extend(found.updates_in(connection, &feed.scope)?);
        }
        if updates.len() >= MAX_LISTED {
            until = seq.cast_unsigned();
            break;
        }
    }
    feed.cursor = Some(until);
    let are_stored_listed = list_stored(connection, feed, &mut updates)?;
    feed.has_more = !are_stored_listed || until < head;
    Ok(updates)
}

/// Continues with the stored events, in the order of their kinds. Returns whether all are listed.
fn list_stored(
    connection: &Connection,
    feed: &mut UpdateFeed,
    updates: &mut Vec<Update>,
) -> rusqlite::Result<bool> {
    let from = "events INDEXED BY events_by_kind WHERE (kind, created_at) >= (?1, ?2) \
         AND (kind, created_at, row) > (?1, ?2, ?3) AND kind <= ?4 ORDER BY kind, created_at, row";
    let mut left = MAX_ROWS;
    while let Some(kinds) = KINDS.iter().find(|kinds| feed.position.kind <= *kinds.end()) {
        let after = feed.position.max(FeedPosition::before_kind(*kinds.start()));
        let values = [after.kind, after.created_at, after.row, *kinds.end()];
        for found in select(connection, from, values, left)? {
            updates.extend(found.updates_in(connection, &feed.scope)?);
            feed.position = FeedPosition {
                kind: found.header.kind.into(),
                created_at: found.header.created_at.cast_signed(),
                row: found.row,
            };
            left -= 1;
            if left == 0 || updates.len() >= MAX_LISTED {
                return Ok(false);
            }
        }
        feed.position = FeedPosition::before_kind(kinds.end() + 1);
    }
    Ok(true)
}

/// The stored authors whose keys have this prefix.
fn authors(connection: &Connection, prefix: u64) -> rusqlite::Result<Vec<(i64, PublicKey)>> {
    let sql = "SELECT author, pubkey FROM authors WHERE pubkey BETWEEN ?1 AND ?2";
    let mut select = connection.prepare_cached(sql)?;
    let bounds = [padded(prefix, 0), padded(prefix, 0xff)];
    select.query_map(bounds, |row| Ok((row.get(0)?, PublicKey(row.get(1)?))))?.collect()
}

fn padded(prefix: u64, rest: u8) -> [u8; 32] {
    let mut bytes = [rest; 32];
    bytes[..8].copy_from_slice(&prefix.to_be_bytes());
    bytes
}

fn versions(
    connection: &Connection,
    author: i64,
    kind: u16,
    identifier: &str,
) -> rusqlite::Result<Vec<Found>> {
    let from =
        "events INDEXED BY events_by_address WHERE author = ?1 AND kind = ?2 AND identifier = ?3";
    select(connection, from, (author, kind, identifier), MAX_CANDIDATES)
}

/// Whether a public or fetched copy is stored that the update makes obsolete.
pub(super) fn has_copy(connection: &Connection, update: &Update) -> rusqlite::Result<bool> {
    for (author, _) in authors(connection, update.subject.author)? {
        let copies = match &update.subject.events {
            Events::Id(id) => select(
                connection,
                "events WHERE substr(id, 1, 8) = ?1",
                [id.to_be_bytes()],
                MAX_CANDIDATES,
            )?,
            Events::Address { kind, identifier } => {
                versions(connection, author, *kind, identifier)?
            }
            Events::All => {
                let from =
                    "events INDEXED BY events_by_author WHERE author = ?1 AND created_at <= ?2";
                let until = i64::try_from(update.rank.created_at).unwrap_or(i64::MAX);
                select(connection, from, [author, until], MAX_ROWS)?
            }
        };
        if copies.iter().any(|copy| copy.is_disclosable && copy.header.is_obsolete_by(update)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The public and fetched events in a part of the log, and where that part ends.
pub(super) fn copies_after(
    connection: &Connection,
    after: Seq,
    head: Seq,
) -> rusqlite::Result<(Seq, Vec<Header>)> {
    let until = head.min(after + MAX_LOG_ENTRIES).max(after);
    let all = select(connection, LOG, [after, until].map(u64::cast_signed), usize::MAX)?;
    let copies = all.into_iter().filter(|copy| copy.is_disclosable).map(|copy| copy.header);
    Ok((until, copies.collect()))
}

/// The newest public event in these topics that has an update for a subject.
pub(super) fn source_of(
    connection: &Connection,
    tags: &TagIndex<'_>,
    subject: &Subject,
    topics: &[TopicName],
) -> rusqlite::Result<Option<Listed>> {
    let mut candidates = Vec::new();
    for (author, key) in authors(connection, subject.author)? {
        let requests = |letter, value: String| -> rusqlite::Result<Vec<Found>> {
            let tag = tag_key(letter, &value);
            let mut found = Vec::new();
            for row in requests_by_tag::find(connection, tags, tag, &key, MAX_CANDIDATES)? {
                found.extend(select(connection, "events WHERE row = ?1", [row], 1)?);
            }
            Ok(found)
        };
        match &subject.events {
            // The index has no more of an id than its prefix.
            Events::Id(id) => {
                candidates.extend(requests(b'e', EventId(padded(*id, 0)).to_string())?)
            }
            Events::Address { kind, identifier } => {
                candidates.extend(versions(connection, author, *kind, identifier)?);
                candidates.extend(requests(b'a', format!("{kind}:{key}:{identifier}"))?);
                candidates.extend(requests(b'a', format!("{kind}:{key}"))?);
            }
            Events::All => {
                let from = "events INDEXED BY events_by_author WHERE author = ?1 AND kind = ?2";
                candidates.extend(select(
                    connection,
                    from,
                    (author, kinds::VANISH),
                    MAX_CANDIDATES,
                )?);
            }
        }
    }
    candidates.sort_by_key(|found| std::cmp::Reverse(found.header.created_at));
    for found in candidates {
        if let Some(entry) = listed(connection, found.row, topics)?
            && found.updates(connection)?.iter().any(|update| update.subject == *subject)
        {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

//! Finds ids and keys that are seen only in private events, so that no neighbor is asked for them.

use std::collections::{HashMap, HashSet};

use nostr_gateway_pipeline::{Audience, LocalReason, Seq};
use nostr_gateway_protocol::{Event, EventId, PublicKey, nip19::Address, references::Reference};
use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension, Params, Row};

use crate::{
    events::{audience, discarded, removed_private},
    memory::bloom::prefix,
    tag_index::{TagIndex, keys::tag_key},
    waiting::review_queue,
};

/// Events that are read for one author or tag. If none of these is public, the name counts as private.
const MAX_ROWS: usize = 1_000;
/// The shortest identifier is `note1…`.
const MIN_WORD_BYTES: usize = 63;

const BY_AUTHOR: &str = "SELECT audience, kind FROM events INDEXED BY events_by_author \
     WHERE author = (SELECT author FROM authors WHERE pubkey = ?1)";
const AUDIENCE: &str = "SELECT audience, kind FROM events WHERE row = ?1";
/// Log entries that one statement reads, so that no snapshot is held for long.
const CHUNK: Seq = 10_000;

/// The events that are not public and were stored, or entered a topic, in a part of the log.
const NOT_PUBLIC: &str = "SELECT audience, kind, json FROM events \
     WHERE row > ?1 AND row <= ?2 AND (audience = 1 OR audience < 0) \
     UNION ALL SELECT events.audience, events.kind, events.json \
     FROM joins CROSS JOIN events ON events.row = joins.event \
     WHERE seq > ?1 AND seq <= ?2 AND joins.event <= ?1 AND (events.audience = 1 OR events.audience < 0)";
/// A local event becomes isolated without a log entry. The first condition selects the partial index.
const ISOLATED: &str = "SELECT row FROM events INDEXED BY events_private \
     WHERE audience IN (1, -1, -2) AND audience = -2";
const BY_ROW: &str = "SELECT audience, kind, json FROM events WHERE row = ?1";

/// The verdicts on authors within one lookup.
pub(super) type Verdicts = HashMap<PublicKey, bool>;

/// Where a name is seen. A later variant overrides an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Seen {
    Nowhere,
    Privately,
    Publicly,
}

/// The ids and keys in the text of private events, which no index has. The first lookup reads them.
#[derive(Default)]
pub(super) struct PrivateNames {
    /// The sequence number up to which events are read, and the prefixes of their names.
    read: Mutex<(Seq, HashSet<u64>)>,
    /// The rows of the isolated events that are read.
    isolated: Mutex<HashSet<i64>>,
}

impl PrivateNames {
    /// Whether catching up is a long query.
    pub(super) fn lags(&self, head: Seq) -> bool {
        head.saturating_sub(self.read.lock().0) > CHUNK
    }

    /// Reads the private events up to `head`. Returns false if the caller is gone before that.
    pub(super) fn catch_up(
        &self,
        connection: &Connection,
        head: Seq,
        is_gone: &dyn Fn() -> bool,
    ) -> rusqlite::Result<bool> {
        let mut after = self.read.lock().0;
        while after < head {
            if is_gone() {
                return Ok(false);
            }
            let until = head.min(after + CHUNK);
            self.read_names(connection, NOT_PUBLIC, [after.cast_signed(), until.cast_signed()])?;
            self.read.lock().0 = until;
            after = until;
        }
        let mut statement = connection.prepare_cached(ISOLATED)?;
        let rows: HashSet<i64> =
            statement.query_map([], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
        let unread: Vec<i64> = rows.difference(&self.isolated.lock()).copied().collect();
        for row in unread {
            self.read_names(connection, BY_ROW, [row])?;
        }
        *self.isolated.lock() = rows;
        Ok(true)
    }

    /// Adds the names in the private events that a query yields.
    fn read_names(
        &self,
        connection: &Connection,
        sql: &str,
        values: impl Params,
    ) -> rusqlite::Result<()> {
        let mut statement = connection.prepare_cached(sql)?;
        let (mut rows, mut names) = (statement.query(values)?, HashSet::new());
        while let Some(row) = rows.next()? {
            if has_private_names(audience::decode(row.get(0)?, row.get(1)?))
                && let Ok(event) = Event::parse(&row.get::<_, Box<str>>(2)?)
            {
                add_names(&event, &mut names);
            }
        }
        self.read.lock().1.extend(names);
        Ok(())
    }

    /// Whether asking for an event that is not stored would reveal something of private events.
    pub(super) fn is_secret(
        &self,
        connection: &Connection,
        tags: &TagIndex<'_>,
        reference: &Reference,
        verdicts: &mut Verdicts,
    ) -> rusqlite::Result<bool> {
        let key = match reference {
            Reference::Id(id) => *id,
            Reference::Address(at) => {
                removed_private::address_key(&at.author, at.kind, &at.identifier)
            }
        };
        let former = [
            removed_private::find(connection, &key)?,
            discarded::former_placement(connection, &key)?,
            review_queue::placement_of(connection, &key)?,
        ];
        if former.iter().flatten().any(|placement| placement.audience.is_private()) {
            return Ok(true);
        }
        match reference {
            Reference::Id(id) => {
                self.is_only_private(connection, tags, &id.0, &id.to_string(), "eEq", Seen::Nowhere)
            }
            Reference::Address(Address { author, .. }) => cached(verdicts, author, || {
                let seen = of_author(connection, author, seen_in)?;
                self.is_only_private(connection, tags, &author.0, &author.to_string(), "pP", seen)
            }),
        }
    }

    fn is_only_private(
        &self,
        connection: &Connection,
        tags: &TagIndex<'_>,
        name: &[u8; 32],
        text: &str,
        letters: &str,
        mut seen: Seen,
    ) -> rusqlite::Result<bool> {
        if self.read.lock().1.contains(&prefix(name)) {
            seen = seen.max(Seen::Privately);
        }
        for letter in letters.bytes() {
            if seen != Seen::Publicly {
                seen = seen.max(seen_in(&mut tagged(connection, tags, tag_key(letter, text)))?);
            }
        }
        Ok(seen == Seen::Privately)
    }
}

fn cached(
    verdicts: &mut Verdicts,
    author: &PublicKey,
    decide: impl FnOnce() -> rusqlite::Result<bool>,
) -> rusqlite::Result<bool> {
    if let Some(verdict) = verdicts.get(author) {
        return Ok(*verdict);
    }
    let verdict = decide()?;
    verdicts.insert(*author, verdict);
    Ok(verdict)
}

/// Whether a public or fetched event has this name as its author or in a tag. An address with a `d` tag must be
/// named in full, because the tag may be that of a private event.
pub(super) fn is_named_in_public(
    connection: &Connection,
    tags: &TagIndex<'_>,
    reference: &Reference,
    verdicts: &mut Verdicts,
) -> rusqlite::Result<bool> {
    let is_tagged = |letters: &str, text: &str| -> rusqlite::Result<bool> {
        for letter in letters.bytes() {
            if any_disclosable(&mut tagged(connection, tags, tag_key(letter, text)))? {
                return Ok(true);
            }
        }
        Ok(false)
    };
    match reference {
        Reference::Id(id) => is_tagged("eEq", &id.to_string()),
        Reference::Address(at) if at.identifier.is_empty() => cached(verdicts, &at.author, || {
            Ok(of_author(connection, &at.author, any_disclosable)?
                || is_tagged("pP", &at.author.to_string())?)
        }),
        Reference::Address(at) => {
            is_tagged("aAq", &format!("{}:{}:{}", at.kind, at.author, at.identifier))
        }
    }
}

/// The audience and the kind of each of some events.
type Audiences<'a> = &'a mut dyn Iterator<Item = rusqlite::Result<(Audience, u16)>>;

fn audience_and_kind(row: &Row<'_>) -> rusqlite::Result<(Audience, u16)> {
    let kind = row.get(1)?;
    Ok((audience::decode(row.get(0)?, kind), kind))
}

/// Applies `sum_up` to the events of an author.
fn of_author<T>(
    connection: &Connection,
    author: &PublicKey,
    sum_up: fn(Audiences<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<T> {
    let mut statement = connection.prepare_cached(BY_AUTHOR)?;
    sum_up(&mut statement.query_map([author.0], audience_and_kind)?)
}

/// The events that have a tag with this key.
fn tagged(
    connection: &Connection,
    tags: &TagIndex<'_>,
    key: i64,
) -> impl Iterator<Item = rusqlite::Result<(Audience, u16)>> {
    let read = |row: i64| {
        connection.prepare_cached(AUDIENCE)?.query_row([row], audience_and_kind).optional()
    };
    tags.events(key).filter_map(move |place| place.and_then(|place| read(place.row)).transpose())
}

fn any_disclosable(events: Audiences<'_>) -> rusqlite::Result<bool> {
    for event in events.take(MAX_ROWS) {
        let (audience, kind) = event?;
        if audience.is_disclosable() && !audience.is_hidden_from_pages(kind) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the names in such an event are kept from neighbors.
const fn has_private_names(audience: Audience) -> bool {
    match audience {
        Audience::Local(reason) => {
            reason.is_inherent() || matches!(reason, LocalReason::Waiting | LocalReason::Mirrored)
        }
        _ => audience.is_private(),
    }
}

pub(super) fn has_public_event(
    connection: &Connection,
    author: &PublicKey,
) -> rusqlite::Result<bool> {
    Ok(of_author(connection, author, seen_in)? == Seen::Publicly)
}

fn seen_in(events: Audiences<'_>) -> rusqlite::Result<Seen> {
    let mut seen = Seen::Nowhere;
    for _ in 0..MAX_ROWS {
        let Some((audience, _)) = events.next().transpose()? else { return Ok(seen) };
        match audience {
            Audience::Public => return Ok(Seen::Publicly),
            audience if has_private_names(audience) => seen = Seen::Privately,
            _ => {}
        }
    }
    Ok(Seen::Privately)
}

/// Adds the ids and keys in the content and the tags, whether hexadecimal or as in NIP-19.
fn add_names(event: &Event, names: &mut HashSet<u64>) {
    let texts = event.tags.iter().flat_map(|tag| tag.as_slice()).map(|value| &value[..]);
    let words = texts
        .chain([&event.content[..]])
        .flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric()));
    for word in words.filter(|word| word.len() >= MIN_WORD_BYTES) {
        let name = EventId::from_text(word)
            .map(|id| id.0)
            .or_else(|| PublicKey::from_text(word).map(|key| key.0))
            .or_else(|| Address::from_text(word).map(|at| at.author.0));
        names.extend(name.map(|name| prefix(&name)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drafts_groups_and_messages_hide_their_names() {
        let hides = |value: i64| has_private_names(audience::decode(value, 1));
        assert!([1, -1, -2, -3, -4, -10, -17, -19, -20].into_iter().all(hides));
        assert!(![0, 2, -13, -16].into_iter().any(hides));
    }
}

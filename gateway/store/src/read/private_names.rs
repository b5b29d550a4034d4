//! Finds ids and keys that are seen only in private events, so that no neighbor is asked for them.

use std::collections::HashSet;

use nostr_gateway_pipeline::{Audience, LocalReason, Seq};
use nostr_gateway_protocol::{Event, EventId, PublicKey, nip19::Address, references::Reference};
use parking_lot::Mutex;
use rusqlite::{Connection, Params};

use crate::{
    audience, discarded, memory::bloom::prefix, removed_private, review_queue, tag_keys::tag_key,
};

/// Events that are read for one author or tag. If none of these is public, the name counts as private.
const MAX_ROWS: usize = 1_000;
/// The shortest identifier is `note1…`.
const MIN_WORD_BYTES: usize = 63;

const BY_AUTHOR: &str = "SELECT audience, kind FROM events INDEXED BY events_by_author \
     WHERE author = (SELECT author FROM authors WHERE pubkey = ?1)";
const BY_TAG: &str =
    "SELECT audience, kind FROM tags CROSS JOIN events ON events.row = tags.event WHERE key = ?1";
const PRIVATE_AFTER: &str =
    "SELECT json FROM events INDEXED BY events_private WHERE audience IN (1, -1, -2) AND row > ?1";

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
}

impl PrivateNames {
    /// Reads the private events up to `head`. Returns false if the caller is gone before that.
    pub(super) fn catch_up(
        &self,
        connection: &Connection,
        head: Seq,
        is_gone: &dyn Fn() -> bool,
    ) -> rusqlite::Result<bool> {
        let (after, mut names) = (self.read.lock().0, HashSet::new());
        let mut statement = connection.prepare_cached(PRIVATE_AFTER)?;
        let mut rows = statement.query([after.cast_signed()])?;
        while let Some(row) = rows.next()? {
            if is_gone() {
                return Ok(false);
            }
            if let Ok(event) = Event::parse(&row.get::<_, Box<str>>(0)?) {
                add_names(&event, &mut names);
            }
        }
        let mut read = self.read.lock();
        read.0 = head.max(after);
        read.1.extend(names);
        Ok(true)
    }

    /// Whether asking for an event that is not stored would reveal something of private events.
    pub(super) fn is_secret(
        &self,
        connection: &Connection,
        reference: &Reference,
    ) -> rusqlite::Result<bool> {
        let (key, name, text, letters, mut seen) = match reference {
            Reference::Id(id) => (*id, id.0, id.to_string(), "eEq", Seen::Nowhere),
            Reference::Address(at) => (
                removed_private::address_key(&at.author, at.kind, &at.identifier),
                at.author.0,
                at.author.to_string(),
                "pP",
                seen_in(connection, BY_AUTHOR, [at.author.0])?,
            ),
        };
        let former = [
            removed_private::find(connection, &key)?,
            discarded::former_placement(connection, &key)?,
            review_queue::placement_of(connection, &key)?,
        ];
        if former.iter().flatten().any(|placement| placement.audience.is_private()) {
            return Ok(true);
        }
        if self.read.lock().1.contains(&prefix(&name)) {
            seen = seen.max(Seen::Privately);
        }
        for letter in letters.bytes() {
            if seen != Seen::Publicly {
                seen = seen.max(seen_in(connection, BY_TAG, [tag_key(letter, &text)])?);
            }
        }
        Ok(seen == Seen::Privately)
    }
}

pub(super) fn has_public_event(
    connection: &Connection,
    author: &PublicKey,
) -> rusqlite::Result<bool> {
    Ok(seen_in(connection, BY_AUTHOR, [author.0])? == Seen::Publicly)
}

/// Sums up the audiences of the events that a query yields.
fn seen_in(connection: &Connection, sql: &str, values: impl Params) -> rusqlite::Result<Seen> {
    let mut statement = connection.prepare_cached(sql)?;
    let (mut rows, mut seen) = (statement.query(values)?, Seen::Nowhere);
    for _ in 0..MAX_ROWS {
        let Some(row) = rows.next()? else { return Ok(seen) };
        match audience::decode(row.get(0)?, row.get(1)?) {
            Audience::Public => return Ok(Seen::Publicly),
            Audience::Local(reason) if !reason.is_inherent() && reason != LocalReason::Waiting => {}
            _ => seen = Seen::Privately,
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

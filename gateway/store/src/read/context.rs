//! Looks up the context of events: what they name, and what answers them.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    Audience, StoreError,
    traits::store::context::{ByReference, Referenced},
};
use nostr_gateway_protocol::{
    Event, EventId, PublicKey, TopicName,
    context::{self, ANSWER_KINDS, MAX_ANSWERS, PROFILE_KINDS},
    references::Reference,
};
use rusqlite::{Connection, OptionalExtension};

use crate::{
    Store,
    events::{audience, event_rows, versions},
    memory::{MemoryIndex, bloom::prefix},
    tag_index::{TagIndex, keys::tag_key},
};

/// This many of an author's newest events show in which topics the author writes.
const MAX_AUTHOR_ROWS: u32 = 200;

/// The rows of the events that a reference names, newest first.
pub(crate) fn named_rows(
    connection: &Connection,
    memory: &MemoryIndex,
    reference: &Reference,
) -> rusqlite::Result<Vec<i64>> {
    match reference {
        Reference::Id(id) if !memory.ids.may_contain(prefix(&id.0)) => Ok(Vec::new()),
        Reference::Id(id) => event_rows::row_of(connection, id).map(Vec::from_iter),
        Reference::Address(at) => versions::rows(connection, &at.author, at.kind, &at.identifier),
    }
}

/// The rows of the newest answers to an event.
pub(crate) fn answer_rows(
    connection: &Connection,
    tags: &TagIndex<'_>,
    target: &Reference,
) -> rusqlite::Result<Vec<i64>> {
    let keys = match target {
        Reference::Id(id) => b"eE".map(|letter| tag_key(letter, &id.to_string())),
        Reference::Address(at) => b"aA".map(|letter| tag_key(letter, &at.to_string())),
    };
    let mut kind_of = connection.prepare_cached("SELECT kind FROM events WHERE row = ?1")?;
    let mut rows = BTreeSet::new();
    for key in keys {
        for place in tags.events(key).take(MAX_ANSWERS * ANSWER_KINDS.len()) {
            let row = place?.row;
            let kind: Option<u16> = kind_of.query_row([row], |found| found.get(0)).optional()?;
            if kind.is_some_and(|kind| ANSWER_KINDS.contains(&kind)) {
                rows.insert(row);
            }
        }
    }
    Ok(rows.into_iter().rev().collect())
}

type RowsOf =
    fn(&Connection, &MemoryIndex, &TagIndex<'_>, &Reference) -> rusqlite::Result<Vec<i64>>;

impl Store {
    /// Describes the rows of each reference, on one snapshot.
    pub(crate) fn find_context(
        &self,
        references: BTreeSet<Reference>,
        rows_of: RowsOf,
    ) -> BoxFuture<'_, Result<ByReference, StoreError>> {
        let memory = self.memory.clone();
        let mut found = ByReference::default();
        if references.is_empty() {
            return Box::pin(async { Ok(found) });
        }
        self.query_on(&self.readers.quick, None, move |connection, is_cancelled| {
            let snapshot = connection.unchecked_transaction()?;
            let tags = TagIndex::new(&snapshot, &memory.tags);
            for reference in references.iter().take_while(|_| !is_cancelled()) {
                for row in rows_of(&snapshot, &memory, &tags, reference)? {
                    found.0.entry(reference.clone()).or_default().push(describe(&snapshot, row)?);
                }
            }
            Ok(found)
        })
    }
}

fn describe(connection: &Connection, row: i64) -> rusqlite::Result<Referenced> {
    let mut select = connection.prepare_cached(
        "SELECT id, pubkey, kind, created_at, name FROM events CROSS JOIN authors USING (author) \
         CROSS JOIN origins USING (origin) WHERE row = ?1",
    )?;
    select.query_row([row], |found| {
        Ok(Referenced {
            seq: row.cast_unsigned(),
            id: EventId(found.get(0)?),
            author: PublicKey(found.get(1)?),
            kind: found.get(2)?,
            created_at: found.get::<_, i64>(3)?.cast_unsigned(),
            origin: found.get(4)?,
            placement: audience::placement_of(connection, row)?,
        })
    })
}

/// See [`nostr_gateway_pipeline::EventWriter::context_topics`].
pub(crate) fn topics(
    connection: &Connection,
    memory: &MemoryIndex,
    event: &Event,
) -> Result<BTreeSet<TopicName>, StoreError> {
    let mut rows = Vec::new();
    let mut topics = BTreeSet::new();
    // A profile, or a report about a person, belongs where that person writes. An answer belongs with its targets.
    let author = if PROFILE_KINDS.contains(&event.kind) {
        Some(event.pubkey)
    } else {
        context::reported_author(event)
    };
    let targets = context::answered(event);
    if author.is_none() && targets.is_empty() {
        return Ok(topics);
    }
    let snapshot = connection.unchecked_transaction()?;
    for target in targets {
        rows.extend(named_rows(&snapshot, memory, &target)?);
    }
    if let Some(author) = author {
        let mut select = snapshot.prepare_cached(
            "SELECT row FROM events INDEXED BY events_by_author \
             WHERE author = (SELECT author FROM authors WHERE pubkey = ?1) \
             ORDER BY created_at DESC LIMIT ?2",
        )?;
        for row in select.query_map((author.0, MAX_AUTHOR_ROWS), |row| row.get(0))? {
            rows.push(row?);
        }
    }
    for row in rows {
        let placement = audience::placement_of(&snapshot, row)?;
        if placement.audience == Audience::Public {
            topics.extend(placement.topics);
        }
    }
    Ok(topics)
}

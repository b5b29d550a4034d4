//! Lists public events for neighbors, and tells which of their events are lacking here.

use std::sync::Arc;

use nostr_gateway_pipeline::{
    Audience, Seq,
    traits::{
        neighbor_queries::{Askable, AuthorFeed, Listed, MAX_LISTED, Queried, QueryStore},
        store::updates::{Header, Subject, Update, UpdateFeed},
    },
};
use nostr_gateway_protocol::{Event, EventId, PublicKey, TopicName, references::Reference};
use rusqlite::{Connection, params};

use super::{
    disclosure::listed,
    private_names::{self, PrivateNames, Verdicts},
    updates,
};
use crate::{
    Store,
    events::{audience, discarded, event_rows, versions},
    query,
    tag_index::TagIndex,
};

/// Log entries, and rows of the authors' history, that are read for one page.
const MAX_LOG_ENTRIES: u64 = 10_000;
const MAX_HISTORY_ROWS: usize = 4_000;

const LOG: &str = "SELECT row, row, pubkey FROM events CROSS JOIN authors USING (author) \
     WHERE row > ?1 AND row <= ?2 \
     UNION ALL SELECT seq, event, pubkey FROM joins CROSS JOIN events ON events.row = joins.event \
     CROSS JOIN authors ON authors.author = events.author WHERE seq > ?1 AND seq <= ?2 ORDER BY 1";
const HISTORY: &str = "SELECT kind, created_at, row FROM events INDEXED BY events_by_author \
     WHERE author = (SELECT author FROM authors WHERE pubkey = ?1) \
     AND (kind, created_at) <= (?2, ?3) AND (kind, created_at, row) < (?2, ?3, ?4) \
     ORDER BY kind DESC, created_at DESC, row DESC";

/// The store as a [`QueryStore`].
pub struct NeighborQueries {
    store: Arc<Store>,
    names: Arc<PrivateNames>,
}

impl NeighborQueries {
    pub fn new(store: Arc<Store>) -> Self {
        Self { store, names: Arc::default() }
    }

    fn head(&self) -> Seq {
        *self.store.recent_log.head().borrow()
    }
}

impl QueryStore for NeighborQueries {
    fn next_page(
        &self,
        mut feed: AuthorFeed,
        topics: Vec<TopicName>,
    ) -> Queried<'_, (AuthorFeed, Vec<Listed>)> {
        let head = self.head();
        self.store.query_on(&self.store.readers.long, None, move |connection, _| {
            let (snapshot, mut page) = (connection.unchecked_transaction()?, Vec::new());
            list_log(&snapshot, &mut feed, head, &topics, &mut page)?;
            list_history(&snapshot, &mut feed, &topics, &mut page)?;
            feed.has_more = feed.cursor < Some(head) || !feed.history.is_empty();
            Ok((feed, page))
        })
    }

    fn find(&self, wanted: Vec<Reference>, topics: Vec<TopicName>) -> Queried<'_, Vec<Listed>> {
        self.store.query(move |connection| {
            let (snapshot, mut found) = (connection.unchecked_transaction()?, Vec::new());
            for reference in &wanted {
                if let Some(row) = row_of(&snapshot, reference)? {
                    found.extend(listed(&snapshot, row, &topics)?);
                }
            }
            Ok(found)
        })
    }

    fn events(&self, ids: Vec<EventId>, topics: Vec<TopicName>) -> Queried<'_, Vec<Event>> {
        self.store.query(move |connection| {
            let (snapshot, mut found) = (connection.unchecked_transaction()?, Vec::new());
            for id in &ids {
                if let Some(row) = event_rows::row_of(&snapshot, id)?
                    && listed(&snapshot, row, &topics)?.is_some()
                {
                    let mut text = snapshot.prepare_cached(query::TEXT)?;
                    let json: Box<str> = text.query_row([row], |row| row.get(0))?;
                    found.extend(Event::parse(&json).ok());
                }
            }
            Ok(found)
        })
    }

    fn lacking(&self, listed: Vec<Listed>, skips_evicted: bool) -> Queried<'_, Vec<Listed>> {
        self.store.query(move |connection| {
            let (snapshot, mut lacking) = (connection.unchecked_transaction()?, Vec::new());
            for entry in listed {
                if is_lacking(&snapshot, &entry, skips_evicted)? {
                    lacking.push(entry);
                }
            }
            Ok(lacking)
        })
    }

    fn askable(
        &self,
        wanted: Vec<Reference>,
        is_trusted: bool,
        max: usize,
    ) -> Queried<'_, Askable> {
        let (names, head, readers) = (self.names.clone(), self.head(), &self.store.readers);
        let pool = if is_trusted && names.lags(head) { &readers.long } else { &readers.quick };
        let tail = self.store.memory.tags.clone();
        self.store.query_on(pool, None, move |connection, is_gone| {
            let (mut askable, mut verdicts) = (Askable::default(), Verdicts::new());
            if is_trusted && !names.catch_up(connection, head, is_gone)? {
                return Ok(askable);
            }
            let tags = TagIndex::new(connection, &tail);
            for reference in wanted {
                if is_gone() || askable.references.len() == max {
                    break;
                }
                askable.examined += 1;
                let is_askable = match row_of(connection, &reference)? {
                    Some(_) if is_trusted => false,
                    None if is_trusted => {
                        !names.is_secret(connection, &tags, &reference, &mut verdicts)?
                    }
                    Some(row) if audience::of_row(connection, row)?.is_disclosable() => false,
                    _ => private_names::is_named_in_public(
                        connection,
                        &tags,
                        &reference,
                        &mut verdicts,
                    )?,
                };
                if is_askable {
                    askable.references.push(reference);
                }
            }
            Ok(askable)
        })
    }

    fn strangers_since(&self, topic: &TopicName) -> u64 {
        self.store.retention_filter.strangers_since(topic)
    }

    fn next_updates(&self, mut feed: UpdateFeed) -> Queried<'_, (UpdateFeed, Vec<Update>)> {
        let head = self.head();
        self.store.query_on(&self.store.readers.comparisons, None, move |connection, _| {
            let snapshot = connection.unchecked_transaction()?;
            let page = updates::next(&snapshot, &mut feed, head)?;
            Ok((feed, page))
        })
    }

    fn sources(&self, subjects: Vec<Subject>, topics: Vec<TopicName>) -> Queried<'_, Vec<Listed>> {
        let tail = self.store.memory.tags.clone();
        self.store.query_on(&self.store.readers.comparisons, None, move |connection, _| {
            let (snapshot, mut found) = (connection.unchecked_transaction()?, Vec::new());
            let tags = TagIndex::new(&snapshot, &tail);
            for subject in &subjects {
                let source = updates::source_of(&snapshot, &tags, subject, &topics)?;
                found.extend(source.filter(|source| !found.contains(source)));
            }
            Ok(found)
        })
    }

    fn with_copies(&self, all: Vec<Update>) -> Queried<'_, Vec<Update>> {
        self.store.query_on(&self.store.readers.comparisons, None, move |connection, _| {
            let (snapshot, mut found) = (connection.unchecked_transaction()?, Vec::new());
            for update in all {
                found.extend(updates::has_copy(&snapshot, &update)?.then_some(update));
            }
            Ok(found)
        })
    }

    fn copies_after(&self, cursor: Seq) -> Queried<'_, (Seq, Vec<Header>)> {
        let head = self.head();
        self.store.query_on(&self.store.readers.comparisons, None, move |connection, _| {
            Ok(updates::copies_after(connection, cursor, head)?)
        })
    }

    fn public_authors(&self, authors: Vec<PublicKey>) -> Queried<'_, Vec<PublicKey>> {
        self.store.query(move |connection| {
            let mut public = Vec::new();
            for author in authors {
                if private_names::has_public_event(connection, &author)? {
                    public.push(author);
                }
            }
            Ok(public)
        })
    }
}

fn row_of(connection: &Connection, reference: &Reference) -> rusqlite::Result<Option<i64>> {
    match reference {
        Reference::Id(id) => event_rows::row_of(connection, id),
        Reference::Address(at) => {
            // The public version, or else one that every client may know of.
            let mut ranked = Vec::new();
            for row in versions::rows(connection, &at.author, at.kind, &at.identifier)? {
                let audience = audience::of_row(connection, row)?;
                ranked.push((audience == Audience::Public, audience.is_disclosable(), row));
            }
            Ok(ranked.into_iter().max().map(|(.., row)| row))
        }
    }
}

/// Lists the events of the feed's authors that were stored, or entered a topic, after its cursor.
fn list_log(
    connection: &Connection,
    feed: &mut AuthorFeed,
    head: Seq,
    topics: &[TopicName],
    page: &mut Vec<Listed>,
) -> rusqlite::Result<()> {
    let after = feed.cursor.unwrap_or(head);
    let until = head.min(after + MAX_LOG_ENTRIES).max(after);
    feed.cursor = Some(until);
    let mut statement = connection.prepare_cached(LOG)?;
    let mut rows = statement.query([after.cast_signed(), until.cast_signed()])?;
    while let Some(row) = rows.next()? {
        if feed.authors.contains(&PublicKey(row.get(2)?)) {
            page.extend(listed(connection, row.get(1)?, topics)?);
        }
        if page.len() == MAX_LISTED {
            feed.cursor = Some(row.get::<_, i64>(0)?.cast_unsigned());
            break;
        }
    }
    Ok(())
}

/// Lists stored events author by author, in the order of the index: the newest of each kind first.
fn list_history(
    connection: &Connection,
    feed: &mut AuthorFeed,
    topics: &[TopicName],
    page: &mut Vec<Listed>,
) -> rusqlite::Result<()> {
    let (mut statement, mut read) = (connection.prepare_cached(HISTORY)?, 0);
    while read < MAX_HISTORY_ROWS
        && let Some(&(author, before)) = feed.history.front()
    {
        let from = feed.position.unwrap_or([i64::MAX; 3]);
        let mut rows = statement.query(params![author.0, from[0], from[1], from[2]])?;
        while let Some(row) = rows.next()? {
            if page.len() == MAX_LISTED || read == MAX_HISTORY_ROWS {
                return Ok(());
            }
            let position: [i64; 3] = [row.get(0)?, row.get(1)?, row.get(2)?];
            if position[1].cast_unsigned() < before {
                page.extend(listed(connection, position[2], topics)?);
            }
            feed.position = Some(position);
            read += 1;
        }
        feed.history.pop_front();
        feed.position = None;
        read += 1;
    }
    Ok(())
}

fn is_lacking(
    connection: &Connection,
    Listed { id, topics }: &Listed,
    skips_evicted: bool,
) -> rusqlite::Result<bool> {
    if let Some(row) = event_rows::row_of(connection, id)? {
        let stored = audience::placement_of(connection, row)?;
        if stored.audience.is_disclosable()
            && topics.iter().all(|topic| stored.topics.contains(topic))
        {
            return Ok(false);
        }
    }
    if discarded::is_unwanted(connection, id, skips_evicted)? {
        return Ok(false);
    }
    // A deleted event that was not public is fetched, and then refused.
    Ok(!discarded::is_removed(connection, id)?
        || discarded::former_placement(connection, id)?
            .is_none_or(|former| former.audience != Audience::Public))
}

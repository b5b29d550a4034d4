//! Store queries of plugins: limited index scans on the connection of the calling thread.

use std::collections::{BTreeSet, HashSet};

use nostr_gateway_pipeline::{
    Audience, AuthorStats, Lookup, LookupBudget, LookupError, Placement, Role, Viewer,
};
use nostr_gateway_protocol::{Event, EventId, Filter, PublicKey, TopicName};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::{Connection, OptionalExtension, ToSql, params};

use crate::{
    Store,
    events::{audience, event_rows},
    query,
};

/// NIP-01 and NIP-02.
const PROFILE: u16 = 0;
const FOLLOWS: u16 = 3;

/// Bytes of text that cost as much as reading a row.
const TEXT_OF_A_ROW: u64 = 256;
/// The same for a query that reads one event. With it, a list of the default `limits.max_event_bytes` fits
/// into the 2,000 rows of a query.
const SINGLE_EVENT_BYTES_PER_ROW: u64 = 1_024;

pub(crate) const OF_AUTHOR: &str =
    "SELECT created_at FROM events INDEXED BY events_by_author WHERE author = ?1";
pub(crate) const OF_AUTHOR_AND_KIND: &str = "SELECT created_at FROM events INDEXED BY events_by_author \
     WHERE author = ?1 AND kind = ?2 AND created_at >= ?3";
pub(crate) const OF_KIND: &str = "SELECT created_at FROM events INDEXED BY events_by_kind \
     WHERE kind = ?1 AND created_at >= ?2";
pub(crate) const SINCE: &str =
    "SELECT created_at FROM events INDEXED BY events_by_time WHERE created_at >= ?1";
pub(crate) const FIRST_SEEN: &str = "SELECT first_seen FROM authors WHERE pubkey = ?1";
pub(crate) const NEWEST: &str = "SELECT row FROM events INDEXED BY events_by_author \
     WHERE author = ?1 AND kind = ?2 ORDER BY created_at DESC LIMIT 1";

impl Lookup for Store {
    fn first_seen(
        &self,
        author: &PublicKey,
        cost: &mut LookupBudget,
    ) -> Result<Option<u64>, LookupError> {
        self.run_lookup(|connection| {
            cost.spend(1)?;
            let mut select = connection.prepare_cached(FIRST_SEEN)?;
            Ok(select.query_row([author.0], |row| row.get(0)).optional()?.map(i64::cast_unsigned))
        })
    }

    fn event(&self, id: &EventId, cost: &mut LookupBudget) -> Result<Option<Event>, LookupError> {
        self.run_lookup(|connection| {
            cost.spend(1)?;
            let event = self.readable(connection, event_rows::row_of(connection, id)?, cost)?;
            Ok(event.filter(|event| !event.is_expired(unix_now())))
        })
    }

    fn find_events(
        &self,
        filter: &Filter,
        topic: Option<&TopicName>,
        role: Role,
        max: usize,
        cost: &mut LookupBudget,
    ) -> Result<Vec<(Event, Placement)>, LookupError> {
        let viewer = Viewer::new(role, BTreeSet::new(), &self.private).with_hidden(true);
        let bytes_per_row = if max == 1 { SINGLE_EVENT_BYTES_PER_ROW } else { TEXT_OF_A_ROW };
        self.run_lookup(|connection| {
            let (snapshot, mut found) = (connection.unchecked_transaction()?, Vec::new());
            for row in query::select(&snapshot, &self.memory, filter, topic, &viewer, max, cost)? {
                let event = event_rows::read_event(&snapshot, row)?;
                cost.spend(event.json().len() as u64 / bytes_per_row)?;
                let mut placement = audience::placement_of(&snapshot, row)?;
                placement
                    .topics
                    .retain(|topic| !self.is_private(topic) || viewer.may_read_topic(topic));
                found.push((event, placement));
            }
            Ok(found)
        })
    }

    fn author(
        &self,
        author: &PublicKey,
        max: u32,
        cost: &mut LookupBudget,
    ) -> Result<AuthorStats, LookupError> {
        self.run_lookup(|connection| {
            cost.spend(1)?;
            let Some(number) = self.memory.author(connection, author)? else {
                return Ok(AuthorStats::default());
            };
            let mut holds = |kind: u16| -> Result<bool, LookupError> {
                let values = params![number, kind, i64::MIN];
                Ok(rows(connection, OF_AUTHOR_AND_KIND, values, 0, 1, cost)? > 0)
            };
            let (profile, follows) = (holds(PROFILE)?, holds(FOLLOWS)?);
            let events = rows(connection, OF_AUTHOR, params![number], i64::MIN, max, cost)?;
            Ok(AuthorStats { events, profile, follows })
        })
    }

    fn count_matching(
        &self,
        authors: &[PublicKey],
        kinds: &[u16],
        since: u64,
        max: u32,
        cost: &mut LookupBudget,
    ) -> Result<u32, LookupError> {
        let since = i64::try_from(since).unwrap_or(i64::MAX);
        // Each event has one author and one kind, so no event is counted twice.
        let kinds: HashSet<_> = kinds.iter().collect();
        let unique: HashSet<_> = authors.iter().collect();
        self.run_lookup(|connection| {
            let mut count = 0;
            let mut add = |sql, values: &[&dyn ToSql], since, cost: &mut LookupBudget| {
                count += rows(connection, sql, values, since, max - count, cost)?;
                Ok::<_, LookupError>(count == max)
            };
            if authors.is_empty() && kinds.is_empty() {
                add(SINCE, params![since], since, cost)?;
            } else if authors.is_empty() {
                for kind in &kinds {
                    if add(OF_KIND, params![kind, since], since, cost)? {
                        break;
                    }
                }
            }
            for author in unique {
                cost.spend(1)?;
                let Some(number) = self.memory.author(connection, author)? else { continue };
                if kinds.is_empty() && add(OF_AUTHOR, params![number], since, cost)? {
                    break;
                }
                for kind in &kinds {
                    if add(OF_AUTHOR_AND_KIND, params![number, kind, since], since, cost)? {
                        break;
                    }
                }
            }
            Ok(count)
        })
    }

    fn follows(
        &self,
        author: &PublicKey,
        max: usize,
        cost: &mut LookupBudget,
    ) -> Result<Vec<PublicKey>, LookupError> {
        self.run_lookup(|connection| {
            let Some(list) = self.newest(connection, author, FOLLOWS, cost)? else {
                return Ok(Vec::new());
            };
            let mut seen = HashSet::new();
            let each = keys(&list).filter(|key| seen.insert(*key)).take(max);
            Ok(each.collect())
        })
    }

    fn is_followed(
        &self,
        author: &PublicKey,
        followee: &PublicKey,
        cost: &mut LookupBudget,
    ) -> Result<bool, LookupError> {
        self.run_lookup(|connection| {
            let list = self.newest(connection, author, FOLLOWS, cost)?;
            Ok(list.is_some_and(|list| keys(&list).any(|key| key == *followee)))
        })
    }

    fn newest_tags(
        &self,
        author: &PublicKey,
        kind: u16,
        max: usize,
        cost: &mut LookupBudget,
    ) -> Result<Vec<Vec<String>>, LookupError> {
        self.run_lookup(|connection| {
            let newest = self.newest(connection, author, kind, cost)?;
            let mut tags = newest.map_or_else(Vec::new, |event| event.tags);
            tags.truncate(max);
            Ok(tags)
        })
    }
}

impl Store {
    fn run_lookup<T>(
        &self,
        query: impl FnOnce(&Connection) -> Result<T, LookupError>,
    ) -> Result<T, LookupError> {
        self.readers.with_own_connection(|connection| Ok(query(connection)))?
    }

    /// The newest event of this author and kind.
    fn newest(
        &self,
        connection: &Connection,
        author: &PublicKey,
        kind: u16,
        cost: &mut LookupBudget,
    ) -> Result<Option<Event>, LookupError> {
        cost.spend(1)?;
        let Some(number) = self.memory.author(connection, author)? else { return Ok(None) };
        let mut select = connection.prepare_cached(NEWEST)?;
        let row = select.query_row(params![number, kind], |row| row.get(0)).optional()?;
        self.readable(connection, row, cost)
    }

    /// A stored event, if every client may read it. For others, a verdict could tell strangers what they contain.
    fn readable(
        &self,
        connection: &Connection,
        row: Option<i64>,
        cost: &mut LookupBudget,
    ) -> Result<Option<Event>, LookupError> {
        let Some(row) = row else { return Ok(None) };
        // The event may be removed at any moment.
        let snapshot = connection.unchecked_transaction()?;
        let text: Option<String> =
            snapshot.prepare_cached(query::TEXT)?.query_row([row], |row| row.get(0)).optional()?;
        let Some(text) = text else { return Ok(None) };
        cost.spend(text.len() as u64 / SINGLE_EVENT_BYTES_PER_ROW)?;
        let event = Event::parse(&text).ok();
        if audience::of_row(&snapshot, row)? == Audience::Public {
            return Ok(event);
        }
        let viewer = Viewer::new(Role::Page, BTreeSet::new(), &self.private);
        let placement = audience::placement_of(&snapshot, row)?;
        Ok(event.filter(|event| viewer.may_read_placed(event, &placement)))
    }
}

/// Counts rows that are not older than `since`, up to `max`. Each row read is charged to the budget.
fn rows(
    connection: &Connection,
    sql: &str,
    values: &[&dyn ToSql],
    since: i64,
    max: u32,
    cost: &mut LookupBudget,
) -> Result<u32, LookupError> {
    cost.spend(1)?;
    let mut statement = connection.prepare_cached(sql)?;
    let mut found = statement.query(values)?;
    let mut count = 0;
    while count < max {
        let Some(row) = found.next()? else { break };
        cost.spend(1)?;
        if row.get::<_, i64>(0)? >= since {
            count += 1;
        }
    }
    Ok(count)
}

/// The keys in a follow list (NIP-02).
fn keys(list: &Event) -> impl Iterator<Item = PublicKey> {
    list.tag_values("p").filter_map(PublicKey::parse)
}

//! Finds stored events by the peer that delivered them, and the reverse. Kept events have no account, and so
//! no such peer.

use nostr_gateway_pipeline::{PeerId, StoreError, budget::Pool};
use nostr_gateway_protocol::{EventId, Filter, TopicName};
use rusqlite::{Connection, params};

use super::{accounts, audience, event_rows};
use crate::Store;

/// Events per query. Between queries, no snapshot or connection is held.
const PAGE: u32 = 100;

/// The next rows of an account. Its id may have been reused since the last page, so the peer is checked.
fn rows(
    connection: &Connection,
    account: i64,
    peer: PeerId,
    after: i64,
) -> rusqlite::Result<Vec<i64>> {
    let mut select = connection.prepare_cached(
        "SELECT row FROM events WHERE account = ?1 AND row > ?2 \
         AND EXISTS (SELECT 1 FROM accounts WHERE accounts.account = ?1 AND peer = ?3) \
         ORDER BY row LIMIT ?4",
    )?;
    let rows = select.query_map(params![account, after, peer.0, PAGE], |row| row.get(0))?;
    rows.collect()
}

impl Store {
    /// The events that a peer has delivered and that match the filter, newest first, up to its limit. Only
    /// those of strangers, unless the filter names authors: a peer also forwards the events of followed authors.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn delivered_by(
        &self,
        peer: PeerId,
        filter: &Filter,
        topic: Option<&TopicName>,
    ) -> Result<Vec<EventId>, StoreError> {
        let mut accounts = self.accounts().await?;
        accounts.retain(|used| used.account.peer == Some(peer));
        accounts.retain(|used| used.account.pool == Pool::Strangers || filter.authors.is_some());
        let mut found: Vec<(u64, EventId)> = Vec::new();
        for used in accounts {
            let (account, mut next) = (used.id, Some(0));
            while let Some(after) = next {
                let (filter, topic) = (filter.clone(), topic.cloned());
                let page = self.query(move |connection| {
                    let snapshot = connection.unchecked_transaction()?;
                    let (page, mut matches) = (rows(&snapshot, account, peer, after)?, Vec::new());
                    for row in &page {
                        let event = event_rows::read_event(&snapshot, *row)?;
                        let is_in_topic = match &topic {
                            Some(name) => {
                                audience::placement_of(&snapshot, *row)?.topics.contains(name)
                            }
                            None => true,
                        };
                        if is_in_topic && filter.matches(&event) {
                            matches.push((event.created_at, event.id));
                        }
                    }
                    Ok((matches, page.last().copied()))
                });
                let (matches, last) = page.await?;
                found.extend(matches);
                next = last;
            }
        }
        found.sort_unstable_by_key(|(created_at, id)| (std::cmp::Reverse(*created_at), id.0));
        let limit = filter.limit.and_then(|limit| usize::try_from(limit).ok());
        Ok(found.into_iter().take(limit.unwrap_or(usize::MAX)).map(|(_, id)| id).collect())
    }

    /// The peer that has delivered a stored event.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn deliverer_of(&self, id: EventId) -> Result<Option<PeerId>, StoreError> {
        self.query(move |connection| {
            let Some(row) = event_rows::row_of(connection, &id)? else { return Ok(None) };
            Ok(accounts::of_row(connection, row)?.and_then(|account| account.peer))
        })
        .await
    }

    /// Whether a peer has an account or saved addresses.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn knows_peer(&self, peer: PeerId) -> Result<bool, StoreError> {
        let sql = "SELECT EXISTS (SELECT 1 FROM accounts WHERE peer = ?1) \
                   OR EXISTS (SELECT 1 FROM peers WHERE peer = ?1)";
        self.query(move |connection| Ok(connection.query_row(sql, [peer.0], |row| row.get(0))?))
            .await
    }
}

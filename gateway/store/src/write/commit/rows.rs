//! Inserts the rows of a new event and of its author.

use nostr_gateway_pipeline::{
    Write,
    budget::{self, Account},
};
use nostr_gateway_protocol::Event;
use rusqlite::{Connection, params};

use super::Committer;
use crate::{
    events::{accounts, audience, totals::WHOLE_STORE},
    memory::{self, bloom::prefix},
    write::name_ids,
};

impl Committer<'_> {
    /// The number of the event's author, who gets one if they are new.
    pub(super) fn author(&self, connection: &Connection, event: &Event) -> rusqlite::Result<u32> {
        let authors = &self.memory.authors;
        // The cache may still contain authors that this transaction has removed.
        let removed = self.changed.authors_removed.get();
        if let Some(author) = authors.get(&event.pubkey).filter(|_| !removed) {
            return Ok(author);
        }
        let generation = authors.generation();
        let author = match memory::author_number(connection, &event.pubkey)? {
            Some(author) => author,
            None => {
                connection
                    .prepare_cached("INSERT INTO authors (pubkey, first_seen) VALUES (?1, ?2)")?
                    .execute((
                        event.pubkey.0,
                        nostr_gateway_sys::clock::unix_now().cast_signed(),
                    ))?;
                u32::try_from(connection.last_insert_rowid())
                    .map_err(|_| rusqlite::Error::IntegralValueOutOfRange(0, i64::MAX))?
            }
        };
        authors.insert(event.pubkey, author, generation);
        Ok(author)
    }

    pub(super) fn insert(
        &mut self,
        connection: &Connection,
        row: i64,
        author: u32,
        write: &Write,
        account: Option<&Account>,
    ) -> rusqlite::Result<()> {
        let (event, topic) = (&write.event, write.placement.topics.first());
        let created_at = event.created_at.cast_signed();
        let topic = match topic {
            Some(name) => Some(name_ids::topic(connection, name.as_str())?),
            None => None,
        };
        let origin = name_ids::origin(connection, &write.log_name())?;

        let account = account.map(|account| accounts::id(connection, account)).transpose()?;
        let cost = account.map(|_| u32::try_from(budget::cost(event)).unwrap_or(u32::MAX));
        if let Some((account, cost)) = account.zip(cost) {
            self.changed.totals.charge(account, cost);
            self.memory.charged.charge(cost);
        }

        // Before the commit, because lookups that see the event rely on these.
        self.memory.ids.insert(prefix(&event.id.0));
        self.memory.newest.raise(author, event.kind, created_at);

        connection
            .prepare_cached(
                "INSERT INTO events (row, author, created_at, kind, topic, origin, audience, \
                 expires_at, identifier, id, json, writer, account, cost) \
                 VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14)",
            )?
            .execute(params![
                row,
                author,
                created_at,
                event.kind,
                topic,
                origin,
                audience::encode(write.placement.audience, write.placement.is_from_relay),
                event.expires_at().map(|at| i64::try_from(at).unwrap_or(i64::MAX)),
                event.identifier(),
                event.id.0,
                &**event.json(),
                write.placement.writer.map(|writer| writer.0),
                account,
                cost,
            ])?;
        self.changed.totals.add(WHOLE_STORE, event.kind, event.json().len());
        self.tags.add(event, row, event.json().len());
        Ok(())
    }
}

//! The table `accounts`, and the columns `account` and `cost` of `events`: who has brought what, for the budgets.

use nostr_gateway_pipeline::{
    PeerId, StoreError,
    budget::{Account, Pool},
};
use nostr_gateway_protocol::{EventId, TopicName};
use rusqlite::{Connection, OptionalExtension, Row, params};

use crate::{Store, memory::topic_versions::ChangeTracker, write::queue::WriteCommand};

/// Accounts of one pool. Endpoint ids and web origins cost nothing, so further ones have one together.
const MAX_ACCOUNTS: u32 = 2_000;

/// An account with what is stored of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountUse {
    pub(crate) id: i64,
    pub account: Account,
    pub events: u64,
    /// Their estimated size with all indexes.
    pub bytes: u64,
}

/// The id of an account; creates it if it is new. It is deleted with its last event.
pub(crate) fn id(connection: &Connection, account: &Account) -> rusqlite::Result<i64> {
    let topic = account.topic.as_ref().map_or("", TopicName::as_str);
    let peer = account.peer.as_ref().map_or(&[][..], |peer| &peer.0);
    let values = params![account.pool as u8, topic, peer, account.key];
    let select =
        "SELECT account FROM accounts WHERE pool = ?1 AND topic = ?2 AND peer = ?3 AND key = ?4";
    let insert =
        "INSERT INTO accounts (pool, topic, peer, key) VALUES (?1, ?2, ?3, ?4) RETURNING account";
    let found = connection.prepare_cached(select)?.query_row(values, |row| row.get(0));
    if let Some(id) = found.optional()? {
        return Ok(id);
    }
    let shared = Account { peer: None, key: 0, ..account.clone() };
    let is_full = "SELECT 1 FROM accounts WHERE pool = ?1 LIMIT 1 OFFSET ?2";
    if *account != shared
        && connection.prepare_cached(is_full)?.exists(params![account.pool as u8, MAX_ACCOUNTS])?
    {
        return id(connection, &shared);
    }
    connection.prepare_cached(insert)?.query_row(values, |row| row.get(0))
}

/// Reads the columns `pool`, `topic`, `peer` and `key`, which come first.
pub(crate) fn read(row: &Row<'_>) -> rusqlite::Result<Account> {
    let pool = Pool::ALL.get(usize::from(row.get::<_, u8>(0)?));
    Ok(Account {
        pool: *pool.ok_or(rusqlite::Error::InvalidQuery)?,
        topic: TopicName::new(row.get_ref(1)?.as_str()?).ok(),
        peer: row.get_ref(2)?.as_blob()?.try_into().ok().map(PeerId),
        key: row.get(3)?,
    })
}

/// All accounts. A database that has not been migrated has none.
pub(crate) fn all(connection: &Connection) -> rusqlite::Result<Vec<AccountUse>> {
    if !connection.table_exists(None, "accounts")? {
        return Ok(Vec::new());
    }
    let mut statement = connection.prepare_cached(
        "SELECT pool, accounts.topic, peer, key, account, events, bytes FROM accounts \
         JOIN totals ON totals.topic = -account AND kind = 0",
    )?;
    let uses = statement.query_map([], |row| {
        let (events, bytes) = (row.get::<_, i64>(5)?.unsigned_abs(), row.get::<_, i64>(6)?);
        Ok(AccountUse { id: row.get(4)?, account: read(row)?, events, bytes: bytes.unsigned_abs() })
    })?;
    uses.collect()
}

/// The account of a stored event; `None` if it is kept.
pub(crate) fn of_row(connection: &Connection, row: i64) -> rusqlite::Result<Option<Account>> {
    connection
        .prepare_cached(
            "SELECT pool, accounts.topic, peer, key FROM events JOIN accounts USING (account) \
             WHERE row = ?1",
        )?
        .query_row([row], read)
        .optional()
}

/// Moves a stored event to another account, or keeps it. `cost` is needed if it was kept so far.
pub(crate) fn recharge(
    connection: &Connection,
    changed: &ChangeTracker,
    row: i64,
    to: Option<&Account>,
    cost: Option<u32>,
) -> rusqlite::Result<()> {
    let mut select =
        connection.prepare_cached("SELECT account, cost FROM events WHERE row = ?1")?;
    let found: Option<(Option<i64>, Option<u32>)> =
        select.query_row([row], |found| found.try_into()).optional()?;
    let Some((from, charged)) = found else { return Ok(()) };
    let Some(cost) = charged.or(cost) else { return Ok(()) };
    let to = to.map(|account| id(connection, account)).transpose()?;
    from.inspect(|from| changed.totals.refund(*from, cost));
    to.inspect(|to| changed.totals.charge(*to, cost));
    connection
        .prepare_cached("UPDATE events SET account = ?2, cost = ?3 WHERE row = ?1")?
        .execute(params![row, to, to.map(|_| cost)])?;
    Ok(())
}

impl Store {
    /// What is stored of each account.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn accounts(&self) -> Result<Vec<AccountUse>, StoreError> {
        self.query(|connection| Ok(all(connection)?)).await
    }

    /// See [`nostr_gateway_pipeline::EventWriter::keep`]. The event's origin must match the GLOB pattern.
    pub(crate) fn keep_event(&self, id: &EventId, origins: &str) -> Result<(), StoreError> {
        let sql = "SELECT row FROM events WHERE substr(id, 1, 8) = ?1 AND id = ?2 AND account IS NOT NULL \
                   AND (SELECT name FROM origins WHERE origins.origin = events.origin) GLOB ?3";
        let row: Option<i64> = self.readers.with_own_connection(|connection| {
            let mut select = connection.prepare_cached(sql)?;
            Ok(select.query_row(params![&id.0[..8], id.0, origins], |row| row.get(0)).optional()?)
        })?;
        let Some(row) = row else { return Ok(()) };
        let keep = move |connection: &Connection, changed: &ChangeTracker| {
            recharge(connection, changed, row, None, None).map(|()| 0)
        };
        self.writes.send(WriteCommand::Run(Box::new(keep), Box::new(drop)))
    }
}

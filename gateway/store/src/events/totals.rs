//! The table `totals`: number and size of the stored events, by topic and kind.
//!
//! An account has one row, with its negative id as topic, and the cost of its events as size.
//!
//! The writer collects the changes of a transaction and writes them as part of it. So retention, metrics and
//! startup read a few rows instead of counting millions.

use std::{cell::RefCell, collections::BTreeMap};

use rusqlite::{Connection, params};

/// Used as topic id for the whole store. Real ids start at 1.
pub(crate) const WHOLE_STORE: i64 = 0;

/// Number and size of stored events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Total {
    pub events: u64,
    /// Size of their JSON.
    pub bytes: u64,
}

impl Total {
    /// No limit.
    pub const ALL: Self = Self { events: u64::MAX, bytes: u64::MAX };

    pub fn plus(self, other: Self) -> Self {
        Self { events: self.events + other.events, bytes: self.bytes + other.bytes }
    }

    pub fn minus(self, other: Self) -> Self {
        Self {
            events: self.events.saturating_sub(other.events),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

/// Changes of the current transaction.
#[derive(Debug, Default)]
pub(crate) struct TotalChanges(RefCell<BTreeMap<(i64, u16), (i64, i64)>>);

impl TotalChanges {
    /// Counts an event of this size in a topic or the [`WHOLE_STORE`].
    pub fn add(&self, topic: i64, kind: u16, bytes: usize) {
        self.change(topic, kind, 1, bytes);
    }

    pub fn remove(&self, topic: i64, kind: u16, bytes: usize) {
        self.change(topic, kind, -1, bytes);
    }

    /// Counts an event of this cost for an account.
    pub fn charge(&self, account: i64, cost: u32) {
        self.change(-account, 0, 1, cost as usize);
    }

    pub fn refund(&self, account: i64, cost: u32) {
        self.change(-account, 0, -1, cost as usize);
    }

    fn change(&self, topic: i64, kind: u16, sign: i64, bytes: usize) {
        let mut changes = self.0.borrow_mut();
        let (events, size) = changes.entry((topic, kind)).or_default();
        *events += sign;
        *size += sign * i64::try_from(bytes).unwrap_or(i64::MAX);
    }

    /// Writes the changes as part of the transaction.
    pub fn write(&self, connection: &Connection) -> rusqlite::Result<()> {
        for ((topic, kind), (events, bytes)) in self.0.take() {
            if (events, bytes) == (0, 0) {
                continue;
            }
            connection
                .prepare_cached(
                    "INSERT INTO totals (topic, kind, events, bytes) VALUES (?1, ?2, ?3, ?4) \
                     ON CONFLICT DO UPDATE SET events = events + excluded.events, \
                     bytes = bytes + excluded.bytes",
                )?
                .execute(params![topic, kind, events, bytes])?;
            if events < 0 {
                let emptied = connection
                    .prepare_cached(
                        "DELETE FROM totals WHERE topic = ?1 AND kind = ?2 AND events <= 0",
                    )?
                    .execute(params![topic, kind])?;
                if emptied > 0 && topic < 0 {
                    connection.execute("DELETE FROM accounts WHERE account = ?1", [-topic])?;
                }
            }
        }
        Ok(())
    }

    /// Discards the changes after a rollback.
    pub fn forget(&self) {
        self.0.take();
    }
}

/// The total of a topic, or of the [`WHOLE_STORE`], over the covered kinds.
pub(crate) fn total(
    connection: &Connection,
    topic: i64,
    covers: impl Fn(u16) -> bool,
) -> rusqlite::Result<Total> {
    let mut statement = connection
        .prepare_cached("SELECT kind, events, bytes FROM totals WHERE topic = ?1 AND kind >= 0")?;
    let mut rows = statement.query([topic])?;
    let mut total = Total::default();
    while let Some(row) = rows.next()? {
        if covers(row.get(0)?) {
            total.events += row.get::<_, i64>(1)?.max(0).unsigned_abs();
            total.bytes += row.get::<_, i64>(2)?.max(0).unsigned_abs();
        }
    }
    Ok(total)
}

/// The kinds of which a topic, or the [`WHOLE_STORE`], has events.
pub(crate) fn kinds(connection: &Connection, topic: i64) -> rusqlite::Result<Vec<u16>> {
    connection
        .prepare_cached("SELECT kind FROM totals WHERE topic = ?1 AND kind >= 0")?
        .query_map([topic], |row| row.get::<_, u16>(0))?
        .collect()
}

/// The topics with rows in the table `gone`, and the number of these rows.
pub(crate) fn discarded(connection: &Connection) -> rusqlite::Result<Vec<(i64, u64)>> {
    connection
        .prepare_cached("SELECT topic, events FROM totals WHERE kind = -1 AND events > 0")?
        .query_map([], |row| Ok((row.get(0)?, row.get::<_, i64>(1)?.unsigned_abs())))?
        .collect()
}

//! Which entries the table has. It is saved in `state`, in the commits that write them.

use rusqlite::Connection;

/// The table has the entries of the events up to the row `complete`. Of the further events up to `closed`, it has
/// those with a key below `next_key`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Progress {
    pub complete: i64,
    pub closed: i64,
    pub next_key: i64,
}

impl Progress {
    /// The table has everything up to this row, and nothing beyond.
    pub const fn at(row: i64) -> Self {
        // Keys are positive, because they begin with a letter.
        Self { complete: row, closed: row, next_key: 0 }
    }

    /// `None` before format 29, and until the table is filled after a repair.
    pub fn read(connection: &Connection) -> rusqlite::Result<Option<Self>> {
        let mut select = connection.prepare_cached(
            "SELECT (SELECT value FROM state WHERE name = 'tags_complete'), \
             (SELECT value FROM state WHERE name = 'tags_closed'), \
             (SELECT value FROM state WHERE name = 'tags_next_key')",
        )?;
        Ok(match select.query_row([], |row| row.try_into())? {
            (Some(complete), Some(closed), Some(next_key)) => {
                Some(Self { complete, closed, next_key })
            }
            _ => None,
        })
    }

    pub fn save(self, connection: &Connection) -> rusqlite::Result<()> {
        let mut save = connection.prepare_cached(
            "INSERT INTO state (name, value) \
             VALUES ('tags_complete', ?1), ('tags_closed', ?2), ('tags_next_key', ?3) \
             ON CONFLICT DO UPDATE SET value = excluded.value",
        )?;
        save.execute([self.complete, self.closed, self.next_key]).map(drop)
    }
}

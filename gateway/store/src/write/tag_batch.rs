//! Collects the tag index rows of a commit and writes them sorted, so that neighboring rows use the same
//! page.

use std::sync::LazyLock;

use nostr_gateway_protocol::Event;
use rusqlite::{Connection, params_from_iter};

use crate::tag_keys::tag_keys;

/// Rows per statement.
const ROWS_PER_STATEMENT: usize = 32;
/// Limit on buffered rows. Follow lists have thousands of tags.
const MAX_PENDING_ROWS: usize = 1 << 16;

const ONE: &str = "INSERT INTO tags (key, created_at, event) VALUES (?, ?, ?)";
static MANY: LazyLock<String> =
    LazyLock::new(|| ONE.to_owned() + &", (?, ?, ?)".repeat(ROWS_PER_STATEMENT - 1));

/// Tag index rows of uncommitted events. They must be written before the same transaction reads or removes
/// tags.
#[derive(Debug, Default)]
pub(crate) struct TagBatch {
    /// Key, time and event; in ascending order of events.
    rows: Vec<[i64; 3]>,
}

impl TagBatch {
    pub fn add(
        &mut self,
        connection: &Connection,
        event: &Event,
        row: i64,
    ) -> rusqlite::Result<()> {
        let created_at = event.created_at.cast_signed();
        self.rows.extend(tag_keys(event).into_iter().map(|key| [key, created_at, row]));
        if self.rows.len() > MAX_PENDING_ROWS { self.write(connection) } else { Ok(()) }
    }

    /// Whether rows of this event may be buffered.
    pub fn may_have(&self, row: i64) -> bool {
        self.rows.first().is_some_and(|[_, _, first]| *first <= row)
    }

    pub fn write(&mut self, connection: &Connection) -> rusqlite::Result<()> {
        self.rows.sort_unstable();
        let (many, rest) = self.rows.as_chunks::<ROWS_PER_STATEMENT>();
        if !many.is_empty() {
            let mut statement = connection.prepare_cached(&MANY)?;
            for rows in many {
                statement.execute(params_from_iter(rows.as_flattened()))?;
            }
        }
        let mut statement = connection.prepare_cached(ONE)?;
        for row in rest {
            statement.execute(params_from_iter(row))?;
        }
        self.forget();
        Ok(())
    }

    /// Discards all rows, and the memory that a large batch took.
    pub fn forget(&mut self) {
        self.rows.clear();
        self.rows.shrink_to(ROWS_PER_STATEMENT);
    }
}

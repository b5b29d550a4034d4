//! Numeric ids of topics and origins.

use std::collections::HashMap;

use rusqlite::{Connection, OptionalExtension, params};

/// A table of names, read through a cache. The writer owns it; names are never deleted.
pub(crate) struct NameIds {
    select: &'static str,
    insert: &'static str,
    known: HashMap<String, i64>,
}

/// Limit on cached names. A gateway has one for each topic and relay of a stream.
const MAX_CACHED: usize = 10_000;

impl NameIds {
    pub fn topics() -> Self {
        Self {
            select: "SELECT topic FROM topics WHERE name = ?1",
            insert: "INSERT INTO topics (name) VALUES (?1)",
            known: HashMap::new(),
        }
    }

    pub fn origins() -> Self {
        Self {
            select: "SELECT origin FROM origins WHERE name = ?1",
            insert: "INSERT INTO origins (name) VALUES (?1)",
            known: HashMap::new(),
        }
    }

    /// The id of a name; creates it if it is new. After a rollback the caller must call [`Self::forget`].
    pub fn get_or_insert(&mut self, connection: &Connection, name: &str) -> rusqlite::Result<i64> {
        if let Some(number) = self.known.get(name) {
            return Ok(*number);
        }
        let found = connection
            .prepare_cached(self.select)?
            .query_row([name], |row| row.get(0))
            .optional()?;
        let number = match found {
            Some(number) => number,
            None => {
                connection.prepare_cached(self.insert)?.execute(params![name])?;
                connection.last_insert_rowid()
            }
        };
        if self.known.len() < MAX_CACHED {
            self.known.insert(name.to_owned(), number);
        }
        Ok(number)
    }

    pub fn forget(&mut self) {
        self.known.clear();
    }
}

//! Reads the matches of a search from the index, newest first in each part.

use nostr_gateway_protocol::{
    PublicKey,
    kinds::PROFILE,
    search::{Search, Term},
};
use rusqlite::Row;

use super::{
    PooledConnection,
    extract::Names,
    layout::{self, PART_BITS, PROFILE_MARK},
};
use crate::events::event_rows::RowPosition;

pub(crate) const PARTS: &str = "SELECT part, newest FROM parts";

/// The matches between two keys in one part.
pub(crate) fn matches_sql(part: i64) -> String {
    format!(
        "SELECT rowid FROM part_{part} WHERE part_{part} MATCH ?1 AND rowid >= ?2 AND rowid < ?3 \
         ORDER BY rowid DESC"
    )
}

/// The same for profiles, with their authors and names.
pub(crate) fn profiles_sql(part: i64) -> String {
    format!(
        "SELECT part_{part}.rowid, author, names, addresses FROM part_{part} \
         CROSS JOIN profiles ON row = ({part} << {PART_BITS}) + part_{part}.rowid % (1 << {PART_BITS}) \
         WHERE part_{part} MATCH ?1 AND part_{part}.rowid >= ?2 AND part_{part}.rowid < ?3"
    )
}

/// The matches of one search. Their events may have been removed.
pub(crate) struct IndexReader {
    connection: PooledConnection,
    /// In the syntax of FTS5.
    query: String,
    /// Each part with the time of its newest event; none if nothing can match.
    parts: Vec<(i64, i64)>,
}

impl IndexReader {
    pub(super) fn new(
        connection: PooledConnection,
        search: &Search,
        kinds: Option<&[u16]>,
    ) -> rusqlite::Result<Self> {
        let Some(query) = query(search, kinds) else {
            return Ok(Self { connection, query: String::new(), parts: Vec::new() });
        };
        let parts = connection
            .prepare_cached(PARTS)?
            .query_map([], |row| row.try_into())?
            .collect::<rusqlite::Result<_>>()?;
        Ok(Self { connection, query, parts })
    }

    /// Each part, with the time of its newest event.
    pub fn parts(&self) -> &[(i64, i64)] {
        &self.parts
    }

    /// Up to `size` matches of a part that come before a position, newest first.
    pub fn page(
        &self,
        part: i64,
        before: RowPosition,
        since: i64,
        size: usize,
    ) -> rusqlite::Result<Vec<RowPosition>> {
        let position = |row: &Row<'_>| Ok(layout::position(part, row.get(0)?));
        self.read(&matches_sql(part), part, (since, before), size, position)
    }

    /// All matching profiles of a part between two times, as `describe` sees each with its author and names.
    pub fn profiles<T>(
        &self,
        part: i64,
        (since, until): (i64, i64),
        describe: impl Fn(RowPosition, PublicKey, &Names) -> T,
    ) -> rusqlite::Result<Vec<T>> {
        let before = RowPosition { created_at: until, row: i64::MAX };
        self.read(&profiles_sql(part), part, (since, before), usize::MAX, |row| {
            let names = Names { names: row.get(2)?, addresses: row.get(3)? };
            Ok(describe(layout::position(part, row.get(0)?), PublicKey(row.get(1)?), &names))
        })
    }

    fn read<T>(
        &self,
        sql: &str,
        part: i64,
        (since, before): (i64, RowPosition),
        size: usize,
        convert: impl Fn(&Row<'_>) -> rusqlite::Result<T>,
    ) -> rusqlite::Result<Vec<T>> {
        // What was indexed since the parts were read must not come out of order.
        let newest = self.parts.iter().find(|(of, _)| *of == part).map_or(0, |(_, at)| *at);
        let before = before.min(RowPosition { created_at: newest, row: i64::MAX });
        let first = RowPosition { created_at: since, row: 0 };
        let values = (&self.query, layout::key(part, first), layout::key(part, before));

        let found = self
            .connection
            .prepare_cached(sql)
            .and_then(|mut statement| statement.query_map(values, convert)?.take(size).collect());
        match found {
            // The part was dropped, because all its events were removed. SQLite has no code for this.
            Err(error) if error.to_string().contains("no such table") => Ok(Vec::new()),
            found => found.map_err(|error| self.connection.failed(error)),
        }
    }
}

/// Translates a search among these kinds to FTS5 syntax.
fn query(search: &Search, kinds: Option<&[u16]>) -> Option<String> {
    match kinds {
        Some([PROFILE]) => expression(search, PROFILE_MARK),
        Some(kinds) if !kinds.contains(&PROFILE) => expression(search, ""),
        _ => Some(format!(
            "({}) OR ({})",
            expression(search, "")?,
            expression(search, PROFILE_MARK)?
        )),
    }
}

/// Puts `mark` before each word. Every word is quoted, so that a client cannot inject syntax.
fn expression(search: &Search, mark: &str) -> Option<String> {
    let phrase = |words: &str| {
        format!("\"{mark}{}\"", words.replace('"', "\"\"").replace(' ', &format!(" {mark}")))
    };
    let quoted = |term: &Term| {
        let whole = phrase(&term.words) + if term.prefix { " *" } else { "" };
        let others =
            String::from_iter(term.alternatives().map(|words| format!(" OR {}", phrase(&words))));
        if others.is_empty() { whole } else { format!("({whole}{others})") }
    };
    let all = |excluded: bool, between: &str| {
        let terms = search.terms().iter();
        let terms = terms.filter(|term| term.excluded == excluded && !term.words.is_empty());
        terms.map(quoted).collect::<Vec<_>>().join(between)
    };
    let (wanted, unwanted) = (all(false, " AND "), all(true, " OR "));
    match (wanted.is_empty(), unwanted.is_empty()) {
        (true, _) => None,
        (false, true) => Some(wanted),
        (false, false) => Some(format!("({wanted}) NOT ({unwanted})")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_input_is_quoted() {
        let ask = |text: &str| expression(&Search::parse(text).unwrap(), "");
        assert_eq!(ask("a OR b*").as_deref(), Some(r#""a" AND "or" AND "b""#));
        assert_eq!(
            ask(r#"nost* "b c" -d -"e f" (x):NEAR"#).as_deref(),
            Some(r#"("nost" * AND "b c" AND "x near") NOT ("d" OR "e f")"#)
        );
        assert_eq!(ask("🔥 -x"), None);
        assert_eq!(ask("🔥 fire").as_deref(), Some(r#""fire""#));
    }
}

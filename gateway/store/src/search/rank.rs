//! Finds the rows that match a search, best first.

use nostr_gateway_protocol::search::{Search, Term};
use rusqlite::{Connection, params};

use super::PooledConnection;

/// How many of the newest matches are ranked together at first. More are read only if the other conditions of
/// a filter leave too few of them.
const FIRST_CHUNK: usize = 4_096;
const MAX_CHUNK: usize = 65_536;

/// The parts of the index, each for more than a hundred thousand log entries.
pub(crate) const PARTS: &str = "SELECT part FROM parts ORDER BY part";

/// The newest matches below a row in one part of the index.
pub(crate) fn matches_sql(part: i64, ranked: bool) -> String {
    let rank = if ranked { format!("bm25(part_{part})") } else { "0.0".to_owned() };
    // No LIMIT, because SQLite would plan a statement with a bound LIMIT again at each execution.
    format!(
        "SELECT rowid, {rank} FROM part_{part} WHERE part_{part} MATCH ?1 AND rowid < ?2 \
         ORDER BY rowid DESC"
    )
}

/// The rows that match a search, in chunks: first the newest ones, ranked, then older ones.
pub(crate) struct Candidates {
    connection: PooledConnection,
    /// The FTS5 query; `None` if nothing can match.
    query: Option<String>,
    /// The parts that have not been read completely, newest last.
    parts: Vec<i64>,
    /// Rows of the last part from here on have been returned.
    below: i64,
    chunk: usize,
    ranked: bool,
    /// The rest of a chunk; the best match is the last.
    ready: Vec<i64>,
}

impl Candidates {
    /// `ranked` is whether the order matters.
    pub(super) fn new(
        connection: PooledConnection,
        search: &Search,
        ranked: bool,
    ) -> rusqlite::Result<Self> {
        let parts = connection
            .prepare_cached(PARTS)?
            .query_map([], |row| row.get(0))?
            .collect::<rusqlite::Result<_>>()?;
        Ok(Self {
            query: query(search),
            connection,
            parts,
            below: i64::MAX,
            chunk: FIRST_CHUNK,
            ranked,
            ready: Vec::new(),
        })
    }

    /// The next row, best match first. Its event may have been removed. `check` is called for each row that
    /// is read, and cancels the search with an error.
    pub fn next_row<E: From<rusqlite::Error>>(
        &mut self,
        check: impl Fn() -> Result<(), E>,
    ) -> Result<Option<i64>, E> {
        if self.ready.is_empty() {
            self.read_chunk(check)?;
        }
        Ok(self.ready.pop())
    }

    fn read_chunk<E: From<rusqlite::Error>>(
        &mut self,
        check: impl Fn() -> Result<(), E>,
    ) -> Result<(), E> {
        let mut found: Vec<(f64, i64)> = Vec::new();
        let Some(query) = &self.query else { return Ok(()) };
        while let Some(part) = self.parts.last()
            && found.len() < self.chunk
        {
            let wanted = self.chunk - found.len();
            let before = found.len();
            let connection: &Connection = &self.connection;
            let mut stopped = None;
            let goes_on = || match check() {
                Ok(()) => true,
                Err(stop) => {
                    stopped = Some(stop);
                    false
                }
            };
            let part_query = PartQuery { connection, part: *part, query, ranked: self.ranked };
            match part_query.read(self.below, wanted, goes_on, &mut found) {
                Ok(()) => {}
                // The part was dropped, because all its events were removed. SQLite has no code for this.
                Err(error) if error.to_string().contains("no such table") => {}
                Err(error) => return Err(self.connection.failed(error).into()),
            }
            if let Some(stop) = stopped {
                return Err(stop);
            }
            match found.last() {
                Some((_, row)) if found.len() - before == wanted => self.below = *row,
                _ => {
                    self.parts.pop();
                    self.below = i64::MAX;
                }
            }
        }
        self.chunk = (self.chunk * 4).min(MAX_CHUNK);
        if self.ranked {
            // The best match has the lowest rank. Among equal ones, the newest comes first.
            found.sort_unstable_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
        }
        self.ready.extend(found.into_iter().map(|(_, row)| row));
        Ok(())
    }
}

/// A query of one part of the index.
struct PartQuery<'q> {
    connection: &'q Connection,
    part: i64,
    query: &'q str,
    ranked: bool,
}

impl PartQuery<'_> {
    /// Reads the newest matches below a row while `goes_on` returns true.
    fn read(
        &self,
        below: i64,
        wanted: usize,
        mut goes_on: impl FnMut() -> bool,
        found: &mut Vec<(f64, i64)>,
    ) -> rusqlite::Result<()> {
        let Self { connection, part, query, ranked } = *self;
        let mut statement = connection.prepare_cached(&matches_sql(part, ranked))?;
        let mut rows = statement.query(params![query, below])?;
        for _ in 0..wanted {
            if !goes_on() {
                break;
            }
            let Some(row) = rows.next()? else { break };
            found.push((row.get(1)?, row.get(0)?));
        }
        Ok(())
    }
}

/// Translates a search to FTS5 syntax. Every word is quoted, so that a client cannot inject syntax.
fn query(search: &Search) -> Option<String> {
    let quoted = |term: &Term| {
        let star = if term.prefix { " *" } else { "" };
        format!("\"{}\"{star}", term.words.replace('"', "\"\""))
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
        let ask = |text: &str| query(&Search::parse(text).unwrap());
        assert_eq!(ask("a OR b*").as_deref(), Some(r#""a" AND "or" AND "b""#));
        assert_eq!(
            ask(r#"nost* "b c" -d -"e f" (x):NEAR"#).as_deref(),
            Some(r#"("nost" * AND "b c" AND "x near") NOT ("d" OR "e f")"#)
        );
        assert_eq!(ask("🔥 -x"), None);
        assert_eq!(ask("🔥 fire").as_deref(), Some(r#""fire""#));
    }
}

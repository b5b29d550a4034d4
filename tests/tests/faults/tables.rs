//! Reads the events of a database file and checks that its tables are consistent.

use std::{fs, path::Path};

use nostr_gateway_tests::events;
use rusqlite::{Connection, OptionalExtension};
use tempfile::TempDir;

use crate::ledger::{Ids, Ledger};

/// An invariant that the comments in migrations/ describe.
pub struct Promise {
    /// Message if it is violated.
    pub broken: &'static str,
    /// Counts the rows that violate it.
    query: &'static str,
    /// Violates it, to test the query.
    pub damage: &'static str,
}

/// Joins of removed events may remain for an hour, but these tests remove no event that joined another topic.
pub const PROMISES: [Promise; 15] = [
    Promise {
        broken: "a log position is above the head",
        query: "SELECT count(*) FROM (SELECT row AS seq FROM events UNION ALL SELECT seq FROM joins) \
                WHERE seq > (SELECT value FROM state WHERE name = 'head')",
        damage: "UPDATE state SET value = value / 2 WHERE name = 'head'",
    },
    Promise {
        broken: "a log position was given twice",
        query: "SELECT count(*) FROM joins JOIN events ON events.row = joins.seq",
        damage: "UPDATE joins SET seq = (SELECT min(row) FROM events)",
    },
    Promise {
        broken: "an event has no author",
        query: "SELECT count(*) FROM events WHERE author NOT IN (SELECT author FROM authors)",
        damage: "UPDATE events SET author = 999 WHERE row = (SELECT max(row) FROM events)",
    },
    Promise {
        broken: "an event has no origin",
        query: "SELECT count(*) FROM events WHERE origin NOT IN (SELECT origin FROM origins)",
        damage: "UPDATE events SET origin = 999 WHERE row = (SELECT max(row) FROM events)",
    },
    Promise {
        broken: "an event is missing in its first topic",
        query: "SELECT count(*) FROM events LEFT JOIN memberships \
                ON memberships.topic = events.topic AND memberships.created_at = events.created_at \
                AND memberships.event = events.row \
                WHERE events.topic IS NOT NULL AND memberships.event IS NULL",
        damage: "DELETE FROM memberships WHERE event = (SELECT max(event) FROM memberships)",
    },
    Promise {
        broken: "a tag has no event",
        query: "SELECT count(*) FROM tags LEFT JOIN events ON events.row = tags.event \
                WHERE events.created_at IS NOT tags.created_at",
        damage: "INSERT INTO tags (key, created_at, event) VALUES (1, 1, 1000000)",
    },
    // The tags of the newest events may be in memory only. `clients::assert_served` asks the gateway for them.
    Promise {
        broken: "an event has more or fewer tags in the index than in its text",
        query: "WITH named AS ( \
                  SELECT row AS event, count(DISTINCT (tag.value ->> 0) || (tag.value ->> 1)) AS n \
                  FROM events, json_each(events.json, '$.tags') AS tag \
                  WHERE (tag.value ->> 0) GLOB '[a-zA-Z]' AND json_array_length(tag.value) > 1 \
                  GROUP BY row), \
                indexed AS (SELECT event, count(*) AS n FROM tags GROUP BY event) \
                SELECT count(*) FROM named FULL JOIN indexed USING (event) \
                WHERE named.n IS NOT indexed.n AND (coalesce(indexed.n, 0) > coalesce(named.n, 0) \
                  OR event <= (SELECT value FROM state WHERE name = 'tags_complete'))",
        damage: "DELETE FROM tags WHERE event = (SELECT min(event) FROM tags)",
    },
    Promise {
        broken: "a membership has no event",
        query: "SELECT count(*) FROM memberships LEFT JOIN events ON events.row = memberships.event \
                WHERE events.created_at IS NOT memberships.created_at",
        damage: "INSERT INTO memberships (topic, created_at, event, part) VALUES (1, 1, 1000000, 2)",
    },
    Promise {
        broken: "a membership has no topic or the wrong part",
        query: "SELECT count(*) FROM memberships JOIN events ON events.row = memberships.event \
                WHERE memberships.topic NOT IN (SELECT topic FROM topics) OR part <> \
                CASE WHEN kind IN (5, 62) THEN 0 WHEN kind IN (0, 3, 10002) THEN 1 ELSE 2 END",
        damage: "UPDATE memberships SET part = 1 \
                 WHERE event = (SELECT max(row) FROM events WHERE kind = 1 AND topic IS NOT NULL)",
    },
    Promise {
        broken: "a join has no event",
        query: "SELECT count(*) FROM joins LEFT JOIN events ON events.row = joins.event \
                WHERE events.row IS NULL",
        damage: "UPDATE joins SET event = 1000000",
    },
    Promise {
        broken: "a deleted event is stored",
        query: "SELECT count(*) FROM deleted_ids JOIN events ON events.id = deleted_ids.id \
                AND substr(events.id, 1, 8) = substr(deleted_ids.id, 1, 8) \
                JOIN authors USING (author) \
                WHERE authors.pubkey = deleted_ids.pubkey AND kind NOT IN (5, 62)",
        damage: "INSERT INTO deleted_ids (id, pubkey) \
                 SELECT id, pubkey FROM events JOIN authors USING (author) WHERE kind = 1 LIMIT 1",
    },
    Promise {
        broken: "a deleted version is stored",
        query: "SELECT count(*) FROM deleted_addresses AS deleted JOIN authors USING (pubkey) \
                JOIN events ON events.author = authors.author AND events.kind = deleted.kind \
                AND events.identifier = deleted.identifier WHERE events.created_at <= deleted.until",
        damage: "INSERT OR REPLACE INTO deleted_addresses (pubkey, kind, identifier, until) \
                 SELECT pubkey, kind, identifier, created_at FROM events JOIN authors USING (author) \
                 WHERE identifier IS NOT NULL LIMIT 1",
    },
    // Causes 3 and 4 are replaced and deleted, which are final. Private topics add 16.
    Promise {
        broken: "an event is both stored and discarded",
        query: "SELECT count(*) FROM gone JOIN events ON events.id = gone.id \
                AND substr(events.id, 1, 8) = substr(gone.id, 1, 8) WHERE gone.cause & 15 IN (3, 4)",
        damage: "INSERT INTO gone (topic, part, created_at, id, cause) \
                 SELECT 1, 2, created_at, id, 20 FROM events LIMIT 1",
    },
    Promise {
        broken: "an event is discarded from a topic that does not exist",
        query: "SELECT count(*) FROM gone WHERE topic NOT IN (0, 9223372036854775807) \
                AND topic NOT IN (SELECT topic FROM topics)",
        damage: "INSERT INTO gone (topic, part, created_at, id, cause) VALUES (999, 2, 1, x'00', 1)",
    },
    Promise {
        broken: "a stored event is to be removed from the search index",
        query: "SELECT count(*) FROM removed_rows JOIN events USING (row)",
        damage: "INSERT INTO removed_rows (row) SELECT max(row) FROM events",
    },
];

/// The content of a database.
#[derive(Default)]
pub struct Found {
    /// Ids of the stored events.
    pub held: Ids,
    /// Ids that retention or expiry has recorded, in the commit that removed their events.
    pub evicted: Ids,
    /// Failures of SQLite's integrity check and violated invariants.
    pub problems: Vec<String>,
}

/// Checks the files of a stopped gateway: lists violated invariants and accepted events that are missing.
pub fn problems(data_dir: &Path, ledger: &Ledger, accepted: &Ids) -> Vec<String> {
    let copy = copy(data_dir);
    let found = read(&copy.path().join("gateway.db"));
    let lost = ledger.problems(&found, accepted, events::now());
    found.problems.into_iter().chain(lost).collect()
}

/// Checks that [`problems`] finds nothing. Otherwise keeps a copy of the files and panics.
pub fn assert_sound(what: &str, data_dir: &Path, ledger: &Ledger, accepted: &Ids) {
    let problems = problems(data_dir, ledger, accepted);
    if problems.is_empty() {
        return;
    }
    let kept = copy(data_dir).keep();
    let first = &problems[..problems.len().min(10)];
    panic!("{what}: {} problems, the files are in {kept:?}: {first:#?}", problems.len());
}

/// Copies `gateway.db` and its log while no gateway runs. SQLite recovers the copy when opening it, so the
/// original is left for the gateway to recover.
pub fn copy(data_dir: &Path) -> TempDir {
    let copy = TempDir::with_prefix("nostr-gateway-copy-").unwrap();
    // The first write to a new database has a rollback journal.
    for name in ["gateway.db", "gateway.db-wal", "gateway.db-journal"] {
        if data_dir.join(name).exists() {
            fs::copy(data_dir.join(name), copy.path().join(name)).unwrap();
        }
    }
    copy
}

/// Reads and checks a database that no other process uses.
pub fn read(database: &Path) -> Found {
    try_read(database).unwrap_or_else(|error| Found {
        problems: vec![format!("the database cannot be read: {error}")],
        ..Found::default()
    })
}

fn try_read(database: &Path) -> rusqlite::Result<Found> {
    let connection = Connection::open(database)?;
    let mut problems = Vec::new();
    let mut check = connection.prepare("PRAGMA integrity_check")?;
    for line in check.query_map([], |row| row.get::<_, String>(0))? {
        let line = line?;
        if line != "ok" {
            problems.push(line);
        }
    }
    // The first start may have been killed before all tables existed. No event was accepted by then.
    let complete = "SELECT 1 FROM sqlite_schema WHERE name = 'state'";
    let complete = connection.query_row(complete, [], |_| Ok(())).optional()?.is_some()
        && connection.prepare("SELECT 1 FROM state WHERE name = 'requests'")?.exists([])?;
    if !complete {
        return Ok(Found { problems, ..Found::default() });
    }
    for Promise { broken, query, .. } in &PROMISES {
        let rows: i64 = connection.query_row(query, [], |row| row.get(0))?;
        if rows > 0 {
            problems.push(format!("{broken}: {rows} rows"));
        }
    }

    let held = ids(&connection, "SELECT lower(hex(id)) FROM events")?;
    // Causes 6 and 8 are the evictions.
    let evicted = ids(&connection, "SELECT lower(hex(id)) FROM gone WHERE cause & 15 IN (6, 8)")?;
    Ok(Found { held, evicted, problems })
}

fn ids(connection: &Connection, query: &str) -> rusqlite::Result<Ids> {
    connection.prepare(query)?.query_map([], |row| row.get(0))?.collect()
}

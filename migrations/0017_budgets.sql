-- Who has brought the events that count for a budget. Their totals are in `totals`, with the negative id as topic.
CREATE TABLE accounts (
    account INTEGER PRIMARY KEY,
    pool    INTEGER NOT NULL,
    topic   TEXT NOT NULL,
    peer    BLOB NOT NULL,
    key     INTEGER NOT NULL,
    UNIQUE (pool, topic, peer, key)
) STRICT;

-- Null for events that are kept, as all existing ones are. `cost` is the estimated size with all indexes.
ALTER TABLE events ADD COLUMN account INTEGER;
ALTER TABLE events ADD COLUMN cost INTEGER;
CREATE INDEX events_by_account ON events (account, row, author, cost) WHERE account IS NOT NULL;

-- `budget.include_existing` charges the events up to this row.
INSERT INTO state (name, value) SELECT 'uncharged_until', value FROM state WHERE name = 'head';

-- The row of the request with which a tombstone is evicted. Null if it stays.
ALTER TABLE deleted_ids ADD COLUMN request INTEGER;
ALTER TABLE deleted_addresses ADD COLUMN request INTEGER;
ALTER TABLE vanished ADD COLUMN request INTEGER;

-- Authors who have written with a local program, and when they last did.
CREATE TABLE local_users (
    pubkey   BLOB PRIMARY KEY,
    wrote_at INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

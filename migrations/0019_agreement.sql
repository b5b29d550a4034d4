-- A refusal ends with its cause. `author` is the first eight bytes of the key; older rows have none.
ALTER TABLE gone ADD COLUMN author INTEGER;
-- 1 if the event is fetched from a neighbor that has it.
ALTER TABLE gone ADD COLUMN wanted INTEGER NOT NULL DEFAULT 0;
-- For refusals by plugins: the plugin, the size of the event, whether a query brought it, the index of its
-- next pause, and the end of the present one in Unix seconds.
ALTER TABLE gone ADD COLUMN plugin TEXT;
ALTER TABLE gone ADD COLUMN bytes INTEGER NOT NULL DEFAULT 0;
ALTER TABLE gone ADD COLUMN queried INTEGER NOT NULL DEFAULT 0;
ALTER TABLE gone ADD COLUMN step INTEGER NOT NULL DEFAULT 0;
ALTER TABLE gone ADD COLUMN retry_at INTEGER;

-- Earlier refusals have no cause, and neighbors may still hold what was replaced or deleted.
DELETE FROM gone WHERE cause & 15 = 1;
UPDATE gone SET wanted = 1 WHERE cause & 15 IN (3, 4, 5);

-- An address may have a version for each audience.
DROP INDEX events_by_address;
CREATE INDEX events_by_address ON events (author, kind, identifier) WHERE identifier IS NOT NULL;

-- Versions beside which a newer one is, or was, stored. Queries look for newer versions only of these.
CREATE TABLE older_versions (
    event INTEGER PRIMARY KEY
) STRICT;

-- `scope` is the audience for which the address is deleted, or '' for all; see `store/versions.rs`.
ALTER TABLE deleted_addresses RENAME TO old_deleted_addresses;
CREATE TABLE deleted_addresses (
    pubkey     BLOB    NOT NULL,
    kind       INTEGER NOT NULL,
    identifier TEXT    NOT NULL,
    scope      TEXT    NOT NULL DEFAULT '',
    until      INTEGER NOT NULL,
    request    INTEGER,
    PRIMARY KEY (pubkey, kind, identifier, scope)
) STRICT, WITHOUT ROWID;
INSERT INTO deleted_addresses SELECT pubkey, kind, identifier, '', until, request FROM old_deleted_addresses;
DROP TABLE old_deleted_addresses;

-- Tombstones of known authors that have outlived their request.
CREATE INDEX deleted_ids_outliving ON deleted_ids (pubkey, deleted_at) WHERE request = 0;

-- The operator's decisions in `hidden`, by id, so that they apply again when a removed event returns.
CREATE TABLE hidden_ids (
    number    INTEGER PRIMARY KEY,
    id        BLOB    NOT NULL,
    pubkey    BLOB    NOT NULL,
    place     TEXT    NOT NULL,
    reason    TEXT    NOT NULL,
    hidden_at INTEGER NOT NULL,
    UNIQUE (id, place)
) STRICT;

CREATE INDEX hidden_ids_by_author ON hidden_ids (pubkey);

INSERT OR IGNORE INTO hidden_ids (id, pubkey, place, reason, hidden_at)
    SELECT id, pubkey, place, reason, hidden_at
    FROM hidden CROSS JOIN events ON events.row = hidden.event CROSS JOIN authors USING (author)
    WHERE plugin = '' ORDER BY hidden_at;

-- The relays that may have an event from the outbox, or an earlier version of it.
CREATE TABLE relay_copies (
    number  INTEGER PRIMARY KEY,
    id      BLOB NOT NULL UNIQUE,
    -- NULL if the event was removed before this table existed.
    pubkey  BLOB,
    -- KIND:IDENTIFIER of a replaceable or addressable event.
    address TEXT,
    -- A JSON list.
    urls    TEXT NOT NULL
) STRICT;

CREATE INDEX relay_copies_by_address ON relay_copies (pubkey, address) WHERE address IS NOT NULL;

INSERT INTO relay_copies (id, pubkey, address, urls)
    SELECT deliveries.id, pubkey, kind || ':' || identifier, json_group_array(target) FROM deliveries
    LEFT JOIN events ON substr(events.id, 1, 8) = substr(deliveries.id, 1, 8) AND events.id = deliveries.id
    LEFT JOIN authors USING (author)
    WHERE channel = 'relay' AND state = 'delivered' GROUP BY deliveries.id ORDER BY min(number);

-- The limits that relays have shown without announcing them.
CREATE TABLE relay_limits (
    url        TEXT    NOT NULL,
    -- The key with which the gateway had authenticated, in hexadecimal; empty if it had not.
    identity   TEXT    NOT NULL,
    name       TEXT    NOT NULL,
    max        INTEGER NOT NULL,
    expires_at INTEGER NOT NULL,
    PRIMARY KEY (url, identity, name)
) STRICT, WITHOUT ROWID;

-- How often a relay was sent the event without taking it. Such events take turns, behind the new ones.
ALTER TABLE deliveries ADD COLUMN attempts INTEGER NOT NULL DEFAULT 0;

-- A new state: the event is no longer stored.
UPDATE deliveries SET state = 'removed'
    WHERE state = 'failed' AND detail = 'the event was deleted, replaced or evicted';

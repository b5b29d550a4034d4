-- The gateway's own users. Times in this file are Unix seconds, unless their name says otherwise.
CREATE TABLE owners (
    pubkey BLOB    PRIMARY KEY,
    -- 1: added by command. 0: only in `relay.owners`.
    added  INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

-- What is known about clients and their users. At most 10,000 rows of each kind.
CREATE TABLE client_facts (
    -- 0: the client is a cache. 1: the author uses the client. 2: the key is used at this gateway.
    kind       INTEGER NOT NULL,
    client     INTEGER NOT NULL,
    pubkey     BLOB    NOT NULL,
    expires_at INTEGER NOT NULL,
    PRIMARY KEY (kind, client, pubkey)
) STRICT, WITHOUT ROWID;

-- Events that are shared after some seconds, unless their client turns out to be a cache.
CREATE TABLE held_events (
    id       BLOB    NOT NULL UNIQUE,
    client   INTEGER NOT NULL,
    -- A JSON list of names.
    topics   TEXT    NOT NULL,
    since_ms INTEGER NOT NULL
) STRICT;

-- Events for inboxes and relays: the pending ones, and the results of the last 10,000.
CREATE TABLE deliveries (
    number    INTEGER PRIMARY KEY,
    id        BLOB    NOT NULL,
    -- 'inbox' with PUBKEY:ENDPOINT; 'relay' or 'stream' with a URL; 'outbox' with the author's key, until
    -- the relays are known.
    channel   TEXT    NOT NULL,
    target    TEXT    NOT NULL,
    -- 'pending', 'delivered' or 'failed'.
    state     TEXT    NOT NULL DEFAULT 'pending',
    detail    TEXT    NOT NULL DEFAULT '',
    queued_at INTEGER NOT NULL DEFAULT (unixepoch()),
    due_at    INTEGER NOT NULL DEFAULT 0,
    UNIQUE (id, channel, target)
) STRICT;

CREATE INDEX deliveries_pending ON deliveries (channel, target, due_at) WHERE state = 'pending';

CREATE TRIGGER deliveries_inserted AFTER INSERT ON deliveries WHEN new.number % 100 = 0 BEGIN
    DELETE FROM deliveries WHERE number <= new.number - 10000 AND state <> 'pending';
END;

-- Replaced versions of the owners' lists. Clients, topics and relays never see them.
CREATE TABLE list_versions (
    version    INTEGER PRIMARY KEY AUTOINCREMENT,
    id         BLOB    NOT NULL UNIQUE,
    pubkey     BLOB    NOT NULL,
    kind       INTEGER NOT NULL,
    identifier TEXT    NOT NULL,
    created_at INTEGER NOT NULL,
    entries    INTEGER NOT NULL,
    json       TEXT    NOT NULL
) STRICT;

CREATE INDEX list_versions_by_address ON list_versions (pubkey, kind, identifier, created_at);

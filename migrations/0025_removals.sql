-- A random number for each change of owners, guests, sites or listed keys. A database that has all those of a backup
-- is a later state of it, so whatever it lacks was removed.
CREATE TABLE access_versions (
    version INTEGER NOT NULL UNIQUE
) STRICT;

-- The first one is derived from the first migration, because backups of earlier formats must get the same.
INSERT INTO access_versions
    SELECT (unixepoch(installed_on) << 30) + execution_time % (1 << 30) FROM _sqlx_migrations WHERE version = 1;

-- Rights to read private topics that a restore has brought back. They have no effect until the operator confirms them.
CREATE TABLE unconfirmed_access (
    -- '' for an owner's phone, which reads all topics.
    topic  TEXT NOT NULL,
    -- An npub, or the origin of a web site.
    holder TEXT NOT NULL,
    PRIMARY KEY (topic, holder)
) STRICT, WITHOUT ROWID;

-- The peer that delivered an event while the members of its private topic were not confirmed.
CREATE TABLE unconfirmed_events (
    topic       TEXT    NOT NULL,
    peer        BLOB    NOT NULL,
    id          BLOB    NOT NULL,
    received_at INTEGER NOT NULL,
    PRIMARY KEY (topic, peer, id)
) STRICT, WITHOUT ROWID;

-- What an answer waits for instead of time: 'target' or 'history', then 'ended'. NULL for other events.
ALTER TABLE held_events ADD COLUMN awaits TEXT;

-- Earlier formats did not record which events wait for the history. The others go on after one check.
UPDATE held_events SET awaits = 'history';

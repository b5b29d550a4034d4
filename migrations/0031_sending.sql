-- When each stream has sent, with which settings and to which relays, as JSON. A stream that has cursors but no row is
-- from an earlier release, and gets its row at the next start.
CREATE TABLE upstream_records (
    stream TEXT PRIMARY KEY,
    record TEXT NOT NULL
) STRICT;

-- The Unix time of `began`, and the index of the stream's period then.
ALTER TABLE upstream_up ADD COLUMN began_at INTEGER NOT NULL DEFAULT 0;
ALTER TABLE upstream_up ADD COLUMN first_period INTEGER NOT NULL DEFAULT 0;
-- What this relay got of the log up to here is not known.
ALTER TABLE upstream_up ADD COLUMN known_after INTEGER NOT NULL DEFAULT 0;
UPDATE upstream_up SET began_at = since, known_after = seq;

-- `cause` is 'failed', 'lost' or 'withheld', and `state` is 'open', 'retry' or 'dismissed'. Earlier releases did not
-- tell a relay's refusal from a plugin's, so their rows are no problem.
ALTER TABLE upstream_dropped ADD COLUMN cause TEXT NOT NULL DEFAULT 'failed';
ALTER TABLE upstream_dropped ADD COLUMN state TEXT NOT NULL DEFAULT 'dismissed';
DELETE FROM upstream_dropped WHERE number NOT IN (SELECT max(number) FROM upstream_dropped GROUP BY id, url, stream);
CREATE UNIQUE INDEX upstream_dropped_by_id ON upstream_dropped (id, url, stream);

-- Events that no relay gets, although what has hidden, banned or rejected them has ended.
CREATE TABLE kept_back (
    number INTEGER PRIMARY KEY,
    -- The id of an event, or the key of an author.
    item   BLOB NOT NULL,
    -- As in `hidden`.
    place  TEXT NOT NULL,
    plugin TEXT NOT NULL,
    -- What has ended it: 'plugin', 'restore' or 'import'. NULL while the plugin is still on.
    cause  TEXT,
    -- An import hides the event when it stores it.
    hides  INTEGER NOT NULL DEFAULT 0
) STRICT;
CREATE UNIQUE INDEX kept_back_by_item ON kept_back (item, place, plugin);

-- Events that a limit has removed before they had left.
CREATE TABLE removed_unsent (
    number INTEGER PRIMARY KEY,
    id     BLOB NOT NULL,
    -- 'stream' with a URL, 'topic' with a name, or 'delivery'.
    way    TEXT NOT NULL,
    target TEXT NOT NULL,
    at     INTEGER NOT NULL
) STRICT;

-- The log position up to which another member has the topic's events. NULL if there never was one.
ALTER TABLE topics ADD COLUMN confirmed INTEGER;
UPDATE topics SET confirmed = (SELECT value FROM state WHERE name = 'head') WHERE name IN (SELECT topic FROM peers);

CREATE INDEX joins_by_event ON joins (event);

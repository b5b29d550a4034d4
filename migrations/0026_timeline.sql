-- 0: asked for what the stream's filter selects. 1: asked for lists and profiles. 2: asked only for answers.
ALTER TABLE upstream_groups RENAME COLUMN lists TO purpose;

-- Whose posts a relay has delivered to a stream that follows people.
CREATE TABLE upstream_latest_posts (
    stream     TEXT    NOT NULL,
    url        TEXT    NOT NULL,
    -- 40 bytes for each author: the key, and the created_at of their latest post there, big-endian.
    authors    BLOB    NOT NULL,
    -- Unix seconds.
    written_at INTEGER NOT NULL,
    PRIMARY KEY (stream, url)
) STRICT;

-- The latest bans of authors and events that were lifted. Streams fetch again what these have kept out.
CREATE TABLE lifted_bans (
    number INTEGER PRIMARY KEY,
    -- As in the table moderation.
    list   TEXT NOT NULL,
    item   TEXT NOT NULL
) STRICT;

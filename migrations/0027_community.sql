-- Whether a local program has published the event. Earlier formats told that by the absence of a writer.
ALTER TABLE held_events ADD COLUMN is_trusted INTEGER NOT NULL DEFAULT 0;
UPDATE held_events SET is_trusted = EXISTS (
    SELECT 1 FROM events
    WHERE substr(events.id, 1, 8) = substr(held_events.id, 1, 8) AND events.id = held_events.id AND writer IS NULL
);
ALTER TABLE review_queue ADD COLUMN is_trusted INTEGER NOT NULL DEFAULT 0;
UPDATE review_queue SET is_trusted = origin IN ('client', 'import') AND writer IS NULL;

-- Each source has a share of the queue for jobs.
CREATE INDEX review_queue_by_source ON review_queue (waiting ->> 'source', bytes);

-- The latest events of streams that a job has refused, so that they can be fetched again.
CREATE TABLE upstream_retries (
    number     INTEGER PRIMARY KEY,
    -- The stream and its relay, as in the table origins.
    origin     TEXT    NOT NULL,
    id         BLOB    NOT NULL,
    plugin     TEXT    NOT NULL,
    pubkey     BLOB    NOT NULL,
    created_at INTEGER NOT NULL,
    -- How often it was fetched again.
    tries      INTEGER NOT NULL,
    -- Unix seconds. Null until the plugin asks for it.
    due_at     INTEGER,
    UNIQUE (origin, id)
) STRICT;

CREATE INDEX upstream_retries_by_author ON upstream_retries (pubkey);
CREATE INDEX upstream_retries_due ON upstream_retries (origin, due_at) WHERE due_at IS NOT NULL;

-- When the author's first event was stored, in Unix seconds; 0 if that was before this column existed.
ALTER TABLE authors ADD COLUMN first_seen INTEGER NOT NULL DEFAULT 0;

-- Events that a plugin holds until the operator approves or rejects them. Only the operator sees them.
CREATE TABLE review_queue (
    id          BLOB    NOT NULL UNIQUE,
    pubkey      BLOB    NOT NULL,
    bytes       INTEGER NOT NULL,
    received_at INTEGER NOT NULL,
    reason      TEXT    NOT NULL,
    -- As in the event log.
    origin      TEXT    NOT NULL,
    -- A JSON list of the topics that it enters when it is approved.
    topics      TEXT    NOT NULL,
    -- 1 if only the readers of these topics may see it.
    private     INTEGER NOT NULL,
    json        TEXT    NOT NULL
) STRICT;

CREATE INDEX review_queue_by_author ON review_queue (pubkey, bytes);

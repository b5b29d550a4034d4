-- The operator's last decision about each item, for replicas. It begins empty: earlier decisions stay at this gateway.
CREATE TABLE decisions (
    -- The order in which this gateway has saved them. It follows the clock, so that a restore gives no number twice.
    number     INTEGER PRIMARY KEY,
    list       TEXT    NOT NULL,
    item       TEXT    NOT NULL,
    -- NULL if the item was taken off the list.
    text       TEXT,
    -- Unix microseconds. Of two decisions about one item, the later one counts.
    time       INTEGER NOT NULL,
    -- 0 if it was made without replicas, so that it removes no event at another gateway.
    removes    INTEGER NOT NULL,
    -- A guard of this gateway has refused it.
    is_refused INTEGER NOT NULL DEFAULT 0,
    UNIQUE (list, item)
) STRICT;

CREATE INDEX decisions_refused ON decisions (list) WHERE is_refused;

-- The created_at of the events that a rule has kept from a source, or has removed. `store/refetch.rs` explains both tables.
CREATE TABLE refused_spans (
    -- 'events', 'context' or 'all'.
    source TEXT    NOT NULL,
    -- A stream's relay as in the table origins, or '' for all relays.
    origin TEXT    NOT NULL,
    -- 'ban', 'plugin' or 'limit'.
    rule   TEXT    NOT NULL,
    since  INTEGER NOT NULL,
    until  INTEGER NOT NULL,
    PRIMARY KEY (source, origin, rule)
) STRICT;

-- What is to be fetched again. Each source saves the last number that it has handled.
CREATE TABLE refetch_journal (
    number   INTEGER PRIMARY KEY,
    -- As above, or 'mail' with the name of a private topic.
    source   TEXT    NOT NULL,
    origin   TEXT    NOT NULL,
    since    INTEGER NOT NULL,
    until    INTEGER NOT NULL,
    -- Only the events of this author, or only this event.
    author   BLOB,
    id       BLOB,
    -- A plugin that is no longer asked, and whose rejected events are not all known by id. What returns is kept back.
    plugin   TEXT
) STRICT;
CREATE INDEX refetch_journal_by_origin ON refetch_journal (origin, number);
CREATE INDEX refetch_journal_kept_back ON refetch_journal (origin) WHERE plugin NOT NULL;

-- The authors that a stream has selected with its filters, also earlier ones. Their deletions are still fetched.
CREATE TABLE upstream_authors (
    stream TEXT NOT NULL,
    -- Empty for a filter without authors.
    author BLOB NOT NULL,
    PRIMARY KEY (stream, author)
) STRICT, WITHOUT ROWID;

-- The numbers stay, because streams have saved them.
INSERT INTO refetch_journal (number, source, origin, since, until, author, id)
    SELECT number, 'events', '', 0, 9223372036854775807,
        iif(list = 'banned_pubkeys', unhex(item), NULL), iif(list = 'banned_pubkeys', NULL, unhex(item))
    FROM lifted_bans;
DROP TABLE lifted_bans;

-- Earlier releases took cut answers as complete, so all saved progress is checked once more.
INSERT INTO refetch_journal (source, origin, since, until)
    SELECT column1, '', 0, unixepoch() FROM (VALUES ('events'), ('context'))
    WHERE EXISTS (SELECT 1 FROM upstream_down);

-- They saved only whether limits had removed anything, and the oldest ones not even that.
INSERT INTO refused_spans (source, origin, rule, since, until)
    SELECT 'all', '', 'limit', 0, unixepoch()
    WHERE EXISTS (SELECT 1 FROM state WHERE name = 'limits_have_evicted' AND value <> 0)
        OR NOT EXISTS (SELECT 1 FROM state WHERE name = 'limits') AND EXISTS (SELECT 1 FROM events);
DELETE FROM state WHERE name IN ('limits', 'limits_have_evicted');

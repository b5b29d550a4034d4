-- Makes the salvaged rows agree with one another. `store/events/audience.rs` explains the numbers of audiences.

-- A page that may have been free can hold what was removed, or an earlier copy of a stored event.
DELETE FROM events WHERE row IN (SELECT row FROM repair_doubtful) AND (
    EXISTS (SELECT 1 FROM events AS newer
            WHERE substr(newer.id, 1, 8) = substr(events.id, 1, 8) AND newer.id = events.id
                AND newer.row > events.row)
    OR EXISTS (SELECT 1 FROM gone WHERE substr(gone.id, 1, 8) = substr(events.id, 1, 8) AND gone.id = events.id)
    OR id IN (SELECT key FROM removed_private)
    OR json ->> 'id' IN (SELECT item FROM moderation WHERE list = 'banned_events')
    OR json ->> 'pubkey' IN (SELECT item FROM moderation WHERE list = 'banned_pubkeys'));

-- No position that a cursor has passed is given again.
INSERT OR REPLACE INTO state (name, value) SELECT 'head', max(position) FROM (
    SELECT 0 AS position
    UNION ALL SELECT value FROM state WHERE name = 'head'
    UNION ALL SELECT max(row) FROM events
    UNION ALL SELECT max(seq) FROM joins
    UNION ALL SELECT max(seq) FROM upstream_up);

-- Events name their authors themselves. Lost authors get their numbers back, if these are free.
CREATE TABLE repair_authors AS SELECT row, author, unhex(json ->> 'pubkey') AS pubkey FROM events;
INSERT OR IGNORE INTO authors (author, pubkey)
    SELECT author, pubkey FROM repair_authors WHERE author BETWEEN 1 AND 2000000000;
INSERT OR IGNORE INTO authors (pubkey) SELECT pubkey FROM repair_authors;
UPDATE OR REPLACE events SET author = authors.author FROM repair_authors JOIN authors USING (pubkey)
    WHERE repair_authors.row = events.row AND events.author <> authors.author;
DROP TABLE repair_authors;

-- A replaced version may have been salvaged. It stays only if it is sound, and no newer one is public.
CREATE TABLE repair_versions AS SELECT older.row AS row, newer.audience AS newer_audience
    FROM events AS older JOIN events AS newer USING (author, kind, identifier)
    WHERE older.identifier IS NOT NULL AND (newer.created_at, older.id) > (older.created_at, newer.id)
        AND (newer.row NOT IN (SELECT row FROM repair_doubtful) OR older.row IN (SELECT row FROM repair_doubtful));
DELETE FROM events WHERE row IN (SELECT row FROM repair_versions
    WHERE newer_audience = 0 OR newer_audience > 1 OR row IN (SELECT row FROM repair_doubtful));
INSERT OR IGNORE INTO older_versions SELECT row FROM repair_versions;
DELETE FROM older_versions WHERE event NOT IN (SELECT row FROM events WHERE identifier IS NOT NULL);
DROP TABLE repair_versions;

-- These events were not verified, and peers count a wrong one as a violation.
UPDATE expired_versions SET json = NULL WHERE EXISTS (SELECT 1 FROM repair_damaged WHERE name = 'expired_versions');

-- Rows must not refer to a lost topic, because the next new one would get its number.
UPDATE events SET topic = NULL WHERE topic NOT IN (SELECT topic FROM topics) AND topic IS NOT NULL;
DELETE FROM joins WHERE topic <> 0 AND topic NOT IN (SELECT topic FROM topics)
    OR event NOT IN (SELECT row FROM events);
DELETE FROM gone WHERE topic NOT IN (0, 9223372036854775807) AND topic NOT IN (SELECT topic FROM topics);
DELETE FROM memberships WHERE topic NOT IN (SELECT topic FROM topics)
    OR NOT EXISTS (SELECT 1 FROM events WHERE row = memberships.event AND created_at = memberships.created_at);

-- The log tells the topics of an event, too. Only a deletion request may have been taken out of one.
INSERT OR IGNORE INTO memberships (topic, created_at, event, part)
    SELECT entries.topic, created_at, row,
        CASE WHEN kind IN (5, 62) THEN 0 WHEN kind IN (0, 3, 10002) THEN 1 ELSE 2 END
    FROM (SELECT row AS event, topic FROM events UNION ALL SELECT event, topic FROM joins) AS entries
    JOIN events ON events.row = entries.event
    WHERE entries.topic > 0 AND (kind <> 5 OR audience = 0);

-- A private topic whose state is lost counts as left, so that its name does not become public.
INSERT OR IGNORE INTO private_topics (name, joined_at, state, peers, seen, is_left)
    SELECT DISTINCT name, 0, x'', '', x'', 1 FROM memberships JOIN topics USING (topic)
    JOIN events ON events.row = memberships.event
    WHERE audience IN (1, -1) AND 'private_topics' IN (SELECT name FROM repair_damaged);

-- Events and decisions may be lost, so all are offered to replicas, and fetched from them, again.
UPDATE state SET value = 0 WHERE name GLOB 'replicas/*' OR name GLOB 'decisions/*';

-- The marks of a mailbox may name log entries that are lost now, and whose numbers are used again.
UPDATE private_topics SET details = json_remove(details, '$.mailbox.progress') WHERE json_valid(details);

-- Saved progress may cover events that are lost now. The time is above the numbers of entries that are lost, too.
INSERT INTO refetch_journal (number, source, origin, since, until)
    SELECT max(unixepoch(), coalesce(max(number), 0) + 1), 'all', '', 0, unixepoch() FROM refetch_journal;

-- Further doubts: an event that the index knows as private, one of such a topic, and a private one without topics.
INSERT OR IGNORE INTO repair_doubtful
    SELECT row FROM repair_private JOIN events USING (row) WHERE events.audience NOT IN (1, -1, -2);
INSERT OR IGNORE INTO repair_doubtful
    SELECT row FROM private_topics JOIN topics USING (name) JOIN memberships USING (topic)
    JOIN events ON events.row = memberships.event
    WHERE state = x'' AND (audience = 1 OR audience < 0)
        AND NOT (audience <= -10 AND 'replicas/' || topics.topic IN (SELECT name FROM state AS marks));
INSERT OR IGNORE INTO repair_doubtful
    SELECT row FROM events WHERE audience IN (1, -1) AND row NOT IN (SELECT event FROM memberships);

-- A changed number must not pass for the log entry that made the event public.
INSERT OR IGNORE INTO repair_doubtful
    SELECT row FROM events WHERE audience > 1
        AND NOT EXISTS (SELECT 1 FROM joins WHERE seq = events.audience AND joins.event = events.row);

-- When in doubt, an event is for local programs only.
UPDATE events SET audience = iif(audience = -3, -3, -2), topic = NULL, writer = NULL
    WHERE row IN (SELECT row FROM repair_doubtful);
DELETE FROM joins WHERE event IN (SELECT row FROM repair_doubtful);
DELETE FROM memberships WHERE event IN (SELECT row FROM repair_doubtful);
DELETE FROM held_events
    WHERE id NOT IN (SELECT id FROM events WHERE row NOT IN (SELECT row FROM repair_doubtful));
DELETE FROM deliveries
    WHERE state = 'pending' AND id IN (SELECT id FROM events JOIN repair_doubtful USING (row));
DELETE FROM unfetched_messages WHERE id NOT IN (SELECT id FROM events WHERE kind = 1059);

-- An event whose log entry for a topic is lost gets a new one. Readers of the log would miss it otherwise.
INSERT INTO joins (seq, event, topic, origin)
    SELECT (SELECT value FROM state WHERE name = 'head') + row_number() OVER (ORDER BY row, lost.topic),
        row, lost.topic, origin
    FROM (SELECT event, topic FROM memberships
          EXCEPT SELECT row, topic FROM events EXCEPT SELECT event, topic FROM joins) AS lost
    JOIN events ON events.row = lost.event;
UPDATE state SET value = max(value, (SELECT coalesce(max(seq), 0) FROM joins)) WHERE name = 'head';

-- The log skips entries without an origin.
CREATE TABLE repair_origins AS
    SELECT origin FROM events UNION SELECT origin FROM joins EXCEPT SELECT origin FROM origins;
INSERT OR IGNORE INTO origins (name) SELECT 'import' FROM repair_origins;
UPDATE events SET origin = (SELECT origin FROM origins WHERE name = 'import')
    WHERE origin IN (SELECT origin FROM repair_origins);
UPDATE joins SET origin = (SELECT origin FROM origins WHERE name = 'import')
    WHERE origin IN (SELECT origin FROM repair_origins);
DROP TABLE repair_origins;

-- What the operator has hidden by its id is hidden again.
INSERT OR IGNORE INTO hidden SELECT row, place, '', reason, NULL, hidden_at FROM hidden_ids
    JOIN events ON substr(events.id, 1, 8) = substr(hidden_ids.id, 1, 8) AND events.id = hidden_ids.id;
DELETE FROM upstream_dropped WHERE length(id) <> 32;
DELETE FROM removed_unsent WHERE length(id) <> 32;
DELETE FROM kept_back WHERE length(item) <> 32;
DELETE FROM hidden WHERE event NOT IN (SELECT row FROM events);
DELETE FROM unhidden WHERE event NOT IN (SELECT row FROM events);

-- Files wait for their lost notes, which members may still have. An upload without a note gets its claim back.
DELETE FROM file_notes WHERE length(hash) <> 32 OR length(author) <> 32;
DELETE FROM file_uploads WHERE length(hash) <> 32 OR length(uploader) <> 32;
DELETE FROM file_topics WHERE length(hash) <> 32;
UPDATE file_notes SET is_stored = 0, lost_at = unixepoch() WHERE is_stored AND NOT EXISTS (
    SELECT 1 FROM events WHERE substr(events.id, 1, 8) = substr(file_notes.id, 1, 8) AND events.id = file_notes.id
        AND row NOT IN (SELECT row FROM repair_doubtful));
UPDATE file_uploads SET claims = 1, is_named = 0, uploaded_at = unixepoch()
    WHERE is_named AND hash NOT IN (SELECT hash FROM file_notes);

UPDATE events SET account = NULL, cost = NULL
    WHERE account IS NOT NULL AND (cost IS NULL OR account NOT IN (SELECT account FROM accounts));
DELETE FROM accounts WHERE account NOT IN (SELECT account FROM events WHERE account IS NOT NULL);

DELETE FROM totals;
INSERT INTO totals SELECT 0, kind, count(*), sum(octet_length(json)) FROM events NOT INDEXED GROUP BY kind;
INSERT INTO totals
    SELECT memberships.topic, kind, count(*), sum(octet_length(json))
    FROM memberships CROSS JOIN events ON events.row = memberships.event
    GROUP BY memberships.topic, kind;
INSERT INTO totals SELECT -account, 0, count(*), sum(cost) FROM events WHERE account IS NOT NULL GROUP BY account;
INSERT INTO totals SELECT topic, -1, count(*), 0 FROM gone GROUP BY topic;

-- The indexes of tags, search and files are built again. So are lost tombstones, from the stored requests.
DELETE FROM state WHERE name IN ('tags_complete', 'search', 'file_links');
DELETE FROM state WHERE name = 'requests'
    AND EXISTS (SELECT 1 FROM repair_damaged WHERE name IN ('deleted_ids', 'deleted_addresses', 'vanished'));

DROP TABLE repair_private;
DROP TABLE repair_damaged;

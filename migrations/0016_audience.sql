-- Each event has one audience. `store/audience.rs` explains the numbers.
ALTER TABLE events RENAME COLUMN private TO audience;
-- For an event that was not public from the start: a hash of the origin or address of the untrusted client
-- that first wrote it.
ALTER TABLE events ADD COLUMN writer INTEGER;

-- The reason of a local event used to take the place of its origin.
CREATE TEMP TABLE local_origins (name TEXT PRIMARY KEY, audience INTEGER, real_name TEXT);
INSERT INTO local_origins VALUES
    ('local/personal', -10, 'client'),
    ('local/localhost', -11, 'client'),
    ('local/old', -12, 'client'),
    ('local/caching_client', -13, 'client'),
    ('local/not_owner', -14, 'client'),
    ('local/held', -15, 'client'),
    ('local/fetched', -16, 'import');
INSERT OR IGNORE INTO origins (name) SELECT real_name FROM local_origins JOIN origins USING (name);

UPDATE events SET
    audience = CASE
        WHEN EXISTS (SELECT 1 FROM memberships WHERE memberships.topic IN (SELECT topic FROM topics)
                     AND memberships.created_at = events.created_at AND event = events.row)
            THEN iif(events.audience = 1 AND origins.name GLOB 'upstream/*', -1, events.audience)
        WHEN events.audience = 1 THEN iif(kind = 5, -3, -2)
        WHEN kind IN (4, 1059) THEN -3
        -- Confidential kinds, and protected events.
        WHEN kind IN (13, 14, 15, 444, 446, 447, 448, 449, 3302, 3303, 3308, 3313, 9467, 9733)
            OR instr(json, '["-"') THEN -18
        -- Personal kinds.
        WHEN kind IN (78, 82, 1234, 7374, 7375, 7376, 9009, 9021, 10013, 13302, 13303, 17375, 30024, 30078,
                      30174, 30298, 30300, 30350, 30403, 31234, 44200)
            THEN iif(origins.name GLOB 'upstream/*', -20, -10)
        WHEN origins.name GLOB 'upstream/*' AND instr(json, '["h",') THEN -20
        WHEN local_origins.name IS NOT NULL AND instr(json, '["h",') THEN -17
        ELSE coalesce(local_origins.audience, events.audience)
    END,
    origin = coalesce((SELECT origin FROM origins WHERE name = real_name), events.origin)
    FROM origins LEFT JOIN local_origins USING (name)
    WHERE origins.origin = events.origin
        AND (local_origins.name IS NOT NULL
            OR events.audience = 1 AND (events.topic IS NULL OR origins.name GLOB 'upstream/*')
            OR events.topic IS NULL AND (kind NOT IN (0, 1, 3, 5, 6, 7) OR instr(json, '["-"') OR instr(json, '["h",')));

-- Tells at the start whether any answer can be private.
CREATE INDEX events_private ON events (audience) WHERE audience IN (1, -1, -2);

ALTER TABLE review_queue RENAME COLUMN private TO audience;
ALTER TABLE review_queue ADD COLUMN writer INTEGER;
UPDATE review_queue SET
    audience = iif(review_queue.audience = 1, 1, local_origins.audience),
    topics = iif(review_queue.audience = 1, topics, '[]'),
    origin = real_name
    FROM local_origins WHERE local_origins.name = review_queue.origin;

DROP TABLE local_origins;

-- The audience after the hold. A held event that has become personal is not shared.
ALTER TABLE held_events ADD COLUMN audience INTEGER NOT NULL DEFAULT -15;
DELETE FROM held_events WHERE id IN (
    SELECT held_events.id FROM held_events
    JOIN events ON substr(events.id, 1, 8) = substr(held_events.id, 1, 8) AND events.id = held_events.id
    WHERE events.audience IN (-10, -17, -18));

-- The topics of private events that are no longer stored, by their id or a hash of their address.
CREATE TABLE removed_private (
    row    INTEGER PRIMARY KEY,
    key    BLOB NOT NULL UNIQUE,
    topics TEXT NOT NULL
) STRICT;
-- Replaced, deleted, evicted or removed by the operator.
INSERT INTO removed_private (key, topics)
    SELECT id, json_group_array(name) FROM gone JOIN topics USING (topic)
    WHERE cause IN (19, 20, 22, 23) GROUP BY id;

-- Members used to refuse protected events of private topics. Now they fetch them again.
DELETE FROM gone WHERE cause = 17;

-- Web sites that may use a private topic, by their origin.
CREATE TABLE topic_sites (
    topic TEXT NOT NULL,
    site  TEXT NOT NULL,
    PRIMARY KEY (topic, site)
) STRICT, WITHOUT ROWID;

-- Gift wraps for owners that no client has fetched yet.
CREATE TABLE unfetched_messages (
    id    BLOB NOT NULL,
    owner BLOB NOT NULL,
    PRIMARY KEY (id, owner)
) STRICT, WITHOUT ROWID;

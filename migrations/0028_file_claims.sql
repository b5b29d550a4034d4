-- The facts from which the gateway decides why it keeps a file.

-- The uploads that no note has used yet.
ALTER TABLE file_uploads ADD COLUMN claims INTEGER NOT NULL DEFAULT 0;
UPDATE file_uploads SET claims = 1 WHERE NOT is_named;

-- The endpoint id of a member that never evicts the file, if one is known.
ALTER TABLE file_topics ADD COLUMN keeper BLOB;

ALTER TABLE file_notes ADD COLUMN created_at INTEGER NOT NULL DEFAULT 0;
-- 1 if a client has published the note here.
ALTER TABLE file_notes ADD COLUMN is_local INTEGER NOT NULL DEFAULT 0;
-- 1 if the note links the file with https, so that it may be on another server.
ALTER TABLE file_notes ADD COLUMN has_web_link INTEGER NOT NULL DEFAULT 0;
-- 0 while the note is in `review_queue`, or lost.
ALTER TABLE file_notes ADD COLUMN is_stored INTEGER NOT NULL DEFAULT 0;
-- When a restore or a repair has lost the note, which a member or an import may bring back. Unix seconds.
ALTER TABLE file_notes ADD COLUMN lost_at INTEGER;
CREATE INDEX file_notes_by_id ON file_notes (id);

UPDATE file_notes SET (is_stored, created_at, is_local, has_web_link) = (
    SELECT count(*) > 0, coalesce(events.created_at, 0),
        events.origin IS coalesce((SELECT origin FROM origins WHERE name = 'client'), -1),
        coalesce(instr(json, 'https://') > 0, 0)
    FROM events WHERE substr(events.id, 1, 8) = substr(file_notes.id, 1, 8) AND events.id = file_notes.id);

-- From now on, a note gets its rows when it is stored. The gateway adds those of the log after the position `files`
-- once, and then sets it to the largest number.
REPLACE INTO state (name, value) SELECT 'files', 9223372036854775807
    WHERE NOT EXISTS (SELECT 1 FROM events WHERE audience IN (1, -1, -2))
        AND NOT EXISTS (SELECT 1 FROM review_queue);

-- From now on, `tags` may lack rows of the newest events, which the gateway keeps in memory. Three rows of `state` say
-- which. While they are missing, the gateway fills `tags` again at its start, and then sets them.
INSERT INTO state (name, value)
    SELECT progress.column1, iif(progress.column1 = 'tags_next_key', 0, head.value)
    FROM (VALUES ('tags_complete'), ('tags_closed'), ('tags_next_key')) AS progress, state AS head
    WHERE head.name = 'head' AND EXISTS (SELECT 1 FROM state WHERE name = 'tags_version' AND value = 1);
DELETE FROM state WHERE name = 'tags_version';

-- Whether the outbox was on when the event was published. Turning it on later must not send what still waits here.
ALTER TABLE held_events ADD COLUMN uses_outbox INTEGER NOT NULL DEFAULT 0;

-- Earlier releases asked only when the wait had ended, for all that was published on `/`.
UPDATE held_events SET uses_outbox = client <> 0;

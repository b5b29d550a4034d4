-- Whether the outbox was on when the event was published. Turning it on later must not send what still waits here.
-- Earlier releases did not save that. Sending cannot be undone, so their events count as published without it.
ALTER TABLE held_events ADD COLUMN uses_outbox INTEGER NOT NULL DEFAULT 0;

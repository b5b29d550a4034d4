-- When the gateway was off or its machine asleep, in Unix seconds. That time counts against no waiting event.
-- `running_at` in `state` is the last time at which it is known to have run.
CREATE TABLE downtimes (
    began_at INTEGER NOT NULL,
    ended_at INTEGER NOT NULL
) STRICT;

INSERT INTO state (name, value)
    SELECT 'running_at', coalesce(max(at), unixepoch()) FROM (
        SELECT max(queued_at, due_at) AS at FROM deliveries WHERE state = 'pending'
        UNION ALL SELECT received_at FROM review_queue
    );

-- Two new states of deliveries. 'withheld': the gateway itself has decided against sending. 'dismissed': it has
-- failed, and the operator knows. Earlier releases showed a failure for two weeks.
UPDATE deliveries SET state = 'withheld' WHERE state = 'failed' AND channel <> 'stream'
    AND detail IN ('a plugin withheld it', 'the event has expired', 'the recipient has another inbox now');
UPDATE deliveries SET state = 'dismissed' WHERE state = 'failed' AND channel <> 'stream'
    AND queued_at < unixepoch('now', '-14 days');

CREATE INDEX deliveries_failed ON deliveries (channel, target) WHERE state = 'failed' AND channel <> 'stream';

-- The receipts of a busy stream must not push out a failure before the operator has seen it.
DROP TRIGGER deliveries_inserted;
CREATE TRIGGER deliveries_inserted AFTER INSERT ON deliveries WHEN new.number % 100 = 0 BEGIN
    DELETE FROM deliveries WHERE number <= new.number - 10000 AND state <> 'pending'
        AND (state <> 'failed' OR channel = 'stream' OR queued_at < unixepoch('now', '-90 days'));
END;

-- For an event that waits for jobs of plugins: a JSON object; see `Waiting` in pipeline/review.rs.
ALTER TABLE review_queue ADD COLUMN waiting TEXT;

DROP INDEX review_queue_by_author;
CREATE INDEX review_queue_by_author ON review_queue (pubkey, bytes, waiting);

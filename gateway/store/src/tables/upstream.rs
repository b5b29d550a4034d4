//! The tables of upstream streams: cursors, dropped events, pauses and the limits of relays.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    Span, StoreError,
    origin::relay_name,
    upstream_store::{
        DroppedEvent, LiftedBan, MAX_CURSORS, MAX_DROPPED, MAX_REASON, MAX_SPANS, PublishCursor,
        QueryPartId, Receipt, SavedLimit, StreamRelay, UpstreamStore,
    },
};
use nostr_gateway_protocol::{Event, EventId, PublicKey};
use nostr_gateway_sys::clock::unix_now;

use super::{SmallTables, number, read_failed};
use crate::stream_retries;

/// The tables `upstream_*` of `gateway.db`.
pub struct UpstreamTables(pub(super) SmallTables);

impl UpstreamTables {
    /// The streams that have a position for sending to this relay, removed ones included.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn streams_sending_to(&self, url: String) -> Result<Vec<String>, StoreError> {
        let query = sqlx::query_scalar("SELECT stream FROM upstream_up WHERE url = ?1").bind(url);
        query.fetch_all(&self.0.readers).await.map_err(read_failed)
    }

    async fn read_down(&self, of: StreamRelay, part: QueryPartId) -> Result<Vec<Span>, StoreError> {
        let query = sqlx::query_scalar(
            "SELECT complete FROM upstream_down WHERE stream = ?1 AND url = ?2 AND part = ?3",
        )
        .bind(of.stream.to_string())
        .bind(of.url.to_string())
        .bind(part.cast_signed());
        let complete: Option<Vec<u8>> =
            query.fetch_optional(&self.0.readers).await.map_err(read_failed)?;
        Ok(spans(&complete.unwrap_or_default()))
    }

    async fn write_down(
        &self,
        of: StreamRelay,
        part: QueryPartId,
        complete: Vec<Span>,
    ) -> Result<(), StoreError> {
        let now = number(unix_now());
        let saved = self.0.change(move |connection, _| {
            connection.execute(
                "INSERT OR REPLACE INTO upstream_down (stream, url, part, complete, written_at) \
                 VALUES (?1, ?2, ?3, ?4, ?5)",
                (&*of.stream, &*of.url, part.cast_signed(), blob(&complete), now),
            )?;
            // Counting is much faster than sorting, and a timeline saves hundreds of cursors in turn.
            let count: i64 =
                connection.query_row("SELECT count(*) FROM upstream_down", [], |row| row.get(0))?;
            if count <= number(MAX_CURSORS) {
                return Ok(1);
            }
            connection.execute(
                "DELETE FROM upstream_down WHERE (stream, url, part) IN (SELECT stream, url, part \
                 FROM upstream_down ORDER BY written_at > unixepoch(), written_at DESC, \
                 stream, url, part LIMIT -1 OFFSET ?1)",
                [number(MAX_CURSORS)],
            )
        });
        saved.await.map(drop)
    }

    async fn write_destination(
        &self,
        stream: Arc<str>,
        fingerprint: u64,
    ) -> Result<(), StoreError> {
        let name = format!("destination of {stream}");
        let value = fingerprint.cast_signed();
        let saved = self.0.change(move |connection, _| {
            connection.execute(
                "DELETE FROM upstream_down WHERE stream = ?1 \
                 AND EXISTS (SELECT 1 FROM state WHERE name = ?2 AND value != ?3)",
                (&*stream, &name, value),
            )?;
            connection.execute(
                "INSERT INTO state (name, value) VALUES (?1, ?2) \
                 ON CONFLICT DO UPDATE SET value = ?2 WHERE value != ?2",
                (&name, value),
            )
        });
        saved.await.map(drop)
    }

    async fn read_up(&self, of: StreamRelay) -> Result<Option<PublishCursor>, StoreError> {
        let query = sqlx::query_as(
            "SELECT seq, began, since, written_at FROM upstream_up WHERE stream = ?1 AND url = ?2",
        )
        .bind(of.stream.to_string())
        .bind(of.url.to_string());
        let row: Option<(i64, i64, i64, i64)> =
            query.fetch_optional(&self.0.readers).await.map_err(read_failed)?;
        Ok(row.map(|(seq, started_at, since, saved_at)| PublishCursor {
            seq: seq.cast_unsigned(),
            started_at: started_at.cast_unsigned(),
            since: since.cast_unsigned(),
            saved_at: saved_at.cast_unsigned(),
        }))
    }

    async fn write_up(
        &self,
        of: StreamRelay,
        cursor: PublishCursor,
        dropped: Vec<DroppedEvent>,
    ) -> Result<(), StoreError> {
        let [seq, started_at, since, saved_at] =
            [cursor.seq, cursor.started_at, cursor.since, cursor.saved_at].map(number);
        let saved = self.0.change(move |connection, _| {
            connection.execute(
                "INSERT OR REPLACE INTO upstream_up (stream, url, seq, began, since, written_at) \
                 VALUES (?1, ?2, ?3, ?4, ?5, ?6)",
                (&*of.stream, &*of.url, seq, started_at, since, saved_at),
            )?;
            connection.execute(
                "DELETE FROM upstream_up WHERE (stream, url) IN (SELECT stream, url \
                 FROM upstream_up ORDER BY written_at > unixepoch(), written_at DESC, \
                 stream, url LIMIT -1 OFFSET ?1)",
                [number(MAX_CURSORS)],
            )?;
            if dropped.is_empty() {
                return Ok(0);
            }
            // More than this would be deleted again below.
            let skipped = dropped.len().saturating_sub(MAX_DROPPED);
            for event in dropped.iter().skip(skipped) {
                let reason: String = event.reason.chars().take(MAX_REASON).collect();
                connection.execute(
                    "INSERT INTO upstream_dropped (stream, url, id, at, reason) \
                     VALUES (?1, ?2, ?3, ?4, ?5)",
                    (&*of.stream, &*event.url, event.id.0, number(event.at), reason),
                )?;
            }
            connection.execute(
                "DELETE FROM upstream_dropped WHERE stream = ?1 AND number IN (SELECT number \
                 FROM upstream_dropped WHERE stream = ?1 ORDER BY number DESC LIMIT -1 OFFSET ?2)",
                (&*of.stream, number(MAX_DROPPED)),
            )
        });
        saved.await.map(drop)
    }

    async fn read_dropped(&self, stream: Arc<str>) -> Result<Vec<DroppedEvent>, StoreError> {
        let query = sqlx::query_as(
            "SELECT url, id, at, reason FROM upstream_dropped WHERE stream = ?1 \
             ORDER BY number DESC LIMIT ?2",
        )
        .bind(stream.to_string())
        .bind(number(MAX_DROPPED));
        let rows: Vec<(String, Vec<u8>, i64, String)> =
            query.fetch_all(&self.0.readers).await.map_err(read_failed)?;
        let events = rows.into_iter().filter_map(|(url, id, at, reason)| {
            let id = EventId(id.try_into().ok()?);
            Some(DroppedEvent { url: url.into(), id, at: at.cast_unsigned(), reason })
        });
        Ok(events.collect())
    }

    async fn read_limits(&self, url: Arc<str>) -> Result<Vec<SavedLimit>, StoreError> {
        let query = sqlx::query_as(
            "SELECT identity, name, max, expires_at FROM relay_limits WHERE url = ?1",
        )
        .bind(url.to_string());
        let rows: Vec<(String, String, i64, i64)> =
            query.fetch_all(&self.0.readers).await.map_err(read_failed)?;
        let limits = rows.into_iter().map(|(identity, name, max, expires_at)| SavedLimit {
            identity,
            name,
            max: max.cast_unsigned(),
            expires_at: expires_at.cast_unsigned(),
        });
        Ok(limits.collect())
    }

    async fn write_limits(&self, url: Arc<str>, limits: Vec<SavedLimit>) -> Result<(), StoreError> {
        let now = number(unix_now());
        let saved = self.0.change(move |connection, _| {
            for SavedLimit { identity, name, max, expires_at } in &limits {
                connection.execute(
                    "REPLACE INTO relay_limits (url, identity, name, max, expires_at) \
                     VALUES (?1, ?2, ?3, ?4, ?5)",
                    (&*url, identity, name, number(*max), number(*expires_at)),
                )?;
            }
            connection.execute("DELETE FROM relay_limits WHERE expires_at <= ?1", [now])
        });
        saved.await.map(drop)
    }

    async fn read_lifted_bans(&self, after: u64) -> Result<Vec<(u64, LiftedBan)>, StoreError> {
        let query = sqlx::query_as(
            "SELECT number, list, item FROM lifted_bans WHERE number > ?1 ORDER BY number",
        )
        .bind(number(after));
        let rows: Vec<(i64, String, String)> =
            query.fetch_all(&self.0.readers).await.map_err(read_failed)?;
        let bans = rows.into_iter().filter_map(|(number, list, item)| {
            let ban = if list == super::rights::BANNED_KEYS {
                LiftedBan::Author(PublicKey::parse(&item)?)
            } else {
                LiftedBan::Event(EventId::parse(&item)?)
            };
            Some((number.cast_unsigned(), ban))
        });
        Ok(bans.collect())
    }

    async fn read_waiting_events(&self, of: StreamRelay) -> Result<Vec<Event>, StoreError> {
        let query = sqlx::query_scalar(
            "SELECT json FROM review_queue WHERE origin = ?1 AND waiting IS NOT NULL",
        )
        .bind(relay_name(&of.stream, &of.url));
        let texts: Vec<String> = query.fetch_all(&self.0.readers).await.map_err(read_failed)?;
        Ok(texts.iter().filter_map(|json| Event::parse(json).ok()).collect())
    }

    async fn read_waiting_ids(&self, of: StreamRelay) -> Result<Vec<EventId>, StoreError> {
        let query = sqlx::query_scalar(
            "SELECT id FROM review_queue WHERE origin = ?1 AND waiting IS NOT NULL",
        )
        .bind(relay_name(&of.stream, &of.url));
        Ok(event_ids(query.fetch_all(&self.0.readers).await.map_err(read_failed)?))
    }

    async fn read_due_retries(
        &self,
        of: StreamRelay,
        before: u64,
        max: usize,
    ) -> Result<Vec<EventId>, StoreError> {
        let query = sqlx::query_scalar(
            "SELECT id FROM upstream_retries WHERE origin = ?1 AND due_at < ?2 ORDER BY due_at LIMIT ?3",
        )
        .bind(relay_name(&of.stream, &of.url))
        .bind(number(before))
        .bind(number(max));
        Ok(event_ids(query.fetch_all(&self.0.readers).await.map_err(read_failed)?))
    }

    async fn read_paused(&self) -> Result<Vec<(String, u64)>, StoreError> {
        let query = sqlx::query_as("SELECT stream, since FROM upstream_paused ORDER BY stream");
        let rows: Vec<(String, i64)> =
            query.fetch_all(&self.0.readers).await.map_err(read_failed)?;
        Ok(rows.into_iter().map(|(stream, since)| (stream, since.cast_unsigned())).collect())
    }

    async fn write_paused(&self, stream: Arc<str>, since: Option<u64>) -> Result<(), StoreError> {
        let saved = self.0.change(move |connection, _| match since {
            Some(since) => connection.execute(
                "INSERT INTO upstream_paused (stream, since) VALUES (?1, ?2) \
                 ON CONFLICT DO NOTHING",
                (&*stream, number(since)),
            ),
            None => connection.execute("DELETE FROM upstream_paused WHERE stream = ?1", [&*stream]),
        });
        saved.await.map(drop)
    }
}

fn event_ids(blobs: Vec<Vec<u8>>) -> Vec<EventId> {
    blobs.into_iter().filter_map(|blob| blob.try_into().ok().map(EventId)).collect()
}

impl UpstreamStore for UpstreamTables {
    fn waiting_events(&self, of: StreamRelay) -> BoxFuture<'_, Result<Vec<Event>, StoreError>> {
        Box::pin(self.read_waiting_events(of))
    }

    fn waiting_ids(&self, of: StreamRelay) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>> {
        Box::pin(self.read_waiting_ids(of))
    }

    fn due_retries(
        &self,
        of: StreamRelay,
        before: u64,
        max: usize,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>> {
        Box::pin(self.read_due_retries(of, before, max))
    }

    fn end_retries(
        &self,
        of: StreamRelay,
        ids: Vec<EventId>,
        before: u64,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        let origin = relay_name(&of.stream, &of.url);
        let saved = self
            .0
            .change(move |connection, _| stream_retries::end(connection, &origin, &ids, before));
        Box::pin(async { saved.await.map(drop) })
    }

    fn covered_spans(
        &self,
        of: StreamRelay,
        part: QueryPartId,
    ) -> BoxFuture<'_, Result<Vec<Span>, StoreError>> {
        Box::pin(self.read_down(of, part))
    }

    fn save_covered_spans(
        &self,
        of: StreamRelay,
        part: QueryPartId,
        complete: Vec<Span>,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.write_down(of, part, complete))
    }

    fn set_destination(
        &self,
        stream: Arc<str>,
        fingerprint: u64,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.write_destination(stream, fingerprint))
    }

    fn publish_cursor(
        &self,
        of: StreamRelay,
    ) -> BoxFuture<'_, Result<Option<PublishCursor>, StoreError>> {
        Box::pin(self.read_up(of))
    }

    fn save_publish_cursor(
        &self,
        of: StreamRelay,
        cursor: PublishCursor,
        dropped: Vec<DroppedEvent>,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.write_up(of, cursor, dropped))
    }

    fn save_receipts(
        &self,
        url: Arc<str>,
        receipts: Vec<Receipt>,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        let sql = "REPLACE INTO deliveries (id, channel, target, state, detail) \
                   VALUES (?1, 'stream', ?2, iif(?3 IS NULL, 'delivered', 'failed'), coalesce(?3, ''))";
        let saved = self.0.change(move |connection, _| {
            let mut insert = connection.prepare_cached(sql)?;
            receipts
                .iter()
                .map(|Receipt { id, refusal }| insert.execute((id.0, &*url, refusal)))
                .sum()
        });
        Box::pin(async move { saved.await.map(drop) })
    }

    fn relay_limits(&self, url: Arc<str>) -> BoxFuture<'_, Result<Vec<SavedLimit>, StoreError>> {
        Box::pin(self.read_limits(url))
    }

    fn save_relay_limits(
        &self,
        url: Arc<str>,
        limits: Vec<SavedLimit>,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.write_limits(url, limits))
    }

    fn add_to_quota(
        &self,
        name: String,
        day: u64,
        bytes: u64,
    ) -> BoxFuture<'_, Result<u64, StoreError>> {
        Box::pin(self.0.change(move |connection, _| {
            let today = format!("quota/{day}/");
            connection.execute(
                "DELETE FROM state WHERE name GLOB 'quota/*' AND name NOT GLOB ?1 || '*'",
                [&today],
            )?;
            connection.query_row(
                "INSERT INTO state (name, value) VALUES (?1 || ?2, ?3) \
                 ON CONFLICT DO UPDATE SET value = value + ?3 RETURNING value",
                (&today, &name, number(bytes)),
                |row| row.get::<_, i64>(0).map(|sum| sum as usize),
            )
        }))
    }

    fn lifted_bans(&self, after: u64) -> BoxFuture<'_, Result<Vec<(u64, LiftedBan)>, StoreError>> {
        Box::pin(self.read_lifted_bans(after))
    }

    fn dropped(&self, stream: Arc<str>) -> BoxFuture<'_, Result<Vec<DroppedEvent>, StoreError>> {
        Box::pin(self.read_dropped(stream))
    }

    fn paused(&self) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>> {
        Box::pin(self.read_paused())
    }

    fn pause(&self, stream: Arc<str>, since: Option<u64>) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.write_paused(stream, since))
    }
}

fn blob(complete: &[Span]) -> Vec<u8> {
    let newest = &complete[complete.len().saturating_sub(MAX_SPANS)..];
    let both = newest.iter().flat_map(|span| [span.from, span.until]);
    both.flat_map(u64::to_be_bytes).collect()
}

fn spans(blob: &[u8]) -> Vec<Span> {
    let (numbers, _) = blob.as_chunks::<8>();
    let (pairs, _) = numbers.as_chunks::<2>();
    let span = |[from, until]: &[[u8; 8]; 2]| Span {
        from: u64::from_be_bytes(*from),
        until: u64::from_be_bytes(*until),
    };
    pairs.iter().map(span).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::open;

    fn relay(stream: &str, url: &str) -> StreamRelay {
        StreamRelay { stream: stream.into(), url: url.into() }
    }

    #[tokio::test]
    async fn cursors_are_saved_per_stream_and_relay() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let tables = store.upstream_tables();
        let (a, b) = (relay("s", "wss://a"), relay("s", "wss://b"));
        assert_eq!(tables.covered_spans(a.clone(), u64::MAX).await.unwrap(), []);
        let complete = vec![Span { from: 0, until: 7 }, Span { from: 9, until: u64::MAX }];
        tables.save_covered_spans(a.clone(), u64::MAX, complete.clone()).await.unwrap();
        assert_eq!(tables.covered_spans(a.clone(), u64::MAX).await.unwrap(), complete);
        assert_eq!(tables.covered_spans(a.clone(), 1).await.unwrap(), []);
        assert_eq!(tables.covered_spans(b.clone(), u64::MAX).await.unwrap(), []);

        let up =
            PublishCursor { seq: 5, started_at: 3, since: 1_700_000_000, saved_at: 1_700_000_009 };
        tables.save_publish_cursor(b.clone(), up, Vec::new()).await.unwrap();
        let on = PublishCursor { seq: 6, ..up };
        tables.save_publish_cursor(b.clone(), on, Vec::new()).await.unwrap();
        assert_eq!(tables.publish_cursor(b).await.unwrap(), Some(on));
        assert_eq!(tables.publish_cursor(a).await.unwrap(), None);
    }

    #[tokio::test]
    async fn the_oldest_spans_and_dropped_events_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let tables = store.upstream_tables();
        let of = relay("s", "wss://a");
        let span = |n: u64| Span { from: 10 * n, until: 10 * n + 1 };
        let complete: Vec<Span> = (0..20).map(span).collect();
        tables.save_covered_spans(of.clone(), 1, complete.clone()).await.unwrap();
        assert_eq!(tables.covered_spans(of.clone(), 1).await.unwrap(), complete[20 - MAX_SPANS..]);

        let event = |n: u8| DroppedEvent {
            url: "wss://a".into(),
            id: EventId([n; 32]),
            at: u64::from(n),
            reason: "x".repeat(1_000),
        };
        let up = PublishCursor { seq: 1, started_at: 0, since: 0, saved_at: 0 };
        let other = relay("t", "wss://a");
        tables.save_publish_cursor(other, up, vec![event(200)]).await.unwrap();
        for n in 0..3 {
            let dropped = (0..60).map(|m| event(60 * n + m)).collect();
            tables.save_publish_cursor(of.clone(), up, dropped).await.unwrap();
        }
        let dropped = tables.dropped("s".into()).await.unwrap();
        let at: Vec<u64> = dropped.iter().map(|event| event.at).collect();
        assert_eq!(at, (80..180).rev().collect::<Vec<_>>());
        assert_eq!(dropped[0].reason.len(), MAX_REASON);
        assert_eq!(tables.dropped("t".into()).await.unwrap().len(), 1);
    }

    #[tokio::test]
    async fn a_pause_lasts_until_it_is_lifted() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let tables = store.upstream_tables();
        tables.pause("s".into(), Some(7)).await.unwrap();
        tables.pause("s".into(), Some(9)).await.unwrap();
        assert_eq!(tables.paused().await.unwrap(), [("s".to_owned(), 7)]);
        tables.pause("s".into(), None).await.unwrap();
        assert!(tables.paused().await.unwrap().is_empty());
    }
}

//! The tables of upstream streams: the progress of backfills, pauses and the limits of relays.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::traits::store::upstream::{Response, SUPERSEDED};
use nostr_gateway_pipeline::{
    Span, StoreError,
    event::origin::relay_name,
    refetch::{Entry, Source},
    traits::store::upstream::{
        AuthorsByRelay, EarlierReading, MAX_CURSORS, MAX_SPANS, QueryPartId, Reading, Receipt,
        SavedLimit, StreamRelay, UpstreamStore,
    },
};
use nostr_gateway_protocol::{Event, EventId, PublicKey};
use nostr_gateway_sys::clock::unix_now;

use super::{SmallTables, number, read_failed, refetch, stream_retries, upstream_settings};

/// A scan of all events reads so many rows in one transaction, so that checkpoints can go on.
const SCAN_ROWS: i64 = 20_000;

/// The tables `upstream_*` of `gateway.db`.
pub struct UpstreamTables(pub(super) SmallTables);

impl UpstreamTables {
    async fn read_authors(&self, stream: Arc<str>) -> Result<AuthorsByRelay, StoreError> {
        let prefix = relay_name(&stream, "");
        let mut by_relay = AuthorsByRelay::new();
        let mut end = 0;
        loop {
            let next = sqlx::query_scalar("SELECT min(row) FROM events WHERE row >= ?1").bind(end);
            let next: Option<i64> = next.fetch_one(&self.0.readers).await.map_err(read_failed)?;
            let Some(start) = next else { return Ok(by_relay) };
            end = start + SCAN_ROWS;

            // The kinds are those of profiles, follow lists, relay lists, and requests to delete or to vanish.
            let query = sqlx::query_as(
                "SELECT substr(name, length(?1) + 1), pubkey FROM ( \
                     SELECT DISTINCT origin, author FROM events NOT INDEXED \
                     WHERE row >= ?2 AND row < ?3 AND kind NOT IN (0, 3, 10002, 5, 62) \
                 ) JOIN origins USING (origin) JOIN authors USING (author) WHERE substr(name, 1, length(?1)) = ?1",
            );
            let query = query.bind(&prefix).bind(start).bind(end);
            let rows: Vec<(String, Vec<u8>)> =
                query.fetch_all(&self.0.readers).await.map_err(read_failed)?;
            for (url, key) in rows {
                by_relay.entry(url).or_default().extend(key.try_into().ok().map(PublicKey));
            }
        }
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

    async fn write_reading(
        &self,
        stream: Arc<str>,
        reading: Reading,
    ) -> Result<EarlierReading, StoreError> {
        let name = stream.clone();
        self.0
            .change(move |connection, changed| {
                upstream_settings::record(connection, changed, &name, &reading)
            })
            .await?;
        upstream_settings::earlier(&self.0.readers, &stream).await.map_err(read_failed)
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

    fn record_reading(
        &self,
        stream: Arc<str>,
        reading: Reading,
    ) -> BoxFuture<'_, Result<EarlierReading, StoreError>> {
        Box::pin(self.write_reading(stream, reading))
    }

    fn save_receipts(
        &self,
        url: Arc<str>,
        receipts: Vec<Receipt>,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        let sql = "REPLACE INTO deliveries (id, channel, target, state, detail) \
                   VALUES (?1, 'stream', ?2, ?3, ?4)";
        let saved = self.0.change(move |connection, _| {
            let mut insert = connection.prepare_cached(sql)?;
            let save = |Receipt { id, response }: &Receipt| {
                let (state, detail) = match response {
                    Response::Accepted => ("delivered", ""),
                    Response::Superseded => ("withheld", SUPERSEDED),
                    Response::Refused(text) => ("failed", text.as_str()),
                };
                insert.execute((id.0, &*url, state, detail))
            };
            receipts.iter().map(save).sum()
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

    fn refetch_entries(
        &self,
        source: Source,
        after: u64,
    ) -> BoxFuture<'_, Result<Vec<Entry>, StoreError>> {
        Box::pin(refetch::entries(&self.0, source, after))
    }

    fn authors_by_relay(
        &self,
        stream: Arc<str>,
    ) -> BoxFuture<'_, Result<AuthorsByRelay, StoreError>> {
        Box::pin(self.read_authors(stream))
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
    }

    #[tokio::test]
    async fn the_oldest_spans_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let tables = store.upstream_tables();
        let of = relay("s", "wss://a");
        let span = |n: u64| Span { from: 10 * n, until: 10 * n + 1 };
        let complete: Vec<Span> = (0..20).map(span).collect();
        tables.save_covered_spans(of.clone(), 1, complete.clone()).await.unwrap();
        assert_eq!(tables.covered_spans(of.clone(), 1).await.unwrap(), complete[20 - MAX_SPANS..]);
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

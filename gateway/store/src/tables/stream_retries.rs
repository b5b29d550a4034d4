//! The table `upstream_retries`: events of streams that plugins have refused.
//!
//! A stream's cursor has passed such an event, so only its id can bring it back. [`StreamRetry`] says when it
//! becomes due. `events/discarded/` does the same for peers.
//!
//! The refusals of jobs are numbered upwards from 1, and immediate rejections downwards from -1. Each has its own
//! limit, so that a flood of rejected events displaces none that a job could not decide.

use std::time::Duration;

use nostr_gateway_pipeline::{StoreError, refetch::retry::StreamRetry, sending::RejectedDelivery};
use nostr_gateway_protocol::{Event, EventId, Filter, kinds};
use nostr_gateway_sys::{
    backoff::{doubled, with_jitter},
    clock::unix_now,
};
use rusqlite::{Connection, OptionalExtension, params};

use crate::{Store, events::event_rows, memory::MemoryIndex};

/// Beyond this, the oldest rows are deleted.
const MAX_ROWS: i64 = 200_000;
const MAX_REJECTIONS: i64 = 100_000;
const FIRST_BACKOFF: Duration = Duration::from_secs(3_600);
const MAX_BACKOFF: Duration = Duration::from_secs(7 * 86_400);
/// After about a month, only the plugin's request brings an event back.
const MAX_TRIES: u32 = 11;
/// A relay may serve events, but never a profile. After so many tries, the backoff applies to it too.
const PROMPT_TRIES: u32 = 2;

/// Returns the pause before an undecided event is fetched again. `None` after the last try.
fn backoff(tries: u32) -> Option<Duration> {
    if tries >= MAX_TRIES {
        return None;
    }
    Some(with_jitter(doubled(FIRST_BACKOFF, tries, MAX_BACKOFF)))
}

/// Records the refusal of an event that is still in the review queue.
pub(crate) fn record(
    connection: &Connection,
    id: &EventId,
    plugin: &str,
    retry: StreamRetry,
) -> rusqlite::Result<usize> {
    let tries: Option<u32> = connection
        .prepare_cached(
            "SELECT tries FROM review_queue CROSS JOIN upstream_retries USING (origin, id) WHERE id = ?1",
        )?
        .query_row([id.0], |row| row.get(0))
        .optional()?;
    let tries = tries.unwrap_or(0);
    let pause = match retry {
        StreamRetry::OnRequest => None,
        StreamRetry::WhenRelayAnswers if tries < PROMPT_TRIES => Some(Duration::ZERO),
        StreamRetry::WhenRelayAnswers | StreamRetry::AfterBackoff => backoff(tries),
    };
    let due_at = pause.map(|pause| (unix_now() + pause.as_secs()).cast_signed());
    connection
        .prepare_cached(
            "REPLACE INTO upstream_retries (number, origin, id, plugin, pubkey, created_at, tries, due_at) \
             SELECT (SELECT max(0, coalesce(max(number), 0)) + 1 FROM upstream_retries), \
             origin, id, ?2, pubkey, json ->> 'created_at', ?3, ?4 FROM review_queue WHERE id = ?1",
        )?
        .execute(params![id.0, plugin, tries, due_at])?;

    let sql = "DELETE FROM upstream_retries WHERE number BETWEEN 1 AND (SELECT max(number) FROM upstream_retries) - ?1";
    connection.prepare_cached(sql)?.execute([MAX_ROWS])
}

/// Records an event that only the plugin's request brings back. One that is recorded already keeps its tries.
pub(crate) fn record_rejection(
    connection: &Connection,
    id: EventId,
    plugin: &str,
    RejectedDelivery { origin, author, created_at, .. }: &RejectedDelivery,
) -> rusqlite::Result<usize> {
    connection
        .prepare_cached(
            "INSERT INTO upstream_retries (number, origin, id, plugin, pubkey, created_at, tries) \
             VALUES ((SELECT min(0, coalesce(min(number), 0)) - 1 FROM upstream_retries), ?1, ?2, ?3, ?4, ?5, 0) \
             ON CONFLICT DO UPDATE SET plugin = ?3",
        )?
        .execute(params![origin, id.0, plugin, author.0, created_at.cast_signed()])?;

    let sql = "DELETE FROM upstream_retries WHERE number BETWEEN (SELECT min(number) FROM upstream_retries) + ?1 AND -1";
    connection.prepare_cached(sql)?.execute([MAX_REJECTIONS])
}

/// Makes all refusals of a plugin due after the Unix time `from`, because a list that it uses has changed. That may
/// happen every hour, so an event that was tried before waits for its backoff.
pub(crate) fn make_all_due(
    connection: &Connection,
    plugin: &str,
    from: u64,
) -> rusqlite::Result<usize> {
    let sql = "UPDATE upstream_retries SET due_at = ?2 + iif(tries = 0, 0, min(?3 << min(tries - 1, 16), ?4)) \
               WHERE plugin = ?1 AND due_at IS NULL";
    let [from, first_s, max_s] =
        [from, FIRST_BACKOFF.as_secs(), MAX_BACKOFF.as_secs()].map(u64::cast_signed);
    connection.prepare_cached(sql)?.execute((plugin, from, first_s, max_s))
}

/// Does that for the plugins that use this newly stored list.
pub(crate) fn after_new_list(
    connection: &Connection,
    memory: &MemoryIndex,
    list: &Event,
) -> rusqlite::Result<()> {
    /// Each instance of a plugin reads its lists again by itself, by default every 30 seconds.
    const RELOAD_S: u64 = 120;

    if list.class() != kinds::Class::Replaceable {
        return Ok(());
    }
    for used in memory.budgets.authors().used_lists().iter().filter(|used| used.kind == list.kind) {
        if used.authors.contains(&list.pubkey)
            || used.includes_owners && memory.owners().contains(&list.pubkey)
        {
            make_all_due(connection, &used.plugin, unix_now() + RELOAD_S)?;
        }
    }
    Ok(())
}

/// See [`nostr_gateway_pipeline::traits::store::upstream::UpstreamStore::end_retries`].
pub(crate) fn end(
    connection: &Connection,
    origin: &str,
    ids: &[EventId],
    before: u64,
) -> rusqlite::Result<usize> {
    let mut delete =
        connection.prepare_cached("DELETE FROM upstream_retries WHERE origin = ?1 AND id = ?2")?;
    // The row stays, because the event may wait again, and its next backoff is longer.
    let mut update = connection.prepare_cached(
        "UPDATE upstream_retries SET tries = tries + 1, due_at = iif(due_at < ?3, NULL, due_at) \
         WHERE origin = ?1 AND id = ?2",
    )?;
    for id in ids {
        match event_rows::row_of(connection, id)? {
            Some(_) => delete.execute(params![origin, id.0])?,
            None => update.execute(params![origin, id.0, before.cast_signed()])?,
        };
    }
    Ok(ids.len())
}

/// The numbers of a plugin's refusals that a filter selects.
fn selected(connection: &Connection, plugin: &str, filter: &Filter) -> rusqlite::Result<Vec<i64>> {
    const SELECT: &str = "SELECT number, id, created_at FROM upstream_retries WHERE plugin = ?1";
    let times = filter.since.unwrap_or(0)..=filter.until.unwrap_or(u64::MAX);
    let mut numbers = Vec::new();
    let mut add = |mut rows: rusqlite::Rows<'_>| -> rusqlite::Result<()> {
        while let Some(row) = rows.next()? {
            let (number, id, created_at): (i64, [u8; 32], i64) = row.try_into()?;
            if filter.ids.as_ref().is_none_or(|ids| ids.contains(&EventId(id)))
                && times.contains(&created_at.cast_unsigned())
            {
                numbers.push(number);
            }
        }
        Ok(())
    };
    match &filter.authors {
        Some(authors) => {
            let mut select = connection.prepare_cached(&format!("{SELECT} AND pubkey = ?2"))?;
            authors.iter().try_for_each(|author| add(select.query(params![plugin, author.0])?))?;
        }
        None => add(connection.prepare_cached(SELECT)?.query([plugin])?)?,
    }
    Ok(numbers)
}

impl Store {
    pub(crate) async fn make_stream_refusals_due(
        &self,
        plugin: String,
        filter: Filter,
    ) -> Result<(), StoreError> {
        /// Rows of one writer command.
        const CHUNK: usize = 1_000;
        let numbers =
            self.query(move |connection| Ok(selected(connection, &plugin, &filter)?)).await?;
        for numbers in numbers.chunks(CHUNK).map(<[i64]>::to_vec) {
            self.change(move |connection| {
                let mut update = connection
                    .prepare_cached("UPDATE upstream_retries SET due_at = ?2 WHERE number = ?1")?;
                let now = unix_now().cast_signed();
                numbers.iter().map(|number| update.execute([*number, now])).sum()
            })
            .await?;
            self.memory.retries.wake_streams();
        }
        Ok(())
    }
}

#[test]
fn the_backoff_doubles_from_an_hour_to_a_week_and_then_ends() {
    for (tries, hours) in (0..).zip([1, 2, 4, 8, 16, 32, 64, 128, 168, 168, 168]) {
        let longest = Duration::from_secs(hours * 3_600);
        let pause = backoff(tries).unwrap();
        assert!((longest * 3 / 4..=longest).contains(&pause), "{tries}: {pause:?}");
    }
    assert_eq!(backoff(11), None);
}

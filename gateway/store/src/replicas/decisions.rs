//! The table `decisions`: the last decision of any replica's operator about each item.
//!
//! A row `decisions/PEER` in the table `state` has the number of the last decision of that replica that was handled.

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    PeerId, StoreError,
    replicas::{DecisionList, DecisionLog, DecisionPage, ListChange, OperatorDecision},
};
use nostr_gateway_protocol::{EventId, TopicName};
use nostr_gateway_sys::clock::since_epoch;
use rusqlite::{Connection, OptionalExtension, params};

use crate::{
    Store,
    memory::topic_versions::ChangeTracker,
    tables::number,
    write::queue::{WriteCommand, WriteQueue},
};

/// Decisions in one page.
const PAGE: usize = 500;
/// The lists that grow with what clients do. Each group keeps its newest [`MAX_PER_GROUP`] decisions.
const LIMITED: [&[DecisionList]; 2] = {
    use DecisionList::{Deleted, Private, RemovedVersions, Vanished, Withdrawn};
    [&[Deleted, Withdrawn, RemovedVersions, Vanished], &[Private]]
};
pub(crate) const MAX_PER_GROUP: u32 = 1_000_000;
/// Decisions that are deleted in one commit.
const CHUNK: usize = 2_000;
/// The text of a withdrawal whose event has become private. That of a ban has none.
pub(crate) const PRIVATE: &str = "private";
/// The text of a withdrawal whose event has a newer version.
pub(crate) const REPLACED: &str = "replaced";

fn now() -> u64 {
    u64::try_from(since_epoch().as_micros()).unwrap_or(u64::MAX)
}

/// Saves a decision that is made here and now. It outranks the saved one, whatever the clocks say.
pub(crate) fn record(
    connection: &Connection,
    changed: &ChangeTracker,
    list: DecisionList,
    item: &str,
    text: Option<&str>,
) -> rusqlite::Result<()> {
    let previous = saved(connection, list.name(), item)?.map_or(0, |(time, _)| time);
    let decision = OperatorDecision {
        list: list.name().to_owned(),
        item: item.to_owned(),
        text: text.map(str::to_owned),
        time: now().max(previous + 1),
        removes: super::any(connection)?,
    };
    save(connection, changed, &decision, false)
}

pub(super) fn save(
    connection: &Connection,
    changed: &ChangeTracker,
    decision: &OperatorDecision,
    is_refused: bool,
) -> rusqlite::Result<()> {
    let OperatorDecision { list, item, text, time, removes } = decision;
    let mut replace = connection.prepare_cached(
        "REPLACE INTO decisions \
         SELECT max(?1, coalesce(max(number), 0) + 1), ?2, ?3, ?4, ?5, ?6, ?7 FROM decisions",
    )?;
    replace.execute(params![
        number(now()),
        list,
        item,
        text,
        number(*time),
        removes,
        is_refused
    ])?;
    changed.has_decided.set(true);
    Ok(())
}

/// The time and text of the saved decision about an item.
pub(super) fn saved(
    connection: &Connection,
    list: &str,
    item: &str,
) -> rusqlite::Result<Option<(u64, Option<String>)>> {
    connection
        .prepare_cached("SELECT time, text FROM decisions WHERE list = ?1 AND item = ?2")?
        .query_row([list, item], |row| Ok((row.get::<_, i64>(0)?.cast_unsigned(), row.get(1)?)))
        .optional()
}

/// The texts settle a tie, so that all replicas end with the same decision.
pub(super) fn is_news(connection: &Connection, new: &OperatorDecision) -> rusqlite::Result<bool> {
    let time = number(new.time).cast_unsigned();
    let saved = saved(connection, &new.list, &new.item)?;
    Ok(saved.is_none_or(|(saved_time, saved_text)| (time, &new.text) > (saved_time, &saved_text)))
}

/// The item of a decision to hide.
pub(crate) fn hidden_item(id: &EventId, topic: Option<&TopicName>) -> String {
    topic.map_or_else(|| id.to_string(), |topic| format!("{id} {topic}"))
}

/// The items and reasons of the decisions that hide an event now.
pub(crate) fn hides_of(
    connection: &Connection,
    id: &EventId,
) -> rusqlite::Result<Vec<(String, String)>> {
    // The space before a topic sorts before the exclamation mark.
    let mut select = connection.prepare_cached(
        "SELECT item, text FROM decisions \
         WHERE list = ?1 AND item >= ?2 AND item < ?2 || '!' AND text NOT NULL",
    )?;
    let values = (DecisionList::Hidden.name(), id.to_string());
    select.query_map(values, |row| row.try_into())?.collect()
}

/// See [`nostr_gateway_pipeline::replicas::ReplicaReader::decisions_after`].
pub(super) fn after(connection: &Connection, cursor: u64) -> rusqlite::Result<DecisionPage> {
    let snapshot = connection.unchecked_transaction()?;

    // A cursor beyond the last number is from before a restore.
    let sql = "SELECT coalesce(max(number), 0) FROM decisions";
    let last: i64 = snapshot.prepare_cached(sql)?.query_row([], |row| row.get(0))?;
    let mut end = Some(number(cursor)).filter(|cursor| *cursor <= last).unwrap_or(0);

    let mut select = snapshot.prepare_cached(
        "SELECT number, list, item, text, time, removes FROM decisions \
         WHERE number > ?1 ORDER BY number LIMIT ?2",
    )?;
    let mut rows = select.query([end, number(PAGE)])?;
    let mut decisions = Vec::new();
    while let Some(row) = rows.next()? {
        let (number, list, item, text, time, removes): (i64, _, _, _, i64, _) = row.try_into()?;
        decisions.push(OperatorDecision { list, item, text, time: time.cast_unsigned(), removes });
        end = number;
    }
    Ok(DecisionPage { decisions, end: end.cast_unsigned(), has_more: end < last })
}

pub(super) fn cursor(connection: &Connection, peer: PeerId) -> rusqlite::Result<u64> {
    let found = connection
        .prepare_cached("SELECT value FROM state WHERE name = 'decisions/' || ?1")?
        .query_row([peer.to_string()], |row| row.get(0));
    Ok(found.optional()?.map_or(0, i64::cast_unsigned))
}

/// Deletes the oldest decisions of each [`LIMITED`] group beyond `max`.
pub(crate) fn trim(
    connection: &Connection,
    writes: &WriteQueue,
    max: u32,
) -> Result<(), StoreError> {
    for group in LIMITED {
        // The plus makes SQLite read in the order of the numbers, instead of sorting the whole group.
        let names = Vec::from_iter(group.iter().map(|list| format!("'{}'", list.name())));
        let in_group =
            format!("SELECT number FROM decisions WHERE +list IN ({})", names.join(", "));

        let sql = format!("{in_group} ORDER BY number DESC LIMIT -1 OFFSET ?1");
        let mut select = connection.prepare(&sql)?;
        let excess = select.query_map([max], |row| row.get(0))?;
        let excess: Vec<i64> = excess.collect::<Result<_, _>>()?;

        for chunk in excess.chunks(CHUNK).map(Vec::from) {
            let delete = Box::new(move |connection: &Connection, _: &ChangeTracker| {
                let mut delete = connection.prepare("DELETE FROM decisions WHERE number = ?1")?;
                chunk.iter().map(|number| Ok(delete.execute([number])? as u64)).sum()
            });
            writes.send_and_wait(|answer| WriteCommand::Run(delete, answer))?;
        }
    }
    Ok(())
}

/// A restore does not bring back a right that was revoked since the backup. Neither must a new replica.
pub(super) fn delete_revoked(connection: &Connection) -> rusqlite::Result<usize> {
    connection.execute(
        "DELETE FROM decisions WHERE list = ?1 AND text NOT NULL AND NOT is_refused \
         AND item NOT IN (SELECT item FROM moderation WHERE list = ?1)",
        [DecisionList::AllowedKeys.name()],
    )
}

impl Store {
    /// Records that the decisions of a replica are handled up to this number.
    ///
    /// # Errors
    /// When the database cannot be written.
    pub async fn set_decision_cursor(&self, peer: PeerId, cursor: u64) -> Result<(), StoreError> {
        let sql = "REPLACE INTO state VALUES ('decisions/' || ?1, ?2)";
        let values = (peer.to_string(), number(cursor));
        self.change(move |connection| connection.execute(sql, values.clone())).await.map(drop)
    }

    /// How many decisions of other replicas do not apply here, because a guard has refused them.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn refused_decisions(&self) -> Result<u64, StoreError> {
        let sql = "SELECT count(*) FROM decisions WHERE is_refused";
        let counts = self.select(sql, (), |row| row.get(0).map(i64::cast_unsigned)).await?;
        Ok(counts.into_iter().sum())
    }
}

impl DecisionLog for Store {
    fn record(&self, changes: Vec<ListChange>) -> BoxFuture<'_, Result<(), StoreError>> {
        let saved = self.tables.change(move |connection, changed| {
            for ListChange { list, item, text } in &changes {
                record(connection, changed, *list, item, text.as_deref())?;
            }
            Ok(changes.len())
        });
        Box::pin(async { saved.await.map(drop) })
    }

    fn is_news(&self, decision: OperatorDecision) -> BoxFuture<'_, Result<bool, StoreError>> {
        self.query(move |connection| Ok(is_news(connection, &decision)?))
    }

    fn save(
        &self,
        decision: OperatorDecision,
        is_refused: bool,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        let saved = self.writes.change(move |connection, changed| {
            save(connection, changed, &decision, is_refused).map(|()| 1)
        });
        Box::pin(async { saved.await.map(drop) })
    }
}

//! The table `deliveries`: a durable queue of events for inboxes and relays, with their results.

use nostr_gateway_pipeline::StoreError;
use nostr_gateway_protocol::EventId;
use rusqlite::{Connection, Row};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Store;

/// Limits on pending deliveries to inboxes, in all and per inbox. Those to relays need none: only the stored
/// events of owners are queued, each for a limited number of relays.
const MAX_PENDING: u32 = 5_000;
const MAX_PENDING_PER_TARGET: u32 = 500;

/// How an event is delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Channel {
    /// The target is the recipient's key and the endpoint id of the inbox, joined by a colon.
    Inbox,
    /// The target is the author's key; the relays are not known yet.
    Outbox,
    /// The target is a URL from a relay list.
    Relay,
    /// The target is the URL of an `[[upstream]]`. Streams have their own queues, and only record results.
    Stream,
}

impl Channel {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Inbox => "inbox",
            Self::Outbox => "outbox",
            Self::Relay => "relay",
            Self::Stream => "stream",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Destination {
    pub channel: Channel,
    pub target: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryState {
    Pending,
    Delivered,
    Failed,
    /// It has failed, and the operator has dismissed that.
    Dismissed,
    /// The gateway itself has decided against sending it.
    Withheld,
    /// The event was deleted, replaced or evicted before it was delivered.
    Removed,
}

impl DeliveryState {
    /// The text in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Delivered => "delivered",
            Self::Failed | Self::Dismissed | Self::Withheld | Self::Removed => "failed",
        }
    }
}

/// One event for one destination.
#[derive(Debug, Clone)]
pub struct Delivery {
    pub id: EventId,
    pub to: Destination,
    pub state: DeliveryState,
    /// Why the last attempt failed.
    pub detail: String,
    /// Unix seconds.
    pub queued_at: u64,
}

pub(crate) fn destination(row: &Row<'_>) -> rusqlite::Result<Destination> {
    let name: String = row.get("channel")?;
    let mut queued = [Channel::Inbox, Channel::Outbox, Channel::Relay].into_iter();
    let channel = queued.find(|channel| channel.name() == name).unwrap_or(Channel::Stream);
    Ok(Destination { channel, target: row.get("target")? })
}

fn delivery(row: &Row<'_>) -> rusqlite::Result<Delivery> {
    let state = match row.get::<_, String>("state")?.as_str() {
        "pending" => DeliveryState::Pending,
        "delivered" => DeliveryState::Delivered,
        "dismissed" => DeliveryState::Dismissed,
        "withheld" => DeliveryState::Withheld,
        "removed" => DeliveryState::Removed,
        _ => DeliveryState::Failed,
    };
    Ok(Delivery {
        id: EventId(row.get("id")?),
        to: destination(row)?,
        state,
        detail: row.get("detail")?,
        queued_at: row.get::<_, i64>("queued_at")?.cast_unsigned(),
    })
}

pub(crate) fn end_removed(connection: &Connection, id: &EventId) -> rusqlite::Result<usize> {
    let sql = "UPDATE deliveries SET state = 'removed', \
               detail = 'the event was deleted, replaced or evicted' \
               WHERE id = ?1 AND state = 'pending'";
    connection.prepare_cached(sql)?.execute([id.0])
}

/// Lets the deliveries of an event begin that were queued while it was held. That time does not count for their age.
pub(crate) fn restart(connection: &Connection, id: &EventId) -> rusqlite::Result<usize> {
    let sql = "UPDATE deliveries SET queued_at = unixepoch(), due_at = 0, detail = '' \
               WHERE id = ?1 AND state = 'pending'";
    connection.prepare_cached(sql)?.execute([id.0])
}

impl Store {
    pub fn deliveries(&self) -> DeliveryTable<'_> {
        DeliveryTable(self)
    }
}

/// The table `deliveries` of a store.
#[derive(Clone, Copy)]
pub struct DeliveryTable<'s>(&'s Store);

impl DeliveryTable<'_> {
    /// Queues an event, also where it has failed before. A full inbox queue is recorded as a failure. Returns
    /// the number of destinations that have the event or will get it.
    pub async fn enqueue(self, id: EventId, to: Vec<Destination>) -> Result<u64, StoreError> {
        let queued = self.0.change(move |connection| {
            let mut has_room = connection.prepare_cached(
                "SELECT count(*) < ?3 AND count(*) FILTER (WHERE target = ?2) < ?4 \
                 FROM deliveries WHERE state = 'pending' AND channel = ?1",
            )?;
            let mut insert = connection.prepare_cached(
                "INSERT INTO deliveries (id, channel, target, state, detail) \
                 VALUES (?1, ?2, ?3, ?4, ?5) ON CONFLICT DO UPDATE \
                 SET state = ?4, detail = ?5, queued_at = unixepoch(), due_at = 0, attempts = 0 \
                 WHERE state NOT IN ('pending', 'delivered')",
            )?;
            let mut queued = 0;
            for Destination { channel, target } in &to {
                let limits = (channel.name(), target, MAX_PENDING, MAX_PENDING_PER_TARGET);
                let fits = *channel != Channel::Inbox
                    || has_room.query_row(limits, |row| row.get::<_, bool>(0))?;
                let (state, detail) = if fits {
                    (DeliveryState::Pending, "")
                } else {
                    (DeliveryState::Failed, "too many events are waiting")
                };
                let changed =
                    insert.execute((id.0, channel.name(), target, state.name(), detail))?;
                queued += usize::from(fits || changed == 0);
            }
            Ok(queued)
        });
        queued.await
    }

    /// Queues events for relays, except where they were queued before or a stream has sent them.
    pub async fn enqueue_once(self, to: Vec<(EventId, String)>) -> Result<(), StoreError> {
        let sql = "INSERT INTO deliveries (id, channel, target) SELECT ?1, 'relay', ?2 \
                   WHERE NOT EXISTS (SELECT 1 FROM deliveries WHERE id = ?1 AND target = ?2)";
        let saved = self.0.change(move |connection| {
            let mut insert = connection.prepare_cached(sql)?;
            to.iter().map(|(id, url)| insert.execute((id.0, url))).sum()
        });
        saved.await.map(drop)
    }

    /// The destinations with pending events, and when each is due; the earliest first. Deliveries become due if
    /// the clock was ahead: if they were queued in the future, or are due in more than `max_delay_s`.
    pub async fn pending_destinations(
        self,
        max_delay_s: u64,
    ) -> Result<Vec<(Destination, u64)>, StoreError> {
        let find = "SELECT 1 FROM deliveries WHERE state = 'pending' \
                    AND (due_at > unixepoch() + ?1 OR queued_at > unixepoch()) LIMIT 1";
        let correct = "UPDATE deliveries SET due_at = 0, queued_at = min(queued_at, unixepoch()) \
                       WHERE state = 'pending' AND (due_at > unixepoch() + ?1 OR queued_at > unixepoch())";
        let seconds = max_delay_s.cast_signed();
        if !self.0.select(find, [seconds], |_| Ok(())).await?.is_empty() {
            self.0.change(move |connection| connection.execute(correct, [seconds])).await?;
        }
        let sql = "SELECT min(due_at), channel, target FROM deliveries WHERE state = 'pending' \
                   GROUP BY channel, target ORDER BY 1";
        self.0
            .select(sql, (), |row| Ok((destination(row)?, row.get::<_, i64>(0)?.cast_unsigned())))
            .await
    }

    /// Makes the pending deliveries of a channel due: those to one target, or all.
    pub async fn retry_now(
        self,
        channel: Channel,
        target: Option<String>,
    ) -> Result<(), StoreError> {
        let key = (channel.name(), target);
        // Relays are reached far more often than deliveries wait, and a change costs a commit.
        let find = "SELECT 1 FROM deliveries WHERE state = 'pending' AND channel = ?1 \
                    AND coalesce(target = ?2, true) AND due_at > unixepoch() LIMIT 1";
        if self.0.select(find, key.clone(), |_| Ok(())).await?.is_empty() {
            return Ok(());
        }
        let sql = "UPDATE deliveries SET due_at = unixepoch() WHERE state = 'pending' \
                   AND channel = ?1 AND coalesce(target = ?2, true) AND due_at > unixepoch()";
        self.0.change(move |connection| connection.execute(sql, key.clone())).await.map(drop)
    }

    /// The first pending deliveries to one destination: those with the fewest attempts, in the order in which
    /// they are due.
    pub async fn pending(self, to: &Destination) -> Result<Vec<Delivery>, StoreError> {
        let sql = "SELECT * FROM deliveries \
                   WHERE state = 'pending' AND channel = ?1 AND target = ?2 \
                   ORDER BY attempts, due_at, number LIMIT ?3";
        self.0
            .select(sql, (to.channel.name(), to.target.clone(), MAX_PENDING_PER_TARGET), delivery)
            .await
    }

    pub async fn of_event(self, id: EventId) -> Result<Vec<Delivery>, StoreError> {
        self.0
            .select("SELECT * FROM deliveries WHERE id = ?1 ORDER BY number", [id.0], delivery)
            .await
    }

    /// The queued deliveries that have not succeeded, newest first: pending and failed ones, and for two weeks
    /// those that were withheld or removed.
    pub async fn undelivered(self) -> Result<Vec<Delivery>, StoreError> {
        let sql = "SELECT * FROM deliveries WHERE channel <> 'stream' \
                   AND (state IN ('pending', 'failed') OR state IN ('withheld', 'removed') \
                   AND queued_at > unixepoch('now', '-14 days')) ORDER BY number DESC";
        self.0.select(sql, (), delivery).await
    }

    /// Records the final result of a delivery.
    pub async fn finish(
        self,
        id: EventId,
        to: Destination,
        failure: Option<String>,
    ) -> Result<(), StoreError> {
        let sql = "UPDATE deliveries SET state = iif(?4 IS NULL, 'delivered', 'failed'), \
                   detail = coalesce(?4, '') WHERE id = ?1 AND channel = ?2 AND target = ?3";
        let saved = self.0.change(move |connection| {
            connection.execute(sql, (id.0, to.channel.name(), &to.target, &failure))
        });
        saved.await.map(drop)
    }

    /// Ends a delivery that the gateway has decided against.
    pub async fn withhold(
        self,
        id: EventId,
        to: Destination,
        why: &'static str,
    ) -> Result<(), StoreError> {
        let sql = "UPDATE deliveries SET state = 'withheld', detail = ?4 \
                   WHERE id = ?1 AND channel = ?2 AND target = ?3";
        let saved = self.0.change(move |connection| {
            connection.execute(sql, (id.0, to.channel.name(), &to.target, why))
        });
        saved.await.map(drop)
    }

    /// Ends the pending deliveries of an event that is no longer stored.
    pub async fn finish_as_removed(self, id: EventId) -> Result<(), StoreError> {
        self.0.change(move |connection| end_removed(connection, &id)).await.map(drop)
    }

    /// Counts that a relay was sent the event, and has not taken it.
    pub async fn count_attempt(self, id: EventId, to: Destination) -> Result<(), StoreError> {
        let sql = "UPDATE deliveries SET attempts = attempts + 1 \
                   WHERE id = ?1 AND channel = ?2 AND target = ?3";
        let saved = self.0.change(move |connection| {
            connection.execute(sql, (id.0, to.channel.name(), &to.target))
        });
        saved.await.map(drop)
    }

    /// Sets the times of the next attempts, for those of the events that are still pending.
    pub async fn schedule(
        self,
        to: Destination,
        times: Vec<(EventId, u64)>,
        detail: String,
    ) -> Result<(), StoreError> {
        let sql = "UPDATE deliveries SET due_at = ?4, detail = ?5 \
                   WHERE id = ?1 AND channel = ?2 AND target = ?3 AND state = 'pending'";
        let saved = self.0.change(move |connection| {
            let (mut update, channel) = (connection.prepare_cached(sql)?, to.channel.name());
            times
                .iter()
                .map(|(id, at)| {
                    update.execute((id.0, channel, &to.target, at.cast_signed(), &detail))
                })
                .sum()
        });
        saved.await.map(drop)
    }
}

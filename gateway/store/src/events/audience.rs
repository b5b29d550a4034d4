//! The column `audience` of `events`.
//!
//! | Value | Audience |
//! |---|---|
//! | 0 | public |
//! | above 1 | public since the log entry with this sequence number, and private before |
//! | 1, -1 | private; -1 if a relay has delivered the event |
//! | -2, -4 | isolated; -4 if a relay has delivered the event |
//! | -3 | the parties |
//! | -10 and below | local, for a reason in [`LOCAL_REASONS`] |
//!
//! No event becomes public with entry 1, because its own row comes first. So the audience of every log entry
//! can be derived later.

use nostr_gateway_pipeline::{Audience, LocalReason, Origin, Placement, Seq, WriterId};
use nostr_gateway_protocol::{TopicName, kinds};
use rusqlite::Connection;

use super::event_rows;

pub(crate) const PRIVATE: i64 = 1;
const PRIVATE_FROM_RELAY: i64 = -1;
pub(crate) const ISOLATED: i64 = -2;
const PARTIES: i64 = -3;
const ISOLATED_FROM_RELAY: i64 = -4;
const FIRST_LOCAL: i64 = -10;
/// In the order of their values. Only append.
const LOCAL_REASONS: [LocalReason; 13] = {
    use LocalReason::*;
    [
        Personal,
        Localhost,
        Old,
        CachingClient,
        NotOwner,
        NewAuthor,
        Fetched,
        Group,
        Barred,
        Waiting,
        Mirrored,
        Filtered,
        NoEffect,
    ]
};

pub(crate) const ANY_PRIVATE: &str = "SELECT 1 FROM events INDEXED BY events_private \
     WHERE audience IN (1, -1, -2) UNION ALL SELECT 1 FROM review_queue WHERE audience IN (1, -1, -2) \
     UNION ALL SELECT 1 FROM removed_private";

pub(crate) fn encode(audience: Audience, is_from_relay: bool) -> i64 {
    match audience {
        Audience::Public => 0,
        Audience::Private if is_from_relay => PRIVATE_FROM_RELAY,
        Audience::Private => PRIVATE,
        Audience::Isolated if is_from_relay => ISOLATED_FROM_RELAY,
        Audience::Isolated => ISOLATED,
        Audience::Parties => PARTIES,
        Audience::Local(reason) => {
            let place = (0..).zip(LOCAL_REASONS).find(|(_, other)| *other == reason);
            place.map_or(ISOLATED, |(n, _)| FIRST_LOCAL - n)
        }
    }
}

/// The present audience of an event of this kind. An unknown value is the most private one.
pub(crate) fn decode(value: i64, kind: u16) -> Audience {
    match value {
        _ if kinds::is_for_parties_only(kind) => Audience::Parties,
        PRIVATE | PRIVATE_FROM_RELAY => Audience::Private,
        0.. => Audience::Public,
        PARTIES => Audience::Parties,
        _ => {
            let reason =
                usize::try_from(FIRST_LOCAL - value).ok().and_then(|n| LOCAL_REASONS.get(n));
            reason.map_or(Audience::Isolated, |reason| Audience::Local(*reason))
        }
    }
}

/// The audience after the log entry at this position, which added the event to a topic or not.
pub(crate) fn decode_at(value: i64, kind: u16, position: i64, has_topic: bool) -> Audience {
    match decode(if value > position { PRIVATE } else { value }, kind) {
        Audience::Private if !has_topic => Audience::Isolated,
        audience => audience,
    }
}

/// Whether the log entry at this position made a private event public.
pub(crate) fn became_public_at(value: i64, position: i64) -> bool {
    value == position && value != PRIVATE
}

/// A placement without its topics.
pub(crate) fn placement(value: i64, kind: u16, writer: Option<i64>) -> Placement {
    Placement {
        writer: writer.map(WriterId),
        is_from_relay: matches!(value, PRIVATE_FROM_RELAY | ISOLATED_FROM_RELAY),
        ..Placement::new(decode(value, kind), Vec::new())
    }
}

/// The audience of a stored event.
pub(crate) fn of_row(connection: &Connection, row: i64) -> rusqlite::Result<Audience> {
    connection
        .prepare_cached("SELECT audience, kind FROM events WHERE row = ?1")?
        .query_row([row], |found| Ok(decode(found.get(0)?, found.get(1)?)))
}

/// The audience and the topics of a stored event.
pub(crate) fn placement_of(connection: &Connection, row: i64) -> rusqlite::Result<Placement> {
    let mut statement = connection.prepare_cached(
        "SELECT audience, kind, writer, created_at, name GLOB 'upstream/*' OR name GLOB 'replica/upstream/*' \
         FROM events JOIN origins USING (origin) WHERE row = ?1",
    )?;
    statement.query_row([row], |found| {
        let mut placement = placement(found.get(0)?, found.get(1)?, found.get(2)?);
        placement.is_from_relay |= found.get::<_, bool>(4)?;
        placement.topics.extend(event_rows::topics_of(connection, (found.get(3)?, row))?);
        Ok(placement)
    })
}

/// For a local copy of a neighbor's public event: the topic in which the neighbor was asked.
pub(crate) fn found_in(connection: &Connection, row: i64) -> rusqlite::Result<Option<TopicName>> {
    if of_row(connection, row)? != Audience::Local(LocalReason::Fetched) {
        return Ok(None);
    }
    Ok(Origin::of_log_name(&event_rows::origin_of(connection, row)?).topic().cloned())
}

pub(crate) fn set(connection: &Connection, row: i64, to: &Placement) -> rusqlite::Result<()> {
    set_value(connection, row, encode(to.audience, to.is_from_relay))
}

/// Records that the log entry at this position made a private event public.
pub(crate) fn make_public(connection: &Connection, row: i64, at: Seq) -> rusqlite::Result<()> {
    set_value(connection, row, at.cast_signed())
}

fn set_value(connection: &Connection, row: i64, value: i64) -> rusqlite::Result<()> {
    let mut update = connection.prepare_cached("UPDATE events SET audience = ?2 WHERE row = ?1")?;
    update.execute([row, value]).map(drop)
}

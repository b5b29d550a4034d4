//! The column `private` of `events`: who sees an event on `/`, and since when.
//!
//! 0 means public from the start, and 1 only in private topics. Any higher value means that the event was
//! private until the log entry with this sequence number made it public. (Never entry 1, because the event's
//! own row comes first.) So the audience of every log entry can be derived later.

use rusqlite::{Connection, params};

use crate::{
    pipeline::{Audience, Seq},
    protocol::TopicName,
};

const PRIVATE: i64 = 1;

/// Whether an event with this value is currently only in private topics.
pub(super) fn is_private(column: i64) -> bool {
    column == PRIVATE
}

/// The value of events that the topic's members may not see. A public topic can contain private events if it,
/// or another topic of its name, was private once.
pub(super) fn hidden(topic_is_private: bool) -> i64 {
    // No event has the value -1.
    if topic_is_private { -1 } else { PRIVATE }
}

/// Whether the event was private after the log entry at this position.
fn was_private_after(column: i64, position: i64) -> bool {
    is_private(column) || column > position
}

/// The audience of an event's first log entry.
pub(super) fn first_audience(column: i64, row: i64) -> Audience {
    Audience::first(was_private_after(column, row))
}

/// The audience of a later entry. `before` loads the topics that the event was already in; it is called only
/// if the event was private.
pub(super) fn later_audience<E>(
    column: i64,
    position: i64,
    before: impl FnOnce() -> Result<Vec<TopicName>, E>,
) -> Result<Audience, E> {
    if column == position && !is_private(column) {
        Ok(Audience::Everybody { but: before()? })
    } else if was_private_after(column, position) {
        Ok(Audience::Readers { but: before()? })
    } else {
        Ok(Audience::Empty)
    }
}

/// Whether a stored event is only in private topics.
pub(super) fn of_row(connection: &Connection, row: i64) -> rusqlite::Result<bool> {
    let column = connection
        .prepare_cached("SELECT private FROM events WHERE row = ?1")?
        .query_row([row], |found| found.get(0))?;
    Ok(is_private(column))
}

/// Records that the log entry at this position made the event public.
pub(super) fn make_public(connection: &Connection, row: i64, at: Seq) -> rusqlite::Result<()> {
    connection
        .prepare_cached("UPDATE events SET private = ?2 WHERE row = ?1")?
        .execute(params![row, at.cast_signed()])?;
    Ok(())
}

//! Keeps an event private that a plugin has held or rejected in a private topic, although it is not stored there.

use nostr_gateway_pipeline::{Audience, LocalReason, Placement};
use nostr_gateway_protocol::Event;
use rusqlite::Connection;

use crate::{
    events::{audience, event_rows, removed_private, versions},
    memory::topic_versions::ChangeTracker,
    owners::deferred_sharing,
    replicas::private_events,
    waiting::review_queue,
};

/// See [`nostr_gateway_pipeline::EventWriter::keep_private`].
pub(super) fn record(
    connection: &Connection,
    changed: &ChangeTracker,
    event: &Event,
    placement: &Placement,
) -> rusqlite::Result<()> {
    // The copy from `/` may have had its OK, so it stays stored.
    if let Some(row) = event_rows::row_of(connection, &event.id)? {
        let is_about_to_be_shared = matches!(
            audience::of_row(connection, row)?,
            Audience::Local(LocalReason::Waiting | LocalReason::NewAuthor)
        );
        if !is_about_to_be_shared {
            return Ok(());
        }

        audience::set(connection, row, &Placement::new(Audience::Isolated, Vec::new()))?;
        deferred_sharing::cancel(connection, &event.id)?;
    }
    review_queue::isolate_unpublished(connection, &event.id)?;

    // The next version follows this one, and not a public one before it.
    for version in versions::of(connection, event)?.iter().filter(|version| version.is_older) {
        versions::mark_older(connection, version.row)?;
    }

    removed_private::add_unstored(connection, event, placement)?;
    private_events::add_if_secret(connection, changed, event, placement)
}

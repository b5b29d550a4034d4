//! Keeps an event private that a plugin has held or rejected in a private topic, although it is not stored there.

use nostr_gateway_pipeline::{Audience, DiscardReason, LocalReason, Placement};
use nostr_gateway_protocol::Event;
use rusqlite::Connection;

use super::remove;
use crate::{
    events::{audience, event_rows, removed_private},
    memory::topic_versions::ChangeTracker,
    owners::deferred_sharing,
    replicas::private_events,
};

/// See [`nostr_gateway_pipeline::EventWriter::keep_private`].
pub(super) fn record(
    connection: &Connection,
    changed: &ChangeTracker,
    event: &Event,
    placement: &Placement,
) -> rusqlite::Result<()> {
    if let Some(row) = event_rows::row_of(connection, &event.id)? {
        let is_about_to_be_shared = matches!(
            audience::of_row(connection, row)?,
            Audience::Local(LocalReason::Waiting | LocalReason::NewAuthor)
        );
        if !is_about_to_be_shared {
            return Ok(());
        }

        remove::remove_row(connection, changed, row, DiscardReason::Held)?;
        deferred_sharing::cancel(connection, &event.id)?;
    }

    removed_private::add_unstored(connection, event, placement)?;
    private_events::add_if_secret(connection, changed, event, placement)
}

//! Looks up what decides the audience of an event: where it is, and where those are that it refers to.

use std::sync::atomic::Ordering;

use nostr_gateway_pipeline::{
    Audience, LocalReason, Origin, Placement, PrivateTopics, Related, StoreError, Viewer,
};
use nostr_gateway_protocol::{
    Event, EventId, TopicName, kinds,
    references::{self, Reference},
};
use rusqlite::Connection;

use crate::{
    Store,
    events::{audience, deletion_targets, discarded, event_rows, removed_private, versions},
    memory::{MemoryIndex, bloom::prefix},
    owners::deferred_sharing,
    replicas::{IS_REPLICA_TOPIC, private_events},
    waiting::review_queue,
};

impl Store {
    /// Whether any private event is or was stored, or waits for its review.
    pub fn has_private_events(&self) -> bool {
        self.memory.has_private.load(Ordering::Acquire)
    }

    /// See [`nostr_gateway_pipeline::EventWriter::related`].
    pub(crate) fn related_to(&self, event: &Event, origin: &Origin) -> Result<Related, StoreError> {
        let memory = &*self.memory;
        // What peers and relays deliver is known where it comes from, so it follows no private event.
        let may_be_private =
            origin.is_explicit() && (self.has_private_events() || !self.private.is_empty());
        let affects =
            event.identifier().is_some() || matches!(event.kind, kinds::DELETION | kinds::VANISH);
        // A copy from a client or a relay does not make a private event public, whichever replica has that.
        let is_from_relay = matches!(origin, Origin::Upstream { .. });
        let may_be_at_replica = (origin.is_explicit() || is_from_relay) && self.is_replica();
        let may_copy_held = is_from_relay && self.has_private_events();
        // Any gateway may have direct messages. This hot path looks for nothing else.
        let may_be_stored = |id: &EventId| memory.ids.may_contain(prefix(&id.0));
        let mut named_ids = Vec::new();
        if origin.is_explicit() && !may_be_private {
            named_ids.extend(references::of(event).into_iter().filter_map(|name| match name {
                Reference::Id(id) => Some(id).filter(may_be_stored),
                Reference::Address(_) => None,
            }));
        }

        if !may_be_private
            && named_ids.is_empty()
            && !may_be_at_replica
            && !may_copy_held
            && !affects
            && !may_be_stored(&event.id)
        {
            return Ok(Related::default());
        }
        self.readers.with_own_connection(|connection| {
            let snapshot = connection.unchecked_transaction()?;
            let mut related = affected(&snapshot, memory, event)?;
            if related.present.is_none() {
                related.present = stored(&snapshot, memory, &event.id)?;
            }
            for id in &named_ids {
                related.answered.extend(direct_message(&snapshot, id)?);
            }
            if may_copy_held && related.present.is_none() {
                related.present = review_queue::private_placement_of(&snapshot, &event.id)?;
            }
            if may_be_private {
                if related.present.is_none() {
                    related.present = unstored_private(&snapshot, &event.id)?;
                }
                add_answered(&snapshot, memory, event, &mut related)?;
                related.is_for_room = private_events::is_for_room(&snapshot, event)?;
                related.hinted_topics = hinted_topics(&snapshot, memory, &self.private, event)?;
            }

            // A local event may have been sent to a private topic at another replica while it has waited here.
            let is_undecided = match &related.present {
                Some(present) => matches!(present.audience, Audience::Local(_)),
                None => true,
            };
            if may_be_at_replica
                && is_undecided
                && let Some(private) = private_events::find(&snapshot, &event.id)?
            {
                related.present = Some(private);
            }
            Ok(related)
        })
    }
}

/// See [`nostr_gateway_pipeline::EventWriter::conceals`].
pub(crate) fn conceals(
    connection: &Connection,
    event: &Event,
    viewer: &Viewer,
) -> rusqlite::Result<bool> {
    let placement = match event_rows::row_of(connection, &event.id)? {
        Some(row) => Some(audience::placement_of(connection, row)?),
        None => discarded::former_placement(connection, &event.id)?,
    };
    if placement.is_none_or(|placement| viewer.may_read_placed(event, &placement)) {
        return Ok(false);
    }
    Ok(event.kind != kinds::DELETION || !deletion_targets::is_party(connection, viewer, event)?)
}

fn stored(
    connection: &Connection,
    memory: &MemoryIndex,
    id: &EventId,
) -> rusqlite::Result<Option<Placement>> {
    if !memory.ids.may_contain(prefix(&id.0)) {
        return Ok(None);
    }
    let row = event_rows::row_of(connection, id)?;
    row.map(|row| audience::placement_of(connection, row)).transpose()
}

/// The placement of a stored event that is only for its parties.
fn direct_message(connection: &Connection, id: &EventId) -> rusqlite::Result<Option<Placement>> {
    match event_rows::row_of(connection, id)? {
        Some(row) if audience::of_row(connection, row)? == Audience::Parties => {
            audience::placement_of(connection, row).map(Some)
        }
        _ => Ok(None),
    }
}

/// The placement of a private event that was refused or removed, or that waits for its review.
fn unstored_private(connection: &Connection, id: &EventId) -> rusqlite::Result<Option<Placement>> {
    let mut found = review_queue::placement_of(connection, id)?;
    if found.is_none() {
        found = discarded::former_placement(connection, id)?;
    }
    if found.is_none() {
        found = removed_private::find(connection, id)?;
    }
    Ok(found.filter(|found| matches!(found.audience, Audience::Private | Audience::Isolated)))
}

/// See [`Related::hinted_topics`]. A client's local copy does not show where an event is from.
fn hinted_topics(
    connection: &Connection,
    memory: &MemoryIndex,
    private: &PrivateTopics,
    event: &Event,
) -> rusqlite::Result<Vec<String>> {
    let mut topics = Vec::new();
    for (reference, topic) in references::topic_hints(event) {
        let row = super::context::named_rows(connection, memory, &reference)?.first().copied();
        let target = row.map(|row| audience::placement_of(connection, row)).transpose()?;
        let is_public = target.is_some_and(|target| {
            target.is_from_relay
                || matches!(
                    private.audience_for_clients(&target),
                    Audience::Public | Audience::Local(LocalReason::Fetched)
                )
        });
        let names_replicas =
            TopicName::new(&topic).is_ok_and(|name| private.is_for_replicas(&name));
        if !is_public && !names_replicas {
            topics.push(topic);
        }
    }
    Ok(topics)
}

/// Where the last version of an article or the like is, if it is private, and is not stored here.
fn unstored_private_version(
    connection: &Connection,
    event: &Event,
) -> rusqlite::Result<Option<Placement>> {
    let identifier = match event.identifier() {
        Some(identifier) if !kinds::is_list_or_profile(event.kind) => identifier,
        _ => return Ok(None),
    };
    let key = removed_private::address_key(&event.pubkey, event.kind, identifier);

    match versions::rows(connection, &event.pubkey, event.kind, identifier)?.first() {
        None => removed_private::find(connection, &key),
        // A version that has outlasted a newer, private one does not make the next one public.
        Some(&row) if versions::is_older(connection, row)? => {
            removed_private::find(connection, &key)
        }
        Some(&row) if audience::of_row(connection, row)?.is_private() => Ok(None),
        Some(&row) => private_events::find_newer(connection, &key, row),
    }
}

/// Fills [`Related::answered`] and [`Related::answers_waiting`].
fn add_answered(
    connection: &Connection,
    memory: &MemoryIndex,
    event: &Event,
    Related { answered, answers_waiting, .. }: &mut Related,
) -> rusqlite::Result<()> {
    answered.extend(unstored_private_version(connection, event)?);

    for reference in references::of(event) {
        let row = super::context::named_rows(connection, memory, &reference)?.first().copied();
        match (row, reference) {
            (Some(row), _) if audience::of_row(connection, row)?.is_private() => {
                answered.push(audience::placement_of(connection, row)?);
            }
            (None, Reference::Id(id)) => answered.extend(unstored_private(connection, &id)?),
            (None, Reference::Address(at)) => {
                let key = removed_private::address_key(&at.author, at.kind, &at.identifier);
                answered.extend(removed_private::find(connection, &key)?);
            }
            (Some(row), _) => *answers_waiting |= deferred_sharing::awaits_target(connection, row)?,
        }
    }
    Ok(())
}

/// The stored events that this event replaces or deletes.
fn affected(
    connection: &Connection,
    memory: &MemoryIndex,
    event: &Event,
) -> rusqlite::Result<Related> {
    let mut related = Related::default();
    if event.kind == kinds::DELETION {
        return deletion_targets::related(connection, event);
    }
    if event.kind == kinds::VANISH
        && let Some(author) = memory.author(connection, &event.pubkey)?
    {
        related.affected.push(of_author(connection, author)?);

        // Requests do not count, or each one would be the reason for passing on the next.
        let sql = "SELECT 1 FROM events INDEXED BY events_by_author \
                   WHERE author = ?1 AND created_at <= ?2 AND kind NOT IN (5, 62)";
        if connection.prepare_cached(sql)?.exists((author, event.created_at.cast_signed()))? {
            related.obsoleted.clone_from(&related.affected);
        }
    }
    for version in versions::of(connection, event)? {
        if version.is_newer {
            related.newer.push(version.placement);
            continue;
        }
        if version.is_older {
            related.obsoleted.push(version.placement.clone());
        } else {
            related.found_in.extend(audience::found_in(connection, version.row)?);
        }
        related.affected.push(version.placement);
    }
    Ok(related)
}

/// All events of an author as one: their topics, and public if any is.
fn of_author(connection: &Connection, author: u32) -> rusqlite::Result<Placement> {
    let mut statement = connection.prepare_cached(&format!(
        "SELECT name FROM topics WHERE EXISTS (SELECT 1 \
         FROM events INDEXED BY events_by_author \
         JOIN memberships ON memberships.topic = topics.topic \
         AND memberships.created_at = events.created_at AND memberships.event = events.row \
         WHERE events.author = ?1 AND (audience IN (1, -1) OR NOT {IS_REPLICA_TOPIC}))"
    ))?;
    let mut topics = Vec::new();
    for name in statement.query_map([author], |row| row.get::<_, String>(0))? {
        topics.extend(TopicName::new(&name?).ok());
    }
    let mut statement = connection.prepare_cached(
        "SELECT audience, kind FROM events INDEXED BY events_by_author WHERE author = ?1",
    )?;
    let mut rows = statement.query([author])?;
    while let Some(row) = rows.next()? {
        if audience::decode(row.get(0)?, row.get(1)?) == Audience::Public {
            return Ok(Placement::new(Audience::Public, topics));
        }
    }
    Ok(Placement::private(topics))
}

//! Applies what the operator has decided about single events at another replica.

use std::sync::Arc;

use nostr_gateway_pipeline::{
    DiscardReason, Removal, StoreError,
    event::hiding::Hide,
    replicas::{DecisionList, OperatorDecision},
};
use nostr_gateway_protocol::{EventId, PublicKey, TopicName};
use nostr_gateway_sys::clock::unix_now;
use parking_lot::Mutex;
use rusqlite::Connection;

use super::decisions;
use crate::{
    Store,
    events::{discarded, event_rows, hidden::operator},
    memory::{MemoryIndex, bloom::prefix, topic_versions::ChangeTracker},
    sending::kept_back,
    write::{remove, tombstones},
};

impl Store {
    /// Applies and saves those of the decisions that are news, and returns them. Blocks.
    ///
    /// # Errors
    /// When the database cannot be written.
    pub fn obey_about_events(
        &self,
        decisions: Vec<OperatorDecision>,
    ) -> Result<Vec<OperatorDecision>, StoreError> {
        let is_hiding = |decision: &OperatorDecision| decision.list == DecisionList::Hidden.name();
        let hiding = decisions.iter().filter(|decision| is_hiding(decision));
        let hidden = Vec::from_iter(hiding.filter_map(|decision| Some(parse(&decision.item)?.0)));
        if !hidden.is_empty() {
            *self.memory.has_hidden_ids.lock() = Some(true);
        }

        let news = Arc::new(Mutex::new(Vec::new()));
        let (memory, applied) = (self.memory.clone(), news.clone());
        self.write_hidden(move |connection, changed| {
            // The command may run again.
            let mut applied = applied.lock();
            applied.clear();

            for decision in &decisions {
                if decisions::is_news(connection, decision)? {
                    apply(connection, &memory, changed, decision)?;
                    applied.push(decision.clone());
                }
            }
            Ok(applied.len() as u64)
        })?;

        // Also for those that were no news: a crash may have come between the two steps.
        hidden.into_iter().try_for_each(|id| self.update_reposts(id))?;
        Ok(std::mem::take(&mut *news.lock()))
    }
}

/// The event of an item, and the topic in which it is hidden.
fn parse(item: &str) -> Option<(EventId, Option<TopicName>)> {
    match item.split_once(' ') {
        Some((id, topic)) => Some((EventId::parse(id)?, Some(TopicName::new(topic).ok()?))),
        None => Some((EventId::parse(item)?, None)),
    }
}

fn apply(
    connection: &Connection,
    memory: &MemoryIndex,
    changed: &ChangeTracker,
    decision: &OperatorDecision,
) -> rusqlite::Result<()> {
    let Some((id, _)) = parse(&decision.item) else { return Ok(()) };
    let list = DecisionList::named(&decision.list);
    match (list, &decision.text) {
        (Some(DecisionList::Deleted), Some(_)) => {
            delete(connection, memory, changed, id, decision)?
        }
        (Some(DecisionList::Deleted), None) => {
            discarded::release_removed(connection, changed, &id)?
        }
        (Some(DecisionList::Withdrawn), Some(cause)) => {
            withdraw(connection, memory, changed, id, cause)?
        }
        (Some(DecisionList::Withdrawn), None) => {
            discarded::release_deleted(connection, changed, &id)?
        }
        (Some(DecisionList::Vanished), Some(text)) => {
            super::removed_requests::vanish(connection, memory, changed, &PublicKey(id.0), text)?
        }
        (Some(DecisionList::RemovedVersions), Some(text)) => {
            super::removed_versions::apply(connection, changed, id, text)?
        }
        _ => {}
    }

    // After the removals, which record a decision of their own.
    decisions::save(connection, changed, decision, false)?;

    if list == Some(DecisionList::Hidden) {
        hide_as_saved(connection, memory, changed, id, decision.text.is_none())?;
    }
    Ok(())
}

fn delete(
    connection: &Connection,
    memory: &MemoryIndex,
    changed: &ChangeTracker,
    id: EventId,
    decision: &OperatorDecision,
) -> rusqlite::Result<()> {
    if decision.removes {
        remove::remove_requested(connection, memory, changed, &Removal::Events(vec![id]))?;
    }

    // Its author has deleted it, so not even a client can bring it back.
    if let Some(author) = decision.text.as_deref().and_then(PublicKey::parse) {
        memory.ids.insert(prefix(&id.0));
        tombstones::delete_id(connection, &id, &author, unix_now(), None)?;
    }

    // A topic or a stream must not bring it later.
    if event_rows::row_of(connection, &id)?.is_none() && !discarded::is_removed(connection, &id)? {
        memory.ids.insert(prefix(&id.0));
        discarded::add_removed_id(connection, &id)?;
    }
    Ok(())
}

/// Removes an event that this gateway has as a replica. Another one may deliver it again.
fn withdraw(
    connection: &Connection,
    memory: &MemoryIndex,
    changed: &ChangeTracker,
    id: EventId,
    cause: &str,
) -> rusqlite::Result<()> {
    let Some(row) = event_rows::row_of(connection, &id)? else { return Ok(()) };
    if super::is_private(connection, row)? {
        return Ok(());
    }

    if cause == decisions::REPLACED {
        return remove::remove_row(connection, changed, row, DiscardReason::Superseded).map(drop);
    }

    // This gateway refuses the ban of an owner, and so its effects.
    let event = event_rows::read_event(connection, row)?;
    if cause != decisions::PRIVATE && memory.owners().contains(&event.pubkey) {
        return Ok(());
    }

    remove::remove_row(connection, changed, row, DiscardReason::Banned)?;
    for (topic, _) in super::topics(connection)? {
        discarded::forget_stored(connection, changed, topic, &event)?;
    }
    Ok(())
}

/// Hides an event wherever a saved decision says so. `unhide` ends all decisions about an event, so those that are
/// later than it apply again afterwards.
fn hide_as_saved(
    connection: &Connection,
    memory: &MemoryIndex,
    changed: &ChangeTracker,
    id: EventId,
    is_unhidden: bool,
) -> rusqlite::Result<()> {
    if is_unhidden {
        operator::unhide(connection, changed, id)?;
        kept_back::end(connection, changed, "item = ?1", [id.0])?;
    }

    // As for the command, an owner's events are never hidden.
    if let Some(row) = event_rows::row_of(connection, &id)?
        && memory.owners().contains(&event_rows::read_event(connection, row)?.pubkey)
    {
        return Ok(());
    }

    for (item, reason) in decisions::hides_of(connection, &id)? {
        let Some((_, topic)) = parse(&item) else { continue };
        operator::hide(connection, id, &Hide { topic, plugin: None, reason, by: None })?;
    }
    Ok(())
}

//! The table of the operator's rules (NIP-86).

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    DiscardReason, StoreError,
    refetch::Subject,
    rights::moderation::{Change, ModerationStore, RuleList, Stored},
};
use nostr_gateway_protocol::EventId;
use rusqlite::Connection;

use super::{
    SmallTables, read_failed, refetch,
    rights::{BANNED_ADDRESSES, BANNED_KEYS, LISTED_KEYS},
};
use crate::{
    events::discarded::{number, release::forget},
    memory::topic_versions::ChangeTracker,
};

pub(super) const PUT_ITEM: &str = "REPLACE INTO moderation (list, item, text) VALUES (?1, ?2, ?3)";
pub(super) const DELETE_ITEM: &str = "DELETE FROM moderation WHERE list = ?1 AND item = ?2";

/// The table `moderation` of `gateway.db`, without the lists of `rights.rs`.
pub struct ModerationTable(pub(super) SmallTables);

impl ModerationTable {
    async fn read(&self) -> Result<Vec<Stored>, StoreError> {
        let sql = "SELECT list, item, text FROM moderation WHERE list NOT IN (?1, ?2, ?3)";
        let query = sqlx::query_as(sql).bind(LISTED_KEYS).bind(BANNED_KEYS).bind(BANNED_ADDRESSES);
        query.fetch_all(&self.0.readers).await.map_err(read_failed)
    }

    async fn write(&self, change: Change) -> Result<(), StoreError> {
        let saved = self.0.change(move |connection, changed| apply(connection, changed, &change));
        saved.await.map(drop)
    }
}

fn apply(
    connection: &Connection,
    changed: &ChangeTracker,
    change: &Change,
) -> rusqlite::Result<usize> {
    let mut rows = 0;
    for unblocked in newly_allowed(change) {
        changed.all();
        rows += match unblocked {
            Unblocked::Banned => forget_banned(connection, changed)?,
            Unblocked::Event(id) => forget(
                connection,
                changed,
                "substr(id, 1, 8) = ?1 AND id = ?2",
                (&id.0[..8], id.0),
            )?,
        };
    }

    let mut subjects = Vec::new();
    for (list, item) in &change.take {
        let deleted = connection.execute(DELETE_ITEM, (list.name(), item))?;
        if deleted > 0 {
            subjects.extend(let_in_by_taking(*list, item));
        }
        rows += deleted;
    }
    for (list, item, text) in &change.put {
        rows += connection.execute(PUT_ITEM, (list.name(), item, text))?;
        subjects.extend(let_in_by_putting(*list, item));
    }

    subjects.dedup();
    subjects.into_iter().try_for_each(|subject| refetch::lift_ban(connection, changed, subject))?;
    Ok(rows)
}

/// The events that may be accepted once an item has left a list.
fn let_in_by_taking(list: RuleList, item: &str) -> Option<Subject> {
    match list {
        RuleList::BannedEvents => EventId::parse(item).map(Subject::Event),
        // Without its last entry, the list of allowed kinds allows all.
        RuleList::DisallowedKinds | RuleList::AllowedKinds => Some(Subject::All),
        _ => None,
    }
}

fn let_in_by_putting(list: RuleList, item: &str) -> Option<Subject> {
    match list {
        RuleList::AllowedEvents => EventId::parse(item).map(Subject::Event),
        RuleList::AllowedKinds => Some(Subject::All),
        _ => None,
    }
}

/// Lets peers deliver again what a ban has refused.
pub(super) fn forget_banned(
    connection: &Connection,
    changed: &ChangeTracker,
) -> rusqlite::Result<usize> {
    changed.all();
    forget(connection, changed, "cause & 15 = ?1", [number(DiscardReason::Banned)])
}

/// Records in the table `gone` that a change of rules deletes.
enum Unblocked {
    /// All events refused by a rule, because the table does not show which rule it was.
    Banned,
    Event(EventId),
}

/// What a change of rules may allow that was refused before.
fn newly_allowed(change: &Change) -> Vec<Unblocked> {
    use RuleList::{AllowedEvents, AllowedKinds, BannedEvents, DisallowedKinds};
    let lifts = |list| matches!(list, BannedEvents | DisallowedKinds | AllowedKinds);
    let lifted = change.take.iter().any(|(list, _)| lifts(*list))
        || change.put.iter().any(|(list, ..)| matches!(list, AllowedKinds | AllowedEvents));
    let events = change.put.iter().filter(|(list, ..)| *list == AllowedEvents);
    let events = events.filter_map(|(_, item, _)| EventId::parse(item).map(Unblocked::Event));
    lifted.then_some(Unblocked::Banned).into_iter().chain(events).collect()
}

impl ModerationStore for ModerationTable {
    fn load(&self) -> BoxFuture<'_, Result<Vec<Stored>, StoreError>> {
        Box::pin(self.read())
    }

    fn save(&self, change: Change) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.write(change))
    }
}

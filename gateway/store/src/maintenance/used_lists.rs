//! The stored lists that plugins use. No limit removes them, or refuses them as too old.

use std::collections::{BTreeSet, HashSet};

use nostr_gateway_pipeline::budget::UsedLists;
use nostr_gateway_protocol::{Event, PublicKey};
use rusqlite::Connection;

use super::{classes::followed, selection::Evictor};
use crate::{Store, events::versions};

/// The rows of the used lists of these kinds.
pub(super) fn rows(
    evictor: &impl Evictor,
    covers: impl Fn(u16) -> bool,
) -> rusqlite::Result<HashSet<i64>> {
    let database = evictor.database();
    let mut rows = HashSet::new();
    for lists in evictor.used_lists().iter().filter(|lists| covers(lists.kind)) {
        for author in authors(database, lists, &evictor.owners())? {
            rows.extend(versions::rows(database, &author, lists.kind, "")?);
        }
    }
    Ok(rows)
}

fn authors(
    connection: &Connection,
    lists: &UsedLists,
    owners: &BTreeSet<PublicKey>,
) -> rusqlite::Result<BTreeSet<PublicKey>> {
    let mut authors = lists.authors.clone();
    if lists.includes_owners {
        authors.extend(owners);
    }
    if lists.includes_followed {
        for root in authors.clone() {
            authors.extend(followed(connection, &root)?.into_keys());
        }
    }
    Ok(authors)
}

impl Store {
    /// Whether a plugin uses this list. If the database cannot tell, it does not. Blocks.
    pub(crate) fn is_used_list(&self, event: &Event) -> bool {
        let used = self.memory.budgets.authors().used_lists();
        used.iter().filter(|lists| lists.kind == event.kind).any(|lists| {
            let authors = self.readers.with_own_connection(|connection| {
                Ok(authors(connection, lists, &self.owners().all())?)
            });
            authors.is_ok_and(|authors| authors.contains(&event.pubkey))
        })
    }
}

//! Asks one neighbor for the events of the owners and of followed authors. The list is sent once per
//! connection; later rounds send its changes, and get what is new.

use std::{collections::BTreeSet, time::Duration};

use nostr_gateway_protocol::{Event, PublicKey};
use nostr_gateway_sys::clock::unix_now;
use tokio::{sync::watch, time::sleep};

use super::{
    requester::{Neighbor, Purpose, failure},
    wanted::Wanted,
    wire::{ListChange, Query, Status},
};
use crate::fetch::wire::WireError;

/// Time between two checks for disk space, and before a busy neighbor is asked again.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Ids that a neighbor may list: on a new connection, and more in each round. Listings are outside the budgets.
pub const MAX_IDS_AT_FIRST: usize = 1_000_000;
pub const MAX_IDS_PER_ROUND: usize = 10_000;
const MIN_IDS_PER_PAGE: usize = 20;

/// What the neighbor has been asked for.
#[derive(Default)]
pub(super) struct Asked {
    /// The version of the wanted authors that its list has.
    version: u64,
    /// `None` until it has a list.
    authors: Option<BTreeSet<PublicKey>>,
    /// The batch of the [`IndirectPass`](super::indirect::IndirectPass) that is being listed.
    once: Vec<PublicKey>,
}

/// Lists and fetches the events of the authors that are wanted after version `since`. Returns whether the
/// listing is complete.
pub(super) async fn round(
    neighbor: &Neighbor,
    wanted: &Wanted,
    since: u64,
    changes: Option<&watch::Receiver<Wanted>>,
    asked: &mut Asked,
    quota: &mut usize,
) -> Result<bool, WireError> {
    let requester = &neighbor.requester;
    let authors = wanted.since(since);
    let is_new = asked.authors.is_none();
    if is_new && authors.is_empty() {
        return Ok(true);
    }
    let topic = neighbor.topic()?;
    let history_since = requester.ingest.budgets().history_since(&topic, unix_now());
    let previous = asked.authors.take().unwrap_or_default();
    let added = wanted.since(asked.version.max(since));
    if !added.is_disjoint(&previous) {
        neighbor.clear_duplicates();
    }
    let mut change = ListChange {
        is_new,
        // An author that is both removed and added is listed from the start.
        removed: previous
            .into_iter()
            .filter(|key| added.contains(key) || !authors.contains(key))
            .collect(),
        added: added.into_iter().collect(),
        once: Vec::new(),
        before: history_since.max(requester.store.strangers_since(&topic)),
    };
    // Only a neighbor that has answered before gets a batch.
    if !is_new && change.before > 0 && asked.once.is_empty() {
        asked.once = requester.indirect.lock().next_batch(&wanted.follows.indirect);
        change.once.clone_from(&asked.once);
    }
    let mut query = Query::Follow(change);
    loop {
        let (status, listed) = neighbor.list(&query).await?;
        *quota = quota.saturating_sub(listed.len().max(MIN_IDS_PER_PAGE));
        match status {
            Status::Refused => return Err(failure("refused")),
            Status::Busy if *quota == 0 => return Err(failure("the neighbor stays busy")),
            Status::Busy => {
                sleep(RETRY_INTERVAL).await;
                continue;
            }
            Status::More | Status::Complete => {}
        }
        let is_asked =
            |event: &Event| authors.contains(&event.pubkey) || asked.once.contains(&event.pubkey);
        neighbor.fetch_lacking(&listed, Purpose::Follows, &is_asked).await?;
        if status == Status::Complete {
            requester.indirect.lock().record_asked(&asked.once);
            asked.once.clear();
        }
        // After a change, the next round sends it and continues the listing.
        let is_outdated = changes.is_some_and(|changes| changes.has_changed().unwrap_or(false));
        if status == Status::Complete || *quota == 0 || is_outdated {
            asked.authors = Some(authors);
            asked.version = wanted.version();
            return Ok(status == Status::Complete);
        }
        query = Query::Follow(ListChange::default());
    }
}

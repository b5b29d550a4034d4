//! Passes on what a request to delete or vanish has done, when the request itself is removed, as by a ban. A replica
//! that is away would never get it.

use nostr_gateway_pipeline::{DiscardReason, replicas::DecisionList};
use nostr_gateway_protocol::{Event, PublicKey, kinds};
use rusqlite::Connection;

use super::{copies::has_vanished, decisions};
use crate::{
    events::discarded,
    memory::{MemoryIndex, bloom::prefix, topic_versions::ChangeTracker},
    tag_index::TagIndex,
    write::{
        remove,
        tombstones::{self, Deleted},
    },
};

/// Follows the time of a request to vanish whose removal has ended its effect on later copies.
const ENDED: &str = " ended";

/// Records the removal of an event from this topic of replicas, if it is a request. `had_vanished` is what
/// [`has_vanished`] said before: the tombstones of a request that counts for a budget go with it.
pub(crate) fn record(
    connection: &Connection,
    changed: &ChangeTracker,
    topic: i64,
    request: &Event,
    had_vanished: bool,
) -> rusqlite::Result<()> {
    let author = request.pubkey.to_string();
    if had_vanished {
        let saved = decisions::saved(connection, DecisionList::Vanished.name(), &author)?;
        if saved.and_then(|(_, text)| time_in(&text?)) < Some(request.created_at) {
            let ending = if has_vanished(connection, request)? { "" } else { ENDED };
            let text = format!("{}{ending}", request.created_at);
            decisions::record(connection, changed, DecisionList::Vanished, &author, Some(&text))?;
        }
    }
    if request.kind != kinds::DELETION {
        return Ok(());
    }

    // Only what it has really deleted. For an address, `removed_versions.rs` has told the replicas already.
    let mut is_deleted = connection.prepare_cached(
        "SELECT 1 FROM gone INDEXED BY gone_by_id \
         WHERE substr(id, 1, 8) = ?1 AND id = ?2 AND topic = ?3 AND cause & 15 = ?4",
    )?;
    let mut has_tombstone =
        connection.prepare_cached("SELECT 1 FROM deleted_ids WHERE id = ?1 AND pubkey = ?2")?;
    for target in tombstones::named(request) {
        let Deleted::Id(id) = target else { continue };
        if !is_deleted.exists((
            &id.0[..8],
            id.0,
            topic,
            discarded::number(DiscardReason::Deleted),
        ))? {
            continue;
        }

        let (list, text) = if has_tombstone.exists([id.0, request.pubkey.0])? {
            (DecisionList::Deleted, author.as_str())
        } else {
            (DecisionList::Withdrawn, "")
        };
        decisions::record(connection, changed, list, &id.to_string(), Some(text))?;
    }
    Ok(())
}

fn time_in(text: &str) -> Option<u64> {
    text.trim_end_matches(ENDED).parse().ok()
}

/// Does what the key's request to vanish has done at another replica.
pub(super) fn vanish(
    connection: &Connection,
    memory: &MemoryIndex,
    changed: &ChangeTracker,
    key: &PublicKey,
    text: &str,
) -> rusqlite::Result<()> {
    let Some(until) = time_in(text) else { return Ok(()) };
    if !text.ends_with(ENDED) {
        memory.vanished.insert(prefix(&key.0));
        tombstones::vanish(connection, key, until, None)?;
    }

    // No author has the number 0. The key may still have got gift wraps.
    let author = memory.author(connection, key)?.unwrap_or(0);
    let tags = TagIndex::new(connection, &memory.tags);
    remove::remove_author_events(connection, &tags, changed, author, key, until, &[])
}

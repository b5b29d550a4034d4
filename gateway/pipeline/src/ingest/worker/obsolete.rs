//! Handles verified events that are deleted or superseded here. A topic that delivers one lacks its successor:
//! the request that deletes it, or the newer version.

use nostr_gateway_protocol::TopicName;

use super::{
    Shared,
    checked::Checked,
    store_answers::{Disclosure, written},
};
use crate::{
    DiscardReason, Origin, Presence, StoreError, Target, Tombstone, WriteOutcome,
    ingest::answer::{Answer, Successor},
    placement::WayIn,
    refetch::retry::Discard,
};

/// The topic that has delivered an event, or the first one that a stream brings it for.
pub(super) fn topic_of(way: &WayIn) -> Option<&TopicName> {
    match (&way.origin, &way.target) {
        (Origin::Upstream { .. }, Target::Topics(topics)) => topics.first(),
        _ => way.source_topic(),
    }
}

/// Refuses an obsolete event; `None` if the event goes on to the policy.
pub(super) fn refuse(
    checked: &Checked,
    way: &WayIn,
    shared: &Shared,
) -> Result<Option<Answer>, StoreError> {
    let Checked { event, related, placed, presence, conceal_presence, .. } = checked;
    let (outcome, why) = match presence {
        _ if *conceal_presence => return Ok(None),
        Presence::Tombstoned(tombstone @ (Tombstone::Deleted | Tombstone::Vanished)) => {
            (WriteOutcome::Tombstoned(*tombstone), tombstone.discard_reason())
        }
        _ if related.newer.is_empty() => return Ok(None),
        _ => (WriteOutcome::Superseded, DiscardReason::Superseded),
    };
    // A deleted version has still replaced the older ones.
    if outcome == WriteOutcome::Tombstoned(Tombstone::Deleted) && event.identifier().is_some() {
        shared.writer.delete_older_versions(event, &placed.placement)?;
    }
    // If a stream brought the superseded version, the newer one enters the stream's topic only when the old one came
    // as context. The reason is that the newer version may not match the stream's filter.
    let is_only_for_peers = outcome == WriteOutcome::Superseded && !way.is_copy();
    let topic = if is_only_for_peers { way.source_topic() } else { topic_of(way) };
    // Replicas get the successor anyway, unless it is private.
    let successor = match topic {
        Some(topic) if way.target.copy().is_none() => shared.writer.successor(event, topic)?,
        _ => None,
    };
    // The store decides whether the newer version covers this one.
    if outcome == WriteOutcome::Superseded && successor.is_none() {
        return Ok(None);
    }
    let mut answer = written(outcome, Disclosure::default());
    if let Some(topic) = topic.cloned() {
        let writer = shared.writer.clone();
        let obsolete = event.clone();
        let discard = Discard::new(Some(topic.clone()), why);
        let record = move || writer.record_discarded(&obsolete, discard);
        match successor {
            Some(event) => {
                answer.successor =
                    Some(Box::new(Successor { event, topic, on_settled: Box::new(record) }));
            }
            None => record(),
        }
    }
    Ok(Some(answer))
}

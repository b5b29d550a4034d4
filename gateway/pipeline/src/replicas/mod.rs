//! Replicas: gateways that serve one relay. `docs/spec/replicas.md` has the rules and the formats.
//!
//! They are the members of a private topic that each has marked in its configuration. The store adds every event
//! that [`is_copied`] to that topic, so gossip and reconciliation carry it. That membership is no part of the event's
//! [`crate::Placement`]: a [`ReplicaCopy`] travels with the event, and the receiver stores it as the sender has.
//!
//! What the operator bans, allows, hides or deletes travels beside the events, as an [`OperatorDecision`].

mod copy;
mod decision;

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::{Event, EventId, TopicName, kinds, room};
use tokio::sync::watch;

pub use copy::{Delivered, PlacementItem, ReplicaCopy};
pub use decision::{DecisionList, DecisionLog, DecisionPage, ListChange, OperatorDecision};

use crate::{Audience, LocalReason, PeerId, Span, StoreError, TopicIds};

/// Whether replicas get an event with this audience. A private event is in their topic only if it was placed there.
pub fn is_copied(event: &Event, audience: Audience) -> bool {
    // A letter that names itself would be mailed on without end.
    if event.kind == kinds::MAIL {
        return false;
    }

    match audience {
        Audience::Public | Audience::Parties => true,
        Audience::Private | Audience::Isolated => false,
        // It is copied when its audience is decided.
        Audience::Local(LocalReason::NewAuthor | LocalReason::Waiting) => false,
        // Only the readers of its room may get it, and a replica may not know that room.
        Audience::Local(LocalReason::Group) => room::ids_in(event).is_empty(),
        Audience::Local(_) => true,
    }
}

/// Hashes of the settings that replicas must have in common, by the name that a problem shows.
pub type SharedSettings = BTreeMap<String, String>;

pub type Copies = Vec<(Arc<Event>, ReplicaCopy)>;

/// What the exchange with other replicas reads from the store.
pub trait ReplicaReader: Send + Sync + 'static {
    /// Those of these events that are in a topic of replicas, with what the receiver must know of each.
    fn copies(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Copies, StoreError>>;

    /// The [`PlacementItem`]s of the topic's public events in a span. If there are more than `max`, only the newest.
    fn placement_items(
        &self,
        topic: TopicName,
        span: Span,
        max: usize,
    ) -> BoxFuture<'_, Result<TopicIds, StoreError>>;

    /// The items of those of these events that are public.
    fn placement_items_of(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<PlacementItem>, StoreError>>;

    /// The events of the topic that are placed otherwise here than these items say, and that a copy may widen.
    fn placed_otherwise(
        &self,
        topic: TopicName,
        items: Vec<PlacementItem>,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>>;

    /// Changes when a decision was saved.
    fn decision_changes(&self) -> watch::Receiver<()>;

    /// The decisions that this gateway has saved after the one with this number.
    fn decisions_after(&self, number: u64) -> BoxFuture<'_, Result<DecisionPage, StoreError>>;

    /// The number of the last decision of this replica that was handled here.
    fn decision_cursor(&self, peer: PeerId) -> BoxFuture<'_, Result<u64, StoreError>>;
}

/// What the exchange with other replicas changes and compares at this gateway.
pub trait ReplicaRules: Send + Sync + 'static {
    /// Applies those of a replica's decisions that are news here, and saves its cursor.
    fn obey(&self, peer: PeerId, page: DecisionPage) -> BoxFuture<'_, Result<(), StoreError>>;

    fn settings(&self) -> SharedSettings;

    /// Saves a decision for each new room of this gateway, so that the other replicas do not publish its events.
    fn record_rooms(&self) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Whether this replica began without events, and has never caught up.
    fn is_new(&self) -> BoxFuture<'_, Result<bool, StoreError>>;

    fn record_caught_up(&self) -> BoxFuture<'_, Result<(), StoreError>>;
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    #[test]
    fn replicas_get_what_does_not_depend_on_a_private_topic() {
        use Audience::*;
        use LocalReason::*;

        let of_room: &[&[&str]] = &[&["h", "0123456789abcdef"]];
        let of_other_group: &[&[&str]] = &[&["h", "pizza"]];
        for (kind, tags, audience, expected) in [
            (1, &[][..], Public, true),
            (1_059, &[], Parties, true),
            (5, &[], Parties, true),
            (31_234, &[], Local(Personal), true),
            (1, &[], Local(Old), true),
            (9, of_other_group, Local(Group), true),
            (9, of_room, Local(Group), false),
            (1, &[], Local(NewAuthor), false),
            (1, &[], Local(Waiting), false),
            (1, &[], Private, false),
            (1, &[], Isolated, false),
            (kinds::MAIL, &[], Local(Barred), false),
        ] {
            let event = Author::new(1).sign(1, kind, tags, "");
            assert_eq!(is_copied(&event, audience), expected, "kind {kind}, {audience:?}");
        }
    }
}

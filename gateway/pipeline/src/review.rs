//! The review queue: events that a plugin holds until the operator approves or rejects them.

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::{Event, EventId};

use super::{Placement, StoreError};

/// An event in the queue, with all that was decided about it.
#[derive(Debug, Clone)]
pub struct PendingReview {
    pub event: Event,
    /// The plugin and its reason.
    pub reason: String,
    /// As in the event log.
    pub origin: String,
    /// Where it goes if it is approved.
    pub placement: Placement,
    /// Unix seconds.
    pub received_at: u64,
}

/// Called after the commit, with whether the queue had room.
pub type Queued = Box<dyn FnOnce(Result<bool, StoreError>) + Send>;

pub trait ReviewQueue: Send + Sync + 'static {
    /// The event with this id, or all events, oldest first.
    fn pending(&self, id: Option<EventId>)
    -> BoxFuture<'_, Result<Vec<PendingReview>, StoreError>>;

    /// Removes an event from the queue. Returns whether it was there.
    fn dismiss(&self, id: EventId) -> BoxFuture<'_, Result<bool, StoreError>>;
}

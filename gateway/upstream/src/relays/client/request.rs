//! A subscription, as seen by its reader.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use nostr_gateway_protocol::Event;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::{Notice, Shared};

/// What a relay sends for a subscription, in order.
#[derive(Debug)]
pub enum Item {
    /// Matches the filters, but is not verified.
    Event(Event),
    /// All stored events have been sent. `complete`: the relay announced that there are no more (NIP-67).
    Eose { complete: bool, notice: Option<Notice> },
    /// The relay closed the subscription for this reason, shortened and printable. Nothing follows.
    Closed(String),
    /// The relay has sent this NOTICE in place of an answer. Nothing follows.
    Notice(String),
}

/// An item, and the buffer space that it takes until it is read.
pub(super) struct Queued {
    /// Boxed, because the queue allocates room for dozens of items from the start.
    pub item: Box<Item>,
    pub _room: Option<OwnedSemaphorePermit>,
}

/// An open subscription. Dropping it closes it.
pub struct Request {
    key: u64,
    items: mpsc::Receiver<Queued>,
    shared: Arc<Shared>,
    /// Events that were dropped because they do not match.
    dropped: Arc<AtomicU64>,
    /// One of the subscriptions that the relay allows.
    _permit: OwnedSemaphorePermit,
}

impl Request {
    pub(super) fn new(
        key: u64,
        items: mpsc::Receiver<Queued>,
        shared: Arc<Shared>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        Self { key, items, shared, dropped: Arc::default(), _permit: permit }
    }

    pub(super) fn dropped(&self) -> Arc<AtomicU64> {
        self.dropped.clone()
    }

    /// The next item; `None` if the connection has ended.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        self.items.poll_recv(cx).map(|queued| queued.map(|queued| *queued.item))
    }

    /// How many events from the relay did not match.
    pub fn mismatched(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.shared.drop_key(self.key);
    }
}

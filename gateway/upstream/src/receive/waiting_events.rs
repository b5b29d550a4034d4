//! The events of one relay that plugins hold. `waiting.rs` follows them until their jobs have decided.

use std::mem;

use nostr_gateway_protocol::{Event, EventId, PublicKey};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::context::Note;

/// With this many, no more history is requested. The stream's share of the queue has room for another page.
const MAX_WAITING: usize = 500;
const ZAP_RECEIPT: u16 = 9_735;

pub struct WaitingEvent {
    pub id: EventId,
    /// Whose profile a job may need; `None` for a profile itself.
    pub person: Option<PublicKey>,
    /// The context to request if the event is stored.
    pub note: Option<Note>,
}

/// Returns the author of an event, or for a zap receipt that of the request inside (NIP-57).
pub fn person_behind(event: &Event) -> Option<PublicKey> {
    let request = || Event::parse(event.tag_values("description").next()?).ok();
    match event.kind {
        0 => None,
        ZAP_RECEIPT => Some(request().map_or(event.pubkey, |request| request.pubkey)),
        _ => Some(event.pubkey),
    }
}

#[derive(Default)]
pub struct WaitingEvents {
    /// Not yet taken by the task that follows them.
    new: Mutex<Vec<WaitingEvent>>,
    has_new: Notify,
    /// Of the new ones and those that it follows.
    count: watch::Sender<usize>,
}

impl WaitingEvents {
    pub fn add(&self, event: WaitingEvent) {
        let mut new = self.new.lock();
        new.push(event);
        self.count.send_modify(|count| *count += 1);
        self.has_new.notify_one();
    }

    pub fn take_new(&self) -> Vec<WaitingEvent> {
        mem::take(&mut *self.new.lock())
    }

    pub async fn has_new(&self) {
        self.has_new.notified().await;
    }

    /// Sets how many of the taken events still wait.
    pub fn set_followed(&self, count: usize) {
        let new = self.new.lock();
        self.count.send_replace(count + new.len());
    }

    pub fn count(&self) -> usize {
        *self.count.borrow()
    }

    pub fn has_room(&self) -> bool {
        self.count() < MAX_WAITING
    }

    pub async fn room(&self) {
        // Never fails: `self` holds the sender.
        let _ = self.count.subscribe().wait_for(|count| *count < MAX_WAITING).await;
    }
}

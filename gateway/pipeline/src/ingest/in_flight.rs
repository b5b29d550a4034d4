//! Limits for events in flight. Copies of the same event are serialized: a second copy waits until the first
//! one is done.

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use nostr_gateway_protocol::Event;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// Limit for imported events in flight. Further ones wait, whatever delays these.
pub const MAX_IMPORTS_IN_FLIGHT: usize = 12_288;
/// Events of other origins that can always be in flight.
pub const MAX_OTHERS_IN_FLIGHT: usize = 8_192;
/// Limit for all events in flight.
pub const MAX_IN_FLIGHT: usize = MAX_IMPORTS_IN_FLIGHT + MAX_OTHERS_IN_FLIGHT;

/// Identifies copies: a hash of id and signature, so that a forged copy does not delay the real event. The
/// hash is randomly keyed, so collisions cannot be crafted; a chance collision only delays one event.
type Key = u64;

/// Boxed to keep entries small: few events have a second copy in flight.
type Waiters = HashMap<Key, Option<Box<VecDeque<oneshot::Sender<ProcessingPermit>>>>>;

/// The events in flight. One entry per event.
#[derive(Clone, Default)]
pub struct InFlightEvents {
    waiters: Arc<Mutex<Waiters>>,
    keys: RandomState,
}

/// A permit to process one event. When dropped, it passes to the copy that has waited longest.
pub struct ProcessingPermit {
    key: Key,
    /// `None` after the permit was passed on.
    inflight: Option<InFlightEvents>,
}

/// The permits of an event in flight. The worker or the store releases them when the outcome is known. The
/// submitter does not, because it may be blocked by a client that does not read.
pub(crate) struct IngestPermits {
    pub _permits: [OwnedSemaphorePermit; 2],
    /// Only for imported events.
    pub _imported: Option<OwnedSemaphorePermit>,
    // Last, so that the next copy of the event finds the other permits released.
    pub _turn: ProcessingPermit,
}

impl InFlightEvents {
    /// Returns the permit if no other copy of this event is in flight.
    pub fn try_acquire(&self, event: &Event) -> Option<ProcessingPermit> {
        let key = self.key(event);
        let mut waiters = self.waiters.lock();
        let Entry::Vacant(free) = waiters.entry(key) else { return None };
        free.insert(None);
        drop(waiters);
        Some(self.turn(key))
    }

    /// Waits until no other copy of this event is in flight.
    pub async fn acquire(&self, event: &Event) -> ProcessingPermit {
        let key = self.key(event);
        let wait = {
            let mut waiters = self.waiters.lock();
            match waiters.entry(key) {
                Entry::Vacant(free) => {
                    free.insert(None);
                    None
                }
                Entry::Occupied(taken) => {
                    let (turn, wait) = oneshot::channel();
                    taken.into_mut().get_or_insert_default().push_back(turn);
                    Some(wait)
                }
            }
        };
        match wait {
            Some(wait) => wait.await.unwrap_or_else(|_| self.turn(key)),
            None => self.turn(key),
        }
    }

    fn key(&self, event: &Event) -> Key {
        self.keys.hash_one((&event.id, &event.sig))
    }

    fn turn(&self, key: Key) -> ProcessingPermit {
        ProcessingPermit { key, inflight: Some(self.clone()) }
    }
}

impl Drop for ProcessingPermit {
    fn drop(&mut self) {
        let Some(inflight) = self.inflight.take() else { return };
        loop {
            let next = {
                let mut waiters = inflight.waiters.lock();
                let Entry::Occupied(mut taken) = waiters.entry(self.key) else { return };
                match taken.get_mut().as_mut().and_then(|queue| queue.pop_front()) {
                    Some(next) => next,
                    None => {
                        taken.remove();
                        return;
                    }
                }
            };
            match next.send(inflight.turn(self.key)) {
                Ok(()) => return,
                // This waiter is gone. Disarm its permit, so that dropping it does not pass it on again.
                Err(mut turn) => turn.inflight = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    #[tokio::test]
    async fn copies_wait_but_forged_ones_do_not() {
        let inflight = InFlightEvents::default();
        let event = Author::new(1).sign(1, 1, &[], "");
        let mut forged = event.clone();
        forged.sig = [1; 64];
        let first = inflight.try_acquire(&event).unwrap();
        assert!(inflight.try_acquire(&event).is_none());
        assert!(inflight.acquire(&forged).now_or_never().is_some());
        let mut second = Box::pin(inflight.acquire(&event));
        let mut gone = Box::pin(inflight.acquire(&event));
        let mut third = Box::pin(inflight.acquire(&event));
        for waiter in [&mut second, &mut gone, &mut third] {
            assert!(waiter.now_or_never().is_none());
        }
        drop(gone);
        drop(first);
        let turn = second.now_or_never().unwrap();
        assert!((&mut third).now_or_never().is_none());
        drop(turn);
        drop(third.now_or_never().unwrap());
        assert!(inflight.waiters.lock().is_empty());
    }
}

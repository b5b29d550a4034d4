//! Remembers which events a relay sent us, so that they are not sent back to it.

use nostr_gateway_protocol::EventId;
use nostr_gateway_sys::recent_set::RecentSet;
use parking_lot::Mutex;

/// Bounded set of ids. An event whose id was dropped may be sent back; the relay answers `duplicate:`.
pub struct SeenEvents(Mutex<RecentSet<u64>>);

impl SeenEvents {
    /// See [`RecentSet::new`].
    pub fn new(min_len: usize) -> Self {
        Self(Mutex::new(RecentSet::new(min_len)))
    }

    pub(crate) fn insert(&self, id: &EventId) {
        self.0.lock().insert(beginning(id));
    }

    pub fn contains(&self, id: &EventId) -> bool {
        self.0.lock().contains(&beginning(id))
    }
}

/// Eight bytes are enough: a collision only keeps an event from being sent to one relay.
fn beginning(id: &EventId) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = id.0;
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_ones_are_remembered() {
        let id = |n: u8| EventId([n; 32]);
        let seen = SeenEvents::new(3);
        for n in 0..10 {
            seen.insert(&id(n));
        }
        assert!((7..10).all(|n| seen.contains(&id(n))));
        assert!(!seen.contains(&id(0)) && !seen.contains(&id(200)));
        let nothing = SeenEvents::new(0);
        nothing.insert(&id(1));
        assert!(!nothing.contains(&id(1)));
    }
}

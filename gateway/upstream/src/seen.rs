//! Remembers which events a relay sent us, so that they are not sent back to it.

use std::collections::HashSet;

use nostr_gateway_protocol::EventId;
use parking_lot::Mutex;

/// Bounded set of ids. An event whose id was dropped may be sent back; the relay answers `duplicate:`.
pub struct SeenEvents {
    /// Size at which the newer generation replaces the older one; 0 disables the set.
    generation: usize,
    generations: Mutex<[HashSet<u64>; 2]>,
}

impl SeenEvents {
    /// Holds at least the last `least` ids, and at most twice as many.
    pub fn new(least: usize) -> Self {
        Self { generation: least, generations: Mutex::default() }
    }

    pub(super) fn insert(&self, id: &EventId) {
        if self.generation == 0 {
            return;
        }
        let mut generations = self.generations.lock();
        let [young, old] = &mut *generations;
        if young.len() >= self.generation {
            *old = std::mem::take(young);
        }
        young.insert(beginning(id));
    }

    pub fn contains(&self, id: &EventId) -> bool {
        let generations = self.generations.lock();
        generations.iter().any(|ids| ids.contains(&beginning(id)))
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

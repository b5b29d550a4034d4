//! Remembers events that the current rules refused, so that they are not fetched again.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use nostr_gateway_protocol::EventId;
use nostr_gateway_sys::recent_set::RecentSet;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The set holds at least this many events, and at most twice as many.
const MIN_CAPACITY: usize = 65_536;
/// All entries are dropped after this time, because a plugin may have learned to decide differently.
const TTL: Duration = Duration::from_secs(86_400);

/// Bounded set of the events that a stream refused, for each relay separately: a plugin may decide by origin,
/// and an event forged by one relay must not block the genuine one from another.
pub struct RefusedEvents(Mutex<State>);

struct State {
    /// Version of the rules that refused these events.
    rules: u64,
    since: Instant,
    keys: RecentSet<u64>,
}

impl RefusedEvents {
    pub fn new() -> Self {
        Self::with_room(MIN_CAPACITY)
    }

    fn with_room(min_len: usize) -> Self {
        Self(Mutex::new(State { rules: 0, since: Instant::now(), keys: RecentSet::new(min_len) }))
    }

    /// Records a refused event. `rules` is the version from before the decision.
    pub fn insert(&self, rules: u64, url: &str, id: &EventId) {
        self.at(rules, |state| state.keys.insert(key(url, id)));
    }

    /// Whether this version of the rules refused the event.
    pub fn contains(&self, rules: u64, url: &str, id: &EventId) -> bool {
        self.at(rules, |state| state.keys.contains(&key(url, id))).unwrap_or(false)
    }

    /// `None` if there are newer rules.
    fn at<T>(&self, rules: u64, callback: impl FnOnce(&mut State) -> T) -> Option<T> {
        let mut state = self.0.lock();
        if state.rules > rules {
            return None;
        }
        if state.rules < rules || state.since.elapsed() > TTL {
            (state.rules, state.since) = (rules, Instant::now());
            state.keys.clear();
        }
        Some(callback(&mut state))
    }
}

/// After a collision, an event is not fetched until the rules change.
fn key(url: &str, id: &EventId) -> u64 {
    let mut hash = DefaultHasher::new();
    url.hash(&mut hash);
    id.0.hash(&mut hash);
    hash.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_last_as_long_as_the_rules_and_are_bounded() {
        let id = |n: u8| EventId([n; 32]);
        let refusals = RefusedEvents::with_room(10);
        for n in 0..50 {
            refusals.insert(1, "ws://a", &id(n));
        }
        assert!((40..50).all(|n| refusals.contains(1, "ws://a", &id(n))));
        assert!(
            !refusals.contains(1, "ws://a", &id(0)) && !refusals.contains(1, "ws://b", &id(49))
        );
        // Refused by the previous rules.
        assert!(!refusals.contains(2, "ws://a", &id(49)));
        refusals.insert(1, "ws://a", &id(49));
        assert!(
            !refusals.contains(2, "ws://a", &id(49)) && !refusals.contains(1, "ws://a", &id(49))
        );
    }
}

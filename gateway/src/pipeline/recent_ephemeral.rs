//! Deduplicates ephemeral events.

use std::collections::{HashMap, VecDeque};

use parking_lot::Mutex;

use super::{Audience, Presence};
use crate::protocol::{EventId, TopicName};

/// Capacity: each event counts once, plus once for each of its topics.
const CAPACITY: usize = 8_192;

/// Recent ephemeral events, so that one that arrives again by another path is not delivered twice.
#[derive(Default)]
pub(super) struct RecentEphemeral(Mutex<RecentSet>);

#[derive(Default)]
struct RecentSet {
    known: HashMap<EventId, Passed>,
    order: VecDeque<EventId>,
    /// Total, as counted for [`CAPACITY`].
    size: usize,
}

/// Where an event was delivered, in order.
struct Passed {
    topics: Vec<TopicName>,
    /// Delivered only to readers of these topics so far, not to everyone on `/`.
    private: bool,
}

impl RecentEphemeral {
    /// Whether the event was delivered in all of these topics and, unless `private`, to everyone.
    pub(super) fn presence(&self, id: &EventId, topics: &[TopicName], private: bool) -> Presence {
        let set = self.0.lock();
        match set.known.get(id) {
            None => Presence::Unknown,
            Some(passed) => {
                let seen = private || !passed.private;
                if seen && topics.iter().all(|topic| passed.topics.contains(topic)) {
                    Presence::Known
                } else {
                    Presence::KnownElsewhere
                }
            }
        }
    }

    /// Records an event. Returns the topics in which it is new, and who sees it as new on `/`; `None` if it
    /// is new nowhere.
    pub(super) fn record(
        &self,
        id: &EventId,
        topics: Vec<TopicName>,
        private: bool,
    ) -> Option<(Vec<TopicName>, Audience)> {
        let mut set = self.0.lock();
        let set = &mut *set;
        let (news, audience) = match set.known.get_mut(id) {
            None => {
                set.known.insert(*id, Passed { topics: topics.clone(), private });
                set.order.push_back(*id);
                set.size += 1;
                (topics, Audience::first(private))
            }
            Some(passed) => {
                let is_new = |topic: &TopicName| !passed.topics.contains(topic);
                let news: Vec<_> = topics.into_iter().filter(is_new).collect();
                let but = if passed.private { passed.topics.clone() } else { Vec::new() };
                let audience = match (passed.private, private) {
                    (false, _) => Audience::Empty,
                    (true, true) => Audience::Readers { but },
                    (true, false) => Audience::Everybody { but },
                };
                if news.is_empty() && (private || !passed.private) {
                    return None;
                }
                passed.private &= private;
                passed.topics.extend_from_slice(&news);
                (news, audience)
            }
        };
        set.size += news.len();
        while set.size > CAPACITY {
            let Some(oldest) = set.order.pop_front() else { break };
            if let Some(passed) = set.known.remove(&oldest) {
                set.size -= 1 + passed.topics.len();
            }
        }
        Some((news, audience))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(names: &[&str]) -> Vec<TopicName> {
        names.iter().map(|name| TopicName::new(name).unwrap()).collect()
    }

    #[test]
    fn an_ephemeral_event_is_new_once_per_topic() {
        let (recent, id) = (RecentEphemeral::default(), EventId([1; 32]));
        let (a, both) = (topics(&["a"]), topics(&["a", "b"]));
        assert_eq!(recent.presence(&id, &both, false), Presence::Unknown);
        let first = recent.record(&id, a.clone(), false);
        assert_eq!(first, Some((a.clone(), Audience::first(false))));
        assert_eq!(recent.presence(&id, &a, false), Presence::Known);
        assert_eq!(recent.presence(&id, &both, false), Presence::KnownElsewhere);
        let second = recent.record(&id, both.clone(), false);
        assert_eq!(second, Some((topics(&["b"]), Audience::Empty)));
        assert_eq!(recent.record(&id, both.clone(), false), None);
        // It stays public.
        assert_eq!(recent.record(&id, both, true), None);
    }

    #[test]
    fn an_event_from_a_private_topic_is_still_new_elsewhere() {
        let (recent, id) = (RecentEphemeral::default(), EventId([1; 32]));
        let (a, b) = (topics(&["a"]), topics(&["b"]));
        let first = recent.record(&id, a.clone(), true);
        assert_eq!(first, Some((a.clone(), Audience::Readers { but: vec![] })));
        assert_eq!(recent.presence(&id, &a, true), Presence::Known);
        assert_eq!(recent.presence(&id, &[], false), Presence::KnownElsewhere);
        let second = recent.record(&id, b.clone(), true);
        assert_eq!(second, Some((b.clone(), Audience::Readers { but: a })));
        let third = recent.record(&id, vec![], false);
        assert_eq!(third, Some((vec![], Audience::Everybody { but: topics(&["a", "b"]) })));
        assert_eq!(recent.presence(&id, &[], false), Presence::Known);
        assert_eq!(recent.record(&id, b, true), None);
    }

    #[test]
    fn the_number_of_recorded_events_is_limited() {
        let recent = RecentEphemeral::default();
        let id = |n: usize| {
            let mut id = [0; 32];
            id[..8].copy_from_slice(&(n as u64).to_be_bytes());
            EventId(id)
        };
        for n in 0..CAPACITY {
            recent.record(&id(n), topics(&["a", "b"]), false);
        }
        assert_eq!(recent.presence(&id(0), &[], false), Presence::Unknown);
        let last = recent.presence(&id(CAPACITY - 1), &[], false);
        assert_eq!(last, Presence::Known);
        let set = recent.0.lock();
        assert_eq!(set.known.len(), set.order.len());
        assert_eq!(set.size, set.known.len() * 3);
        assert!(set.size <= CAPACITY && set.size > CAPACITY - 3);
    }
}

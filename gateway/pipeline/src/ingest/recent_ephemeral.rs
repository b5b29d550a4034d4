//! Deduplicates ephemeral events.

use std::collections::{HashMap, VecDeque};

use nostr_gateway_protocol::{EventId, TopicName};
use parking_lot::Mutex;

use crate::{Audience, Placement, Presence, Previous, Reach};

/// Capacity: each event counts once, plus once for each of its topics.
const CAPACITY: usize = 8_192;

/// Recent ephemeral events, so that one that arrives again by another path is not delivered twice.
#[derive(Default)]
pub(crate) struct RecentEphemeral(Mutex<Delivered>);

#[derive(Default)]
struct Delivered {
    /// Where each event was delivered.
    known: HashMap<EventId, Placement>,
    order: VecDeque<EventId>,
    /// Total, as counted for [`CAPACITY`].
    size: usize,
}

impl RecentEphemeral {
    /// Whether the event was delivered in all of these topics.
    pub(crate) fn presence(&self, id: &EventId, topics: &[TopicName]) -> Presence {
        match self.0.lock().known.get(id) {
            None => Presence::Unknown,
            Some(known) if topics.iter().all(|topic| known.topics.contains(topic)) => {
                Presence::Known
            }
            Some(_) => Presence::KnownElsewhere,
        }
    }

    pub(crate) fn placement(&self, id: &EventId) -> Option<Placement> {
        self.0.lock().known.get(id).cloned()
    }

    /// Records an event. Returns the topics in which it is new, and its reach; `None` if it is new nowhere.
    pub(crate) fn record(
        &self,
        id: &EventId,
        placement: Placement,
    ) -> Option<(Vec<TopicName>, Reach)> {
        let mut set = self.0.lock();
        let set = &mut *set;
        let (audience, writer) = (placement.audience, placement.writer);
        let (news, previous) = match set.known.get_mut(id) {
            None => {
                set.known.insert(*id, placement.clone());
                set.order.push_back(*id);
                set.size += 1;
                (placement.topics, Previous::None)
            }
            Some(known) => {
                let is_new = |topic: &TopicName| !known.topics.contains(topic);
                let news: Vec<_> = placement.topics.into_iter().filter(is_new).collect();
                if news.is_empty() && known.audience == audience {
                    return None;
                }
                let previous = match (known.audience, audience) {
                    (Audience::Private | Audience::Isolated, _) => {
                        Previous::Private(known.topics.clone())
                    }
                    (Audience::Local(_), Audience::Public) => Previous::Local,
                    _ => Previous::Same,
                };
                known.audience = audience;
                known.topics.extend_from_slice(&news);
                (news, previous)
            }
        };
        set.size += news.len();
        while set.size > CAPACITY {
            let Some(oldest) = set.order.pop_front() else { break };
            if let Some(passed) = set.known.remove(&oldest) {
                set.size -= 1 + passed.topics.len();
            }
        }
        Some((news, Reach { writer, ..Reach::after(previous, audience) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(names: &[&str]) -> Vec<TopicName> {
        names.iter().map(|name| TopicName::new(name).unwrap()).collect()
    }

    fn public(names: &[&str]) -> Placement {
        Placement::new(Audience::Public, topics(names))
    }

    #[test]
    fn an_ephemeral_event_is_new_once_per_topic() {
        let (recent, id) = (RecentEphemeral::default(), EventId([1; 32]));
        let (a, both) = (topics(&["a"]), topics(&["a", "b"]));
        assert_eq!(recent.presence(&id, &both), Presence::Unknown);
        let first = recent.record(&id, public(&["a"]));
        assert_eq!(first, Some((a.clone(), Reach::first(Audience::Public))));
        assert_eq!(recent.presence(&id, &a), Presence::Known);
        assert_eq!(recent.presence(&id, &both), Presence::KnownElsewhere);
        let second = recent.record(&id, public(&["a", "b"]));
        assert_eq!(second, Some((topics(&["b"]), Reach::after(Previous::Same, Audience::Public))));
        assert_eq!(recent.record(&id, public(&["a", "b"])), None);
    }

    #[test]
    fn an_event_from_a_private_topic_is_still_new_elsewhere() {
        let (recent, id) = (RecentEphemeral::default(), EventId([1; 32]));
        let (a, b) = (topics(&["a"]), topics(&["b"]));
        let after = |names, audience| Reach::after(Previous::Private(topics(names)), audience);
        let first = recent.record(&id, Placement::private(a.clone()));
        assert_eq!(first, Some((a.clone(), Reach::first(Audience::Private))));
        assert_eq!(recent.placement(&id), Some(Placement::private(a)));
        let second = recent.record(&id, Placement::private(b.clone()));
        assert_eq!(second, Some((b, after(&["a"], Audience::Private))));
        let third = recent.record(&id, public(&[]));
        assert_eq!(third, Some((vec![], after(&["a", "b"], Audience::Public))));
        assert_eq!(recent.record(&id, public(&["b"])), None);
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
            recent.record(&id(n), public(&["a", "b"]));
        }
        assert_eq!(recent.presence(&id(0), &[]), Presence::Unknown);
        let last = recent.presence(&id(CAPACITY - 1), &[]);
        assert_eq!(last, Presence::Known);
        let set = recent.0.lock();
        assert_eq!(set.known.len(), set.order.len());
        assert_eq!(set.size, set.known.len() * 3);
        assert!(set.size <= CAPACITY && set.size > CAPACITY - 3);
    }
}

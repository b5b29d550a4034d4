//! Topics that the operator left. Visits do not join them again.

use std::collections::VecDeque;

use nostr_gateway_protocol::TopicName;
use parking_lot::{Mutex, MutexGuard};

/// Beyond this number, visits can join the oldest ones again.
const MAX_LEFT_TOPICS: usize = 1_000;

/// The topics left by command since the start, oldest first. Only in memory: after a restart,
/// `topics.join_on_visit` alone decides.
#[derive(Default)]
pub struct LeftTopics(Mutex<VecDeque<TopicName>>);

impl LeftTopics {
    pub fn contains(&self, name: &TopicName) -> bool {
        self.lock().contains(name)
    }

    /// Adds a topic that the operator left.
    pub fn insert(&self, name: TopicName) {
        let mut names = self.lock();
        names.retain(|left| *left != name);
        if names.len() >= MAX_LEFT_TOPICS {
            names.pop_front();
        }
        names.push_back(name);
    }

    /// Removes a topic that the operator joined again.
    pub fn remove(&self, name: &TopicName) {
        self.lock().retain(|left| left != name);
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<TopicName>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_topic_is_forgotten_when_full() {
        let name = |n: usize| TopicName::new(&format!("topic {n}")).unwrap();
        let left = LeftTopics::default();
        (0..MAX_LEFT_TOPICS).for_each(|n| left.insert(name(n)));
        // Leaving a topic again makes it the newest.
        left.insert(name(0));
        left.insert(name(MAX_LEFT_TOPICS));
        assert!(
            left.contains(&name(0))
                && left.contains(&name(MAX_LEFT_TOPICS))
                && left.contains(&name(2))
        );
        assert!(!left.contains(&name(1)), "the oldest is forgotten");
        assert_eq!(left.lock().len(), MAX_LEFT_TOPICS);
        left.remove(&name(0));
        assert!(!left.contains(&name(0)));
    }
}

//! Answers a plugin's store queries from the public events alone.
//!
//! A plugin with HTTP gets this lookup, because it could send anything that it learns to a server. The store's own
//! counts include private events, so every answer here is computed from [`Lookup::find_events`].

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
};

use nostr_gateway_pipeline::{
    Audience, AuthorStats, Lookup, LookupBudget, LookupError, Placement, Role, StoreError,
};
use nostr_gateway_protocol::{Event, EventId, Filter, PublicKey, TopicName, kinds::FOLLOW_LIST};

/// The plugin reads what another relay could get.
const READER: Role = Role::Relay { gets_local: false };
const PROFILE: u16 = 0;
/// Counting reads each event, so fewer fit into the budget than with the store's own count.
const MAX_COUNTED: u32 = 100;

pub struct PublicLookup(pub Arc<dyn Lookup>);

impl PublicLookup {
    /// A public event, with its public topics.
    pub fn by_id(
        &self,
        id: EventId,
        cost: &mut LookupBudget,
    ) -> Result<Option<(Event, Placement)>, LookupError> {
        let filter = Filter { ids: Some(vec![id]), ..Filter::default() };
        Ok(self.find_events(&filter, None, READER, 1, cost)?.pop())
    }
}

/// An empty list is no condition.
fn filter(authors: &[PublicKey], kinds: &[u16]) -> Filter {
    fn list<T: Ord + Copy>(values: &[T]) -> Option<Vec<T>> {
        if values.is_empty() {
            return None;
        }
        Some(BTreeSet::from_iter(values).into_iter().copied().collect())
    }
    Filter { authors: list(authors), kinds: list(kinds), ..Filter::default() }
}

impl Lookup for PublicLookup {
    fn find_events(
        &self,
        filter: &Filter,
        topic: Option<&TopicName>,
        _: Role,
        max: usize,
        cost: &mut LookupBudget,
    ) -> Result<Vec<(Event, Placement)>, LookupError> {
        let mut found = self.0.find_events(filter, topic, READER, max, cost)?;
        found.retain(|(_, place)| {
            place.audience == Audience::Public
                && topic.is_none_or(|topic| place.topics.contains(topic))
        });
        Ok(found)
    }

    /// Always fails, because the author's first event may be a private one.
    fn first_seen(&self, _: &PublicKey, _: &mut LookupBudget) -> Result<Option<u64>, LookupError> {
        Err(StoreError::Closed.into())
    }

    fn event(&self, id: &EventId, cost: &mut LookupBudget) -> Result<Option<Event>, LookupError> {
        Ok(self.by_id(*id, cost)?.map(|(event, _)| event))
    }

    fn author(
        &self,
        author: &PublicKey,
        max: u32,
        cost: &mut LookupBudget,
    ) -> Result<AuthorStats, LookupError> {
        let mut count = |kinds, max| self.count_matching(&[*author], kinds, 0, max, cost);
        Ok(AuthorStats {
            profile: count(&[PROFILE], 1)? > 0,
            follows: count(&[FOLLOW_LIST], 1)? > 0,
            events: count(&[], max.min(MAX_COUNTED))?,
        })
    }

    fn count_matching(
        &self,
        authors: &[PublicKey],
        kinds: &[u16],
        since: u64,
        max: u32,
        cost: &mut LookupBudget,
    ) -> Result<u32, LookupError> {
        let filter = Filter { since: Some(since), ..filter(authors, kinds) };
        Ok(self.find_events(&filter, None, READER, max as usize, cost)?.len() as u32)
    }

    fn follows(
        &self,
        author: &PublicKey,
        max: usize,
        cost: &mut LookupBudget,
    ) -> Result<Vec<PublicKey>, LookupError> {
        let list = self.find_events(&filter(&[*author], &[FOLLOW_LIST]), None, READER, 1, cost)?;
        let mut seen = HashSet::new();
        let keys =
            list.iter().flat_map(|(list, _)| list.tag_values("p")).filter_map(PublicKey::parse);
        Ok(keys.filter(|key| seen.insert(*key)).take(max).collect())
    }

    fn is_followed(
        &self,
        author: &PublicKey,
        followee: &PublicKey,
        cost: &mut LookupBudget,
    ) -> Result<bool, LookupError> {
        Ok(self.follows(author, usize::MAX, cost)?.contains(followee))
    }

    fn newest_tags(
        &self,
        author: &PublicKey,
        kind: u16,
        max: usize,
        cost: &mut LookupBudget,
    ) -> Result<Vec<Vec<String>>, LookupError> {
        let newest = self.find_events(&filter(&[*author], &[kind]), None, READER, 1, cost)?;
        Ok(newest.into_iter().flat_map(|(event, _)| event.tags).take(max).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    /// A store that finds private events, too. Its other answers would include them, so they must not be used.
    struct Events(Vec<(Event, Placement)>);

    impl Lookup for Events {
        fn find_events(
            &self,
            filter: &Filter,
            _: Option<&TopicName>,
            _: Role,
            max: usize,
            _: &mut LookupBudget,
        ) -> Result<Vec<(Event, Placement)>, LookupError> {
            let found = self.0.iter().filter(|(event, _)| filter.matches(event));
            Ok(found.take(max).cloned().collect())
        }

        fn author(
            &self,
            _: &PublicKey,
            _: u32,
            _: &mut LookupBudget,
        ) -> Result<AuthorStats, LookupError> {
            unreachable!()
        }

        fn count_matching(
            &self,
            _: &[PublicKey],
            _: &[u16],
            _: u64,
            _: u32,
            _: &mut LookupBudget,
        ) -> Result<u32, LookupError> {
            unreachable!()
        }

        fn follows(
            &self,
            _: &PublicKey,
            _: usize,
            _: &mut LookupBudget,
        ) -> Result<Vec<PublicKey>, LookupError> {
            unreachable!()
        }

        fn is_followed(
            &self,
            _: &PublicKey,
            _: &PublicKey,
            _: &mut LookupBudget,
        ) -> Result<bool, LookupError> {
            unreachable!()
        }

        fn newest_tags(
            &self,
            _: &PublicKey,
            _: u16,
            _: usize,
            _: &mut LookupBudget,
        ) -> Result<Vec<Vec<String>>, LookupError> {
            unreachable!()
        }
    }

    #[test]
    fn follows_and_tags_come_only_from_public_lists() {
        let [public, private, first, second] = [1, 2, 3, 4].map(|n| Author::new(n).pubkey());
        let (one, two) = (first.to_string(), second.to_string());
        let tags: &[&[&str]] = &[&["p", &one], &["p", "invalid"], &["p", &one], &["p", &two]];
        let list = |author, audience| {
            (
                Author::new(author).sign(1, FOLLOW_LIST, tags, ""),
                Placement::new(audience, Vec::new()),
            )
        };
        let events = Events(vec![list(1, Audience::Public), list(2, Audience::Private)]);
        let lookup = PublicLookup(Arc::new(events));
        let cost = &mut LookupBudget::new(u64::MAX, Instant::now());

        assert_eq!(lookup.follows(&public, 9, cost).unwrap(), [first, second]);
        assert_eq!(lookup.follows(&public, 1, cost).unwrap(), [first]);
        assert!(lookup.is_followed(&public, &second, cost).unwrap());
        assert!(!lookup.is_followed(&public, &private, cost).unwrap());
        assert_eq!(
            lookup.newest_tags(&public, FOLLOW_LIST, 2, cost).unwrap(),
            [["p", one.as_str()], ["p", "invalid"]]
        );
        assert!(lookup.newest_tags(&public, PROFILE, 9, cost).unwrap().is_empty());

        assert!(lookup.follows(&private, 9, cost).unwrap().is_empty());
        assert!(!lookup.is_followed(&private, &second, cost).unwrap());
        assert!(lookup.newest_tags(&private, FOLLOW_LIST, 9, cost).unwrap().is_empty());
    }
}

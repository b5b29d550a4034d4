//! Chooses the topics of an event published on `/`.

use std::{collections::BTreeSet, sync::Arc};

use arc_swap::ArcSwap;
use nostr_gateway_protocol::{Event, Filter, TopicName, kinds};

use crate::{JoinedTopics, LocalReason, PrivateTopics};

/// The routing rules: all matching `[[route]]` entries, else joined topics named by a `t` tag, else
/// `topics.default`. A plugin's route takes precedence over all of them; the worker applies it.
#[derive(Debug)]
pub struct Routing {
    routes: ArcSwap<Routes>,
    /// The public topics. A tag never selects a private one.
    pub joined: JoinedTopics,
    pub private: PrivateTopics,
}

/// The routing part of the configuration.
#[derive(Debug, Default)]
pub struct Routes {
    pub rules: Vec<(Filter, Vec<TopicName>)>,
    pub default: Vec<TopicName>,
    /// Events with the tag of a topic also go to the default topics.
    pub tagged_also_default: bool,
    /// Events of groups (NIP-29) are ordinary events.
    pub shares_groups: bool,
}

impl Routing {
    pub fn new(routes: Routes, joined: JoinedTopics, private: PrivateTopics) -> Self {
        Self { routes: ArcSwap::from_pointee(routes), joined, private }
    }

    /// Replaces the rules if all topics that they name are joined or private here, and returns whether it
    /// did. Otherwise an event for a private topic that does not exist yet would become public.
    pub fn change(&self, routes: Routes) -> bool {
        let mut named = routes.rules.iter().flat_map(|(_, to)| to).chain(&routes.default);
        let is_here =
            |name: &TopicName| self.joined.contains(name.as_str()) || self.private.contains(name);
        let all_here = named.all(is_here);
        if all_here {
            self.routes.store(Arc::new(routes));
        }
        all_here
    }

    /// The topics for an event published on `/`. Events that may not enter public topics go only to private
    /// topics named by the rules.
    pub fn route(&self, event: &Event, now: u64) -> Vec<TopicName> {
        self.without_replicas(self.chosen(event, now))
    }

    /// Replicas get every event anyway. So a rule that names their topic neither makes an event private, nor shares it.
    fn without_replicas(&self, mut topics: Vec<TopicName>) -> Vec<TopicName> {
        topics.retain(|topic| !self.private.is_for_replicas(topic));
        topics
    }

    /// Whether the rules choose the topic of replicas for the event, and no other.
    pub fn is_only_for_replicas(&self, event: &Event, now: u64) -> bool {
        let topics = self.chosen(event, now);
        !topics.is_empty() && topics.iter().all(|topic| self.private.is_for_replicas(topic))
    }

    fn chosen(&self, event: &Event, now: u64) -> Vec<TopicName> {
        let routes = self.routes.load();
        let by_rule =
            routes.rules.iter().filter(|(filter, _)| filter.selects(event)).flat_map(|(_, to)| to);
        let mut topics = self.joined_among(by_rule);
        if kinds::barred_from_public_topics(event, now).is_some() {
            topics.retain(|topic| self.private.contains(topic));
            return topics;
        }
        if !topics.is_empty() {
            return topics;
        }
        let joined = self.joined.all();
        let topics: BTreeSet<_> =
            event.tag_values("t").filter_map(|name| joined.get(name)).cloned().collect();
        if !topics.is_empty() && !routes.tagged_also_default {
            return topics.into_iter().collect();
        }
        self.joined_among(topics.iter().chain(&routes.default))
    }

    /// Why the event stays local unless its sender names a topic, whatever the sender.
    pub fn local_reason(&self, event: &Event) -> Option<LocalReason> {
        if self.is_personal(event) {
            return Some(LocalReason::Personal);
        }

        let is_for_group = kinds::is_for_group(event) && !self.routes.load().shares_groups;
        (is_for_group || self.private.may_be_for_any_room(event)).then_some(LocalReason::Group)
    }

    /// Whether the event is for its author alone. A route that lists its kind overrides this.
    pub fn is_personal(&self, event: &Event) -> bool {
        kinds::personal_kind(event).is_some_and(|kind| {
            !self.routes.load().rules.iter().any(|(filter, to)| {
                let is_only_for_replicas =
                    !to.is_empty() && to.iter().all(|topic| self.private.is_for_replicas(topic));
                filter.kinds.as_ref().is_some_and(|listed| listed.contains(&kind))
                    && !is_only_for_replicas
                    && (event.kind == kinds::DELETION || filter.selects(event))
            })
        })
    }

    /// Whether an ordinary note goes to any topic.
    pub fn has_default(&self) -> bool {
        self.routes.load().default.iter().any(|topic| !self.private.is_for_replicas(topic))
    }

    /// The topics that an ordinary note goes to.
    pub fn defaults(&self) -> Vec<TopicName> {
        self.without_replicas(self.routes.load().default.clone())
    }

    /// The public topics that an ordinary note goes to.
    pub fn public_defaults(&self) -> Vec<TopicName> {
        let mut topics = self.defaults();
        topics.retain(|topic| !self.private.contains(topic));
        topics
    }

    /// Whether this gateway exchanges the topic's events with other members.
    pub fn is_joined(&self, topic: &TopicName) -> bool {
        if self.private.contains(topic) {
            self.private.is_joined(topic)
        } else {
            self.joined.contains(topic.as_str())
        }
    }

    /// The given topics that are joined or private here, each once.
    pub fn joined_among<'a>(
        &self,
        topics: impl IntoIterator<Item = &'a TopicName>,
    ) -> Vec<TopicName> {
        let joined = self.joined.all();
        let topics: BTreeSet<_> = topics
            .into_iter()
            .filter(|name| joined.contains(*name) || self.private.contains(name))
            .cloned()
            .collect();
        topics.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    #[test]
    fn routes_take_effect_only_if_all_their_topics_exist() {
        let name = |name: &str| TopicName::new(name).unwrap();
        let to = |topic: &str| Routes {
            shares_groups: false,
            tagged_also_default: false,
            rules: vec![(Filter::default(), vec![name(topic)])],
            default: Vec::new(),
        };
        let joined = JoinedTopics::new([name("town")]);
        let routing = Routing::new(to("town"), joined, PrivateTopics::default());
        let note = Author::new(1).sign(1, 1, &[], "");
        assert!(!routing.change(to("diary")));
        assert_eq!(routing.route(&note, 1), [name("town")], "the event must not become public");
        routing.private.insert(&name("diary"));
        assert!(routing.change(to("diary")));
        assert_eq!(routing.route(&note, 1), [name("diary")]);
    }

    #[test]
    fn a_rule_for_the_topic_of_replicas_changes_no_audience() {
        let replicas = vec![TopicName::new("replicas").unwrap()];
        let drafts = Filter { kinds: Some(vec![31_234]), ..Filter::default() };
        let routes = Routes {
            rules: vec![(drafts, replicas.clone())],
            default: replicas.clone(),
            ..Routes::default()
        };
        let private = PrivateTopics::default().with_replicas(replicas);
        let routing = Routing::new(routes, JoinedTopics::new([]), private);

        let [note, draft] = [1, 31_234].map(|kind| Author::new(1).sign(1, kind, &[], ""));
        assert_eq!((routing.route(&note, 1), routing.route(&draft, 1)), (vec![], vec![]));
        assert!(routing.is_personal(&draft) && !routing.has_default());
    }
}

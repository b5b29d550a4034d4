//! Collects the topics of a new event. Each source adds some; `rules.rs` then decides whether the event enters them.

use nostr_gateway_protocol::{TopicName, kinds};

use super::{Placing, extend};
use crate::{Audience, Placement, Target};

type Source = fn(&Placing<'_>, &Choice) -> Vec<TopicName>;

/// "Placement" in `docs/spec/sharing.md` has the same names, in the same order.
pub(super) const SOURCES: [(&str, Source); 4] = [
    ("chosen", chosen),
    ("followed", followed),
    ("conversation", conversation),
    ("looked up", looked_up),
];

/// The topics that an event is meant for.
pub(super) struct Topics {
    pub all: Vec<TopicName>,
    /// See [`Choice::is_private`].
    pub is_choice_private: bool,
}

/// The topics that the sender, the routes or a plugin have chosen.
pub(super) struct Choice {
    topics: Vec<TopicName>,
    /// All of them are private, and the event is not known to be public.
    is_private: bool,
}

impl Topics {
    pub fn of(placing: &Placing<'_>) -> Self {
        let choice = Choice::of(placing);

        let mut all = Vec::new();
        for (_, source) in SOURCES {
            extend(&mut all, enterable(placing, source(placing, &choice)));
        }
        Self { all, is_choice_private: choice.is_private }
    }

    pub fn with(&self, audience: Audience) -> Placement {
        Placement::new(audience, self.all.clone())
    }
}

impl Choice {
    fn of(placing: &Placing<'_>) -> Self {
        let Placing { way, routing, plugins, .. } = placing;

        let mut topics = match &plugins.route {
            Some(route) if plugins_may_route(placing) => routing.joined_among(route),
            _ if placing.is_resolved() && matches!(way.target, Target::Routed(_)) => Vec::new(),
            _ => way.topics.clone(),
        };
        extend(&mut topics, placing.delivering_topic().cloned());

        let topics = enterable(placing, topics);
        let is_private = routing.private.are_all_private(&topics) && !placing.was_public();
        Self { topics, is_private }
    }
}

/// Plugins cannot take an event out of a private topic that its sender has named, or overrule the operator.
fn plugins_may_route(placing: &Placing<'_>) -> bool {
    match &placing.way.target {
        Target::Shared(_) | Target::Restored(_) => false,
        target if placing.way.is_copy() && *target == Target::FETCHED => false,
        _ => placing.is_from_relay() || !placing.names_private_topics(),
    }
}

/// Leaves out the topics that do not take the event.
fn enterable(placing: &Placing<'_>, topics: Vec<TopicName>) -> Vec<TopicName> {
    let mut topics = placing.allowed(topics);
    if !topics.is_empty() && placing.is_barred() {
        topics.retain(|topic| placing.routing.private.contains(topic));
    }
    topics
}

fn chosen(placing: &Placing<'_>, choice: &Choice) -> Vec<TopicName> {
    // Such a request is public only for the sake of its targets, so it goes no further than they did.
    let only_follows = placing.is_request()
        && placing.has_public_target()
        && placing.local_reason().is_some()
        && !choice.is_private;
    if only_follows { Vec::new() } else { choice.topics.clone() }
}

/// A request follows its targets. So does a new version, unless it is only for private topics.
fn followed(placing: &Placing<'_>, choice: &Choice) -> Vec<TopicName> {
    if placing.related.affected.is_empty() || placing.way.target.is_decided() {
        return Vec::new();
    }

    let stays_private = choice.is_private || placing.is_barred();
    if placing.is_request() || !stays_private { placing.followed_topics() } else { Vec::new() }
}

/// An answer enters the public topics of the event that it answers.
fn conversation(placing: &Placing<'_>, choice: &Choice) -> Vec<TopicName> {
    let is_routed_nowhere = placing.plugins.route.as_ref().is_some_and(Vec::is_empty);
    if choice.is_private || is_routed_nowhere {
        return Vec::new();
    }
    placing.related.context_of.clone()
}

/// A client's request goes to the topics in which a neighbor had its target.
fn looked_up(placing: &Placing<'_>, choice: &Choice) -> Vec<TopicName> {
    let is_new_from_client = placing.client().is_some() && !placing.way.target.is_decided();
    if !placing.is_request() || !is_new_from_client || choice.is_private {
        return Vec::new();
    }
    placing.routing.joined_among(&placing.related.found_in)
}

impl Placing<'_> {
    /// The topic that has delivered the event. A request to delete direct messages is applied, but does not enter it.
    pub(super) fn delivering_topic(&self) -> Option<&TopicName> {
        self.way.origin.topic().filter(|_| !kinds::deletes_confidential(self.event))
    }
}

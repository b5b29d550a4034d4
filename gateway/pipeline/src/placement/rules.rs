//! The rules that give a new event its audience. The first one that applies decides.

use nostr_gateway_protocol::kinds;

use super::{Placing, extend, topics::Topics};
use crate::{Audience, LocalReason, Placement, Target, Viewer, rights::Ban};

/// Returns `None` if the rule does not apply.
type Rule = fn(&Placing<'_>, &Topics) -> Option<Placement>;

/// "Placement" in `docs/spec/sharing.md` has the same names, in the same order.
pub(super) const RULES: [(&str, Rule); 13] = [
    ("outsider's request without effect", request_without_effect),
    ("answer to a private event", answer_to_private_event),
    ("marked as private", marked_as_private),
    ("placed before", placed_before),
    ("successor", successor),
    ("found at a neighbor", found_at_neighbor),
    ("deletion of a private event", deletion_of_private_event),
    ("copied request", copied_request),
    ("only for private topics", only_for_private_topics),
    ("request in private topics", request_in_private_topics),
    ("barred kind", barred_kind),
    ("request with a public target", request_with_public_target),
    ("local", local),
];

/// Places an event as if the gateway did not know it. It is public if no rule applies.
pub(super) fn apply(placing: &Placing<'_>) -> Placement {
    let topics = Topics::of(placing);
    let decided = RULES.iter().find_map(|(name, rule)| Some((*name, rule(placing, &topics)?)));
    let (rule, mut placement) =
        decided.unwrap_or_else(|| ("public", Placement::new(Audience::Public, topics.all)));

    // A direct message can enter private topics, but their readers do not get it.
    if kinds::is_for_parties_only(placing.event.kind) {
        placement.audience = Audience::Parties;
    }

    tracing::trace!(rule, audience = placement.audience.name(), "placed an event");
    placement
}

/// A banned author, or a client without access, may remove what is here, but not use the gateway to reach others.
fn request_without_effect(placing: &Placing<'_>, _: &Topics) -> Option<Placement> {
    let Placing { event, way, related, routing, .. } = placing;
    if !placing.is_request() || !related.obsoleted.is_empty() {
        return None;
    }

    let is_from_store = way.target.is_resubmitted() || matches!(way.target, Target::Shared(_));
    let is_banned = routing.private.rights().snapshot().is_banned(Ban::Key(event.pubkey));
    if is_from_store || !(is_banned || placing.client().is_some_and(Viewer::is_outsider)) {
        return None;
    }

    // A request to delete what was private still reveals its id.
    let is_private = event.kind == kinds::DELETION && placing.limit_of_request().is_some();
    let audience =
        if is_private { Audience::Parties } else { Audience::Local(LocalReason::NoEffect) };
    Some(Placement::new(audience, Vec::new()))
}

/// An answer reveals the event that it answers.
fn answer_to_private_event(placing: &Placing<'_>, _: &Topics) -> Option<Placement> {
    let (topic, _) = placing.as_answer()?;
    Some(Placement::private(placing.allowed(topic)))
}

/// An export has recorded that the event is private.
fn marked_as_private(placing: &Placing<'_>, _: &Topics) -> Option<Placement> {
    let Target::Marked(marked) = &placing.way.target else { return None };
    if marked.audience == Audience::Parties {
        return Some(marked.clone());
    }

    marked.audience.is_private().then(|| Placement {
        is_from_relay: marked.is_from_relay,
        ..Placement::private(placing.allowed(placing.way.topics.clone()))
    })
}

/// A review decides whether an event is stored, and not who gets it.
fn placed_before(placing: &Placing<'_>, _: &Topics) -> Option<Placement> {
    let Target::Approved(decided) = &placing.way.target else { return None };
    Some(Placement { topics: placing.way.topics.clone(), ..decided.clone() })
}

fn successor(placing: &Placing<'_>, _: &Topics) -> Option<Placement> {
    matches!(placing.way.target, Target::Successor(_)).then(|| placing.as_successor())
}

fn found_at_neighbor(placing: &Placing<'_>, _: &Topics) -> Option<Placement> {
    matches!(placing.way.target, Target::Found(_)).then(|| placing.as_found())
}

/// A deletion request reveals the ids of its targets.
fn deletion_of_private_event(placing: &Placing<'_>, _: &Topics) -> Option<Placement> {
    if placing.event.kind != kinds::DELETION {
        return None;
    }

    // If a public topic has delivered the request, it is known there, and members would notice its absence.
    let private = &placing.routing.private;
    let delivered_by = placing.delivering_topic();
    if delivered_by.is_some_and(|topic| !private.contains(topic)) {
        return None;
    }

    let mut topics = placing.allowed(placing.limit_of_request()?.topics);
    topics.retain(|topic| private.contains(topic));
    topics.retain(|topic| !placing.is_from_relay() || placing.may_follow_into(topic));
    extend(&mut topics, delivered_by.cloned());

    let audience = if topics.is_empty() { Audience::Parties } else { Audience::Private };
    Some(Placement::new(audience, topics))
}

fn copied_request(placing: &Placing<'_>, _: &Topics) -> Option<Placement> {
    (placing.way.is_copy() && placing.is_request()).then(|| placing.as_copied_request())
}

/// The sender or the routes have chosen only private topics, or no others take such an event.
fn only_for_private_topics(placing: &Placing<'_>, topics: &Topics) -> Option<Placement> {
    if topics.is_choice_private || placing.is_barred() { private_in(placing, topics) } else { None }
}

/// A request has followed its targets into private topics, and concerns nothing that is public.
fn request_in_private_topics(placing: &Placing<'_>, topics: &Topics) -> Option<Placement> {
    let applies = placing.is_request() && !placing.has_public_target() && !placing.was_public();
    if applies { private_in(placing, topics) } else { None }
}

fn barred_kind(placing: &Placing<'_>, topics: &Topics) -> Option<Placement> {
    placing.is_barred().then(|| topics.with(Audience::Local(LocalReason::Barred)))
}

/// A request must reach the copies of its target, even if its client's other events stay local.
fn request_with_public_target(placing: &Placing<'_>, topics: &Topics) -> Option<Placement> {
    (placing.is_request() && placing.has_public_target()).then(|| topics.with(Audience::Public))
}

fn local(placing: &Placing<'_>, topics: &Topics) -> Option<Placement> {
    Some(topics.with(Audience::Local(placing.local_reason()?)))
}

/// Makes the event private, if all of its topics are.
fn private_in(placing: &Placing<'_>, topics: &Topics) -> Option<Placement> {
    // Only what all clients will read is deferred, so a released event is public unless it is for replicas.
    let private = &placing.routing.private;
    if placing.way.target.is_decided()
        && !topics.all.iter().any(|topic| private.is_for_replicas(topic))
    {
        return None;
    }

    // A cache writes back all that it reads, which must not move events to a private default topic.
    let is_from_cache =
        matches!(placing.local_reason(), Some(LocalReason::Localhost | LocalReason::CachingClient));
    if is_from_cache && placing.related.present.is_some() {
        return None;
    }

    private.are_all_private(&topics.all).then(|| topics.with(Audience::Private))
}

#[cfg(test)]
mod tests {
    use super::{super::topics::SOURCES, RULES};

    #[test]
    fn the_specification_has_the_same_rules_in_the_same_order() {
        let specification = include_str!("../../../../docs/spec/sharing.md");
        let rows =
            specification.lines().filter_map(|line| line.strip_prefix("| *")?.split_once('*'));
        let specified = Vec::from_iter(rows.map(|(name, _)| name));

        let (sources, rules) = (SOURCES.map(|(name, _)| name), RULES.map(|(name, _)| name));
        assert_eq!(specified, [&sources[..], &rules, &["public"]].concat());
    }
}

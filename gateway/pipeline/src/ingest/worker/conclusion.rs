//! Carries out the policy's decision: refuses the event, holds it for review, or accepts it.

use nostr_gateway_protocol::{Event, Prefix, Reason, TopicName, kinds};

use super::{
    PendingDecision, Shared, acceptance::accept, discard_of, store_answers::write_failure,
};
use crate::{
    Audience, Context, Decision, Direction, DiscardReason, LocalReason, Origin, Outcome,
    PendingReview, PolicyWorker, Presence, Target, Withheld,
    event::{
        hiding::Effects,
        refusals::{Cause, Grounds},
    },
    ingest::answer::Answer,
    placement::{self, PluginChoice, WayIn},
    refetch::retry::Discard,
    sending::Rejected,
    traits::store::review::{FROM_REMOVED_MEMBER, Waiting},
};

/// Applies the policy's decision.
pub(super) fn conclude(
    mut deciding: PendingDecision,
    decision: Decision,
    shared: &Shared,
    policy: &mut dyn PolicyWorker,
) {
    let (mut effects, mut review) = (Effects::default(), None);
    let mut apply =
        |deciding: &mut PendingDecision, decision, is_first, policy: &mut dyn PolicyWorker| {
            effects.extend(policy.take_effects());
            let route = match decision {
                Decision::Accept => None,
                Decision::Route(route) => Some(route),
                Decision::Hold { route, reason } => {
                    review.get_or_insert(reason);
                    route
                }
                Decision::Reject(reason) => {
                    return Err(reject(deciding, Withheld::Because(reason), shared, policy));
                }
                Decision::ShadowReject => {
                    return Err(reject(deciding, Withheld::Silently, shared, policy));
                }
            };
            if is_first || route.is_some() {
                choose_topics(deciding, route, shared, policy)
            } else {
                Ok(())
            }
        };
    let applied = apply(&mut deciding, decision, true, policy).and_then(|()| {
        let decision = evaluate_public(&deciding, shared, policy);
        decision.map_or(Ok(()), |decision| apply(&mut deciding, decision, false, policy))
    });
    if let Err(refused) = applied {
        return refuse(deciding, refused, shared);
    }
    let origin = &deciding.way.origin;
    let private = &shared.routing.private;
    if deciding.related.present.is_none() {
        if private.is_from_removed(origin) {
            let reason = FROM_REMOVED_MEMBER.to_owned();
            return hold_for_review(deciding, HeldBy::Removal, reason, Effects::default(), shared);
        }
        if private.is_from_unconfirmed(origin)
            && !deciding.is_ephemeral()
            && let Some((topic, peer)) = origin.peer()
        {
            shared.writer.record_unconfirmed(deciding.event.id, topic.clone(), peer);
        }
    }
    match review {
        Some(reason) if needs_review(&deciding) => {
            hold_for_review(deciding, HeldBy::Plugin, reason, effects, shared)
        }
        // The plugins of those topics were not asked, because their verdict would reveal the event.
        _ if deciding.conceal_presence
            && deciding.returns_to_private_topics()
            && deciding.obstacle.is_none() =>
        {
            deciding.answer(Answer::accepted(Outcome::Shadowed));
        }
        _ => accept(deciding, effects, shared),
    }
}

/// Answers with a refusal. A client that has meant the event for a private topic may also send it to `/`, so the
/// answer waits until the store knows that.
fn refuse(deciding: PendingDecision, refused: Answer, shared: &Shared) {
    // Clients send these to all their relays.
    let is_for_all = kinds::is_list_or_profile(deciding.event.kind);
    if deciding.way.origin.viewer().is_none() || is_for_all || !is_secret(&deciding, shared) {
        return deciding.answer(refused);
    }

    let (event, placement) = (deciding.event.clone(), deciding.placed.placement.clone());
    let done = move |recorded: Result<(), _>| {
        deciding.answer(recorded.map_or_else(write_failure, |()| refused));
    };
    shared.writer.keep_private(event, placement, Box::new(done));
}

/// Whether storing the event would make it a secret of private topics.
fn is_secret(deciding: &PendingDecision, shared: &Shared) -> bool {
    let placement = &deciding.placed.placement;
    placement.audience == Audience::Private
        && !deciding.is_ephemeral()
        && placement::is_secret(placement, &shared.routing.private)
}

/// Asks the plugins that get only public events. They get a deferred event when it is shared.
fn evaluate_public(
    deciding: &PendingDecision,
    shared: &Shared,
    policy: &mut dyn PolicyWorker,
) -> Option<Decision> {
    let PendingDecision { event, way, placed, .. } = deciding;
    if !policy.has_public_only_plugins()
        || matches!(way.target, Target::Approved(_) | Target::Successor(_))
        || [placed.placement.audience, placed.wanted.audience] != [Audience::Public; 2]
    {
        return None;
    }
    let mut topics = placed.wanted.topics.clone();
    topics.retain(|topic| !shared.routing.private.contains(topic));
    let context = Context { topics: &topics, ..deciding.context(Direction::In) };
    let decision = policy.evaluate_public(event, &context);

    // The first replica has accepted it. Here, these plugins may only hide it.
    Some(if way.target.copy().is_some() { Decision::Accept } else { decision })
}

fn reject(
    deciding: &PendingDecision,
    how: Withheld,
    shared: &Shared,
    policy: &mut dyn PolicyWorker,
) -> Answer {
    let refused = rejected(how, policy);
    let reason = match refused.outcome.refusal().map(|reason| reason.prefix) {
        Some(Prefix::Error) => DiscardReason::Failed,
        Some(Prefix::RateLimited) => DiscardReason::RateLimited,
        _ => DiscardReason::Rejected,
    };
    let plugin = refused.grounds.as_ref().and_then(|grounds| grounds.plugin.clone());
    if let (Origin::Upstream { .. }, DiscardReason::Rejected, Some(plugin), false) =
        (&deciding.way.origin, reason, &plugin, deciding.is_ephemeral())
    {
        let topics = deciding.placed.wanted.topics.clone();
        let way = Rejected::from_relay(&deciding.event, deciding.way.origin.log_name(), topics);
        shared.writer.record_rejected(deciding.event.id, way, plugin.clone());
    }
    shared.discard(&deciding.event, &deciding.way, reason, plugin);
    refused
}

/// The answer for an event that the policy has just rejected or withheld.
fn rejected(how: Withheld, policy: &mut dyn PolicyWorker) -> Answer {
    let (outcome, reason) = match how {
        Withheld::Because(reason) => (Outcome::Refused(Cause::Plugin, reason.clone()), reason),
        Withheld::Silently => {
            (Outcome::Shadowed, Reason::blocked("shadow-rejected; the sender was not told"))
        }
    };
    let plugin = policy.take_rejecting_plugin();
    Answer::with(outcome, Grounds { plugin, ..Grounds::verified(Cause::Plugin, reason) })
}

/// Whether an event that a plugin holds goes to the review queue.
fn needs_review(deciding: &PendingDecision) -> bool {
    let PendingDecision { event, way, related, placed, presence, .. } = deciding;
    // Requests to delete and to vanish must not wait, and what the operator shares is approved.
    if matches!(event.kind, kinds::DELETION | kinds::VANISH)
        || matches!(way.target, Target::Shared(_))
    {
        return false;
    }
    let is_duplicate = related.present.as_ref().is_some_and(|present| {
        matches!(presence, Presence::Known | Presence::KnownElsewhere)
            && placed.deferred.is_none()
            && present.audience == placed.placement.audience
            && placed.placement.topics.iter().all(|topic| present.topics.contains(topic))
    });
    deciding.conceal_presence || !is_duplicate
}

/// Puts an event into the review queue instead of the store.
fn hold_for_review(
    deciding: PendingDecision,
    by: HeldBy,
    reason: String,
    effects: Effects,
    shared: &Shared,
) {
    let refused = |text: &'static str, grounds| {
        Answer::with(Outcome::Refused(Cause::Review, Reason::blocked(text)), grounds)
    };
    if deciding.is_ephemeral() {
        let grounds = Grounds::of_review("ephemeral events cannot be held for review", &reason);
        return deciding.answer(refused("rejected by the policy of this relay", grounds));
    }
    let Effects { waiting, on_stored, .. } = effects;
    let is_for_job = !waiting.jobs.is_empty() && !waiting.needs_review;
    let grounds = Grounds::of_review(
        if is_for_job { "held for a check" } else { "held for review" },
        &reason,
    );

    // The answer follows the later write into the queue, and so this one, too.
    if is_secret(&deciding, shared) {
        let (event, placement) = (deciding.event.clone(), deciding.placed.placement.clone());
        shared.writer.keep_private(event, placement, Box::new(drop));
    }

    let PendingDecision { event, way, account, placed, reply, permits, .. } = deciding;
    let writer = shared.writer.clone();
    // Without a record, the copy of another member is still fetched.
    let discard = match by {
        HeldBy::Removal => None,
        HeldBy::Plugin => discard_of(&way, DiscardReason::Held, grounds.plugin.clone()),
    };
    let mut placement = placed.placement;
    let awaits_private_copy = placement.audience == Audience::Local(LocalReason::Waiting);
    // An approved event is shared at once, so the queue gets the placement that would follow the deferral.
    if let Some(deferred) = placed.deferred {
        (placement.audience, placement.topics) = match deferred.then {
            Audience::Public | Audience::Local(LocalReason::NewAuthor) => {
                (Audience::Public, deferred.topics)
            }
            Audience::Private => (Audience::Private, deferred.topics),
            local => (local, Vec::new()),
        };
    }
    let (origin, received_at) = (way.origin.log_name(), way.received_at);
    let source = Waiting::source_of(&event, &way.origin);
    let waiting = (!waiting.jobs.is_empty()).then_some(Waiting {
        account,
        source,
        awaits_private_copy,
        ..waiting
    });
    let review = PendingReview {
        is_trusted: way.origin.is_trusted(),
        event: Event::clone(&event),
        reason,
        origin,
        placement,
        received_at,
        waiting,
    };
    let done = move |queued| {
        if let (Ok(is_queued), Some(discard)) = (&queued, discard) {
            let reason = if *is_queued { discard.reason } else { DiscardReason::RateLimited };
            writer.record_discarded(&event, Discard { reason, ..discard });
        }
        let outcome = match queued {
            Ok(true) if is_for_job => {
                refused("held for a check; it is published if it passes", grounds)
            }
            Ok(true) => {
                refused("held for review; it is published if the operator approves it", grounds)
            }
            Ok(false) => Answer::refused(Grounds {
                reason: Reason::new(Prefix::RateLimited, "too many events are waiting for review"),
                ..grounds
            }),
            Err(error) => write_failure(error),
        };
        reply.send(outcome);
        drop((permits, on_stored));
    };
    shared.writer.hold_for_review(review, Box::new(done));
}

/// Why an event enters the review queue.
enum HeldBy {
    Plugin,
    /// Only a removed member has delivered it.
    Removal,
}

/// Places the event with the route of a plugin, and without the topics that plugins keep it out of.
///
/// # Errors
/// With the answer if the event is refused.
fn choose_topics(
    deciding: &mut PendingDecision,
    route: Option<Vec<TopicName>>,
    shared: &Shared,
    policy: &mut dyn PolicyWorker,
) -> Result<(), Answer> {
    let refused = |reason| Answer::refuse_verified(Cause::Access, reason);
    let mut plugins = PluginChoice { route, withheld: Vec::new() };
    if plugins.route.is_some() {
        deciding.place(&plugins, shared).map_err(refused)?;
    }
    let WayIn { origin, target, received_at, .. } = &deciding.way;
    if target.is_decided()
        || target.copy().is_some()
        || !policy.has_plugins_for(Direction::ToTopics)
    {
        return Ok(());
    }
    // Asked before the event is stored in the topics, because other members can fetch it from then on.
    let topics = deciding.topics_for_plugins();
    let own = deciding.way.source_topic();
    let out: Vec<_> = topics.iter().filter(|topic| Some(*topic) != own).cloned().collect();
    if out.is_empty() {
        return Ok(());
    }
    let received_at = *received_at;
    let context = Context { direction: Direction::ToTopics, origin, topics: &out, received_at };
    let is_named = origin.viewer().is_some() && !matches!(target, Target::Routed(_));
    let is_private =
        deciding.placed.wanted.audience.is_private() || topics != deciding.placed.wanted.topics;
    let allowed = match policy.check_outbound(&deciding.event, &context) {
        Ok(allowed) => allowed,
        // The sender meant it for these topics only.
        Err(how) if out.len() == topics.len() && (is_named || is_private) => {
            return Err(rejected(how, policy));
        }
        Err(_) => Vec::new(),
    };
    plugins.withheld = out.into_iter().filter(|topic| !allowed.contains(topic)).collect();
    if plugins.withheld.is_empty() {
        Ok(())
    } else {
        deciding.place(&plugins, shared).map_err(refused)
    }
}

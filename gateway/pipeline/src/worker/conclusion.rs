//! Carries out the policy's decision: refuses the event, holds it for review, delivers it or stores it.

use std::sync::atomic::Ordering;

use nostr_gateway_protocol::{Event, Prefix, Reason, TopicName, VerifiedEvent, kinds};

use super::{Obstacle, PendingDecision, Shared, answer, deleted, removed, vanished};
use crate::{
    Audience, Context, Decision, Direction, DiscardReason, EphemeralEvent, LocalReason,
    MAX_IN_FLIGHT, Outcome, PendingReview, PolicyWorker, Presence, StoreError, Target, Withheld,
    Write, WriteOutcome,
    answer::Answer,
    budget::is_by_local_user,
    hiding::Effects,
    placement::{Placed, PluginChoice, WayIn},
    refusals::{Cause, Grounds},
};

/// Applies the policy's decision.
pub(super) fn conclude(
    mut deciding: PendingDecision,
    decision: Decision,
    shared: &Shared,
    policy: &mut dyn PolicyWorker,
) {
    let Effects { hides, on_stored } = policy.take_effects();
    // Requests to delete and to vanish must not wait, and what the operator shares is approved.
    let review = match &decision {
        Decision::Hold { reason, .. }
            if !matches!(deciding.event.kind, kinds::DELETION | kinds::VANISH)
                && !matches!(deciding.way.target, Target::Shared(_)) =>
        {
            Some(reason.clone())
        }
        _ => None,
    };
    let route = match decision {
        Decision::Accept => None,
        Decision::Route(route) => Some(route),
        Decision::Hold { route, .. } => route,
        Decision::Reject(reason) => {
            let refused = rejected(Withheld::Because(reason), policy);
            if refused.outcome.is_settled() {
                record_refusal(&deciding.event, deciding.way.source_topic(), shared);
            }
            return deciding.answer(refused);
        }
        Decision::ShadowReject => {
            record_refusal(&deciding.event, deciding.way.source_topic(), shared);
            return deciding.answer(rejected(Withheld::Silently, policy));
        }
    };
    if let Err(refused) = choose_topics(&mut deciding, route, shared, policy) {
        return deciding.answer(refused);
    }
    let placement = &deciding.placed.placement;
    let is_unchanged = deciding.related.present.as_ref().is_some_and(|present| {
        matches!(deciding.presence, Presence::Known | Presence::KnownElsewhere)
            && deciding.placed.deferred.is_none()
            && present.audience == placement.audience
            && placement.topics.iter().all(|topic| present.topics.contains(topic))
    });
    if let Some(reason) = review
        && (deciding.conceal_presence || !is_unchanged)
    {
        return hold_for_review(deciding, reason, shared);
    }
    let is_ephemeral = deciding.is_ephemeral();
    let PendingDecision {
        event,
        way,
        account,
        related,
        placed,
        conceal_presence,
        obstacle,
        vanish,
        forward,
        reply,
        permits,
        ..
    } = deciding;
    let WayIn { origin, target, received_at, .. } = way;
    let Placed { mut placement, deferred, remark, wanted } = placed;
    let is_shared = matches!(wanted.audience, Audience::Public | Audience::Private);
    // A held event has a writer unless its client was trusted.
    let is_by_user = match (&target, &related.present) {
        (Target::Released(_), Some(present)) => present.writer.is_none(),
        (_, Some(_)) => false,
        (_, None) => is_by_local_user(&event, &origin, is_shared, received_at),
    };
    if is_by_user && !is_ephemeral && obstacle.is_none() {
        shared.budgets.authors().add_user(event.pubkey, received_at);
    }
    let conceal_newer = origin.viewer().is_some_and(|viewer| {
        related.affected.iter().any(|version| !viewer.may_read_placed(&event, version))
    });
    let answer = move |result: Answer| answer(reply, result.remarking(remark));
    match obstacle {
        None => {}
        Some(Obstacle::Banned) => {
            // The ban may have been lifted since.
            let reason = shared.moderation.refusal(&event).unwrap_or(Reason::blocked("banned"));
            return answer(shadowed(Cause::Ban, reason));
        }
        // The store refuses it, and must not record it as discarded in these topics.
        Some(Obstacle::Deleted) => placement.topics.clear(),
    }
    let mut forward =
        forward.filter(|_| origin.topic().is_some_and(|own| placement.topics.contains(own)));
    // Only the store knows whether a version is the newest.
    let has_versions =
        matches!(event.class(), kinds::Class::Replaceable | kinds::Class::Addressable);
    if let Some(forward) = forward.take_if(|_| !has_versions) {
        forward();
    }
    if is_ephemeral {
        let Some((topics, reach)) = shared.recent.record(&event.id, placement) else {
            let known = if conceal_presence { Outcome::Shadowed } else { Outcome::Duplicate };
            return answer(Answer::accepted(known));
        };
        // Sending fails only when there are no subscribers.
        let _ =
            shared.ephemerals.send(EphemeralEvent { event, topics: topics.into(), reach, origin });
        return answer(Answer::accepted(Outcome::Ephemeral));
    }

    if event.kind == kinds::DELETION
        && !matches!(target, Target::Found(_))
        && origin.topic().is_some_and(|own| !placement.topics.contains(own))
    {
        // The event is stored, but not in this topic, whose members would offer it again and again.
        record_refusal(&event, origin.topic(), shared);
    }
    let is_client = origin.viewer().is_some();
    let done = Box::new(move |result: Result<WriteOutcome, StoreError>| {
        let is_stored = matches!(result, Ok(WriteOutcome::New(_) | WriteOutcome::AddedToTopic(_)));
        if let Some(on_stored) = on_stored.filter(|_| is_stored) {
            on_stored();
        }
        let accepted = Answer::accepted;
        let superseded =
            || Reason::new(Prefix::Replaced, "a newer version of this event is stored");
        let outcome = match result {
            Ok(WriteOutcome::New(seq)) => accepted(Outcome::Stored(seq)),
            Ok(WriteOutcome::AddedToTopic(seq)) if conceal_presence => {
                accepted(Outcome::Stored(seq))
            }
            Ok(WriteOutcome::Duplicate) if conceal_presence => accepted(Outcome::Shadowed),
            Ok(WriteOutcome::Deleted) if conceal_presence => shadowed(Cause::Deleted, deleted()),
            Ok(WriteOutcome::Superseded) if conceal_newer => {
                shadowed(Cause::Replaced, superseded())
            }
            Ok(WriteOutcome::AddedToTopic(seq)) => accepted(Outcome::AddedToTopic(seq)),
            Ok(WriteOutcome::Duplicate) => accepted(Outcome::Duplicate),
            Ok(WriteOutcome::Superseded) if is_client => {
                Answer::refuse_verified(Cause::Replaced, superseded())
            }
            // Not recorded: peers, relays and files have old versions all the time.
            Ok(WriteOutcome::Superseded) => Answer {
                outcome: Outcome::Refused(Cause::Replaced, superseded()),
                grounds: None,
                remark: None,
            },
            Ok(WriteOutcome::Deleted) => Answer::refuse_verified(Cause::Deleted, deleted()),
            Ok(WriteOutcome::Vanished) => Answer::refuse_verified(Cause::Deleted, vanished()),
            Ok(WriteOutcome::Removed) => Answer::refuse_verified(Cause::Deleted, removed()),
            Err(error) => not_stored(&error),
        };
        if let Some(forward) = forward.filter(|_| !matches!(outcome.outcome, Outcome::Refused(..)))
        {
            forward();
        }
        answer(outcome);
        // Release the permits here: the submitter may be stalled while other copies wait.
        drop(permits);
    });
    // Events that wait for external answers will not reach the store soon.
    let in_flight = (MAX_IN_FLIGHT - shared.permits.available_permits())
        .saturating_sub(shared.awaiting_plugin.load(Ordering::Relaxed));
    let is_known = related.present.is_some();
    let is_in_private_topic = placement.audience == Audience::Private
        || matches!(&target, Target::Topics(topics) if shared.routing.private.are_all_private(topics));
    if is_known
        && is_in_private_topic
        && let Err(error) = shared.writer.keep(&event.id)
    {
        tracing::warn!(%error, "cannot take an event of a private topic out of the budgets");
    }
    let account = account.filter(|_| placement.audience != Audience::Private);
    let write = Write {
        event,
        placement,
        is_known,
        deferred,
        hides,
        account,
        vanish,
        in_flight,
        origin,
        done,
    };
    if let Err(error) = shared.writer.write(write) {
        // The write took the reply with it, so the submitter sees a closed channel.
        tracing::error!(%error, "the store no longer accepts events");
        shared.metrics.store_failures.inc();
    }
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

/// Refuses an event, but reports success to its sender.
fn shadowed(cause: Cause, reason: Reason) -> Answer {
    Answer::with(Outcome::Shadowed, Grounds::verified(cause, reason))
}

/// Puts an event into the review queue instead of the store.
fn hold_for_review(deciding: PendingDecision, reason: String, shared: &Shared) {
    let refused = |text: &'static str, grounds| {
        Answer::with(Outcome::Refused(Cause::Review, Reason::blocked(text)), grounds)
    };
    if deciding.is_ephemeral() {
        let grounds = Grounds::of_review("ephemeral events cannot be held for review", &reason);
        return deciding.answer(refused("rejected by the policy of this relay", grounds));
    }
    let grounds = Grounds::of_review("held for review", &reason);
    let PendingDecision { event, way, placed, reply, permits, .. } = deciding;
    let (writer, from) = (shared.writer.clone(), way.source_topic().cloned());
    let mut placement = placed.placement;
    // The approval replaces the wait.
    if let Some(deferred) = placed.deferred {
        (placement.audience, placement.topics) = match deferred.then {
            Audience::Public | Audience::Local(LocalReason::Held) => {
                (Audience::Public, deferred.topics)
            }
            local => (local, Vec::new()),
        };
    }
    let (origin, received_at) = (way.origin.log_name(), way.received_at);
    let review =
        PendingReview { event: Event::clone(&event), reason, origin, placement, received_at };
    let done = move |queued| {
        let outcome = match queued {
            Ok(true) => {
                if let Some(topic) = from {
                    writer.record_discarded(&event, &[topic], DiscardReason::Refused);
                }
                refused("held for review; it is published if the operator approves it", grounds)
            }
            Ok(false) => Answer::refused(Grounds {
                reason: Reason::new(Prefix::RateLimited, "too many events are waiting for review"),
                ..grounds
            }),
            Err(error) => not_stored(&error),
        };
        answer(reply, outcome);
        drop(permits);
    };
    shared.writer.hold_for_review(review, Box::new(done));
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
    if target.is_decided() || !policy.has_plugins_for(Direction::ToTopics) {
        return Ok(());
    }
    // Asked before the event is stored in the topics, because other members can fetch it from then on.
    let wanted = &deciding.placed.wanted;
    let own = origin.topic();
    let out: Vec<_> = wanted.topics.iter().filter(|topic| Some(*topic) != own).cloned().collect();
    if out.is_empty() {
        return Ok(());
    }
    let received_at = *received_at;
    let context = Context { direction: Direction::ToTopics, origin, topics: &out, received_at };
    let is_named = origin.viewer().is_some() && !matches!(target, Target::Routed(_));
    let allowed = match policy.check_outbound(&deciding.event, &context) {
        Ok(allowed) => allowed,
        // The sender meant it for these topics only.
        Err(how)
            if out.len() == wanted.topics.len() && (is_named || wanted.audience.is_private()) =>
        {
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

/// Records an event that a topic delivered and the policy refused, so that it is not fetched from other
/// members.
fn record_refusal(event: &VerifiedEvent, topic: Option<&TopicName>, shared: &Shared) {
    if let Some(topic) = topic
        && event.class() != kinds::Class::Ephemeral
    {
        shared.writer.record_discarded(event, std::slice::from_ref(topic), DiscardReason::Refused);
    }
}

/// Logs only at debug level, because the store logs the cause once for all events.
fn not_stored(error: &StoreError) -> Answer {
    tracing::debug!(%error, "an event was not stored");
    let reason = match error {
        StoreError::DiskFull => Reason::error(error.to_string()),
        _ => Reason::error(super::NOT_STORED),
    };
    Answer::refuse_verified(Cause::Store, reason)
}

//! Carries out the policy's decision: refuses the event, holds it for review, delivers it or stores it.

use std::sync::atomic::Ordering;

use super::{
    Obstacle, PendingDecision, Shared, answer, client, deleted, own_topic, removed, vanished,
};
use crate::{
    pipeline::{
        Affected, Context, Decision, Direction, DiscardReason, EphemeralEvent, LocalReason,
        LocalWrite, MAX_IN_FLIGHT, Origin, Outcome, PendingReview, PolicyWorker, StoreError,
        Withheld, Write, WriteOutcome,
        answer::Answer,
        refusals::{Cause, Grounds},
    },
    protocol::{Event, Prefix, Reason, TopicName, VerifiedEvent, kinds},
};

/// Applies the policy's decision.
pub(super) fn conclude(
    mut deciding: PendingDecision,
    decision: Decision,
    shared: &Shared,
    policy: &mut dyn PolicyWorker,
) {
    // Requests to delete and to vanish must not wait.
    let review = match &decision {
        Decision::Hold { reason, .. }
            if !matches!(deciding.event.kind, kinds::DELETION | kinds::VANISH) =>
        {
            Some(reason.clone())
        }
        _ => None,
    };
    match decision {
        Decision::Accept | Decision::Hold { route: None, .. } => {}
        Decision::Reject(reason) => {
            let refused = rejected(Withheld::Because(reason), policy);
            if refused.outcome.is_settled() {
                record_refusal(&deciding.event, &deciding.origin, shared);
            }
            return deciding.answer(refused);
        }
        Decision::ShadowReject => {
            record_refusal(&deciding.event, &deciding.origin, shared);
            return deciding.answer(rejected(Withheld::Silently, policy));
        }
        Decision::Route(chosen) | Decision::Hold { route: Some(chosen), .. } => {
            let mut topics = shared.routing.ours(&chosen);
            deciding.for_all = false;
            if kinds::barred_from_public_topics(&deciding.event, deciding.received_at).is_some() {
                topics.retain(|topic| shared.routing.private.contains(topic));
            }
            if deciding.confined {
                topics.retain(|topic| deciding.affected.topics.contains(topic));
            }
            // An event from a swarm stays in the topic that delivered it.
            if let Some(own) = own_topic(&deciding.event, &deciding.origin)
                && !topics.contains(own)
            {
                topics.push(own.clone());
            }
            deciding.topics = topics;
        }
    }

    // An event published for everyone does not become private by affecting events in a private topic.
    let stays_public = deciding.for_all && deciding.affected.public;
    let confined = deciding.confined;
    let is_private = |topics: &[TopicName]| {
        confined || shared.routing.private.are_all_private(topics) && !stays_public
    };
    let was_private = is_private(&deciding.topics);
    if let Err(stays) = filter_outbound_topics(&mut deciding, policy) {
        // Without its private topics the event would be public. A client that published it to topics did not
        // want that either.
        if was_private || deciding.for_topics {
            return deciding.answer(rejected(stays, policy));
        }
    }
    let private = is_private(&deciding.topics);
    if let Some(reason) = review
        && (deciding.is_hidden || !deciding.is_duplicate)
    {
        return hold_for_review(deciding, reason, private, shared);
    }
    let is_copy = deciding.is_repeated
        && matches!(deciding.local, Some(LocalReason::Localhost | LocalReason::CachingClient));
    if is_copy && deciding.is_ephemeral() {
        return deciding.answer(Answer::accepted(Outcome::Shadowed));
    }
    // Without its private topics a new event would be public, so it keeps them.
    let local = deciding
        .local
        .filter(|_| !private || is_copy)
        .map(|reason| keep_local(&mut deciding, reason));
    let is_ephemeral = deciding.is_ephemeral();
    let hides_newer = client(&deciding.origin).is_some_and(|viewer| {
        let Affected { topics, public, .. } = &deciding.affected;
        !public && !topics.is_empty() && !topics.iter().any(|t| viewer.may_read_topic(t))
    });
    let PendingDecision {
        event, origin, mut topics, is_hidden, obstacle, vanish, reply, held, ..
    } = deciding;
    match obstacle {
        None => {}
        Some(Obstacle::Banned) => {
            // The ban may have been lifted since.
            let reason = shared.moderation.refusal(&event).unwrap_or(Reason::blocked("banned"));
            return answer(reply, shadowed(Cause::Ban, reason));
        }
        // The store refuses it, and must not record it as discarded in these topics.
        Some(Obstacle::Deleted) => topics.clear(),
    }
    if is_ephemeral {
        let Some((topics, audience)) = shared.recent.record(&event.id, topics, private) else {
            let known = if is_hidden { Outcome::Shadowed } else { Outcome::Duplicate };
            return answer(reply, Answer::accepted(known));
        };
        // Sending fails only when there are no subscribers.
        let _ = shared.ephemerals.send(EphemeralEvent {
            event,
            topics: topics.into(),
            is_local: local.is_some(),
            audience,
            origin,
        });
        return answer(reply, Answer::accepted(Outcome::Passed));
    }

    if event.kind == kinds::DELETION && origin.topic().is_some_and(|own| !topics.contains(own)) {
        // The event is stored, but not in this topic, whose members would offer it again and again.
        record_refusal(&event, &origin, shared);
    }
    let is_client = client(&origin).is_some();
    let done = Box::new(move |result: Result<WriteOutcome, StoreError>| {
        let accepted = Answer::accepted;
        let superseded =
            || Reason::new(Prefix::Replaced, "a newer version of this event is stored");
        let outcome = match result {
            Ok(WriteOutcome::New(seq)) => accepted(Outcome::Stored(seq)),
            Ok(WriteOutcome::Joined(seq)) if is_hidden => accepted(Outcome::Stored(seq)),
            Ok(WriteOutcome::Duplicate) if is_hidden => accepted(Outcome::Shadowed),
            Ok(WriteOutcome::Deleted) if is_hidden => shadowed(Cause::Deleted, deleted()),
            Ok(WriteOutcome::Superseded) if hides_newer => shadowed(Cause::Replaced, superseded()),
            Ok(WriteOutcome::Joined(seq)) => accepted(Outcome::Joined(seq)),
            Ok(WriteOutcome::Duplicate) => accepted(Outcome::Duplicate),
            Ok(WriteOutcome::Superseded) if is_client => {
                Answer::verified(Cause::Replaced, superseded())
            }
            // Not recorded: peers, relays and files have old versions all the time.
            Ok(WriteOutcome::Superseded) => {
                Answer { outcome: Outcome::Refused(superseded()), grounds: None }
            }
            Ok(WriteOutcome::Deleted) => Answer::verified(Cause::Deleted, deleted()),
            Ok(WriteOutcome::Vanished) => Answer::verified(Cause::Deleted, vanished()),
            Ok(WriteOutcome::Removed) => Answer::verified(Cause::Deleted, removed()),
            Err(error) => not_stored(&error),
        };
        answer(reply, outcome);
        // Release the permits here: the submitter may be stalled while other copies wait.
        drop(held);
    });
    // Events that wait for external answers will not reach the store soon.
    let in_flight = (MAX_IN_FLIGHT - shared.permits.available_permits())
        .saturating_sub(shared.aside.load(Ordering::Relaxed));
    let write = Write { event, topics, private, local, vanish, in_flight, origin, done };
    if let Err(error) = shared.writer.write(write) {
        // The write took the reply with it, so the submitter sees a closed channel.
        tracing::error!(%error, "the store no longer accepts events");
        shared.metrics.store_failures.inc();
    }
}

/// The answer for an event that the policy has just rejected or withheld.
fn rejected(how: Withheld, policy: &mut dyn PolicyWorker) -> Answer {
    let (outcome, reason) = match how {
        Withheld::Because(reason) => (Outcome::Refused(reason.clone()), reason),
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
fn hold_for_review(deciding: PendingDecision, reason: String, private: bool, shared: &Shared) {
    let refused = |text: &'static str, grounds| {
        Answer::with(Outcome::Refused(Reason::blocked(text)), grounds)
    };
    if deciding.is_ephemeral() {
        let grounds = Grounds::of_review("ephemeral events cannot be held for review", &reason);
        return deciding.answer(refused("rejected by the policy of this relay", grounds));
    }
    let grounds = Grounds::of_review("held for review", &reason);
    let PendingDecision { event, origin, topics, local, received_at, reply, held, .. } = deciding;
    let (writer, from) = (shared.writer.clone(), origin.topic().cloned());
    // The approval replaces the wait of a new author's first events.
    let local = local.filter(|reason| !matches!(reason, LocalReason::Held { .. }));
    let origin = local.map_or_else(|| origin.log_name(), LocalReason::log_name);
    let review =
        PendingReview { event: Event::clone(&event), reason, origin, topics, private, received_at };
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
        drop(held);
    };
    shared.writer.hold_for_review(review, Box::new(done));
}

/// Takes an event out of its topics. Requests to delete and to vanish stay in those of their targets.
fn keep_local(deciding: &mut PendingDecision, reason: LocalReason) -> LocalWrite {
    let topics = deciding.topics.clone();
    let is_request = matches!(deciding.event.kind, kinds::DELETION | kinds::VANISH);
    deciding.topics.retain(|topic| is_request && deciding.affected.topics.contains(topic));
    LocalWrite { reason, topics }
}

/// Asks the policy which topics the event may enter, and removes the others. This happens before the event is
/// stored in them, because other members can fetch it from then on. The topic that delivered the event is not
/// checked.
///
/// # Errors
/// When no topic is left.
fn filter_outbound_topics(
    deciding: &mut PendingDecision,
    policy: &mut dyn PolicyWorker,
) -> Result<(), Withheld> {
    if deciding.is_released
        || deciding.topics.is_empty()
        || !policy.has_plugins_for(Direction::ToTopics)
    {
        return Ok(());
    }
    let PendingDecision { event, origin, topics, received_at, .. } = deciding;
    let own = origin.topic();
    let out: Vec<_> = topics.iter().filter(|topic| Some(*topic) != own).cloned().collect();
    if out.is_empty() {
        return Ok(());
    }
    let received_at = *received_at;
    let context = Context { direction: Direction::ToTopics, origin, topics: &out, received_at };
    let left = policy.check_outbound(event, &context);
    let may = left.as_deref().unwrap_or_default();
    topics.retain(|topic| Some(topic) == own || may.contains(topic));
    match left {
        Err(stays) if topics.is_empty() => Err(stays),
        _ => Ok(()),
    }
}

/// Records an event that a topic delivered and the policy refused, so that it is not fetched from other
/// members.
fn record_refusal(event: &VerifiedEvent, origin: &Origin, shared: &Shared) {
    if let Some(topic) = origin.topic()
        && event.class() != kinds::Class::Ephemeral
    {
        shared.writer.record_discarded(event, std::slice::from_ref(topic), DiscardReason::Refused);
    }
}

/// Logs only at debug level, because the store logs the cause once for all events.
fn not_stored(error: &StoreError) -> Answer {
    tracing::debug!(%error, "an event was not stored");
    let disk_full = StoreError::DISK_FULL;
    let is_disk_full = error.0 == disk_full;
    let why = if is_disk_full { disk_full } else { "the event could not be stored" };
    Answer::verified(Cause::Error, Reason::error(why))
}

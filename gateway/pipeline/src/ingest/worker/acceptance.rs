//! Completes an event that the policy has accepted: forwards it, and delivers or stores it.

use std::sync::atomic::Ordering;

use nostr_gateway_protocol::{Reason, kinds};

use super::{
    Obstacle, PendingDecision, Shared,
    store_answers::{Disclosure, write_failure, written},
};
use crate::{
    Audience, DiscardReason, EphemeralEvent, LocalReason, MAX_IN_FLIGHT, Outcome, StoreError,
    Target, Viewer, Write, WriteOutcome,
    budget::is_by_local_user,
    event::{hiding::Effects, refusals::Cause},
    ingest::answer::Answer,
    placement::Placed,
    replicas,
};

pub(super) fn accept(mut deciding: PendingDecision, effects: Effects, shared: &Shared) {
    match deciding.obstacle {
        None => note_local_user(&deciding, shared),
        Some(Obstacle::Banned) => {
            // The ban may have been lifted since.
            let reason =
                shared.moderation.refusal(&deciding.event).unwrap_or(Reason::blocked("banned"));
            return deciding.answer(Answer::refuse_silently(Cause::Ban, reason));
        }
        // The store will refuse the event. Clear its topics, so that it is not recorded as discarded in them.
        Some(Obstacle::Deleted) => deciding.placed.placement.topics.clear(),
    }
    // The store also refuses a superseded version, and records it as discarded in its topics. Members of a topic
    // that lacks the newer version must still offer it, so such topics are left out.
    let newer = deciding.related.newer.iter().find(|newer| newer.audience == Audience::Public);
    if let Some(newer) = newer {
        deciding.placed.placement.topics.retain(|topic| newer.topics.contains(topic));
    }
    forward_or_discard(&mut deciding, shared);
    if deciding.is_ephemeral() {
        deliver(deciding, shared);
    } else {
        exempt_private_from_budgets(&mut deciding, shared);
        store(deciding, effects, shared);
    }
}

/// Tells the budgets if the author is a user of a local program.
fn note_local_user(deciding: &PendingDecision, shared: &Shared) {
    let PendingDecision { event, way, related, placed, .. } = deciding;
    let is_shared = matches!(placed.wanted.audience, Audience::Public | Audience::Private);
    let is_by_user = match (&way.target, &related.present) {
        (Target::Released { is_trusted, .. }, Some(present)) => {
            *is_trusted && present.writer.is_none()
        }
        (_, Some(_)) => false,
        (_, None) => is_by_local_user(event, &way.origin, is_shared, way.received_at),
    };
    if is_by_user && !deciding.is_ephemeral() {
        shared.budgets.authors().add_user(event.pubkey, way.received_at);
    }
}

/// Passes the event on in the topic that delivered it, if it enters that topic. An event with versions keeps
/// its `forward` until the commit, because only the store knows whether it is the newest.
fn forward_or_discard(deciding: &mut PendingDecision, shared: &Shared) {
    let PendingDecision { event, way, placed, forward, .. } = deciding;
    let has_versions =
        matches!(event.class(), kinds::Class::Replaceable | kinds::Class::Addressable);
    let enters_own_topic = way.target.copy().is_some()
        || way.origin.topic().is_some_and(|own| placed.placement.topics.contains(own));
    if !enters_own_topic {
        *forward = None;
        if kinds::is_request(event.kind) && !matches!(way.target, Target::Found(_)) {
            // The request is stored, but not in the topic that delivered it. Record it as discarded there, or
            // the members would offer it again and again.
            let is_banned = placed.wanted.audience == Audience::Local(LocalReason::NoEffect);
            let reason = if is_banned { DiscardReason::Banned } else { DiscardReason::Refused };
            shared.discard(event, way, reason, None);
        }
    } else if !has_versions && let Some(forward) = forward.take() {
        forward();
    }
}

/// Sends an ephemeral event to its consumers, unless they got it recently.
fn deliver(deciding: PendingDecision, shared: &Shared) {
    let PendingDecision { event, way, mut placed, conceal_presence, reply, .. } = deciding;

    // For other events, the store does this.
    if replicas::is_copied(&event, placed.placement.audience) {
        let mut more = shared.routing.private.replica_topics();
        more.retain(|topic| !placed.placement.topics.contains(topic));
        placed.placement.topics.extend(more);
    }

    let outcome = match shared.recent.record(&event.id, placed.placement) {
        Some((topics, reach)) => {
            let event = EphemeralEvent { event, topics: topics.into(), reach, origin: way.origin };
            // Sending fails only when there are no subscribers.
            let _ = shared.ephemerals.send(event);
            Outcome::Ephemeral
        }
        None if conceal_presence => Outcome::Shadowed,
        None => Outcome::Duplicate,
    };
    reply.send(Answer::accepted(outcome).remarking(placed.remark));
}

/// Takes an event of a private topic out of the budgets, also if a public topic has delivered it before.
/// Events that an `[[upstream]]` only copies, such as context, stay in the budgets. So do the events of outsiders.
fn exempt_private_from_budgets(deciding: &mut PendingDecision, shared: &Shared) {
    let PendingDecision { event, way, related, placed, account, .. } = deciding;
    if way.origin.viewer().is_some_and(Viewer::is_outsider) {
        return;
    }
    if way.is_copy() {
        // The tombstone for an event of a topic must last as long as that event would have.
        let deletes = kinds::is_request(event.kind) && !related.obsoleted.is_empty();
        if deletes && !placed.placement.topics.is_empty() {
            *account = None;
        }
        return;
    }
    let is_private = placed.placement.audience == Audience::Private;
    if is_private {
        *account = None;
    }
    let is_in_private_topic = is_private
        || matches!(&way.target, Target::Topics(topics) if shared.routing.private.are_all_private(topics));
    if related.present.is_some()
        && is_in_private_topic
        && !way.is_redirected
        && let Err(error) = shared.writer.keep(&event.id)
    {
        tracing::warn!(%error, "cannot take an event of a private topic out of the budgets");
    }
}

/// See [`Write::shares_files`]. With the settings that 0.4.0 has needed, all clients read the files of all notes.
fn shares_files(
    PendingDecision { event, way, placed, .. }: &PendingDecision,
    shared: &Shared,
) -> bool {
    let is_routed = match &way.target {
        Target::Copied(copy) => return copy.shares_files,
        // It may have followed the event that it answers into a public topic.
        Target::Routed(_) | Target::Released { .. } => true,
        _ => placed.placement.topics.is_empty(),
    };
    is_routed
        && placed.placement.audience == Audience::Public
        && shared.routing.is_only_for_replicas(event, way.received_at)
}

fn disclosure(deciding: &PendingDecision) -> Disclosure {
    let PendingDecision { event, way, related, .. } = deciding;
    let viewer = way.origin.viewer();
    Disclosure {
        is_client: viewer.is_some(),
        conceal_presence: deciding.conceal_presence,
        conceal_newer: viewer.is_some_and(|viewer| {
            !related.newer.is_empty()
                && related.newer.iter().all(|version| !viewer.may_read_placed(event, version))
        }),
    }
}

/// Queues the event for the next commit. The store's thread sends the answer.
fn store(deciding: PendingDecision, effects: Effects, shared: &Shared) {
    let Effects { hides, passed, on_stored, .. } = effects;
    let disclosure = disclosure(&deciding);
    let is_expired = deciding.is_expired_version();
    let shares_files = shares_files(&deciding, shared);
    let PendingDecision { event, account, vanish, forward, reply, permits, .. } = deciding;
    let Placed { placement, deferred, remark, .. } = deciding.placed;
    let done = Box::new(move |result: Result<WriteOutcome, StoreError>| {
        let is_stored = matches!(result, Ok(WriteOutcome::New(_) | WriteOutcome::AddedToTopic(_)));
        if is_stored && let Some(on_stored) = on_stored {
            on_stored();
        }
        let result = result.map_or_else(write_failure, |outcome| written(outcome, disclosure));
        if let Some(forward) = forward
            && result.outcome.refusal().is_none()
        {
            forward();
        }
        reply.send(result.remarking(remark));
        // Release the permits here: the submitter may be stalled while other copies wait.
        drop(permits);
    });
    // Tells the store how many events may join this commit. Those that wait for a plugin will not come soon.
    let in_flight = (MAX_IN_FLIGHT - shared.permits.available_permits())
        .saturating_sub(shared.awaiting_plugin.load(Ordering::Relaxed));
    let is_known = deciding.related.present.is_some();
    let is_approved = matches!(deciding.way.target, Target::Approved(_));
    let origin = deciding.way.origin;
    let copy = if let Target::Copied(copy) = deciding.way.target { Some(copy) } else { None };
    let write = Write {
        event,
        placement,
        is_known,
        is_expired,
        is_approved,
        shares_files,
        deferred,
        hides,
        passed,
        account,
        vanish,
        in_flight,
        origin,
        copy,
        done,
    };
    if let Err(error) = shared.writer.write(write) {
        // The write took the reply with it, so the submitter sees a closed channel.
        tracing::error!(%error, "the store no longer accepts events");
        shared.metrics.store_failures.inc();
    }
}

//! A worker's checks before the policy: duplicates, tombstones, the signature, and the placement.

use nostr_gateway_protocol::{
    Event, Reason, TopicName, VerifiedEvent, Verifier, event::compute_id, kinds,
};

use super::{
    Forward, Shared,
    checked::{Checked, Obstacle},
    obsolete,
    store_answers::{deleted, read_failure, removed, vanished},
};
use crate::{
    Origin, Outcome, Placement, Presence, Role, StoreError, Target, Viewer,
    answer::Answer,
    budget::Account,
    placement::{self, PluginChoice, WayIn},
    refusals::{Cause, Grounds},
};

/// Runs the checks, the cheapest first.
///
/// # Errors
/// With the answer if the event is refused, or is a duplicate. Only a duplicate is forwarded here.
pub(super) fn check(
    event: Event,
    way: &WayIn,
    account: Option<&Account>,
    forward: &mut Option<Forward>,
    shared: &Shared,
    verifier: &mut Verifier,
) -> Result<Checked, Answer> {
    let (viewer, is_ephemeral) = (way.origin.viewer(), event.class() == kinds::Class::Ephemeral);
    let presence = if is_ephemeral {
        shared.recent.presence(&event.id, &way.topics)
    } else {
        stored_presence(&event, way, account, shared).map_err(read_failure)?
    };
    // Most gossip traffic ends here. The command `share` goes on, because the event may still be private from
    // a time when its topic was.
    if presence == Presence::Known
        && is_public(&event, &way.topics, shared)
        && !matches!(way.target, Target::Shared(_))
    {
        // A forged copy can have the id of a stored event.
        if let Some(forward) = forward.take_if(|_| verifier.verify(event).is_ok()) {
            forward();
        }
        return Err(Answer::accepted(Outcome::Duplicate));
    }

    // It was removed in the meantime, and must not return without an account.
    if matches!(way.target, Target::Successor(_)) && presence == Presence::Unknown {
        return Err(Answer::accepted(Outcome::Duplicate));
    }

    let obstacle = find_obstacle(&event, presence, &way.origin, shared)?;
    let recent = is_ephemeral.then(|| shared.recent.placement(&event.id)).flatten();
    let is_on_record = presence != Presence::Unknown || obstacle.is_some();
    let mut conceal_presence = match viewer {
        Some(viewer) => must_conceal(&event, viewer, recent.as_ref(), is_on_record, shared)
            .map_err(read_failure)?,
        None => false,
    };
    // A client that may not read the event must get the same answer as for a new event, so all checks of a
    // new event come first.
    let obstacle = match obstacle {
        // `obsolete::refuse` acts on these, so they need a valid signature.
        Some((Obstacle::Deleted, _))
            if obsolete::topic_of(way).is_some() || event.identifier().is_some() =>
        {
            Some(Obstacle::Deleted)
        }
        Some((obstacle, reason)) if !conceal_presence => {
            return Err(Answer::refuse_unverified(obstacle.cause(), reason));
        }
        obstacle => obstacle.map(|(obstacle, _)| obstacle),
    };

    let event = verify(event, verifier)?;
    let mut related = shared.writer.related(&event, &way.origin).map_err(read_failure)?;
    related.present = related.present.or(recent);
    if viewer.is_some() && matches!(way.target, Target::Routed(_)) && !kinds::is_request(event.kind)
    {
        related.context_of = context_topics(&event, way, shared).map_err(read_failure)?;
    }
    // A private event that is not stored may still be known, from its review or from before its removal.
    if let (Presence::Unknown, Some(viewer), Some(present)) = (presence, viewer, &related.present) {
        conceal_presence |= !viewer.may_read_placed(&event, present);
    }
    let plugins = PluginChoice::default();
    let placed =
        placement::place(&event, way, &related, &plugins, &shared.routing, conceal_presence)
            .map_err(|reason| Answer::refuse_verified(Cause::Access, reason))?;
    let checked = Checked { event, related, placed, presence, conceal_presence, obstacle };
    obsolete::refuse(&checked, way, shared).map_err(read_failure)?.map_or(Ok(checked), Err)
}

/// Looks up an event in the store. If it is stored and this copy has no account, as after an import, the
/// stored one no longer counts against a budget.
fn stored_presence(
    event: &Event,
    way: &WayIn,
    account: Option<&Account>,
    Shared { writer, .. }: &Shared,
) -> Result<Presence, StoreError> {
    let mut presence = writer.presence(event, &way.topics)?;
    match (presence, account) {
        // The signature is not checked yet, so the author may be forged unless the id is right.
        (Presence::Known | Presence::KnownElsewhere, None)
            if !way.keeps_account
                && !way.target.is_resubmitted()
                && compute_id(event) == event.id =>
        {
            writer.keep(&event.id)?;
        }
        (Presence::Unknown, Some(account))
            if !matches!(way.target, Target::Found(_))
                && !way.is_copy()
                && writer.is_past_cutoff(event, &way.topics, account.pool) =>
        {
            presence = Presence::PastRetention;
        }
        (Presence::Unknown, None)
            if matches!(way.origin, Origin::Upstream { .. })
                && !way.is_copy()
                && writer.is_past_cutoff_of_streams(event, &way.topics) =>
        {
            presence = Presence::PastRetention;
        }
        _ => {}
    }
    // No cutoff keeps away what deletes or replaces a stored event.
    if presence == Presence::PastRetention
        && !writer.related(event, &way.origin)?.obsoleted.is_empty()
    {
        return Ok(Presence::Unknown);
    }
    Ok(presence)
}

/// See [`Related::context_of`]. Asks the store only if there is a topic that routing has not chosen.
fn context_topics(
    event: &Event,
    way: &WayIn,
    shared: &Shared,
) -> Result<Vec<TopicName>, StoreError> {
    let joined = shared.routing.joined.all();
    if joined.iter().all(|topic| way.topics.contains(topic)) {
        return Ok(Vec::new());
    }
    Ok(shared.writer.context_topics(event)?.into_iter().filter(|t| joined.contains(t)).collect())
}

/// Whether everyone may know that the event is stored.
fn is_public(event: &Event, topics: &[TopicName], shared: &Shared) -> bool {
    !kinds::is_for_parties_only(event.kind)
        && topics.iter().any(|topic| !shared.routing.private.contains(topic))
}

/// Finds a reason against the event that would tell its sender that this gateway has seen it.
///
/// # Errors
/// With a refusal that every sender may get.
fn find_obstacle(
    event: &Event,
    presence: Presence,
    origin: &Origin,
    shared: &Shared,
) -> Result<Option<(Obstacle, Reason)>, Answer> {
    match presence {
        Presence::Vanished if origin.peer().is_none() => {
            Err(Answer::refuse_unverified(Cause::Deleted, vanished()))
        }
        Presence::PastRetention => {
            let reason = Reason::restricted(
                "too old for the retention policy ([[retention]], [budget] or storage.max_bytes)",
            );
            Err(Answer::refuse_unverified(Cause::Retention, reason))
        }
        Presence::Removed if !origin.is_explicit() => {
            Err(Answer::refuse_unverified(Cause::Deleted, removed()))
        }
        Presence::Deleted => Ok(Some((Obstacle::Deleted, deleted()))),
        // `Ingest` has checked the bans for all origins but clients.
        _ => Ok(origin
            .viewer()
            .and_then(|_| shared.moderation.refusal(event))
            .map(|reason| (Obstacle::Banned, reason))),
    }
}

/// Whether a client may not learn that the event is stored, deleted or banned. `recent` is the placement of an
/// ephemeral event that was delivered before.
fn must_conceal(
    event: &Event,
    viewer: &Viewer,
    recent: Option<&Placement>,
    is_on_record: bool,
    shared: &Shared,
) -> Result<bool, StoreError> {
    match recent {
        _ if kinds::is_for_parties_only(event.kind) => {
            Ok(viewer.role() != Role::Operator && !viewer.is_party(event))
        }
        Some(recent) => Ok(!viewer.may_read_placed(event, recent)),
        None if is_on_record => shared.writer.conceals(event, viewer),
        None => Ok(false),
    }
}

fn verify(event: Event, verifier: &mut Verifier) -> Result<VerifiedEvent, Answer> {
    verifier.verify(event).map_err(|error| {
        let reason = Reason::invalid(error.to_string());
        Answer::with(Outcome::Forged(reason.clone()), Grounds::unverified(Cause::Invalid, reason))
    })
}

//! A worker's checks before the policy: duplicates, tombstones, the signature, and the placement.

use nostr_gateway_protocol::{
    Event, Reason, TopicName, VerifiedEvent, Verifier, event::compute_id, kinds,
};

use super::{
    Forward, Shared, Signatures,
    checked::{Checked, Obstacle},
    obsolete,
    store_answers::read_failure,
};
use crate::{
    Origin, Outcome, Placement, Presence, Role, StoreError, Target, Tombstone, Viewer,
    budget::Account,
    event::refusals::{Cause, Grounds},
    ingest::answer::Answer,
    placement::{self, PluginChoice, WayIn},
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
    let viewer = way.origin.viewer();
    let is_ephemeral = event.class() == kinds::Class::Ephemeral;
    let presence = if is_ephemeral {
        shared.recent.presence(&event.id, &way.topics)
    } else {
        stored_presence(&event, way, account, shared).map_err(read_failure)?
    };
    // Most gossip traffic ends here. An event from the command `share` goes on, because it may have been stored while
    // its topic was private, and still have that audience.
    if presence == Presence::Known
        && is_public(&event, &way.topics, shared)
        && !matches!(way.target, Target::Shared(_))
    {
        // A forged copy can have the id of a stored event.
        if forward.is_some()
            && verifier.verify(event).is_ok()
            && let Some(forward) = forward.take()
        {
            forward();
        }
        return Err(Answer::accepted(Outcome::Duplicate));
    }

    // A successor (see `obsolete.rs`) was read from the store, so an unknown one has been removed since. It must not
    // be stored again, because it has no budget account.
    if matches!(way.target, Target::Successor(_)) && presence == Presence::Unknown {
        return Err(Answer::accepted(Outcome::Duplicate));
    }

    let obstacle = find_obstacle(&event, presence, &way.origin, shared)?;
    let recent = if is_ephemeral { shared.recent.placement(&event.id) } else { None };
    let is_on_record = presence != Presence::Unknown || obstacle.is_some();
    let mut conceal_presence = match viewer {
        Some(viewer) => must_conceal(&event, viewer, recent.as_ref(), is_on_record, shared)
            .map_err(read_failure)?,
        None => false,
    };

    // The refusal of a repost would show that its private original is banned here.
    if let Some(viewer) = viewer
        && obstacle.is_some()
        && shared.moderation.bans_original_of(&event)
    {
        let originals = shared.writer.related(&event, &way.origin).map_err(read_failure)?.answered;
        conceal_presence |=
            originals.iter().any(|original| !viewer.may_read_placed(&event, original));
    }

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

    let event = verify(event, verifier, shared.signatures)?;
    let mut related = shared.writer.related(&event, &way.origin).map_err(read_failure)?;
    related.present = related.present.or(recent);

    if viewer.is_some() && matches!(way.target, Target::Routed(_)) && !kinds::is_request(event.kind)
    {
        related.context_of = context_topics(&event, way, shared).map_err(read_failure)?;
    }
    // A private event that is not stored may still be known, from its review or from before its removal.
    if presence == Presence::Unknown
        && let Some(viewer) = viewer
        && let Some(present) = &related.present
    {
        conceal_presence |= !viewer.may_read_placed(&event, present);
    }
    let plugins = PluginChoice::default();
    let placed =
        placement::place(&event, way, &related, &plugins, &shared.routing, conceal_presence)
            .map_err(|reason| Answer::refuse_verified(Cause::Access, reason))?;
    let checked = Checked { event, related, placed, presence, conceal_presence, obstacle };
    match obsolete::refuse(&checked, way, shared).map_err(read_failure)? {
        Some(refusal) => Err(refusal),
        None => Ok(checked),
    }
}

/// Looks up an event in the store. If it is stored and this copy has no account, as after an import, the
/// stored one no longer counts against a budget.
fn stored_presence(
    event: &Event,
    way: &WayIn,
    account: Option<&Account>,
    shared: &Shared,
) -> Result<Presence, StoreError> {
    let writer = &shared.writer;
    let presence = writer.presence(event, &way.topics)?;
    let is_stored = matches!(presence, Presence::Known | Presence::KnownElsewhere);
    let ends_budget = account.is_none() && !way.keeps_account && !way.target.is_resubmitted();
    // The signature is not checked yet, so the author may be forged unless the id is right.
    if is_stored && ends_budget && compute_id(event) == event.id {
        match way.origin {
            Origin::Upstream { .. } => writer.keep_if_streamed(&event.id)?,
            _ => writer.keep(&event.id)?,
        }
    }
    let is_too_old = match presence {
        Presence::PastRetention => true,
        Presence::Unknown => is_past_cutoff(event, way, account, shared),
        _ => false,
    };
    if !is_too_old {
        return Ok(presence);
    }
    // An event that deletes or replaces a stored event passes at any age.
    let obsoleted = writer.related(event, &way.origin)?.obsoleted;
    Ok(if obsoleted.is_empty() { Presence::PastRetention } else { Presence::Unknown })
}

/// Whether a new event is older than those that were evicted, so that it would be evicted at once. A stream's
/// copies, such as context, and the results of queries were asked for, so they pass at any age.
fn is_past_cutoff(event: &Event, way: &WayIn, account: Option<&Account>, shared: &Shared) -> bool {
    if way.is_copy() {
        return false;
    }
    match account {
        Some(account) => {
            !matches!(way.target, Target::Found(_))
                && shared.writer.is_past_cutoff(event, &way.topics, account.pool)
        }
        None => {
            matches!(way.origin, Origin::Upstream { .. })
                && shared.writer.is_past_cutoff_of_streams(event, &way.topics)
        }
    }
}

/// See [`crate::Related::context_of`]. Asks the store only if there is a topic that routing has not chosen.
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

/// Finds a deletion or ban of the event. The caller may have to conceal either, because the refusal would tell the
/// sender that this gateway has seen the event.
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
        Presence::Tombstoned(Tombstone::Deleted) => {
            Ok(Some((Obstacle::Deleted, Tombstone::Deleted.reason())))
        }
        Presence::Tombstoned(tombstone @ Tombstone::Vanished) if origin.peer().is_none() => {
            Err(Answer::refuse_unverified(Cause::Deleted, tombstone.reason()))
        }
        Presence::Tombstoned(tombstone @ Tombstone::Removed) if !origin.is_explicit() => {
            Err(Answer::refuse_unverified(Cause::Deleted, tombstone.reason()))
        }
        Presence::PastRetention => {
            let reason = Reason::restricted(
                "too old for the retention policy ([[retention]], [budget] or storage.max_bytes)",
            );
            Err(Answer::refuse_unverified(Cause::Retention, reason))
        }
        // `Ingest` has checked the bans for all origins but clients.
        _ if origin.viewer().is_none() => Ok(None),
        _ => Ok(shared.moderation.refusal(event).map(|reason| (Obstacle::Banned, reason))),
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

fn verify(
    event: Event,
    verifier: &mut Verifier,
    signatures: Signatures,
) -> Result<VerifiedEvent, Answer> {
    if signatures == Signatures::Optional
        && event.sig == [0; 64]
        && let Ok(unsigned) = VerifiedEvent::from_store(event.json())
    {
        return Ok(unsigned);
    }

    verifier.verify(event).map_err(|error| {
        let reason = Reason::invalid(error.to_string());
        Answer::with(Outcome::Forged(reason.clone()), Grounds::unverified(Cause::Invalid, reason))
    })
}

//! The checks that run on the submitter's task, before an event takes permits: limits, bans, protected events,
//! requests to vanish, and what may enter a public topic.

use nostr_gateway_protocol::{Event, Prefix, Reason, TopicName, kinds, limits::Limits};
use nostr_gateway_sys::clock::unix_now;

use super::{Candidate, Ingest, answer::Answer};
use crate::{Origin, Target, WayOut, event::refusals::Cause, placement, replicas::ReplicaCopy};

/// Age limit of a request to vanish that names a URL that is not configured.
const MAX_VANISH_AGE_S: u64 = 600;

/// What the checks before the queue have found out about an event.
pub(super) struct Prechecked {
    pub topics: Vec<TopicName>,
    /// A request to vanish (NIP-62) that applies to this relay.
    pub vanish: bool,
    /// The target is now the topic of the event's room.
    pub is_redirected: bool,
}

impl Ingest {
    /// Runs the checks that need neither the store nor the signature.
    ///
    /// # Errors
    /// With the answer if the event is refused.
    pub(super) fn precheck(
        &self,
        candidate: &mut Candidate,
        now: u64,
    ) -> Result<Prechecked, Answer> {
        let Candidate { event, origin, target } = candidate;
        if let Some(copy) = target.copy() {
            return self.precheck_copy(event, origin, copy, now);
        }

        // An expired version from a peer or relay still replaces the older ones. The refusal of a client's or an
        // import's event must have no effect.
        let may_be_expired = !origin.is_explicit() && event.is_expired_version(now);
        let check =
            if may_be_expired { Limits::refusal_apart_from_expiry } else { Limits::refusal };
        let mut refusal = check(&self.limits, event, now);
        if refusal.is_some() && self.budgets.owners().contains(&event.pubkey) {
            refusal = check(&self.limits.for_owners(), event, now);
        }
        if let Some(reason) = refusal {
            let cause = if event.is_expired(now) { Cause::Retention } else { Cause::Limit };
            return Err(Answer::refuse_unverified(cause, reason));
        }

        // The ban of a single event shows that this gateway has seen it. Only the worker knows whether this
        // client may learn that, so it refuses such an event and its reposts.
        let is_client = matches!(origin, Origin::Client { .. });
        let is_banned_by_id =
            || self.moderation.bans_event(&event.id) || self.moderation.bans_original_of(event);
        if !(is_client && is_banned_by_id())
            && let Some(reason) = self.moderation.refusal(event)
        {
            return Err(Answer::refuse_unverified(Cause::Ban, reason));
        }

        // The sender was checked when the event was stored or held.
        let is_checked = target.is_decided() || matches!(target, Target::Shared(_));
        if is_client
            && !is_checked
            && let Some(reason) = self.limits.refusal_of_work(event)
        {
            return Err(Answer::refuse_unverified(Cause::Limit, reason));
        }
        if !is_checked && let Some(reason) = self.protection(event, origin) {
            return Err(Answer::refuse_unverified(Cause::Access, reason));
        }

        let mut vanish = event.kind == kinds::VANISH;
        if vanish && let Some(reason) = self.vanish_refusal(event, origin) {
            if *origin != Origin::Import {
                return Err(Answer::refuse_unverified(Cause::Routing, reason));
            }
            // Exports contain requests to the relay that wrote them. They are stored, but apply only if this
            // gateway has taken over its URL.
            vanish = event.tag_values("relay").any(|url| self.is_public_url(url));
        }

        // A reconciliation may outlive its topic.
        if let Some(own) = origin.topic()
            && !self.routing.joined.contains(own.as_str())
            && !self.routing.private.contains(own)
        {
            let reason = Reason::error("this gateway has left the topic");
            return Err(Answer::refuse_unverified(Cause::Routing, reason));
        }

        let room = placement::redirect(event, origin, target, &self.routing)
            .map_err(|reason| Answer::refuse_unverified(Cause::Access, reason))?;
        let is_redirected = room.is_some();
        if let Some(room) = room {
            *target = Target::Topics(vec![room]);
        }

        let topics = target.topics(event, &self.routing, now);
        // A request to delete direct messages is applied, but does not enter the topics.
        let is_for_public =
            matches!(target, Target::Topics(_) | Target::Shared(_) | Target::Successor(_))
                && topics.iter().any(|topic| !self.routing.private.contains(topic));
        if (is_for_public || matches!(target, Target::Found(_)))
            && !kinds::deletes_confidential(event)
            && let Some(why) = WayOut::PublicTopic.bars_transfer(event, now)
        {
            return Err(Answer::refuse_unverified(Cause::Routing, Reason::restricted(why)));
        }
        Ok(Prechecked { topics, vanish, is_redirected })
    }

    /// The relay has accepted the event, perhaps long ago and under other rules. So only what would remove a stored
    /// event refuses it, and what this gateway cannot handle.
    fn precheck_copy(
        &self,
        event: &Event,
        origin: &Origin,
        copy: &ReplicaCopy,
        now: u64,
    ) -> Result<Prechecked, Answer> {
        if let Some(reason) = placement::refusal_of_copy(origin.topic(), &self.routing.private) {
            return Err(Answer::refuse_unverified(Cause::Routing, reason));
        }

        let limits = Limits { max_past_s: 0, ..self.limits.for_owners() };
        if let Some(reason) = limits.refusal_apart_from_expiry(event, now) {
            return Err(Answer::refuse_unverified(Cause::Limit, reason));
        }
        if event.is_expired(now) && !event.is_expired_version(now) {
            let reason = Reason::invalid(kinds::EXPIRED);
            return Err(Answer::refuse_unverified(Cause::Retention, reason));
        }
        if let Some(reason) = self.moderation.ban_of(event) {
            return Err(Answer::refuse_unverified(Cause::Ban, reason));
        }

        let topics = copy.placement.topics.iter().chain(origin.topic()).cloned().collect();
        let vanish = event.kind == kinds::VANISH && copy.vanish;
        Ok(Prechecked { topics, vanish, is_redirected: false })
    }

    /// Whether a replica on 0.4.0 or older has accepted the event from its client.
    fn is_from_replica(&self, origin: &Origin) -> bool {
        origin.topic().is_some_and(|topic| self.routing.private.way_out(topic) == WayOut::Replicas)
    }

    /// Applies NIP-70: only its authenticated author may publish a protected event, and reposts are refused.
    fn protection(&self, event: &Event, origin: &Origin) -> Option<Reason> {
        if event.embeds_protected() && !self.is_from_replica(origin) {
            return Some(Reason::restricted(
                "reposts of protected events are not accepted (NIP-70)",
            ));
        }
        if !event.is_protected() {
            return None;
        }
        match origin {
            Origin::Client { viewer, .. } if viewer.is_author(event) => None,
            // The operator may import files with protected events, which were once accepted from their authors.
            Origin::Import => None,
            Origin::Client { .. } => Some(Reason::new(
                Prefix::AuthRequired,
                "only its author may publish a protected event (NIP-70)",
            )),
            // The members of a private topic are one relay, and the first of them has checked the author.
            _ if origin.topic().is_some_and(|topic| self.routing.private.contains(topic)) => None,
            _ => Some(Reason::restricted(
                "protected events are accepted only from their author (NIP-70)",
            )),
        }
    }

    /// Whether the URL names this relay for clients on all machines.
    fn is_public_url(&self, url: &str) -> bool {
        self.own_urls.contains_from_elsewhere(url) && self.own_urls.names_whole_relay(url)
    }

    /// Why a request to vanish does not apply here (NIP-62). A request that names this relay applies only
    /// when a client publishes it here or at a replica, because all gateways share the loopback URLs.
    fn vanish_refusal(&self, event: &Event, origin: &Origin) -> Option<Reason> {
        let names_us = |url| self.is_public_url(url);
        if event.asks_all_relays_to_vanish()
            || self.is_from_replica(origin) && event.tag_values("relay").any(names_us)
        {
            return None;
        }
        let Origin::Client { address, viewer, .. } = origin else {
            return Some(Reason::restricted(
                "a request to vanish from one relay stays there (NIP-62)",
            ));
        };
        // Other relays have the same private URLs, so an old request may be a replay.
        let is_fresh = event.created_at.abs_diff(unix_now()) <= MAX_VANISH_AGE_S;
        // From another machine, a loopback URL may mean any gateway.
        let is_own = |url| {
            self.is_public_url(url)
                || address.is_loopback() && self.own_urls.names_whole_relay(url)
                || is_fresh && viewer.urls().names_whole_relay(url)
        };
        if event.tag_values("relay").any(is_own) {
            return None;
        }

        if event.tag_values("relay").any(|url| url.contains("/topic/")) {
            return Some(Reason::restricted(
                "a request to vanish applies to the whole relay, not to one topic; name the URL without /topic/",
            ));
        }
        Some(Reason::invalid("the request to vanish does not name this relay (relay.url, NIP-62)"))
    }
}

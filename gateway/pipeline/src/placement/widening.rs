//! Decides how far another copy of a known event may widen its audience.

use nostr_gateway_protocol::{Prefix, Reason, kinds};

use super::{Placed, Placing, extend};
use crate::{Audience, LocalReason, Origin, Placement, Remark, Target};

/// What a way in may do to an event that the gateway knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Authority {
    /// Nothing: an untrusted client with an event of others.
    None,
    /// Share a copy or an old event that is local.
    ShareCopy,
    /// Share any local event.
    ShareLocal,
    /// Widen any audience.
    Deliberate,
}

impl Placing<'_> {
    /// Combines where the event would go if it were `new` with where it is.
    pub(super) fn as_known(
        &self,
        new: Placed,
        present: &Placement,
        conceal_presence: bool,
    ) -> Result<Placed, Reason> {
        // A cache writes back all that it reads, also what has come from outside with the id of a room.
        let widened = self.widen(present, &new.placement).filter(|_| !self.way.is_redirected);
        let asks_for_more = new.deferred.is_some()
            || new.placement.audience == Audience::Public
            || new.placement.topics.iter().any(|topic| !present.topics.contains(topic));
        let is_denied = widened.is_none() && asks_for_more;
        let has_named_topic = self.names_private_topics() && !self.way.is_redirected;
        if is_denied && !conceal_presence && has_named_topic && self.client().is_some() {
            return Err(self.not_its_author());
        }

        let deferred = new.deferred.filter(|_| widened.is_some());
        let placement = widened.unwrap_or_else(|| self.unchanged(present));

        let is_as_new =
            placement.audience == new.wanted.audience && placement.audience.is_private();
        let remark = if conceal_presence {
            new.remark
        } else if is_denied {
            Some(Remark::Unchanged)
        } else {
            new.remark.filter(|remark| is_as_new || *remark == Remark::NamesPrivate)
        };
        Ok(Placed { placement, wanted: new.wanted, deferred, remark })
    }

    /// The placement of a known event after this copy; `None` if the copy may not change it.
    fn widen(&self, present: &Placement, wanted: &Placement) -> Option<Placement> {
        let authority = self.authority(present);
        // A relay or a neighbor serves this profile or list, so a private topic does not make it a secret.
        let is_published = kinds::is_list_or_profile(self.event.kind)
            && (present.is_from_relay || !self.related.found_in.is_empty())
            && kinds::barred_for_good(self.event).is_none()
            && self.routing.local_reason(self.event).is_none();
        let is_allowed = match present.audience {
            Audience::Public => true,
            // Direct messages enter only private topics, and leave only to replicas.
            Audience::Parties if self.event.kind != kinds::DELETION => true,
            Audience::Local(reason) if reason.is_inherent() => {
                matches!(authority, Authority::ShareLocal | Authority::Deliberate)
            }
            // An export marks it as private, which must not end its wait.
            Audience::Local(LocalReason::Waiting)
                if matches!(self.way.target, Target::Marked(_)) =>
            {
                wanted.audience != Audience::Isolated
            }
            Audience::Local(_) => authority != Authority::None,
            // Its topic was not joined when it was first imported.
            Audience::Isolated if matches!(self.way.target, Target::Marked(_)) => {
                wanted.audience.is_private()
            }
            // Its copy from `/` has waited for the review of the private one.
            Audience::Isolated if matches!(self.way.target, Target::Approved(_)) => {
                wanted.audience.is_private()
            }
            // A timeline in a private topic brought it back during its hold. A client's copy would have ended that.
            Audience::Private if matches!(self.way.target, Target::Released { .. }) => {
                present.is_from_relay
            }
            Audience::Private if is_published && matches!(self.way.target, Target::Routed(_)) => {
                authority == Authority::ShareLocal
            }
            Audience::Parties | Audience::Private | Audience::Isolated => {
                authority == Authority::Deliberate
            }
        };
        if !is_allowed {
            return None;
        }
        let audience = match (present.audience, wanted.audience) {
            (Audience::Local(LocalReason::Waiting), wanted) if self.way.target.is_decided() => {
                wanted
            }
            (Audience::Local(LocalReason::Fetched), Audience::Private) if is_published => {
                Audience::Public
            }
            (Audience::Public, _) | (_, Audience::Local(_)) => present.audience,
            (Audience::Private, Audience::Isolated | Audience::Parties) => Audience::Private,
            (_, wanted) => wanted,
        };
        let mut widened = Placement { audience, ..self.unchanged(present) };
        extend(&mut widened.topics, wanted.topics.iter().cloned());
        widened.is_from_relay |= wanted.is_from_relay;
        Some(widened)
    }

    /// The present placement. A topic may have been left, or become public, since the event entered it.
    fn unchanged(&self, present: &Placement) -> Placement {
        let mut same = present.clone();
        same.is_from_relay |= self.is_from_relay();
        same.topics.retain(|topic| self.routing.private.contains(topic));
        if same.audience == Audience::Private && same.topics.is_empty() {
            same.audience = Audience::Isolated;
        }
        same
    }

    fn authority(&self, present: &Placement) -> Authority {
        match (&self.way.origin, &self.way.target) {
            // The members of that topic have the event.
            (Origin::Gossip { .. } | Origin::Fetch { .. } | Origin::Sync { .. }, _) => {
                Authority::Deliberate
            }
            // The store has checked that its audience allows the topic.
            (_, Target::Successor(_)) => Authority::Deliberate,
            (Origin::Import | Origin::Upstream { .. }, _) => Authority::ShareCopy,
            (Origin::Client { .. }, Target::Released { .. } | Target::Approved(_)) => {
                Authority::ShareLocal
            }
            (Origin::Client { .. }, _) if self.is_deliberate() => Authority::Deliberate,
            (Origin::Client { viewer, .. }, _)
                if viewer.is_trusted()
                    || viewer.is_author(self.event)
                    || viewer.is_writer(present.writer) =>
            {
                Authority::ShareLocal
            }
            // Clients send a new note to all relays at once, and a stream may bring it back first.
            (Origin::Client { .. }, Target::Routed(rule))
                if present.audience == Audience::Local(LocalReason::Fetched)
                    && rule.local.is_none()
                    && rule.is_fresh =>
            {
                Authority::ShareCopy
            }
            (Origin::Client { .. }, _) => Authority::None,
        }
    }

    fn not_its_author(&self) -> Reason {
        let has_keys = self.client().is_some_and(|viewer| !viewer.keys().is_empty());
        let prefix = if has_keys { Prefix::Restricted } else { Prefix::AuthRequired };
        Reason::new(prefix, "this event is stored here, and only its author may add it to a topic")
    }
}

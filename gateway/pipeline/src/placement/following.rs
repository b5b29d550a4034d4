//! Decides how far requests and versions follow the events that they affect, and what the OK says about it.
//!
//! A request is one to delete or to vanish. It follows its targets by entering their topics, so that the members
//! which have a copy get the request too. A newer version follows the older one in the same way.

use nostr_gateway_protocol::{Event, TopicName, kinds};

use super::{Placing, extend, limit_of_deletion};
use crate::{Audience, LocalReason, Origin, Placement, Remark, Viewer};

impl Placing<'_> {
    /// The joined topics of the affected events that this event may enter.
    pub(super) fn followed_topics(&self) -> Vec<TopicName> {
        let topics = self.related.affected.iter().flat_map(|target| &target.topics);
        self.allowed(self.routing.joined_among(topics.filter(|topic| self.may_follow_into(topic))))
    }

    /// Whether the event may follow its targets into this topic. No budget applies in a private topic, so an event
    /// from outside that topic enters only if it deletes or replaces an event that is stored there.
    pub(super) fn may_follow_into(&self, topic: &TopicName) -> bool {
        !self.routing.private.contains(topic)
            || self.way.origin == Origin::Import
            || self.way.topics.contains(topic)
            || self.client().is_some_and(|viewer| viewer.may_read_topic(topic))
            || self.related.obsoleted.iter().any(|target| target.topics.contains(topic))
    }

    /// See [`limit_of_deletion`]. A target that is unknown here may be in the private topic that the request
    /// was sent to.
    pub(super) fn limit_of_request(&self) -> Option<Placement> {
        let mut targets = self.related.affected.clone();
        let is_mixed = self.related.has_unknown_target && !targets.is_empty();
        if is_mixed && self.names_private_topics() && !self.is_from_relay() {
            targets.push(Placement::private(self.way.topics.clone()));
        }
        limit_of_deletion(self.event, &targets)
    }

    /// Whether it is a deletion request that reaches its targets by following them, so that it needs no routing.
    pub(super) fn is_resolved(&self) -> bool {
        use LocalReason::{CachingClient, Fetched, Localhost, Old};
        // A target that is in no joined topic may still have copies in any topic. A client's deletion request for it
        // is therefore routed like a new event.
        let is_elsewhere = |target: &Placement| {
            let may_have_copies = matches!(
                target.audience,
                Audience::Public | Audience::Local(Fetched | Localhost | CachingClient | Old)
            );
            may_have_copies
                && self.client().is_some()
                && self.routing.joined_among(&target.topics).is_empty()
        };
        self.event.kind == kinds::DELETION
            && !self.related.affected.is_empty()
            && !self.related.has_unknown_target
            && !self.related.affected.iter().any(is_elsewhere)
    }

    /// Places a request to delete or to vanish that came from a relay, and that no stream selects. It enters only the
    /// topics of its targets. If no target is known, it stays at this gateway until one appears.
    pub(super) fn as_copied_request(&self) -> Placement {
        let mut topics = self.followed_topics();
        if self.related.affected.iter().any(|target| target.audience == Audience::Public) {
            return Placement::new(Audience::Public, topics);
        }
        topics.retain(|topic| self.routing.private.contains(topic));
        if topics.is_empty() && !self.names_private_topics() {
            let reason = self.routing.local_reason(self.event).unwrap_or(LocalReason::Fetched);
            return Placement::new(Audience::Local(reason), topics);
        }
        Placement::private(topics)
    }

    /// Places a stored request or newer version in the topic that has delivered the deleted or superseded event.
    pub(super) fn as_successor(&self) -> Placement {
        let topics = self.allowed(self.way.topics.clone());
        match &self.related.present {
            Some(present) if topics.is_empty() => Placement::new(present.audience, topics),
            Some(present) if !present.audience.is_private() => {
                Placement::new(Audience::Public, topics)
            }
            _ => Placement::private(topics),
        }
    }

    /// Places a neighbor's answer to a query. Neither routing nor plugins add a topic, but it follows the public
    /// events that it makes obsolete.
    pub(super) fn as_found(&self) -> Placement {
        let own = self.way.source_topic().filter(|own| !self.routing.private.contains(own));
        let follows = self
            .related
            .obsoleted
            .iter()
            .any(|target| own.is_some() || target.audience == Audience::Public);
        match own {
            _ if kinds::deletes_confidential(self.event) => {
                Placement::new(Audience::Parties, Vec::new())
            }
            _ if follows => {
                let mut topics = Vec::from_iter(own.cloned());
                extend(&mut topics, self.followed_topics());
                Placement::new(Audience::Public, topics)
            }
            Some(own) => Placement::new(Audience::Public, vec![own.clone()]),
            None => {
                let reason = self.routing.local_reason(self.event).unwrap_or(LocalReason::Fetched);
                Placement::new(Audience::Local(reason), Vec::new())
            }
        }
    }

    /// Tells a client which copies its deletion request does not reach.
    pub(super) fn remark_on_request(&self, request: &Placement) -> Option<Remark> {
        let Self { event, related, .. } = self;
        if event.kind != kinds::DELETION {
            return None;
        }
        let viewer = self.client()?;
        // A remark about stored targets would reveal them to a client that may not read them.
        let knows_targets = viewer.is_trusted()
            || related.affected.iter().all(|target| viewer.may_read_placed(event, target));
        if knows_targets {
            let mut topics = related.affected.iter().flat_map(|target| &target.topics);
            if let Some(why) = topics.find_map(|topic| self.why_not_reached(topic, request, viewer))
            {
                return Some(Remark::CopiesRemain(why));
            }
        }
        if (knows_targets && related.lacks_address) || names_versions_only_by_id(event) {
            return Some(Remark::VersionsRemain);
        }
        None
    }

    /// Why a request does not enter a topic of its targets. `None` if it does, or the client may not know the topic.
    fn why_not_reached(
        &self,
        topic: &TopicName,
        request: &Placement,
        viewer: &Viewer,
    ) -> Option<&'static str> {
        let routing = &self.routing;
        let is_private = routing.private.contains(topic);
        if is_private && !viewer.may_read_topic(topic) && !viewer.is_author(self.event) {
            return None;
        }
        if !routing.is_joined(topic) {
            Some("this gateway is not in one of their topics")
        } else if self.plugins.withheld.contains(topic) {
            Some("a plugin keeps it out of one of their topics")
        } else if request.audience.is_private() && !request.topics.contains(topic) {
            Some("it would reveal private events; send a separate request for each event")
        } else {
            None
        }
    }
}

/// Whether a request is about a kind that has versions, but lacks the `a` tag that would delete all of them (NIP-09).
fn names_versions_only_by_id(request: &Event) -> bool {
    let mut named_kinds = request.tag_values("k").filter_map(|kind| kind.parse().ok());
    let has_versions =
        |kind| matches!(kinds::class(kind), kinds::Class::Addressable | kinds::Class::Replaceable);
    request.tag_values("a").next().is_none() && named_kinds.any(has_versions)
}

//! Decides whether the sharing of an event is deferred, and what ends that.

use std::time::Duration;

use nostr_gateway_protocol::{TopicName, kinds};

use super::{Placing, WAITING};
use crate::{Audience, LocalReason, Placement, SharingRule, Target};

/// Time for a client to open another connection, authenticate, and send the copy for a private topic.
pub const PRIVATE_COPY_WAIT: Duration = Duration::from_secs(2);

/// The sharing of an event that stays local first: its client may prove to be a cache or send the same event to a
/// private topic, or it may answer a private event. Unrelated to a plugin's [`crate::Decision::Hold`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeferredSharing {
    /// 0 if it was not published on `/`.
    pub client: i64,
    /// The audience afterwards. [`LocalReason::NewAuthor`] means public, unless the client proves to be a cache.
    pub then: Audience,
    pub topics: Vec<TopicName>,
    /// `None` if it is due after some seconds.
    pub awaits: Option<Awaited>,
    /// A program on this machine has published it, or the operator has imported it.
    pub is_trusted: bool,
    /// It was published on `/` while the outbox was on.
    pub uses_outbox: bool,
}

/// What an answer waits for, however long that takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Awaited {
    /// The answered event, whose relay hint may be the URL of a private topic.
    Target,
    /// The history of the restored private topics.
    History,
}

impl Placing<'_> {
    /// Splits a placement into what is stored now, and the sharing that is deferred.
    pub(super) fn defer(&self, wanted: &Placement) -> (Placement, Option<DeferredSharing>) {
        let mut now = wanted.clone();
        if matches!(wanted.audience, Audience::Local(_)) {
            now.topics.clear();
        }
        let rule = match self.way.target {
            Target::Routed(rule) => Some(rule),
            _ => None,
        };
        let awaits_target = self.awaits_target(wanted);
        let waits_by_rule = rule.is_some_and(|rule| self.waits_by_rule(rule, wanted));
        if awaits_target || waits_by_rule {
            now.audience = WAITING;
            now.topics.clear();
        }
        let is_new_author =
            rule.is_some() && wanted.audience == Audience::Local(LocalReason::NewAuthor);
        let is_stored = self.event.class() != kinds::Class::Ephemeral;
        if !(awaits_target && is_stored || waits_by_rule || is_new_author) {
            return (now, None);
        }
        let rule = rule.unwrap_or_default();
        let awaits = if awaits_target && is_stored {
            Some(Awaited::Target)
        } else if waits_by_rule && rule.awaits_history {
            Some(Awaited::History)
        } else {
            None
        };
        let deferred = DeferredSharing {
            client: rule.client,
            then: wanted.audience,
            topics: wanted.topics.clone(),
            awaits,
            is_trusted: self.way.origin.is_trusted(),
            uses_outbox: rule.uses_outbox,
        };
        (now, Some(deferred))
    }

    /// Whether the rule for `/` keeps the event from clients, because it may still turn out to be private.
    fn waits_by_rule(&self, rule: SharingRule, wanted: &Placement) -> bool {
        let private = &self.routing.private;
        let wanted = private.audience_for_clients(wanted);
        let may_become_private = match wanted {
            Audience::Public => true,
            Audience::Local(reason) => !reason.is_inherent(),
            Audience::Parties | Audience::Private | Audience::Isolated => false,
        };
        let present =
            self.related.present.as_ref().map(|present| private.audience_for_clients(present));
        (rule.waits || rule.awaits_history || present == Some(WAITING))
            && may_become_private
            && self.event.class() != kinds::Class::Ephemeral
            && !self.is_resolved()
            && self.event.kind != kinds::VANISH
            && present
                .is_none_or(|present| present != Audience::Public && wanted == Audience::Public)
    }

    /// Whether the event would become public, although it may answer a private one that this gateway lacks.
    fn awaits_target(&self, wanted: &Placement) -> bool {
        let Self { way, related, routing, .. } = self;
        let follows_answered = match &way.target {
            Target::Routed(_) => true,
            Target::Topics(_) => !self.is_deliberate(),
            // A review has not decided whether the answered event is public.
            Target::Approved(_) => self.client().is_some(),
            Target::Found(_)
            | Target::Marked(_)
            | Target::Restored(_)
            | Target::Shared(_)
            | Target::Successor(_)
            | Target::Copied(_)
            | Target::Released { .. } => false,
        };
        follows_answered
            && (related.answers_waiting || self.has_private_hint())
            && self.reaches_everyone(wanted)
            && routing.private.has_closed_topic()
            && self.may_follow_answered()
    }

    /// Whether all clients get an event with this placement, now or in some seconds.
    pub(super) fn reaches_everyone(&self, placement: &Placement) -> bool {
        let audience = self.routing.private.audience_for_clients(placement);
        matches!(audience, Audience::Public | Audience::Local(LocalReason::NewAuthor))
    }

    /// Whether a relay hint names a topic that is not public here.
    pub(super) fn has_private_hint(&self) -> bool {
        self.related.hinted_topics.iter().any(|topic| !self.routing.joined.contains(topic))
    }
}

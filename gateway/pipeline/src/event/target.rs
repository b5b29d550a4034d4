//! What the sender of an event asks for. `placement/` decides what it gets.

use nostr_gateway_protocol::{Event, TopicName};

use crate::{Audience, LocalReason, Placement, Routing, replicas::ReplicaCopy};

/// The topics that an event is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// Published on `/`, imported or synchronized: routing decides.
    Routed(SharingRule),
    /// Received from these topics, or sent to them by a client, an import or a stream.
    Topics(Vec<TopicName>),
    /// A neighbor's answer to a query. It enters the topic of its origin if that is among these, in which the
    /// neighbor has it, and never another one, where it would be broadcast. Otherwise it stays local.
    Found(Vec<TopicName>),
    /// Imported with the mark of its audience. A public event is routed if it has no topics.
    Marked(Placement),
    /// Imported with the topics that it was in. It is public, also if these are private or none.
    Restored(Vec<TopicName>),
    /// The operator's command `share`.
    Shared(TopicName),
    /// A stored request or version, for a topic that has delivered an event that it makes obsolete. Also a stored
    /// profile, for a topic that has its author's note.
    Successor(TopicName),
    /// Its deferred sharing is due: it enters the topics that the policy chose when it was stored.
    /// `is_trusted` is that of [`crate::DeferredSharing`].
    Released { topics: Vec<TopicName>, is_trusted: bool },
    /// Placed earlier, and now approved by the operator (see [`crate::Ingest::approve`]), or staying local after
    /// its sharing was deferred.
    Approved(Placement),
    /// Another replica has accepted and placed it.
    Copied(Box<ReplicaCopy>),
}

/// What the rule for `/` says about an event and its client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SharingRule {
    /// Why the event stays out of public topics and relays.
    pub local: Option<LocalReason>,
    /// The id of the client; see [`crate::ClientApp`].
    pub client: i64,
    /// The event was created a moment ago.
    pub is_fresh: bool,
    /// The client uses a private topic, and may send the same event there.
    pub waits: bool,
    /// The event names an unknown one, which a restored private topic may have.
    pub awaits_history: bool,
    /// The outbox is on.
    pub uses_outbox: bool,
    /// Why a protected event is refused if it enters no private topic.
    pub refusal_of_protected: Option<&'static str>,
}

impl Target {
    /// Routed, and shared at once.
    pub const ROUTED: Self = Self::routed(None);
    /// Stored for this relay's clients only.
    pub const FETCHED: Self = Self::routed(Some(LocalReason::Fetched));

    /// For a request to delete that returns from a file or from replaced data. It got its audience from its targets,
    /// which are gone. `None` unless it was only for its parties, personal, or for a group.
    pub fn of_confined_request(audience: Audience) -> Option<Self> {
        let is_confined = matches!(
            audience,
            Audience::Parties | Audience::Local(LocalReason::Personal | LocalReason::Group)
        );
        is_confined.then(|| Self::Marked(Placement::new(audience, Vec::new())))
    }

    const fn routed(local: Option<LocalReason>) -> Self {
        Self::Routed(SharingRule {
            local,
            client: 0,
            is_fresh: false,
            waits: false,
            awaits_history: false,
            uses_outbox: false,
            refusal_of_protected: None,
        })
    }

    /// The topics that are named, or that routing chooses. `now` is in Unix seconds.
    pub(crate) fn topics(&self, event: &Event, routing: &Routing, now: u64) -> Vec<TopicName> {
        match self {
            Self::Routed(SharingRule { local: Some(LocalReason::Fetched), .. }) => Vec::new(),
            Self::Routed(_) => routing.route(event, now),
            Self::Marked(Placement { audience: Audience::Public, topics, .. })
                if topics.is_empty() =>
            {
                routing.route(event, now)
            }
            Self::Topics(topics) | Self::Found(topics) => topics.clone(),
            Self::Shared(topic) | Self::Successor(topic) => vec![topic.clone()],
            Self::Released { topics, .. }
            | Self::Restored(topics)
            | Self::Marked(Placement { topics, .. })
            | Self::Approved(Placement { topics, .. }) => routing.joined_among(topics),
            Self::Copied(copy) => copy.placement.topics.clone(),
        }
    }

    pub(crate) fn copy(&self) -> Option<&ReplicaCopy> {
        if let Self::Copied(copy) = self { Some(copy) } else { None }
    }

    /// Whether the gateway submits an event again that the policy has let in, so that its account stays.
    pub(crate) const fn is_resubmitted(&self) -> bool {
        self.is_decided() || matches!(self, Self::Successor(_))
    }

    /// Whether limits and the policy have accepted the event before.
    pub(crate) const fn is_decided(&self) -> bool {
        matches!(self, Self::Released { .. } | Self::Approved(_))
    }
}

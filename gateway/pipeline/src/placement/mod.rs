//! Computes the audience and the topics of an event. This is the only place that decides them, for every way
//! in, and it does no I/O. `docs/spec/sharing.md` has the rules as tables.
//!
//! It first places the event as if it were new: `topics.rs` lists the sources of its topics, and `rules.rs` the
//! rules for its audience. `deferral.rs` may put its sharing off. If the gateway knows the event, `widening.rs` then
//! widens its present audience only as far as this way in has the authority.

mod answers;
pub(crate) mod audience;
mod copies;
mod deferral;
mod following;
mod mail;
mod remarks;
mod rooms;
pub(crate) mod routing;
mod rules;
mod topics;
mod widening;

use nostr_gateway_protocol::{Event, Reason, TopicName, kinds};

use super::{
    Audience, LocalReason, Origin, Placement, PrivateTopics, Remark, Routing, SharingRule, Target,
    Viewer,
};

pub(crate) use copies::refusal as refusal_of_copy;
pub use deferral::{Awaited, DeferredSharing, PRIVATE_COPY_WAIT};
pub(crate) use rooms::redirect;

const WAITING: Audience = Audience::Local(LocalReason::Waiting);

/// The way in of an event.
#[derive(Debug)]
pub(super) struct WayIn {
    pub origin: Origin,
    pub target: Target,
    /// See [`Target::topics`].
    pub topics: Vec<TopicName>,
    /// Unix seconds.
    pub received_at: u64,
    /// A stored event stays in its budget, even if this copy has no account.
    pub keeps_account: bool,
    /// The target is the topic of the event's room, although its client has used another URL: see [`redirect`].
    pub is_redirected: bool,
}

impl WayIn {
    /// Whether a stream brings the event without keeping it: see [`crate::Ingest::submit_from_relay`].
    pub(super) const fn is_copy(&self) -> bool {
        self.keeps_account && matches!(self.origin, Origin::Upstream { .. })
    }

    /// The topic that delivered the event, unless a neighbor has found it outside that topic.
    pub(super) fn source_topic(&self) -> Option<&TopicName> {
        let is_found = matches!(self.target, Target::Found(_));
        self.origin.topic().filter(|own| !is_found || self.topics.contains(own))
    }
}

/// What the gateway knows about an event, and about those that it refers to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Related {
    /// Where the event is. For a private one, also where it was, or will be after its review.
    pub present: Option<Placement>,
    /// The versions that are not newer, the events that it deletes (NIP-09), or those of its author (NIP-62).
    pub affected: Vec<Placement>,
    /// Those of them that are stored, and that it deletes or is newer than.
    pub obsoleted: Vec<Placement>,
    /// The newer versions, newest first.
    pub newer: Vec<Placement>,
    /// The topics in which neighbors were asked for the local copies of this version, or of its targets.
    pub found_in: Vec<TopicName>,
    /// It deletes a stored version by its id alone.
    pub lacks_address: bool,
    /// It deletes an event that is unknown here.
    pub has_unknown_target: bool,
    /// The private events that it names.
    pub answered: Vec<Placement>,
    /// The topics that its relay hints name, for the events that are not known to be public.
    pub hinted_topics: Vec<String>,
    /// It names an answer that waits for its target.
    pub answers_waiting: bool,
    /// It is for the room of some replica.
    pub is_for_room: bool,
    /// For a client's event on `/`: the joined public topics of the events whose context it is.
    pub context_of: Vec<TopicName>,
}

impl Related {
    /// Whether an answer that waits for its target must go on waiting.
    pub fn lacks_target(&self, private: &PrivateTopics) -> bool {
        let is_private = self.answered.iter().any(|target| is_secret(target, private));
        !is_private && (self.answers_waiting || !self.hinted_topics.is_empty())
    }
}

fn makes_answers_private(target: &Placement) -> bool {
    target.audience.is_private() && !target.is_from_relay
}

/// Whether some clients must not learn of this event by an answer.
pub(crate) fn is_secret(target: &Placement, private: &PrivateTopics) -> bool {
    makes_answers_private(target) && private.audience_for_clients(target) != Audience::Public
}

/// What plugins have said about the topics of an event.
#[derive(Debug, Default)]
pub(super) struct PluginChoice {
    /// Topics in place of those of routing.
    pub route: Option<Vec<TopicName>>,
    pub withheld: Vec<TopicName>,
}

/// Where an event goes.
#[derive(Debug)]
pub(super) struct Placed {
    pub placement: Placement,
    /// Where it would go if it were new. A local event has the topics that it would enter if it were shared.
    /// Plugins see these, so that their verdict does not reveal what is stored.
    pub wanted: Placement,
    pub deferred: Option<DeferredSharing>,
    pub remark: Option<Remark>,
}

/// Places an event. `conceal_presence` means that its sender may not learn that the gateway knows it.
///
/// # Errors
/// With the reason why the event is refused.
pub(super) fn place(
    event: &Event,
    way: &WayIn,
    related: &Related,
    plugins: &PluginChoice,
    routing: &Routing,
    conceal_presence: bool,
) -> Result<Placed, Reason> {
    if event.kind == kinds::MAIL {
        return mail::place(way);
    }
    if let Some(copy) = way.target.copy() {
        return Ok(copies::place(event, way, copy, related, &routing.private));
    }

    let placing = Placing { event, way, related, plugins, routing };
    placing.check_intrusion()?;

    let mut placed = placing.as_new()?;
    placing.check_room_elsewhere(&placed.wanted)?;
    if let Some(present) = &related.present {
        placed = placing.as_known(placed, present, conceal_presence)?;
    }

    if let Some(awaited) = placed.deferred.as_ref().and_then(|deferred| deferred.awaits) {
        placed.remark = Some(Remark::Awaits(awaited));
    } else if event.class() == kinds::Class::Ephemeral && placed.placement.audience == WAITING {
        placed.remark = Some(Remark::Undeliverable("it answers an event that may be private"));
    }
    Ok(placed)
}

/// The audience that a deletion request (NIP-09) may not exceed, because it reveals the ids of its targets.
/// It is one signed event, so it enters only the topics that all private targets share.
pub fn limit_of_deletion(request: &Event, targets: &[Placement]) -> Option<Placement> {
    let is_unshared = |target: &Placement| {
        matches!(target.audience, Audience::Parties | Audience::Local(LocalReason::Barred))
    };
    // Replicas have confidential events, too.
    let are_in_topics =
        !targets.is_empty() && targets.iter().all(|t| t.audience == Audience::Private);
    let topics = if kinds::deletes_confidential(request) && !are_in_topics
        || targets.iter().any(is_unshared)
    {
        Vec::new()
    } else {
        common_topics(targets.iter().filter(|target| target.audience.is_private()))?
    };
    let audience = if topics.is_empty() { Audience::Parties } else { Audience::Private };
    Some(Placement::new(audience, topics))
}

/// The topics that all of the events are in; `None` if there are no events.
fn common_topics<'p>(mut events: impl Iterator<Item = &'p Placement>) -> Option<Vec<TopicName>> {
    let mut topics = events.next()?.topics.clone();
    events.for_each(|event| topics.retain(|topic| event.topics.contains(topic)));
    Some(topics)
}

fn extend(topics: &mut Vec<TopicName>, more: impl IntoIterator<Item = TopicName>) {
    for topic in more {
        if !topics.contains(&topic) {
            topics.push(topic);
        }
    }
}

struct Placing<'a> {
    event: &'a Event,
    way: &'a WayIn,
    related: &'a Related,
    plugins: &'a PluginChoice,
    routing: &'a Routing,
}

impl Placing<'_> {
    /// Places the event as if the gateway did not know it.
    fn as_new(&self) -> Result<Placed, Reason> {
        let mut wanted = rules::apply(self);
        if let Target::Routed(SharingRule { refusal_of_protected: Some(why), .. }) = self.way.target
            && self.event.is_protected()
            && !wanted.audience.is_private()
        {
            return Err(Reason::blocked(why));
        }

        let remark = self.remark_on_new(&wanted);
        wanted.writer = self.client().and_then(Viewer::writer).or(wanted.writer);
        wanted.is_from_relay |= self.is_from_relay();

        let (mut placement, deferred) = self.defer(&wanted);
        if placement.audience == Audience::Public {
            placement.writer = None;
        }
        Ok(Placed { placement, wanted, deferred, remark })
    }

    /// Why the event stays local unless it is routed only to private topics.
    fn local_reason(&self) -> Option<LocalReason> {
        let by_rule = match &self.way.target {
            Target::Routed(rule) => rule.local,
            Target::Marked(Placement { audience: Audience::Local(reason), .. }) => Some(*reason),
            // `import --no-topics`.
            Target::Topics(topics) if topics.is_empty() && self.way.origin == Origin::Import => {
                None
            }
            Target::Topics(topics)
                if topics.is_empty() && self.is_from_relay() && self.plugins.route.is_none() =>
            {
                if self.routing.private.may_be_for_any_room(self.event) {
                    return Some(LocalReason::Group);
                }
                return self.routing.local_reason(self.event).map(|_| LocalReason::Mirrored);
            }
            Target::Topics(_)
            | Target::Found(_)
            | Target::Marked(_)
            | Target::Restored(_)
            | Target::Shared(_)
            | Target::Released { .. }
            | Target::Successor(_)
            | Target::Copied(_)
            | Target::Approved(_) => return None,
        };
        if let Some(reason) = self.routing.local_reason(self.event) {
            return Some(reason);
        }
        // Other local targets may be copies of what relays have, so their deletion is shared.
        let mut of_targets = self.related.affected.iter().map(|target| match target.audience {
            Audience::Local(reason) if reason.is_inherent() => Some(reason),
            _ => None,
        });
        let first = of_targets.next().flatten();
        first
            .filter(|_| self.is_resolved() && of_targets.all(|reason| reason.is_some()))
            .or(by_rule)
    }

    /// Whether the operator, a local program or the author has named the topic.
    fn is_deliberate(&self) -> bool {
        matches!(self.way.target, Target::Topics(_) | Target::Shared(_))
            && self
                .client()
                .is_some_and(|viewer| viewer.is_trusted() || viewer.is_author(self.event))
    }

    /// Leaves out the topics that a plugin or a room keeps the event from.
    fn allowed(&self, topics: impl IntoIterator<Item = TopicName>) -> Vec<TopicName> {
        topics
            .into_iter()
            .filter(|topic| !self.plugins.withheld.contains(topic) && !self.intrudes_into(topic))
            .collect()
    }

    fn client(&self) -> Option<&Viewer> {
        self.way.origin.viewer()
    }

    fn names_private_topics(&self) -> bool {
        matches!(self.way.target, Target::Topics(_))
            && self.routing.private.are_all_private(&self.way.topics)
    }

    fn is_from_relay(&self) -> bool {
        matches!(self.way.origin, Origin::Upstream { .. })
    }

    fn is_request(&self) -> bool {
        kinds::is_request(self.event.kind)
    }

    /// Whether public topics never take such an event.
    fn is_barred(&self) -> bool {
        kinds::barred_for_good(self.event).is_some()
    }

    /// Whether it deletes or replaces a public event.
    fn has_public_target(&self) -> bool {
        self.related.affected.iter().any(|target| target.audience == Audience::Public)
    }

    /// Whether an export has recorded that it is public.
    fn was_public(&self) -> bool {
        matches!(self.way.target, Target::Restored(_))
    }
}

//! Computes the audience and the topics of an event. This is the only place that decides them, for every way
//! in, and it does no I/O. `docs/spec/sharing.md` has the rules as tables.
//!
//! It first places the event as if it were new, from its way in and from the events that it refers to. If the
//! gateway knows the event, its present audience then widens only as far as this way in has the authority.

mod answers;
mod deferral;
mod following;
mod mail;
mod widening;

use nostr_gateway_protocol::{Event, Reason, TopicName, kinds};

use super::{
    Audience, LocalReason, Origin, Placement, Remark, Routing, SharingRule, Target, Viewer,
};

pub use deferral::{Awaited, DeferredSharing};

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
    /// For a client's event on `/`: the joined public topics of the events whose context it is.
    pub context_of: Vec<TopicName>,
}

impl Related {
    /// Whether an answer that waits for its target must go on waiting.
    pub fn lacks_target(&self) -> bool {
        let is_private = self.answered.iter().any(makes_answers_private);
        !is_private && (self.answers_waiting || !self.hinted_topics.is_empty())
    }
}

fn makes_answers_private(target: &Placement) -> bool {
    matches!(target.audience, Audience::Private | Audience::Isolated) && !target.is_from_relay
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
    let placing = Placing { event, way, related, plugins, routing };
    let (mut wanted, mut remark) = placing.as_new();
    if let Target::Routed(SharingRule { refusal_of_protected: Some(why), .. }) = way.target
        && event.is_protected()
        && !wanted.audience.is_private()
    {
        return Err(Reason::blocked(why));
    }
    wanted.writer = placing.client().and_then(Viewer::writer).or(wanted.writer);
    wanted.is_from_relay |= placing.is_from_relay();
    let (mut placement, mut deferred) = placing.defer(&wanted);
    if placement.audience == Audience::Public {
        placement.writer = None;
    }
    if let Some(present) = &related.present {
        let widened = placing.widen(present, &placement);
        let asks_for_more = deferred.is_some()
            || placement.audience == Audience::Public
            || placement.topics.iter().any(|topic| !present.topics.contains(topic));
        let is_denied = widened.is_none() && asks_for_more;
        if is_denied
            && !conceal_presence
            && placing.names_private_topics()
            && placing.client().is_some()
        {
            return Err(placing.not_its_author());
        }
        deferred = deferred.filter(|_| widened.is_some());
        placement = widened.unwrap_or_else(|| placing.unchanged(present));
        if !conceal_presence {
            let is_as_new =
                placement.audience == wanted.audience && placement.audience.is_private();
            remark = if is_denied { Some(Remark::Unchanged) } else { remark.filter(|_| is_as_new) };
        }
    }
    if let Some(awaited) = deferred.as_ref().and_then(|deferred| deferred.awaits) {
        remark = Some(Remark::Awaits(awaited));
    } else if event.class() == kinds::Class::Ephemeral && placement.audience == WAITING {
        remark = Some(Remark::Undeliverable("it answers an event that may be private"));
    }
    Ok(Placed { placement, wanted, deferred, remark })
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
    fn as_new(&self) -> (Placement, Option<Remark>) {
        let answer = self.as_answer();
        let mut placement = match (&answer, &self.way.target) {
            (Some((topic, _)), _) => Placement::private(self.allowed(topic.iter().cloned())),
            (_, Target::Marked(marked)) if marked.audience.is_private() => Placement {
                is_from_relay: marked.is_from_relay,
                ..Placement::private(self.allowed(self.way.topics.clone()))
            },
            (_, Target::Approved(decided)) => {
                Placement { topics: self.way.topics.clone(), ..decided.clone() }
            }
            (_, Target::Successor(_)) => self.as_successor(),
            (_, Target::Found(_)) => self.as_found(),
            (
                _,
                Target::Routed(_)
                | Target::Topics(_)
                | Target::Marked(_)
                | Target::Restored(_)
                | Target::Shared(_)
                | Target::Released { .. },
            ) => self.by_topics(),
        };
        if kinds::is_for_parties_only(self.event.kind) {
            placement.audience = Audience::Parties;
        }
        let unusual =
            || Remark::of(self.event, &placement, &self.routing.private, self.way.received_at);
        let remark = match (answer, placement.audience) {
            (_, Audience::Private)
                if self.client().is_some() && crate::files::names_too_many(self.event) =>
            {
                unusual().or(Some(Remark::TooManyFiles))
            }
            (Some((None, remark)), _) => remark,
            (Some((Some(_), remark)), _) => unusual().or(remark),
            _ if self.is_request() => self.remark_on_request(&placement),
            (_, Audience::Public | Audience::Local(LocalReason::Held))
                if self.client().is_some() && crate::files::links_loopback(self.event) =>
            {
                Some(Remark::LocalLink)
            }
            (_, Audience::Local(LocalReason::Held)) => None,
            // Without a default topic, the gateway is a plain relay for its clients.
            (_, Audience::Local(LocalReason::Barred) | Audience::Parties)
                if placement.topics.is_empty() && !self.routing.has_default() =>
            {
                None
            }
            _ => unusual(),
        };
        (placement, remark)
    }

    /// Places a neighbor's answer to a query. Neither routing nor plugins add a topic, but it follows the public
    /// events that it makes obsolete.
    fn as_found(&self) -> Placement {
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

    /// Places an event by the topics that were named or routed, and by those of the events that it affects.
    fn by_topics(&self) -> Placement {
        let Self { event, way, related, routing, .. } = self;
        let private = &routing.private;
        // A request to delete direct messages is applied, but does not enter the topic that delivered it.
        let own = way.origin.topic().filter(|_| !kinds::deletes_confidential(event));
        // If a public topic delivered a request, it is known there, and members would notice its absence.
        if event.kind == kinds::DELETION
            && own.is_none_or(|own| private.contains(own))
            && let Some(limit) = self.limit_of_request()
        {
            let mut topics = self.allowed(limit.topics.into_iter().filter(|t| private.contains(t)));
            topics.retain(|topic| !self.is_from_relay() || self.may_follow_into(topic));
            extend(&mut topics, own.cloned());
            let audience = if topics.is_empty() { Audience::Parties } else { Audience::Private };
            return Placement::new(audience, topics);
        }
        if way.is_copy() && self.is_request() {
            return self.as_copied_request();
        }
        let local = self.local_reason();
        // Plugins choose among topics only where the sender has not chosen a private one.
        let is_fixed = self.names_private_topics() && !self.is_from_relay()
            || matches!(way.target, Target::Shared(_) | Target::Restored(_))
            || way.is_copy() && way.target == Target::FETCHED;
        let mut topics = match &self.plugins.route {
            Some(route) if !is_fixed => routing.joined_among(route),
            _ if self.is_resolved() && matches!(way.target, Target::Routed(_)) => Vec::new(),
            _ => way.topics.clone(),
        };
        extend(&mut topics, own.cloned());
        let is_barred = kinds::barred_for_good(event).is_some();
        let is_allowed = |topic: &TopicName| {
            (!is_barred || private.contains(topic)) && !self.plugins.withheld.contains(topic)
        };
        topics.retain(is_allowed);
        let was_public = matches!(way.target, Target::Restored(_));
        let is_for_private = private.are_all_private(&topics) && !was_public;
        let has_public_target = related.affected.iter().any(|t| t.audience == Audience::Public);
        let is_request = self.is_request();
        if is_request && local.is_some() && has_public_target && !is_for_private {
            topics.clear();
        }
        // Requests follow their targets. So does a new version, unless it is only for private topics.
        if !way.target.is_decided() && (is_request || !is_for_private && !is_barred) {
            extend(&mut topics, self.followed_topics().into_iter().filter(is_allowed));
        }
        // A plugin that routes an event to no topic keeps it out of all.
        if !is_for_private && self.plugins.route.as_ref().is_none_or(|route| !route.is_empty()) {
            extend(&mut topics, related.context_of.iter().filter(|t| is_allowed(t)).cloned());
        }
        if is_request && !is_for_private && !way.target.is_decided() && self.client().is_some() {
            extend(
                &mut topics,
                routing.joined_among(&related.found_in).into_iter().filter(is_allowed),
            );
        }
        // Only the sharing of events that are not private is deferred, so a released one is not private.
        let is_private = private.are_all_private(&topics)
            && !way.target.is_decided()
            && (is_for_private || is_barred || is_request && !has_public_target && !was_public);
        // A cache writes back all that it reads, which must not move events to a private default topic.
        let is_copy = related.present.is_some()
            && matches!(local, Some(LocalReason::Localhost | LocalReason::CachingClient));
        let audience = match local {
            _ if is_private && !is_copy => Audience::Private,
            _ if is_barred => Audience::Local(LocalReason::Barred),
            Some(reason) if !(is_request && has_public_target) => Audience::Local(reason),
            _ => Audience::Public,
        };
        Placement::new(audience, topics)
    }

    /// Why the event stays local unless it is routed only to private topics.
    fn local_reason(&self) -> Option<LocalReason> {
        let by_rule = match &self.way.target {
            Target::Routed(rule) => rule.local,
            // `import --no-topics`.
            Target::Topics(topics) if topics.is_empty() && self.way.origin == Origin::Import => {
                None
            }
            Target::Topics(topics)
                if topics.is_empty() && self.is_from_relay() && self.plugins.route.is_none() =>
            {
                return self.routing.local_reason(self.event).map(|_| LocalReason::Mirrored);
            }
            Target::Topics(_)
            | Target::Found(_)
            | Target::Marked(_)
            | Target::Restored(_)
            | Target::Shared(_)
            | Target::Released { .. }
            | Target::Successor(_)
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

    fn allowed(&self, topics: impl IntoIterator<Item = TopicName>) -> Vec<TopicName> {
        topics.into_iter().filter(|topic| !self.plugins.withheld.contains(topic)).collect()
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
}

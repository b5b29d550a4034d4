//! Decides where an answer to private events goes, and what the OK says about it.

use nostr_gateway_protocol::{TopicName, kinds};

use super::{Awaited, Placing, common_topics, is_secret, makes_answers_private};
use crate::{Audience, LocalReason, Placement, Remark, Target, Viewer};

impl Placing<'_> {
    /// For an answer to private events: the topic that it goes to, if there is exactly one, and the remark.
    pub(super) fn as_answer(&self) -> Option<(Option<TopicName>, Option<Remark>)> {
        let Self { event, way, related, routing, .. } = self;

        // Its client has not chosen to show the events of another private topic to this room.
        if way.is_redirected {
            let is_elsewhere =
                |target: &Placement| !way.topics.iter().all(|room| target.topics.contains(room));
            let reveals = !self.is_request() && self.secrets_of_client().any(is_elsewhere);
            return reveals.then_some((None, Some(Remark::NotShared)));
        }

        let may_enter = match &way.target {
            Target::Routed(rule) => rule.local != Some(LocalReason::Fetched),
            Target::Topics(_) if self.names_closed_topics() || self.is_deliberate() => {
                return None;
            }
            Target::Topics(topics) => !topics.is_empty(),
            // The answered event became private while sharing was deferred. The answer may enter that topic
            // if its client is trusted, also wrote the answered event, or may use the topic.
            Target::Released { is_trusted, .. } => {
                related.present.as_ref().is_some_and(|present| {
                    let writer = present.writer;
                    let admits = |topic: &TopicName| {
                        routing.private.rights().snapshot().admits_writer(
                            topic,
                            event.pubkey,
                            writer,
                        )
                    };
                    let may_answer = |target: &Placement| {
                        writer.is_some() && target.writer == writer
                            || target.topics.iter().all(admits)
                    };
                    *is_trusted && writer.is_none() || related.answered.iter().all(may_answer)
                })
            }
            Target::Found(_)
            | Target::Marked(_)
            | Target::Restored(_)
            | Target::Shared(_)
            | Target::Successor(_)
            | Target::Copied(_)
            | Target::Approved(_) => {
                return None;
            }
        };
        if !self.may_follow_answered() {
            return None;
        }
        let version = related
            .newer
            .iter()
            .chain(&related.affected)
            .find(|version| version.audience.is_private());
        let targets = related.answered.iter().chain(version);
        let targets = targets.filter(|target| makes_answers_private(target));

        // The events of replicas are no secret from clients, so they count only if there is no other target.
        let has_secret = targets.clone().any(|target| is_secret(target, &routing.private));
        let targets = targets.filter(|target| !has_secret || is_secret(target, &routing.private));
        let mut topics = common_topics(targets.clone())?;
        let may_use = |topic: &TopicName| {
            let client = self.client().filter(|_| !way.target.is_decided());
            routing.private.contains(topic)
                && client.is_none_or(|viewer| viewer.may_read_topic(topic))
        };
        // The readers of a topic do not get its direct messages, so they must not get the answers either.
        let names_message = targets.clone().any(|target| target.audience == Audience::Parties);
        topics.retain(|topic| may_enter && !names_message && may_use(topic));
        Some(match topics.as_slice() {
            [topic] => {
                let is_usual = way.topics == topics && routing.private.is_for_replicas(topic);
                (Some(topic.clone()), (!is_usual).then(|| Remark::Answer(topic.clone())))
            }
            // A stranger gets the remark for an unknown event, so that it cannot tell a private one.
            _ => {
                let knows_all = self.client().is_none_or(Viewer::is_trusted)
                    || targets.clone().all(|target| target.topics.iter().any(may_use));
                if knows_all {
                    (None, Some(Remark::NotShared))
                } else if self.has_private_hint() {
                    (None, Some(Remark::Awaits(Awaited::Target)))
                } else {
                    (None, None)
                }
            }
        })
    }

    fn names_closed_topics(&self) -> bool {
        let private = &self.routing.private;
        self.names_private_topics()
            && !self.way.topics.iter().any(|topic| private.is_for_replicas(topic))
    }

    /// The private events that it names, and that its client may read. Other clients must not learn of them.
    pub(super) fn secrets_of_client(&self) -> impl Iterator<Item = &Placement> {
        self.related.answered.iter().filter(|target| {
            let may_read = |viewer: &Viewer| {
                viewer.is_trusted()
                    || target.topics.iter().any(|topic| viewer.may_read_topic(topic))
            };
            is_secret(target, &self.routing.private) && self.client().is_some_and(may_read)
        })
    }

    /// Whether the events that this one names can keep it private.
    pub(super) fn may_follow_answered(&self) -> bool {
        let Self { event, way, related, routing, .. } = self;
        way.origin.is_explicit()
            && related.present.as_ref().is_none_or(|present| present.audience != Audience::Public)
            && !self.is_request()
            && !kinds::is_list_or_profile(event.kind)
            && !kinds::is_confidential(event.kind)
            && !routing.is_personal(event)
    }
}

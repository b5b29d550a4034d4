//! Chooses the remark in the OK of a new event.

use nostr_gateway_protocol::TopicName;

use super::Placing;
use crate::{Audience, LocalReason, Placement, Remark, traits::files};

impl Placing<'_> {
    pub(super) fn remark_on_new(&self, placement: &Placement) -> Option<Remark> {
        let Self { event, way, routing, .. } = self;
        let undelivered = || Remark::of(event, placement, &routing.private, way.received_at);
        let is_from_client = self.client().is_some();

        if placement.audience == Audience::Private && is_from_client && files::names_too_many(event)
        {
            return undelivered().or(Some(Remark::TooManyFiles));
        }
        if self.reaches_everyone(placement) && self.secrets_of_client().next().is_some() {
            return Some(Remark::NamesPrivate);
        }
        if way.is_redirected {
            let shortfall = self.remark_on_request(placement).or_else(undelivered);
            return shortfall.or_else(|| placement.topics.first().cloned().map(Remark::Room));
        }
        if placement.audience == Audience::Local(LocalReason::NoEffect) {
            return undelivered();
        }
        if let Some((topic, remark)) = self.as_answer() {
            return topic.and_then(|_| undelivered()).or(remark);
        }
        if self.is_request() {
            return self.remark_on_request(placement);
        }

        if self.reaches_everyone(placement)
            && let Some(topic) = self.tagged_private_topic()
        {
            return Some(Remark::TagsPrivate(topic));
        }

        match placement.audience {
            Audience::Public | Audience::Local(LocalReason::NewAuthor)
                if is_from_client && files::links_loopback(event) =>
            {
                Some(Remark::LocalLink)
            }
            Audience::Local(LocalReason::NewAuthor) => None,
            // Without a default topic, the gateway is a plain relay for its clients.
            Audience::Local(LocalReason::Barred) | Audience::Parties
                if placement.topics.is_empty() && !routing.has_default() =>
            {
                None
            }
            _ => undelivered(),
        }
    }

    /// A private topic that a hashtag names. Only a client that may read it learns that it exists.
    fn tagged_private_topic(&self) -> Option<TopicName> {
        let viewer = self.client()?;
        let mut tagged = self.event.tag_values("t").flat_map(TopicName::new);
        tagged.find(|topic| {
            self.routing.private.contains(topic)
                && (viewer.is_trusted() || viewer.may_read_topic(topic))
        })
    }
}

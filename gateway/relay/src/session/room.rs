//! Refuses the events that would change a room, or carry its messages into another topic.

use nostr_gateway_pipeline::{Scope, refusals::Cause};
use nostr_gateway_protocol::{Event, Prefix, Reason, TopicName, room};

use super::Session;

impl Session {
    /// Why this connection may not publish an event that names one of its rooms. Records the refusal.
    pub(super) fn refusal_for_room(&self, event: &Event) -> Option<Reason> {
        let viewer = self.viewer.load();
        if let Some(topic) = viewer.room_managed_by(event) {
            let reason = room::refusal(event.kind, topic);
            if reason.prefix != Prefix::Duplicate {
                self.record_refusal(event, Cause::Access, &reason);
            }
            return Some(reason);
        }
        let mut topics = event.tag_values("h").filter_map(|id| viewer.topic_of_room(id));
        let topic = topics.find(|topic| self.is_mistaken_for(topic))?;
        let reason = Reason::restricted(format!(
            "this is for the room of another topic; open the link in `nostr-gateway topic show {}`",
            topic.quoted()
        ));
        self.record_refusal(event, Cause::Routing, &reason);
        Some(reason)
    }

    /// Whether the URL is that of a public topic, or what a client that lowercases URLs makes of this private one.
    fn is_mistaken_for(&self, private: &TopicName) -> bool {
        let Scope::Topic(here) = &self.scope else { return false };
        let is_lowercased =
            here != private && here.as_str() == private.as_str().to_ascii_lowercase();
        is_lowercased || !self.relay.private.contains(here)
    }
}

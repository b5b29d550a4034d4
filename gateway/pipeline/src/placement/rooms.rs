//! Keeps the events of a room in its topic, whatever URL they are sent to, and keeps those from outside out of it.
//!
//! An event is for a room if it has the room's id in an `h` tag, or embeds such an event.

use nostr_gateway_protocol::{Event, Prefix, Reason, TopicName};

use super::Placing;
use crate::{Origin, Placement, Routing, Target};

const NOT_A_WRITER: &str = "this client may not write to the group that the event is for";
const SEVERAL_ROOMS: &str = "the event is for more than one room";
const FROM_OUTSIDE: &str =
    "an event with the id of a room enters it only from its members and clients";

/// The topic that takes a client's event in place of the URL that it was sent to.
///
/// # Errors
/// With the refusal, which names no topic.
pub(crate) fn redirect(
    event: &Event,
    origin: &Origin,
    target: &Target,
    routing: &Routing,
) -> Result<Option<TopicName>, Reason> {
    let Some(viewer) = origin.viewer() else { return Ok(None) };
    let named: &[TopicName] = match target {
        Target::Topics(topics) => topics,
        // The draft of a room's message is for its author alone.
        Target::Routed(_) if !routing.is_personal(event) => &[],
        _ => return Ok(None),
    };

    let rooms = viewer.rooms_of(event);
    if !rooms.iter().all(|topic| viewer.may_write_topic(topic)) {
        // A guest's app authenticates only when it is asked to.
        let prefix =
            if viewer.keys().is_empty() { Prefix::AuthRequired } else { Prefix::Restricted };
        return Err(Reason::new(prefix, NOT_A_WRITER));
    }

    match rooms.as_slice() {
        [] => Ok(None),
        [room] => Ok((!named.contains(room)).then(|| (*room).clone())),
        _ => Err(Reason::restricted(SEVERAL_ROOMS)),
    }
}

impl Placing<'_> {
    /// Whether the event has the id of this topic's room, but comes from outside. Removed members know that id.
    pub(super) fn intrudes_into(&self, topic: &TopicName) -> bool {
        let Self { event, way, related, routing, .. } = self;
        let is_from_inside = match way.target {
            Target::Successor(_) => false,
            _ => way.origin.is_explicit() || way.origin.topic() == Some(topic),
        };
        if is_from_inside || !routing.private.may_be_for_room(topic, event) {
            return false;
        }

        // A request must reach all copies of what it deletes.
        let deletes_there = matches!(way.target, Target::Successor(_))
            || related.obsoleted.iter().any(|target| target.topics.contains(topic));
        !(self.is_request() && deletes_there)
    }

    /// Refuses an event for a room that only other replicas have. It cannot enter that room from here.
    pub(super) fn check_room_elsewhere(&self, wanted: &Placement) -> Result<(), Reason> {
        let Self { event, way, related, routing, .. } = self;
        let is_elsewhere = related.is_for_room && !routing.private.may_be_for_any_room(event);
        let audience = routing.private.audience_for_clients(wanted);
        let is_confidential = audience.is_private() || routing.is_personal(event);
        if is_elsewhere && !is_confidential && !matches!(way.target, Target::Shared(_)) {
            return Err(Reason::restricted(NOT_A_WRITER));
        }
        Ok(())
    }

    /// Refuses an event from outside that is meant for nothing but its room. It would be public without that topic.
    pub(super) fn check_intrusion(&self) -> Result<(), Reason> {
        let topics = &self.way.topics;
        if !topics.is_empty() && topics.iter().all(|topic| self.intrudes_into(topic)) {
            return Err(Reason::restricted(FROM_OUTSIDE));
        }
        Ok(())
    }
}

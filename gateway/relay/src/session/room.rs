//! Refuses the events that would change a room.

use nostr_gateway_pipeline::event::refusals::Cause;
use nostr_gateway_protocol::{Event, Prefix, Reason, room};

use super::Session;

impl Session {
    /// Why this connection may not publish an event that manages one of its rooms. Records the refusal.
    pub(super) fn refusal_for_room(&self, event: &Event) -> Option<Reason> {
        let viewer = self.viewer.load();
        let reason = room::refusal(event.kind, viewer.room_managed_by(event)?);
        if reason.prefix != Prefix::Duplicate {
            self.record_refusal(event, Cause::Access, &reason);
        }
        Some(reason)
    }
}

//! What a worker's checks have found out about an event.

use nostr_gateway_protocol::VerifiedEvent;

use crate::{Presence, Related, event::refusals::Cause, placement::Placed};

/// An event that is ready for the policy.
pub(super) struct Checked {
    pub event: VerifiedEvent,
    pub related: Related,
    pub placed: Placed,
    pub presence: Presence,
    /// The sender may not learn that the event is or was stored.
    pub conceal_presence: bool,
    pub obstacle: Option<Obstacle>,
}

/// Why an event will not be stored. It is still processed when its sender may not learn the reason.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    Deleted,
    Banned,
}

impl Obstacle {
    pub(super) const fn cause(self) -> Cause {
        match self {
            Self::Deleted => Cause::Deleted,
            Self::Banned => Cause::Ban,
        }
    }
}

//! Reconciles topics with other gateways: finds the missing events of both sides by negentropy.
//!
//! The initiator compares its ids with those of the responder, range by range. Then both sides fetch what
//! they lack at the same time, by separate requests. `docs/spec/protocol.md` describes the wire format.
//!
//! The compared sets include the ids of discarded events: those that were verified, but are deliberately not
//! stored. So two gateways with different rules still reach equal sets, and do not offer each other the same
//! events again. Only a [`comparison`] shows whether they store the same.

mod actor;
mod comparison;
mod context;
mod discard_reports;
mod fetch;
mod initiator;
mod keep_alive;
mod peer_discards;
mod peer_limiter;
mod placements;
mod responder;
pub(super) mod schedule;
pub(super) mod session_lock;
mod topic_state;
mod window;
pub(super) mod wire;

pub use actor::TopicSync;
pub use comparison::Comparison;
pub use context::{Ids, SyncContext, SyncContextConfig, SyncError, SyncUnavailable};
#[cfg(test)]
pub use fetch::FetchTotals;
pub use peer_limiter::PeerLimiter;
pub use topic_state::{SyncProgress, TopicSyncState};

//! The joined topics: joining and leaving them, their tasks and their state.

pub(super) mod actor;
pub(super) mod failed;
pub(super) mod launcher;
pub(super) mod left;
pub(super) mod lost_neighbors;
pub(super) mod membership;
pub(super) mod phase;
pub(super) mod registry;
pub(super) mod search;
pub(super) mod state;

//! Reads events from a relay, and decides whether its answer is whole.

pub(super) mod counts;
pub(super) mod diagnosis;
pub(super) mod evidence;
pub(super) mod fetch;
pub(super) mod filter_lists;
pub(super) mod known_events;
mod markers;
pub(super) mod read_budget;
pub(super) mod refusal;
mod request;
pub(super) mod silent_limits;
pub(super) mod subscription;

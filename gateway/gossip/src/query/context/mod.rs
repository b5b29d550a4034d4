//! Brings the context of a topic's notes that is older than the window of reconciliation.
//!
//! A gateway streams a want list to each neighbor. The neighbor lists what it has, and later what it gets. So
//! context passes any number of hops, in any order of arrival, without polling.

pub(super) mod receiver;
mod sender;

/// Wants on one stream. Both sides keep a hash of each.
const MAX_WANTS: usize = 100_000;

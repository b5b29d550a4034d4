//! Fetches old context for a topic's notes, such as the note that a reply answers. Reconciliation brings only
//! recent events.
//!
//! A gateway sends each neighbor a want list: the context that its notes lack. The neighbor lists the wanted events that
//! it has, and later those that arrive. Wants are not forwarded. The neighbor has the same notes, so it asks its own
//! neighbors for the same events. In this way, context travels any number of hops without polling.
//!
//! Most wants are for events that no member has. So they are sent in [batches](super::batches), and a neighbor that
//! returns is asked again with a [backoff](lookback).

pub(super) mod lookback;
pub(super) mod receiver;
mod sender;

/// The limit on the entries of one want list. Both sides keep a hash of each entry.
const MAX_WANTS: usize = 100_000;

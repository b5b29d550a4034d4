//! Sends the events of the log to the gossip topics, and limits what neighbors send.

pub(super) mod announcements;
pub(super) mod parts;
pub(super) mod publisher;
pub(super) mod rebroadcast;
pub(super) mod receive_limits;
pub(super) mod send_queue;
pub(super) mod sender;

//! Runs private topics over the network. `protocol/private/` makes the decisions, without clock and network.
//!
//! - [`PrivateTopic`] (`state.rs`) is the state of one topic. A change is saved (`persistence.rs`) before
//!   anything that follows from it happens.
//! - `lifecycle.rs` has the operator's commands: create, join, invite, rotate, leave. `startup.rs` joins the
//!   saved topics again.
//! - `handshake.rs` is the handshake at the beginning of every direct stream, and `stream.rs` has its messages.
//! - `actor/` runs one topic: the swarms of its epochs, and handshakes with members (queued by
//!   `handshake_queue.rs`).
//! - `invite_records.rs` keeps invites usable after a rotation.
//! - `confirmation.rs` pauses sending while the members are in doubt, as after `restore.rs` or `recovery.rs`.
//! - `members.rs` lists the members. `introduction.rs` brings their `names.rs` and `readers.rs`.
//! - `room.rs` records writers, and reports the people of the topic's room.
//! - `removals.rs` withdraws what removed members have delivered, and `refusals.rs` notices our own removal.
//! - `mailbox/` exchanges events and rosters through relays, with members that are offline.
//! - `rotation.rs` asks plugins when to rotate a secret, and `absences.rs` counts for them how long members are away.
//! - `epoch_swarm.rs` is the swarm of one epoch, and `epoch_sender.rs` sends events to the newest one.

mod absences;
mod actor;
mod confirmation;
mod epoch_sender;
mod epoch_swarm;
mod error;
mod handshake;
mod handshake_queue;
mod introduction;
mod invite_records;
mod lifecycle;
mod mailbox;
mod members;
mod names;
mod pending_introductions;
mod persistence;
mod readers;
mod recovery;
mod refusals;
mod registry;
mod removals;
mod restore;
mod room;
mod rotation;
mod startup;
mod state;
mod stream;

use iroh::EndpointId;
use nostr_gateway_protocol::private::MemberId;

pub use absences::count_absences;
pub use actor::PrivateTopicActor;
pub use confirmation::{Confirmation, Pause};
pub use epoch_swarm::SwarmContext;
pub use error::PrivateTopicError;
pub use handshake::{Opened, initiate, is_refusal, open_for_replica, respond};
pub use invite_records::InviteRecords;
pub use mailbox::{MailReach, MailServices, MailboxError, MailboxStatus, TopicMailbox};
pub use members::{MemberList, MemberStatus, OpenInvite, saved_members};
pub use readers::Readers;
pub use registry::PrivateTopicRegistry;
pub use restore::{PreviousTopics, after_restore, identity_of, keep_left_topics};
pub use rotation::Rotations;
pub use state::{PrivateStatus, PrivateTopic};
pub use stream::HandshakeError;

fn endpoint(member: MemberId) -> Option<EndpointId> {
    EndpointId::from_bytes(&member.0).ok()
}

pub fn member(endpoint: &EndpointId) -> MemberId {
    MemberId(*endpoint.as_bytes())
}

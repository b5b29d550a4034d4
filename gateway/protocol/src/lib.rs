//! Parsers, types and rules of Nostr and of the gateways' own protocol, without sockets, SQL or a clock.
//!
//! Other crates do the I/O, and pass the time in. A note that a client publishes meets these types:
//!
//! 1. [`client_message::parse`] turns the text into a [`ClientMessage`](client_message::ClientMessage) with an
//!    [`Event`]. That is well-formed and has its canonical [JSON](Event::json), but may be forged.
//! 2. [`Limits::refusal`](limits::Limits::refusal) makes the cheap checks. A refusal is a [`Reason`], with a
//!    [`Prefix`] that clients can act on.
//! 3. A [`Verifier`] recomputes the [`EventId`], checks the signature against the author's [`PublicKey`], and
//!    returns a [`VerifiedEvent`].
//! 4. [`Event::class`] says whether the store adds it, replaces an older version, or skips it. Other rules in
//!    [`kinds`] say whether it may enter a topic.
//! 5. [`client_message::ok`] writes the answer. For each subscription with a [`Filter`] that
//!    [matches](Filter::matches), [`client_message::event`] wraps the JSON without serializing it again.
//! 6. Other gateways get the note or its id in a [`GossipFrame`](frame::GossipFrame). Those that missed it find it
//!    by reconciling their ids ([`id_set`]).
//! 7. Another relay gets it by [`relay_message::publish`], and answers with a
//!    [`RelayMessage`](relay_message::RelayMessage).
//!
//! [`private`] has the invites, rosters, epochs and encryption of private topics.

pub mod client_message;
pub mod context;
pub mod embedded;
pub mod event;
pub mod filter;
pub mod frame;
#[cfg(any(test, feature = "test-utils"))]
#[allow(clippy::unwrap_used, reason = "test code fails loudly")]
pub mod fuzz;
#[cfg(any(test, feature = "test-utils"))]
#[allow(clippy::unwrap_used, reason = "test code fails loudly")]
pub mod fuzz_corpus;
pub mod hex;
pub mod hints;
pub mod hyperloglog;
pub mod id_set;
pub mod inbox;
pub mod input;
mod json_schema;
pub mod kinds;
pub mod limits;
pub mod lists;
pub mod network;
pub mod nip19;
pub mod pow;
pub mod private;
pub mod reason;
pub mod references;
pub mod relay_message;
pub mod relay_url;
pub mod room;
pub mod search;
pub mod search_words;
pub mod stream_filter;
pub mod suggested_moderators;
#[cfg(any(test, feature = "test-utils"))]
#[allow(clippy::unwrap_used, reason = "test code fails loudly")]
pub mod test_events;
pub mod topic;
pub mod topic_link;

pub use event::{
    Event, EventError, EventId, PublicKey, Tag, VerifiedEvent, Verifier, VerifyError, compute_id,
};
pub use filter::{Filter, FilterError};
pub use network::{Network, is_global};
pub use reason::{Prefix, Reason};
pub use relay_url::{OwnUrls, has_final_slash, is_onion, normal_url};
pub use search::Search;
pub use topic::{TopicName, TopicNameError};

#[cfg(any(test, fuzz_checks))]
crate::parsers! {
    address: crate::fuzz::address,
    event: crate::fuzz::event,
    filter: crate::fuzz::filter,
    frame: crate::fuzz::frame,
    message: crate::fuzz::message,
    relay_message: crate::fuzz::relay_message,
    search: crate::fuzz::search,
    invite: crate::private::fuzz::invite,
    mail: crate::private::mailbox::fuzz::mail,
    member: crate::private::fuzz::member,
    saved_topic: crate::private::fuzz::saved_topic,
}

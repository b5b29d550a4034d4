//! Parsers, types and rules of Nostr and of the gateways' own protocol, without sockets, SQL or a clock.

pub mod client_message;
pub mod event;
pub mod filter;
pub mod frame;
#[cfg(any(test, feature = "test-utils"))]
#[allow(clippy::unwrap_used, reason = "test code fails loudly")]
pub mod fuzz;
pub mod hex;
pub mod hyperloglog;
pub mod id_set;
pub mod inbox;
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
pub mod search;
pub mod search_words;
pub mod stream_filter;
#[cfg(any(test, feature = "test-utils"))]
#[allow(clippy::unwrap_used, reason = "test code fails loudly")]
pub mod test_events;
pub mod topic;
pub mod topic_link;

// `just fuzz` instruments this package, so every test program with it needs the callbacks.
#[cfg(feature = "test-utils")]
use edge_coverage as _;
pub use event::{
    Event, EventError, EventId, PublicKey, Tag, VerifiedEvent, Verifier, VerifyError, compute_id,
};
pub use filter::{Filter, FilterError};
pub use network::{Network, is_global};
pub use reason::{Prefix, Reason};
pub use relay_url::{OwnUrls, normal_url};
pub use search::Search;
pub use topic::{TopicName, TopicNameError};

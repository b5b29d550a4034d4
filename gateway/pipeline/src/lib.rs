//! The event pipeline, and the traits that connect it with the store, plugins and network parts.
//!
//! Every event takes the same way into the store, whether a client, a peer, a relay or a file sent it. This is
//! the way of a note that a client publishes:
//!
//! 1. The relay parses it and builds a [`Candidate`]: the event, its [`Origin`] (the sender), and its [`Target`]
//!    (the topics that the sender asks for). Nothing is verified yet. It calls [`Ingest::submit`], and waits.
//! 2. On the caller's task, [`Budgets`] picks the [`Account`](budget::Account) that pays for the event, if any,
//!    and [`Ingest`] checks limits and bans. [`Routing`] resolves the target to topics. Origin, target and
//!    topics form the [`WayIn`](placement::WayIn). The event then takes permits, which bound the events and
//!    bytes in flight, and enters the queue of the worker threads.
//! 3. A worker asks the store for the event's [`Presence`]. Most duplicates and deleted events end here. For
//!    the others it checks id and signature, which yields a
//!    [`VerifiedEvent`](nostr_gateway_protocol::VerifiedEvent).
//! 4. [`placement::place`] combines the way in with what is [`Related`] in the store, such as the note that this
//!    one answers. The result is [`Placed`](placement::Placed): the event's [`Audience`] and topics.
//! 5. The [`Policy`], which is the chain of plugins, returns a [`Decision`]. It may reject the event, hold it for
//!    review, or route it; a routed event is placed again. While a plugin in another process decides, the event
//!    keeps its permits but no thread.
//! 6. The worker passes a [`Write`] to the [`EventWriter`], and takes the next event. The store's thread commits
//!    writes in groups, and calls each one back with its [`WriteOutcome`]. An ephemeral event skips this step,
//!    and goes to [`Ingest::subscribe_ephemeral`].
//! 7. Whichever step ends the way builds the [`Answer`](answer::Answer). Its [`Outcome`] returns from `submit`
//!    and becomes the client's OK. The [`Grounds`](refusals::Grounds) of a refusal go to the operator's log of
//!    refusals. The two may differ: a client that may not read an event is not told that this very event
//!    is stored, deleted or banned (`conceal_presence`), and gets the OK of a new one.
//!
//! The pipeline does not deliver stored events. Subscriptions, topics and streams each read the next
//! [`LogEntry`] from an [`EventReader`], and check it against their [`Viewer`] or [`WayOut`].
//!
//! Three similar words have separate meanings:
//!
//! | An event is | if | Type |
//! |---|---|---|
//! | held | it waits outside the store for the operator's review, or for a plugin's job | [`Decision::Hold`] |
//! | deferred | it is stored, and may be shared in some seconds | [`DeferredSharing`] |
//! | hidden | it is stored and in its topics, but not shown to clients | [`hiding::Hide`] |
//!
//! Two released names say "held" for deferred: [`LocalReason::Held`] and the table `held_events`.
//!
//! The crates above this one do not use each other. So it also has the traits in which they meet, such as
//! [`PeerStore`] and [`SecretStore`], and what all of them need: [`metrics`], [`settings`] and [`audit`].

mod answer;
mod audience;
pub mod audit;
pub mod budget;
pub mod config;
pub mod context;
mod decision;
mod event_metrics;
pub mod files;
pub mod follow_store;
pub mod hiding;
pub mod http;
mod in_flight;
mod ingest;
pub mod joined_topics;
mod kv;
mod log_tail;
mod lookup;
pub mod mail_relays;
pub mod metrics;
pub mod moderation;
pub mod neighbor_queries;
pub mod origin;
pub mod owners;
pub mod peer_store;
pub mod placement;
mod policy;
mod private_topics;
pub mod problems;
mod recent_ephemeral;
pub mod refetch;
pub mod refusals;
mod remark;
pub mod replicas;
mod reply;
pub mod retry;
pub mod review;
pub mod rights;
mod rotation;
mod routing;
pub mod scan;
mod scopes;
pub mod secrets;
pub mod sending;
pub mod settings;
pub mod sites;
mod store_error;
mod store_traits;
mod target;
#[cfg(test)]
mod tests;
pub mod updates;
pub mod upstream_store;
pub mod viewer;
mod worker;

pub use audience::{Audience, LocalReason, Placement, Previous, Reach, WayOut, WriterId};
pub use budget::Budgets;
pub use decision::{Decision, Outcome};
pub use follow_store::{FollowStore, SavedGroup};
pub use in_flight::{MAX_IMPORTS_IN_FLIGHT, MAX_IN_FLIGHT, MAX_OTHERS_IN_FLIGHT};
pub use ingest::{Candidate, Ingest, StartIngest};
pub use joined_topics::{
    JoinSource, JoinedTopics, SavedPrivateTopic, SavedTopic, TopicStore, Visit, VisitHandler,
};
pub use kv::{KvChange, KvPair, KvStore, Namespace};
pub use log_tail::{LogPage, LogTail};
pub use lookup::{AuthorStats, Lookup, LookupBudget, LookupError};
pub use moderation::{Moderation, ModerationStore};
pub use origin::{Origin, PeerId};
pub use owners::{ClientApp, Owners, PublishResult, RelayHost, RootPublisher};
pub use peer_store::{PeerStore, SavedPeer};
pub use placement::{Awaited, DeferredSharing, Related};
pub use policy::{
    ClientQuery, Context, Direction, ExternalAnswer, ExternalQuery, Policy, PolicyStep,
    PolicyWorker, QueryPolicy, QueryVerb, VisitPolicy, Withheld, wait_for_decision,
};
pub use private_topics::{PrivateTopics, Room, TopicProgress};
pub use remark::Remark;
pub use review::{PendingReview, ReviewQueue};
pub use rights::{Rights, SharedViewer};
pub use rotation::{Rotation, RotationMember, RotationPolicy, RotationQuery};
pub use routing::{Routes, Routing};
pub use scan::{QueryClient, Scan, ScanItem, ScanSender};
pub use scopes::StreamScopes;
pub use secrets::{MemorySecrets, Secret, SecretError, SecretLocation, SecretStore};
pub use sites::SiteRequests;
pub use store_error::StoreError;
pub use store_traits::{
    Count, DiscardReason, EphemeralEvent, EventReader, EventWriter, IdSet, LogEntry, Presence,
    Removal, Scope, Seq, Span, TopicIds, Write, WriteOutcome,
};
pub use target::{SharingRule, Target};
pub use upstream_store::{Receipt, StreamRelay, UpstreamStore};
pub use viewer::{Identity, Relation, Role, Viewer};

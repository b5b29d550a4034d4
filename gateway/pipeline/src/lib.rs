//! The event pipeline, and the traits that connect it with the store, plugins and network parts.
//!
//! Every event, whether from a client, a topic, an upstream relay or a fetch, becomes a [`Candidate`] and
//! goes through [`Ingest::submit`]. There is no other way into the store.

mod answer;
mod audience;
pub mod audit;
pub mod budget;
pub mod config;
mod decision;
mod event_metrics;
pub mod follow_store;
pub mod hiding;
mod in_flight;
mod ingest;
pub mod joined_topics;
mod kv;
mod lookup;
pub mod metrics;
pub mod moderation;
pub mod neighbor_queries;
pub mod origin;
pub mod owners;
pub mod peer_store;
pub mod placement;
mod policy;
mod private_topics;
mod recent_ephemeral;
pub mod refusals;
mod remark;
pub mod review;
mod routing;
pub mod scan;
mod scopes;
pub mod secrets;
pub mod settings;
pub mod sites;
mod store_error;
mod store_traits;
mod target;
#[cfg(test)]
mod tests;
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
pub use kv::{KvChange, KvPair, KvStore};
pub use lookup::{AuthorStats, Lookup, LookupBudget, LookupError};
pub use moderation::{Moderation, ModerationStore};
pub use origin::{Origin, PeerId};
pub use owners::{ClientApp, Owners, PublishResult, RelayHost, RootPublisher};
pub use peer_store::{PeerStore, SavedPeer};
pub use placement::{DeferredSharing, Related};
pub use policy::{
    Context, Direction, ExternalAnswer, ExternalQuery, Policy, PolicyStep, PolicyWorker,
    RotationAnswer, RotationMember, RotationPolicy, RotationQuestion, VisitPolicy, Withheld,
    wait_for_decision,
};
pub use private_topics::PrivateTopics;
pub use remark::Remark;
pub use review::{PendingReview, ReviewQueue};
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
pub use upstream_store::{DroppedEvent, PublishCursor, Receipt, StreamRelay, UpstreamStore};
pub use viewer::{Identity, Relation, Role, SharedViewer, Viewer};

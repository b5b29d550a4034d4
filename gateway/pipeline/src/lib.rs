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
//! 7. Whichever step ends the way builds the [`Answer`](ingest::answer::Answer). Its [`Outcome`] returns from `submit`
//!    and becomes the client's OK. The [`Grounds`](event::refusals::Grounds) of a refusal go to the operator's log of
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
//! | hidden | it is stored and in its topics, but not shown to clients | [`event::hiding::Hide`] |
//!
//! Two released names say "held" for deferred: the table `held_events`, and the value of [`LocalReason::NewAuthor`].
//!
//! The crates above this one do not use each other. So it also has the [`traits`] in which they meet, such as
//! [`PeerStore`] and [`SecretStore`], and what all of them need: [`metrics`], [`settings`] and [`audit`].

pub mod audit;
pub mod budget;
pub mod config;
pub mod event;
mod ingest;
pub mod metrics;
pub mod placement;
pub mod problems;
pub mod refetch;
pub mod replicas;
pub mod rights;
pub mod sending;
pub mod settings;
pub mod topics;
pub mod traits;

pub use budget::Budgets;
pub use event::{
    decision::{Decision, Outcome},
    origin::{Origin, PeerId},
    remark::Remark,
    target::{SharingRule, Target},
};
pub use ingest::{
    Candidate, Ingest, OutcomeCounter, StartIngest,
    in_flight::{MAX_IMPORTS_IN_FLIGHT, MAX_IN_FLIGHT, MAX_OTHERS_IN_FLIGHT},
};
pub use placement::{
    Awaited, DeferredSharing, Related,
    audience::{Audience, LocalReason, Placement, Previous, Reach, WayOut, WriterId},
    routing::{Routes, Routing},
};
pub use rights::{
    Rights, SharedViewer,
    moderation::{Moderation, ModerationStore},
    owners::{ClientApp, Owners, PublishResult, RelayHost, RootPublisher},
    sites::SiteRequests,
    viewer::{Identity, Relation, Role, Viewer},
};
pub use topics::{
    joined::{
        JoinSource, JoinedTopics, SavedPrivateTopic, SavedTopic, TopicStore, Visit, VisitHandler,
    },
    private::{PrivateTopics, Room, TopicProgress},
};
pub use traits::{
    plugins::{
        policy::{
            ClientQuery, Context, Direction, ExternalAnswer, ExternalQuery, Policy, PolicyStep,
            PolicyWorker, QueryPolicy, QueryVerb, VisitPolicy, Withheld, wait_for_decision,
        },
        rotation::{Rotation, RotationMember, RotationPolicy, RotationQuery},
        scopes::StreamScopes,
    },
    secrets::{MemorySecrets, Secret, SecretError, SecretLocation, SecretStore},
    store::{
        error::StoreError,
        events::{
            Committed, Count, DiscardReason, EphemeralEvent, EventReader, EventWriter, IdSet,
            LogEntry, Presence, Removal, Scope, Seq, Span, Tombstone, TopicIds, Write,
            WriteOutcome,
        },
        follows::{FollowStore, SavedGroup},
        kv::{KvChange, KvPair, KvStore, Namespace},
        log_tail::{LogPage, LogTail},
        lookup::{AuthorStats, Lookup, LookupBudget, LookupError},
        peers::{PeerStore, SavedPeer},
        review::{PendingReview, ReviewQueue},
        scan::{QueryClient, Scan, ScanItem, ScanSender},
        upstream::{Receipt, StreamRelay, UpstreamStore},
    },
};

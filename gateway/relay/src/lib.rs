//! The Nostr relay that clients connect to: listener, HTTP server and websocket sessions.
//!
//! All connections share one [`Relay`]. A client that connects and sends a REQ is served like this:
//!
//! 1. The [`Listener`] takes a permit, accepts the connection and, on a [`TlsPort`], completes the handshake.
//! 2. [`http::answer`] identifies the [`Client`](forwarded::Client), also behind a trusted proxy, and applies
//!    blocks and [`RateLimits`]. The path gives the [`Scope`](nostr_gateway_pipeline::Scope): all events, or
//!    one topic. Requests for the NIP-11 document, the [`Homepage`] and [`Management`] end here.
//! 3. For a websocket, the client's address and headers give its [`Viewer`], which decides what it may read.
//!    [`Rights`] keeps it up to date, and closes the connection when it loses a right.
//! 4. [`session::run`] serves the connection in one task. It reads the REQ from a
//!    [`Metered`](metered_stream::Metered) stream, and checks it against the viewer and the client's limits.
//!    Filters, scope and viewer together are the subscription's [`Interest`](subscriptions::Interest).
//! 5. [`EventReader::scan`] yields the stored events, and the sequence number at which they were read. The
//!    [`FrameWriter`](frame_writer::FrameWriter) sends them, and then EOSE. The state of [`Rooms`] goes first.
//! 6. From that number on, the subscription is live. [`Subscriptions`] follows the event log, and puts a
//!    [`Delivery`](subscriptions::Delivery) for each match into the connection's [`Feed`](subscriptions::Feed).
//!    If the session is idle, it can write to the socket itself ([`DirectWriter`](subscriptions::DirectWriter)).
//! 7. If the client reads too slowly, the subscription is [`Lagged`](subscriptions::Lagged): the session catches
//!    up from the log, so that no stored event is lost.
//!
//! An EVENT goes to the [`RootPublisher`] on `/`, and straight to [`Ingest`] on a topic's URL. The session keeps
//! reading until the outcome is there, and then sends OK. On the [`PhonePort`], a session serves nothing before
//! an owner has authenticated.

mod client_stream;
pub mod config;
mod forwarded;
mod frame_writer;
mod health_check;
mod homepage;
mod http;
mod late_socket;
mod listener;
mod management;
mod metered_stream;
mod nip11;
mod open_files;
mod outsiders;
mod oversized;
mod phone_port;
mod rate_limits;
mod rooms;
mod rule_editor;
mod session;
mod sockets;
pub mod subscriptions;
mod text_frame;
mod tls;

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use nostr_gateway_pipeline::{
    EventReader, Ingest, JoinedTopics, Moderation, Owners, PrivateTopics, QueryPolicy, ReviewQueue,
    Rights, RootPublisher, SiteRequests, Viewer, VisitHandler,
    metrics::{CauseLabels, Metrics},
    traits::neighbor_queries::SharedLookup,
};
use nostr_gateway_protocol::{OwnUrls, TopicName, limits::Limits};

pub use config::{AccessConfig, RatesConfig, RelayConfig, TlsConfig};
pub use health_check::{Health, HealthCheck};
pub use homepage::{Homepage, PAGE_PATH, RequestSource};
pub use late_socket::{MissingAddresses, lacks_address, why_unbound};
pub use listener::Listener;
pub use management::Management;
pub use phone_port::{PhonePort, PhoneSocket};
pub use rate_limits::RateLimits;
pub use rooms::Rooms;
pub use rule_editor::{MAX_REASON, RuleChangeError, RuleEditor, RuleTarget};
pub use session::ReconciliationLimits;
pub use sockets::RelaySockets;
pub use tls::{TlsHealth, TlsPort, acme_domains, check_certificate_files};

use crate::subscriptions::Subscriptions;

/// State shared by all client connections.
pub struct Relay {
    pub config: RelayConfig,
    pub limits: Limits,
    pub ingest: Ingest,
    pub files: http::files::FileServer,
    pub query_policy: Arc<dyn QueryPolicy>,
    pub root: Arc<dyn RootPublisher>,
    pub owners: Owners,
    pub reader: Arc<dyn EventReader>,
    pub review_queue: Arc<dyn ReviewQueue>,
    /// Asks neighbors for events that clients miss; `None` if disabled.
    pub lookup: Option<SharedLookup>,
    pub subscriptions: Arc<Subscriptions>,
    pub topics: JoinedTopics,
    /// Joins a topic when a client opens its URL (`topics.join_on_visit`); `None` if disabled.
    pub visit_handler: Option<Arc<dyn VisitHandler>>,
    pub private: PrivateTopics,
    pub rooms: Arc<Rooms>,
    pub site_requests: SiteRequests,
    pub own_urls: OwnUrls,
    pub syncs: ReconciliationLimits,
    pub rights: Rights,
    pub rates: RateLimits,
    /// The operator's rules for events, and the relay's name (NIP-86).
    pub moderation: Arc<Moderation>,
    /// The management API (NIP-86); `None` if `relay.admins` is empty.
    pub management: Option<Management>,
    /// `None` if `relay.page` is off.
    pub page: Option<Box<dyn Homepage>>,
    /// The log already has a warning about a trusted proxy without `X-Forwarded-For`.
    pub silent_proxy: AtomicBool,
    /// Set by the first visit through a tunnel that leads to the wrong port.
    pub tunnel_warning: Arc<OnceLock<&'static str>>,
    pub tls_warning: OncePerMinute,
    pub old_http_warning: OncePerMinute,
    /// Search is enabled (NIP-50).
    pub search: bool,
    pub metrics: Arc<Metrics>,
    /// The present value of `relay.name`, which a reload can change.
    pub name: Box<dyn Fn() -> String + Send + Sync>,
    /// The current problem that `/health` reports, if any.
    pub health: Health,
}

impl Relay {
    /// Counts a client that was refused by a limit or a block.
    fn count_limited(&self, cause: &'static str) {
        self.metrics.clients_limited.get_or_create(&CauseLabels { cause }).inc();
    }
}

/// The URLs under which clients know this relay: `relay.url` and the listener's address. A loopback address
/// has three names.
pub fn own_urls(config: &RelayConfig, listening: &[SocketAddr]) -> OwnUrls {
    let mut urls = OwnUrls::new(config.urls());
    for address in listening {
        urls = urls.and(&format!("ws://{address}"));
        if address.ip().is_loopback() || address.ip().is_unspecified() {
            for host in ["127.0.0.1", "localhost", "[::1]"] {
                urls = urls.and(&format!("ws://{host}:{}", address.port()));
            }
        }
    }
    urls
}

/// Limits a warning that clients can cause.
#[derive(Default)]
pub struct OncePerMinute(AtomicU64);

impl OncePerMinute {
    fn is_due(&self) -> bool {
        let now = nostr_gateway_sys::clock::unix_now();
        self.0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |last| {
                (last.abs_diff(now) >= 60).then_some(now)
            })
            .is_ok()
    }
}

/// Tells a client why it cannot use a topic. An untrusted one must not learn whether the topic is a private one.
fn not_joined(topic: &TopicName, viewer: &Viewer) -> String {
    let why = "this topic is not joined, or this client may not use it";
    match (viewer.is_trusted(), viewer.site()) {
        (true, _) => {
            format!(
                "this topic is not joined; run `nostr-gateway topic join {}` and reconnect",
                topic.quoted()
            )
        }
        (false, Some(_)) => {
            format!("{why}; run `nostr-gateway status` to see what to do, and reconnect")
        }
        (false, None) => why.to_owned(),
    }
}

/// A listener could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} ({setting}): {error}{hint}")]
pub struct ListenError {
    pub setting: &'static str,
    pub address: SocketAddr,
    pub error: std::io::Error,
    pub hint: &'static str,
}

#[cfg(any(test, fuzz_checks))]
nostr_gateway_protocol::parsers! {
    forwarded: crate::management::fuzz::forwarded,
    management: crate::management::fuzz::management,
}

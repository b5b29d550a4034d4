//! The only way to other relays. [`Relays`] has one [`RemoteRelay`] for each URL, which holds what is true of
//! that relay, whichever part of the gateway asks. The websocket client is private to this module.
//!
//! | Call | Rule | File |
//! |---|---|---|
//! | [`RemoteRelay::connect`] | backoff, sharing of connections, and turns if there are too few | `connect.rs` |
//! | [`Connection::fetch`] | only a whole answer is [`Answer::Complete`] | `read/fetch/` |
//! | [`Connection::batch`] | a short answer is whole only if the relay still sends events after it | `read/evidence.rs` |
//! | [`Connection::count`] | an answer with fewer events than the relay has counted is cut | `read/counts.rs` |
//! | [`Connection::subscribe`] | a NOTICE may be a refusal | `read/subscription.rs` |
//! | [`Connection::diagnose`] | a refusal may show a limit, which all later requests keep | `read/diagnosis.rs` |
//! | [`Connection::send`] | the last checks of an event, and what its OK means | `send/` |
//!
//! All messages wait for their turn in `pacing.rs`. Before that, requests wait for `read/read_budget.rs`, and events for a
//! place in `send/send_window.rs`. Callers keep what differs between them: which events they want, their saved progress, and
//! when they give up.

mod access;
mod allowance;
mod backoff;
mod client;
mod connect;
mod connection;
pub(crate) mod key;
mod limits;
mod link;
mod pacing;
mod read;
mod remote;
mod send;

use std::{collections::HashMap, sync::Arc, time::Duration};

use nostr_gateway_pipeline::UpstreamStore;
use nostr_gateway_protocol::normal_url;
use nostr_gateway_sys::tasks::Tasks;
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};

pub use access::{Access, Purpose};
#[cfg(any(test, fuzz_checks))]
pub use client::fuzz;
pub use client::{
    AUTH_DISABLED, NegError, NegSession, ProxyRules, RelayClientError, RelayClientOptions,
    RelayClientStats, RemoteLimits, check_websocket, proxy_environment,
};
pub use connect::Unavailable;
pub use connection::Connection;
pub use limits::RequestLimits;
pub use pacing::Priority;
pub(crate) use read::read_budget::MAX_EVIDENCE_BYTES;
pub use read::{
    counts::{Count, is_countable},
    diagnosis::Diagnosis,
    evidence::Batch,
    fetch::{Answer, Fetch, Fetched},
    refusal::{RequestFailure, is_rate_limit},
    subscription::{Reply, Subscription},
};
pub use remote::RemoteRelay;
pub use send::{
    Delay, Outgoing, SendResult, Withholding, egress_policy::EgressPolicy, losses::ENDS_CONNECTION,
    ok_message::PublishRefusal,
};

use client::pool::RelayPool;

/// With more relays than this, those that are no longer used are dropped.
const PRUNE_ABOVE: usize = 1_024;
/// A receiver that lags by more must assume that every relay was reached.
const MAX_REACHED: usize = 256;
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// All relays that the gateway uses. Cheap to clone.
#[derive(Clone)]
pub struct Relays {
    by_url: Arc<Mutex<HashMap<Arc<str>, Arc<RemoteRelay>>>>,
    services: Arc<Services>,
}

/// What the relays share.
struct Services {
    store: Arc<dyn UpstreamStore>,
    egress: Arc<EgressPolicy>,
    pool: RelayPool,
    reached: broadcast::Sender<Reached>,
    /// These close the connections of short visits.
    tasks: Tasks,
}

/// A reason to try waiting deliveries now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reached {
    /// The relay with this URL has let us connect again, or accepts events again.
    Relay(Arc<str>),
    /// The network has changed, so any relay may be reachable.
    Any,
}

impl Reached {
    pub fn includes(&self, url: &str) -> bool {
        match self {
            Self::Relay(reached) => **reached == *url,
            Self::Any => true,
        }
    }
}

impl Relays {
    pub fn new(store: Arc<dyn UpstreamStore>, egress: Arc<EgressPolicy>) -> Self {
        let services = Services {
            store,
            egress,
            pool: RelayPool::default(),
            reached: broadcast::Sender::new(MAX_REACHED),
            tasks: Tasks::new(),
        };
        Self { by_url: Arc::default(), services: Arc::new(services) }
    }

    /// The relay with this URL, in any spelling. If it is invalid, connecting fails.
    pub fn get(&self, written: &str) -> Arc<RemoteRelay> {
        let url: Arc<str> = normal_url(written).as_deref().unwrap_or(written).into();
        let mut by_url = self.by_url.lock();
        if by_url.len() > PRUNE_ABOVE && !by_url.contains_key(&url) {
            by_url.retain(|_, relay| Arc::strong_count(relay) > 1 || relay.was_used_lately());
        }
        let create = || Arc::new(RemoteRelay::new(url.clone(), self.services.clone()));
        let relay = by_url.entry(url.clone()).or_insert_with(create);
        relay.note_spelling(written);
        relay.clone()
    }

    /// Whether there is an open connection to any relay.
    pub fn is_any_connected(&self) -> bool {
        self.by_url.lock().values().any(|relay| relay.connections.is_any_open())
    }

    /// Reports when waiting deliveries may succeed.
    pub fn reached(&self) -> broadcast::Receiver<Reached> {
        self.services.reached.subscribe()
    }

    /// Calls [`Self::network_changed`] for each change, until the sender is gone.
    pub async fn follow_network(self, mut changes: watch::Receiver<()>) {
        while changes.changed().await.is_ok() {
            self.network_changed();
        }
    }

    /// Tests all connections and ends all backoffs, after sleep or a change of the network.
    pub fn network_changed(&self) {
        for relay in self.by_url.lock().values() {
            relay.network_changed();
        }
        // Fails if nothing waits.
        let _ = self.services.reached.send(Reached::Any);
    }

    /// Ends the visits. Other connections end with the tasks of their callers.
    pub async fn stop(&self) {
        self.services.tasks.stop(STOP_TIMEOUT).await;
        self.services.pool.stop().await;
    }
}

//! The connections of the outbox: one for each relay, held by the client of nostr-sdk.
//!
//! The outbox sends events and asks for a few lists, so it needs none of the lasting subscriptions for which
//! streams have their own client. nostr-sdk does not reconnect here, because it knows no `Retry-After`: a
//! connection is opened when there is something to send, and closed when it is idle.

mod losses;
mod relay;
#[cfg(test)]
mod tests;
mod transport;

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use nostr_sdk::{
    Client, ClientOptions, Relay, RelayOptions, RelayPoolOptions, RelayUrl, pool::RelayLimits,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use url::Url;

use super::{RelayClientError, RelayClientOptions, RemoteLimits, nip11};
use losses::LostEvents;
pub use relay::PooledRelay;
use relay::converted;
use transport::Transport;

const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Beyond this number, the idle connections that were used longest ago are closed.
const MAX_IDLE_CONNECTIONS: usize = 64;
/// Between two connections to one relay, however many events arrive.
const MIN_RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// After HTTP 429 without `Retry-After`. The user's own client shares the relay's limit for this address.
const RATE_LIMIT_DELAY: Duration = Duration::from_secs(60);
/// After another failure, wait this many times as long as it took, so that lookups skip a silent relay.
const FAILURE_BACKOFF: u32 = 4;

/// Connects to relays on demand.
pub struct RelayPool {
    transport: Arc<Transport>,
    /// Created on first use, because it allocates large caches.
    client: OnceLock<Client>,
    slots: Mutex<HashMap<Url, Arc<Slot>>>,
}

/// Locked while connecting, so that all callers share one connection.
type Slot = tokio::sync::Mutex<RelayState>;

#[derive(Default)]
struct RelayState {
    connection: Option<Connection>,
    /// Why no new connection is opened, and until when.
    backoff: Option<(RelayClientError, Instant)>,
    losses: Arc<Mutex<LostEvents>>,
}

struct Connection {
    relay: Relay,
    limits: RemoteLimits,
    used_at: Instant,
}

/// Why there is no connection, and how long none will be tried.
#[derive(Debug)]
pub struct Unavailable {
    pub error: RelayClientError,
    pub retry_after: Duration,
}

impl RelayPool {
    /// With `options.only_global`, only the `configured` relays may have private addresses.
    pub fn new(options: RelayClientOptions, configured: HashSet<Url>) -> Self {
        let transport = Arc::new(Transport { options, configured });
        Self { transport, client: OnceLock::new(), slots: Mutex::default() }
    }

    /// Returns the connection to a relay, and opens it if necessary.
    ///
    /// # Errors
    /// When that fails, or has failed a short time ago.
    pub async fn connect(&self, url: &Url) -> Result<PooledRelay, Unavailable> {
        let slot = self.slots.lock().entry(url.clone()).or_default().clone();
        let mut state = slot.lock().await;
        let losses = state.losses.clone();
        if let Some(open) = state.connection.as_mut().filter(|open| open.relay.is_connected()) {
            open.used_at = Instant::now();
            return Ok(open.handle(&slot, losses));
        }
        let started_at = Instant::now();
        if let Some((error, until)) = state.backoff.clone().filter(|(_, until)| *until > started_at)
        {
            return Err(Unavailable { error, retry_after: until - started_at });
        }
        self.close_idle().await;
        state.connection = None;
        match self.open(url).await {
            Ok(open) => {
                let ended = RelayClientError::Ended("the relay closed the connection".to_owned());
                state.backoff = Some((ended, Instant::now() + MIN_RECONNECT_DELAY));
                Ok(state.connection.insert(open).handle(&slot, losses))
            }
            Err(error) => {
                self.remove(url).await;
                let delay = match &error {
                    RelayClientError::Http { retry_after: Some(delay), .. } => *delay,
                    RelayClientError::Http { status: 429, .. } => RATE_LIMIT_DELAY,
                    _ => started_at.elapsed() * FAILURE_BACKOFF,
                };
                let retry_after = delay.max(MIN_RECONNECT_DELAY);
                state.backoff = Some((error.clone(), Instant::now() + retry_after));
                Err(Unavailable { error, retry_after })
            }
        }
    }

    /// Closes idle connections until it is cancelled, and then all of them.
    pub async fn run(self: Arc<Self>, token: CancellationToken) {
        while token.run_until_cancelled(sleep(IDLE_CHECK_INTERVAL)).await.is_some() {
            self.close_idle().await;
        }
        if let Some(client) = self.client.get() {
            client.shutdown().await;
        }
    }

    fn client(&self) -> &Client {
        self.client.get_or_init(|| {
            // Nothing reads the notifications of the whole pool, and the gateway has no key of an owner.
            let pool = RelayPoolOptions::new()
                .notification_channel_size(1)
                .automatic_authentication(false);
            let builder = Client::builder().websocket_transport(self.transport.clone());
            builder.opts(ClientOptions::new().pool(pool)).build()
        })
    }

    async fn open(&self, url: &Url) -> Result<Connection, RelayClientError> {
        // A relay of nostr-sdk that is connected again would send what was queued for its last connection.
        self.remove(url).await;
        let address = RelayUrl::parse(url.as_str());
        let address = address.map_err(|error| RelayClientError::Url(error.to_string()))?;
        // Our transport and the pipeline apply the gateway's limits.
        let settings = RelayOptions::new()
            .reconnect(false)
            .verify_subscriptions(true)
            .limits(RelayLimits::disable());
        let (pool, options) = (self.client().pool(), self.transport.options_for(url));
        // These fail only after the shutdown.
        pool.add_relay(address.clone(), settings)
            .await
            .map_err(|_| RelayClientError::ClosedHere)?;
        let relay = pool.relay(address).await.map_err(|_| RelayClientError::ClosedHere)?;
        relay.try_connect(options.timeouts.connect).await.map_err(converted)?;
        let limits = nip11::read(url, &options).await;
        Ok(Connection { relay, limits, used_at: Instant::now() })
    }

    /// Closes the connection to a relay, if there is one. The caller holds the lock of its slot.
    async fn remove(&self, url: &Url) {
        if let Ok(address) = RelayUrl::parse(url.as_str()) {
            let _ = self.client().pool().force_remove_relay(address).await;
        }
    }

    async fn close_idle(&self) {
        let mut idle = Vec::new();
        self.slots.lock().retain(|url, slot| {
            if Arc::strong_count(slot) > 1 {
                return true;
            }
            let Ok(state) = slot.clone().try_lock_owned() else { return true };
            let Some(used_at) = state.connection.as_ref().map(|open| open.used_at) else {
                let is_relevant = state.losses.lock().is_relevant();
                return is_relevant
                    || state.backoff.as_ref().is_some_and(|(_, until)| *until > Instant::now());
            };
            idle.push((used_at, url.clone(), state));
            true
        });
        idle.sort_unstable_by_key(|entry| entry.0);
        let excess = idle.len().saturating_sub(MAX_IDLE_CONNECTIONS);
        idle.truncate(excess.max(idle.partition_point(|entry| entry.0.elapsed() > IDLE_TIMEOUT)));
        for (_, url, mut state) in idle {
            self.remove(&url).await;
            state.connection = None;
        }
    }
}

impl Connection {
    fn handle(&self, slot: &Arc<Slot>, losses: Arc<Mutex<LostEvents>>) -> PooledRelay {
        let (relay, limits) = (self.relay.clone(), self.limits.clone());
        PooledRelay { relay, limits, losses, _slot: slot.clone() }
    }
}

//! The client of nostr-sdk, which serves the connections of short visits.
//!
//! It only speaks the protocol. It gets websockets that are open already, and neither reconnects nor decides
//! what an answer means.

mod relay;
#[cfg(test)]
mod tests;
mod transport;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use nostr_sdk::{
    Client, ClientOptions, RelayOptions, RelayPoolOptions, RelayUrl, pool::RelayLimits,
};

use super::{Dialed, NoticeReader, RelayClientError};
pub use relay::PooledRelay;
use transport::{Observer, Transport};

/// The transport answers at once.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct RelayPool {
    transport: Arc<Transport>,
    /// Created on first use, because it allocates large caches.
    client: OnceLock<Client>,
    visits: AtomicU64,
}

impl RelayPool {
    /// Lets nostr-sdk serve a websocket, until it is [removed](Self::remove).
    ///
    /// # Errors
    /// When the pool has stopped.
    pub async fn adopt(
        &self,
        dialed: Dialed,
        notices: NoticeReader,
    ) -> Result<PooledRelay, RelayClientError> {
        // nostr-sdk has one connection for each URL, so each visit gets a name of its own. It is never resolved.
        let name = format!("ws://visit-{}.invalid", self.visits.fetch_add(1, Ordering::Relaxed));
        let name =
            RelayUrl::parse(&name).map_err(|error| RelayClientError::Url(error.to_string()))?;
        // Our transport and the pipeline apply the gateway's limits.
        let settings = RelayOptions::new()
            .reconnect(false)
            .verify_subscriptions(true)
            .limits(RelayLimits::disable());
        let pool = self.client().pool();
        pool.add_relay(name.clone(), settings).await.map_err(|_| RelayClientError::ClosedHere)?;
        let relay = pool.relay(name.clone()).await.map_err(|_| RelayClientError::ClosedHere)?;
        let observer = Arc::new(Observer::new(notices));
        self.transport.offer(name.into(), dialed, observer.clone());
        relay.try_connect(HANDOVER_TIMEOUT).await.map_err(|_| RelayClientError::ClosedHere)?;
        Ok(PooledRelay { relay, observer })
    }

    pub async fn remove(&self, visit: &PooledRelay) {
        // Fails if the pool has stopped.
        let _ = self.client().pool().force_remove_relay(visit.relay.url()).await;
    }

    pub async fn stop(&self) {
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
}

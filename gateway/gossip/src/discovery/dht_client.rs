//! Resolves the bootstrap nodes of the Mainline DHT, and then gives all topics the shared client.
//!
//! The client of distributed-topic-tracker is not used, because it cannot be given bootstrap nodes and runs
//! one DHT client per topic. The records are the same (`dht_record.rs`).

use std::{
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

use mainline::DEFAULT_BOOTSTRAP_NODES;
use nostr_gateway_sys::tasks::{self, Tasks};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use crate::{
    config::DiscoveryConfig,
    net::{address_filter::Published, endpoint, shared_dht::SharedDht, stack::StackHandle},
};

/// Backoff between attempts to resolve the bootstrap nodes.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// Time between the starts of two operations. The answers to about 20 at once overflow the socket's buffer.
const OPERATION_INTERVAL: Duration = Duration::from_millis(10);

/// The reason that is given until the first attempt has ended.
const NOT_TRIED_YET: &str = "the names of its bootstrap nodes (discovery.dht_bootstrap) are not resolved yet; \
                       check that DNS works";

/// The client, or the reason why it is not ready yet. Cheap to clone.
#[derive(Clone)]
pub struct DhtHandle {
    client: watch::Receiver<Result<SharedDht, String>>,
    /// When the next lookup may start.
    next_turn: Arc<Mutex<Instant>>,
}

impl DhtHandle {
    /// Starts to build the client in the background, and returns at once: names are resolved synchronously,
    /// which takes many seconds without a working DNS. Retries until it succeeds.
    ///
    /// Then also adds the endpoint's address lookup in the DHT, and adds it again to each endpoint that
    /// replaces this one.
    pub fn start(
        config: &DiscoveryConfig,
        stack: Arc<StackHandle>,
        published: Published,
        tasks: &Tasks,
    ) -> Self {
        let (ready, client) = watch::channel(Err(NOT_TRIED_YET.to_owned()));
        let names = names(config);
        let token = tasks.token().clone();
        tasks.spawn("dht", async move {
            let building = build(names, &stack, published, &ready);
            token.run_until_cancelled(building).await;
        });
        Self::new(client)
    }

    fn new(client: watch::Receiver<Result<SharedDht, String>>) -> Self {
        Self { client, next_turn: Arc::new(Mutex::new(Instant::now())) }
    }

    /// Waits until another lookup or put may start.
    pub async fn wait_for_turn(&self) {
        let turn = {
            let mut next = self.next_turn.lock();
            let turn = Instant::now().max(*next);
            *next = turn + OPERATION_INTERVAL;
            turn
        };
        sleep_until(turn).await;
    }

    /// A handle whose client is never ready.
    #[cfg(test)]
    pub fn absent() -> Self {
        Self::new(watch::channel(Err(NOT_TRIED_YET.to_owned())).1)
    }

    /// The client, or why it is not ready yet.
    pub fn now(&self) -> Result<SharedDht, String> {
        self.client.borrow().clone()
    }

    /// Waits for the client. `None` at shutdown.
    pub async fn ready(&mut self, token: &CancellationToken) -> Option<SharedDht> {
        let ready = self.client.wait_for(Result::is_ok);
        token.run_until_cancelled(ready).await?.ok().and_then(|found| found.clone().ok())
    }
}

/// The bootstrap nodes, as `host:port`.
pub fn names(config: &DiscoveryConfig) -> Vec<String> {
    match config.dht_bootstrap.as_slice() {
        [] => DEFAULT_BOOTSTRAP_NODES.map(str::to_owned).to_vec(),
        names => names.to_vec(),
    }
}

async fn build(
    names: Vec<String>,
    stack: &StackHandle,
    published: Published,
    ready: &watch::Sender<Result<SharedDht, String>>,
) {
    let mut pause = MIN_BACKOFF;
    let mut has_warned = false;
    loop {
        match attempt(names.clone()).await {
            Ok(client) => {
                tracing::info!("the Mainline DHT client is ready");
                drop(ready.send_replace(Ok(client.clone())));
                endpoint::add_dht(
                    &stack.endpoint(),
                    stack.connection_tracker(),
                    client.clone(),
                    published,
                );
                match client.stop_when_unused().await {}
            }
            Err(reason) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(reason, "Mainline DHT not available yet; retrying");
                } else {
                    tracing::debug!(reason, "Mainline DHT not available yet")
                }
                drop(ready.send_replace(Err(reason)));
            }
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(MAX_BACKOFF);
    }
}

/// Resolves the names and opens the client's socket.
pub async fn attempt(names: Vec<String>) -> Result<SharedDht, String> {
    let bootstrap = tasks::blocking(move || resolve(&names)).await;
    let bootstrap = bootstrap.map_err(|error| error.to_string())?;
    if bootstrap.is_empty() {
        // A client without bootstrap nodes would never find the DHT, not even when DNS works again.
        return Err("none of the bootstrap nodes has an IPv4 address".to_owned());
    }
    let dht = SharedDht::new(bootstrap);
    dht.client().await?;
    Ok(dht)
}

/// Resolves the names. Blocks. Mainline supports only IPv4.
fn resolve(names: &[String]) -> Vec<SocketAddr> {
    let resolved = names.iter().filter_map(|name| name.to_socket_addrs().ok()).flatten();
    resolved.filter(SocketAddr::is_ipv4).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unresolved_bootstrap_nodes_are_an_error() {
        let reason = attempt(vec!["no-port".into(), "[::1]:6881".into()]).await.map(drop);
        assert!(reason.unwrap_err().contains("bootstrap"));
    }
}

//! Resolves the bootstrap nodes of the Mainline DHT, and then gives all topics the shared client.
//!
//! The client of distributed-topic-tracker is not used, because it cannot be given bootstrap nodes and runs
//! one DHT client per topic. The records are the same (`dht_record.rs`).

use std::{
    collections::BTreeSet,
    convert::Infallible,
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

use mainline::DEFAULT_BOOTSTRAP_NODES;
use nostr_gateway_sys::{
    backoff::Backoff,
    tasks::{self, Tasks},
};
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

/// Interval between resolutions of the names while no DHT node answers.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(30);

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
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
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
                tokio::select! {
                    never = client.stop_when_unused() => match never {},
                    never = resolve_while_unanswered(&client, &names, RESOLVE_INTERVAL) => match never {},
                }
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
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Resolves the names again while no DHT node answers, because the addresses may be those of a captive portal,
/// or outdated. Never returns.
async fn resolve_while_unanswered(
    dht: &SharedDht,
    names: &[String],
    interval: Duration,
) -> Infallible {
    loop {
        tokio::time::sleep(interval).await;
        if dht.running().await.is_some()
            && !dht.knows_nodes().await
            && let Ok(bootstrap) = resolve(names.to_vec()).await
        {
            dht.set_bootstrap(bootstrap).await;
        }
    }
}

/// Resolves the names and opens the client's socket.
pub async fn attempt(names: Vec<String>) -> Result<SharedDht, String> {
    let dht = SharedDht::new(resolve(names).await?);
    dht.client().await?;
    Ok(dht)
}

/// Returns the addresses in order, and at least one. Mainline supports only IPv4.
async fn resolve(names: Vec<String>) -> Result<Vec<SocketAddr>, String> {
    let resolved = tasks::blocking(move || {
        let addresses = names.iter().filter_map(|name| name.to_socket_addrs().ok()).flatten();
        addresses.filter(SocketAddr::is_ipv4).collect::<BTreeSet<_>>()
    });
    let addresses = resolved.await.map_err(|error| error.to_string())?;
    if addresses.is_empty() {
        return Err("none of the bootstrap nodes has an IPv4 address".to_owned());
    }
    Ok(Vec::from_iter(addresses))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unresolved_bootstrap_nodes_are_an_error() {
        let reason = attempt(vec!["no-port".into(), "[::1]:6881".into()]).await.map(drop);
        assert!(reason.unwrap_err().contains("bootstrap"));
    }

    #[tokio::test]
    async fn names_are_resolved_again_while_no_node_answers() {
        let testnet = mainline::Testnet::builder(3).build().unwrap();
        let portal = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let dht = SharedDht::new(vec![portal.local_addr().unwrap()]);
        let interval = Duration::from_millis(20);
        let answered = async {
            while dht.client().await.unwrap().to_bootstrap().await.is_empty() {
                tokio::time::sleep(interval).await;
            }
        };
        tokio::select! {
            answered = tokio::time::timeout(Duration::from_secs(30), answered) => answered.unwrap(),
            never = resolve_while_unanswered(&dht, &testnet.bootstrap, interval) => match never {},
        }
    }
}

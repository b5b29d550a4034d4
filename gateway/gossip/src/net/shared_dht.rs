//! The one Mainline DHT client of the gateway, which runs only while it is used.
//!
//! Its thread wakes twenty times a second, and pings its routing table. That would be a third of the
//! processor time of an idle gateway. Starting it again costs one lookup.

use std::{
    convert::Infallible,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use mainline::{Dht, async_dht::AsyncDht};
use nostr_gateway_sys::tasks;
use rand::seq::IteratorRandom;
use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, sleep_until},
};

/// Longer than the time between the records of two minutes, so that a gateway which writes each keeps its client.
const STOP_AFTER: Duration = Duration::from_secs(90);
/// Nodes of the last routing table that the next client starts from, beside the configured ones.
const SAVED_NODES: usize = 8;

/// Cheap to clone.
#[derive(Debug, Clone)]
pub struct SharedDht(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    started: Notify,
}

#[derive(Debug, Default)]
struct State {
    bootstrap: Vec<SocketAddr>,
    /// The client, and when it was last used.
    running: Option<(AsyncDht, Instant)>,
    /// What earlier clients have learned.
    saved_nodes: Vec<SocketAddr>,
    public_ip: Option<Ipv4Addr>,
}

impl SharedDht {
    pub fn new(bootstrap: Vec<SocketAddr>) -> Self {
        let state = Mutex::new(State { bootstrap, ..State::default() });
        Self(Arc::new(Shared { state, started: Notify::new() }))
    }

    /// Replaces the bootstrap nodes. If they differ, the next operation starts a new client.
    pub async fn set_bootstrap(&self, bootstrap: Vec<SocketAddr>) {
        let mut state = self.0.state.lock().await;
        if state.bootstrap != bootstrap {
            (state.bootstrap, state.running) = (bootstrap, None);
        }
    }

    /// The client for one operation. Starts it if necessary.
    ///
    /// # Errors
    /// When its socket or thread cannot be created.
    pub async fn client(&self) -> Result<AsyncDht, String> {
        let mut state = self.0.state.lock().await;
        let client = match &state.running {
            Some((client, _)) => client.clone(),
            None => {
                let nodes = [&state.bootstrap[..], &state.saved_nodes].concat();
                let client = start(nodes, state.public_ip).await?;
                self.0.started.notify_one();
                client
            }
        };
        state.running = Some((client.clone(), Instant::now()));
        Ok(client)
    }

    /// The client, if it runs. This does not count as a use.
    pub async fn running(&self) -> Option<AsyncDht> {
        self.0.state.lock().await.running.as_ref().map(|(client, _)| client.clone())
    }

    /// Our address, as DHT nodes saw it last.
    pub async fn public_ip(&self) -> Option<Ipv4Addr> {
        self.0.state.lock().await.public_ip().await
    }

    /// Whether any DHT node has answered the running client.
    pub async fn knows_nodes(&self) -> bool {
        match self.running().await {
            Some(client) => !client.to_bootstrap().await.is_empty(),
            None => false,
        }
    }

    /// Stops the client whenever it has not been used for a while. Never returns.
    pub async fn stop_when_unused(&self) -> Infallible {
        loop {
            let mut state = self.0.state.lock().await;
            let Some((client, used_at)) = &state.running else {
                drop(state);
                self.0.started.notified().await;
                continue;
            };
            let stop_at = *used_at + STOP_AFTER;
            if Instant::now() < stop_at {
                drop(state);
                sleep_until(stop_at).await;
                continue;
            }
            let nodes = client.to_bootstrap().await;
            let nodes = nodes.iter().filter_map(|node| node.parse().ok());
            // A node that is listed twice would get each request twice.
            let nodes = nodes.filter(|node| !state.bootstrap.contains(node));
            let nodes = nodes.sample(&mut rand::rng(), SAVED_NODES);
            if !nodes.is_empty() {
                state.saved_nodes = nodes;
            }
            state.public_ip = state.public_ip().await;
            state.running = None;
            tracing::debug!("the Mainline DHT client is unused; stopping it");
        }
    }
}

impl State {
    async fn public_ip(&self) -> Option<Ipv4Addr> {
        let Some((client, _)) = &self.running else { return self.public_ip };
        client.info().await.public_address().map(|address| *address.ip()).or(self.public_ip)
    }
}

async fn start(nodes: Vec<SocketAddr>, public_ip: Option<Ipv4Addr>) -> Result<AsyncDht, String> {
    let built = tasks::blocking(move || {
        let mut builder = Dht::builder();
        // Otherwise a reachable client changes its id after the first lookup, and empties its routing table.
        if let Some(ip) = public_ip {
            builder.public_ip(ip);
        }
        // The default port is that of BitTorrent clients.
        builder.bootstrap(&nodes).port(0).build()
    })
    .await;
    built.map_err(|error| error.to_string())?.map(Dht::as_async).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use mainline::Testnet;
    use tokio::time::{advance, pause, resume};

    use super::*;

    /// Lets this much time pass.
    async fn wait(time: Duration) {
        pause();
        advance(time).await;
        resume();
        tokio::task::yield_now().await;
    }

    #[tokio::test]
    async fn an_unused_client_stops_and_starts_again_without_the_bootstrap_node() {
        let testnet = Testnet::builder(5).build().unwrap();
        let entry = Dht::builder().server_mode().bootstrap(&testnet.bootstrap).port(0).build();
        let entry = entry.unwrap().as_async();
        assert!(entry.bootstrapped().await);
        let entry_port = entry.info().await.local_addr().port();
        let dht = SharedDht::new(vec![([127, 0, 0, 1], entry_port).into()]);
        let steps = async {
            let target = dht.client().await.unwrap().put_immutable(b"value").await.unwrap();
            let first = dht.client().await.unwrap().info().await;
            for _ in 0..2 {
                wait(STOP_AFTER * 2 / 3).await;
                assert_eq!(dht.client().await.unwrap().info().await.id(), first.id());
            }
            wait(STOP_AFTER).await;
            drop(entry);
            let deadline = Instant::now() + Duration::from_secs(30);
            while UdpSocket::bind(first.local_addr()).is_err() {
                assert!(Instant::now() < deadline, "its socket is still open");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            assert!(dht.running().await.is_none());
            assert_eq!(dht.public_ip().await, Some(Ipv4Addr::LOCALHOST));
            let found = dht.client().await.unwrap().get_immutable(target).await;
            assert_eq!(found.as_deref(), Some(&b"value"[..]));
        };
        tokio::select! {
            () = steps => {}
            never = dht.stop_when_unused() => match never {},
        }
    }
}

//! Helpers for the tests of peers that send invalid frames.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use distributed_topic_tracker::TopicId;
use futures_util::StreamExt;
use iroh::{
    Endpoint, EndpointAddr, RelayMode,
    address_lookup::memory::MemoryLookup,
    endpoint::{Connection, presets},
    protocol::Router,
};
use iroh_gossip::{
    api::{Event as GossipEvent, GossipReceiver, GossipSender},
    net::Gossip,
};
use nostr_gateway_tests::Gateway;

pub const SOON: Duration = Duration::from_secs(60);

/// A peer in a topic that sends arbitrary frames.
pub struct Peer {
    pub sender: GossipSender,
    receiver: GossipReceiver,
    pub router: Router,
}

impl Peer {
    pub async fn join(gateway: &Gateway, topic: &str) -> Self {
        let status = gateway.status().await;
        let addresses = status["addresses"].as_array().unwrap().iter();
        let id = gateway.endpoint.parse().unwrap();
        let address = addresses
            .map(|address| address.as_str().unwrap().parse::<SocketAddr>().unwrap())
            .fold(EndpointAddr::new(id), EndpointAddr::with_ip_addr);
        let endpoint = Endpoint::builder(presets::Minimal)
            .relay_mode(RelayMode::Disabled)
            .clear_ip_transports()
            .bind_addr("127.0.0.1:0")
            .unwrap()
            .address_lookup(MemoryLookup::from_endpoint_info([address]))
            .bind()
            .await
            .unwrap();
        let gossip = Gossip::builder().spawn(endpoint.clone());
        let router = Router::builder(endpoint).accept(iroh_gossip::ALPN, gossip.clone()).spawn();
        let topic = TopicId::new(topic.to_owned()).hash().into();
        let joined = tokio::time::timeout(SOON, gossip.subscribe_and_join(topic, vec![id])).await;
        let (sender, receiver) = joined.expect("it joins").unwrap().split();
        Self { sender, receiver, router }
    }

    /// Opens a separate connection, in addition to those of gossip.
    pub async fn connect(&self, gateway: &Gateway, alpn: &[u8]) -> Connection {
        let status = gateway.status().await;
        let address = status["addresses"][0].as_str().unwrap().parse::<SocketAddr>().unwrap();
        let gateway = EndpointAddr::new(gateway.endpoint.parse().unwrap()).with_ip_addr(address);
        self.router.endpoint().connect(gateway, alpn).await.unwrap()
    }

    pub async fn say(&self, frame: impl Into<Bytes>) {
        self.sender.broadcast(frame.into()).await.unwrap();
    }

    /// Waits for a gossip message of the gateway.
    pub async fn hear(&mut self, wanted: impl Fn(&[u8]) -> bool) {
        let listen = async {
            loop {
                match self.receiver.next().await.expect("the topic goes on").unwrap() {
                    GossipEvent::Received(message) if wanted(&message.content) => return,
                    _ => {}
                }
            }
        };
        tokio::time::timeout(SOON, listen).await.expect("the gateway's message comes");
    }
}

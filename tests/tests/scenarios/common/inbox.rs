//! Helpers for the tests of direct messages.

use std::{
    net::{SocketAddr, UdpSocket},
    time::{Duration, Instant},
};

use iroh::{
    Endpoint, EndpointAddr, RelayMode,
    endpoint::{PortmapperConfig, RecvStream, SendStream, presets},
};
use nostr_gateway::protocol::{
    EventId,
    inbox::{ALPN, InboxReply, Offer},
};
use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient,
    events::{self, wrap_for},
    poll_until,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;
use tokio::time::timeout;

use crate::common::sharing::{builder, npub};

/// A user with an open inbox, and a client that waits for messages.
pub struct User {
    pub keys: Keys,
    pub card: Event,
    pub client: RawClient,
}

pub async fn log_in(gateway: &Gateway, keys: &Keys) -> RawClient {
    let mut client = RawClient::connect(&gateway.url()).await;
    client.authenticate(keys, &gateway.url()).await;
    client.req("messages", &[json!({"kinds": [1_059]})]).await;
    client
}

pub async fn open_inbox(gateway: &Gateway, keys: Keys, options: &[&str]) -> User {
    let card = gateway.command(&[&["inbox", "on", &npub(&keys)], options].concat()).await.json();
    let state = async || gateway.command(&["owner", "list"]).await.stdout;
    assert!(state().await.contains("closed: no valid card"));
    let (card, mut client) = (events::sign(&keys, &card), log_in(gateway, &keys).await);
    client.publish_accepted(&card).await;
    poll_until("the inbox is open", REPLY_TIMEOUT, async || {
        state().await.contains("open;").then_some(())
    })
    .await;
    User { keys, card, client }
}

pub fn direct(name: &str) -> GatewayBuilder {
    builder(name).set("inbox", "direct", "true")
}

pub async fn direct_inbox(keys: Keys) -> (Gateway, User, EndpointAddr) {
    let gateway = direct("recipient").start().await;
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let user = open_inbox(&gateway, keys, &["--address", &socket.to_string()]).await;
    let id = user.card.tags.identifier().unwrap().parse().unwrap();
    (gateway, user, EndpointAddr::new(id).with_ip_addr(socket))
}

/// Sends a message, and returns the time until the recipient's client has it.
pub async fn send(from: &mut RawClient, to: &mut User) -> Duration {
    let (wrap, started_at) = (wrap_for(&to.keys), Instant::now());
    from.publish_accepted(&wrap).await;
    assert_eq!(to.client.live("messages").await["id"], wrap.id.to_hex());
    started_at.elapsed()
}

pub async fn connect(inbox: &EndpointAddr) -> (Endpoint, SendStream, RecvStream) {
    let builder = Endpoint::builder(presets::Minimal)
        .relay_mode(RelayMode::Disabled)
        .portmapper_config(PortmapperConfig::Disabled);
    let builder = builder.clear_ip_transports().bind_addr(SocketAddr::from(([127, 0, 0, 1], 0)));
    let endpoint = builder.unwrap().bind().await.unwrap();
    let connection = timeout(REPLY_TIMEOUT, endpoint.connect(inbox.clone(), ALPN)).await;
    let (send, receive) = connection.unwrap().unwrap().open_bi().await.unwrap();
    (endpoint, send, receive)
}

pub fn offer(event: &Event) -> Offer {
    Offer { id: EventId(event.id.to_bytes()), nonce: 0, length: events::json(event).len() as u32 }
}

/// Offers and sends an event without a proof of work.
pub async fn deliver(inbox: &EndpointAddr, offer: Offer, event: &Event) -> InboxReply {
    let (_endpoint, mut send, mut receive) = connect(inbox).await;
    let mut reply = [0; 2];
    for bytes in [offer.encode(), events::json(event).into_bytes()] {
        if InboxReply::decode(reply) == InboxReply::Accepted {
            send.write_all(&bytes).await.unwrap();
            receive.read_exact(&mut reply).await.unwrap();
        }
    }
    InboxReply::decode(reply)
}

//! A websocket client for which refusals and disconnections are results. `RawClient` panics on them.

use futures_util::{SinkExt, StreamExt};
use nostr_gateway_tests::{REPLY_TIMEOUT, events};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};
use tokio::{net::TcpStream, time::timeout};
use tokio_tungstenite::{
    MaybeTlsStream, WebSocketStream, connect_async_with_config,
    tungstenite::{Error, Message, client::IntoClientRequest, protocol::WebSocketConfig},
};

const LIVE: &str = "live";

pub struct Connection {
    /// `None` once the gateway has refused or closed the connection.
    socket: Option<WebSocketStream<MaybeTlsStream<TcpStream>>>,
    received: Vec<Value>,
}

impl Connection {
    /// Connects, and tries to authenticate if there are keys.
    pub async fn open(url: &str, origin: Option<&str>, keys: Option<&Keys>) -> Self {
        let mut request = url.into_client_request().unwrap();
        if let Some(origin) = origin {
            request.headers_mut().insert("Origin", origin.parse().unwrap());
        }

        // The default buffer is large, and is zeroed for each read.
        let config = WebSocketConfig::default().read_buffer_size(2048);
        let connecting = connect_async_with_config(request, Some(config), true);
        let socket = match timeout(REPLY_TIMEOUT, connecting).await.expect("a handshake") {
            Ok((socket, _)) => Some(socket),
            Err(Error::Http(reply)) if matches!(reply.status().as_u16(), 403 | 404) => None,
            Err(error) => panic!("cannot connect to {url}: {error}"),
        };

        let mut connection = Self { socket, received: Vec::new() };
        if let Some(keys) = keys {
            connection.authenticate(url, keys).await;
        }
        connection
    }

    async fn authenticate(&mut self, url: &str, keys: &Keys) {
        // With open access, only a request for direct messages brings a challenge.
        self.send(json!(["REQ", "challenge", {"kinds": [4]}])).await;
        let reply = self.wait_for(|m| m[0] == "AUTH" || m[1] == "challenge").await;

        if let Some(challenge) = reply.filter(|m| m[0] == "AUTH") {
            self.submit("AUTH", &events::auth(keys, url, challenge[1].as_str().unwrap())).await;
        }
    }

    /// Publishes the event, and returns whether it was accepted.
    pub async fn writes(&mut self, event: &Event) -> bool {
        self.submit("EVENT", event).await
    }

    /// Requests the stored event, and returns whether it arrived.
    pub async fn reads(&mut self, event: &Event) -> bool {
        let id = event.id.to_hex();
        self.send(json!(["REQ", id, {"ids": [id]}])).await;
        self.wait_for(|m| m[1] == id).await.is_some_and(|m| m[0] == "EVENT")
    }

    /// Requests the live subscription, which the gateway may refuse.
    pub async fn subscribe(&mut self, filter: Value) {
        self.send(json!(["REQ", LIVE, filter])).await;
        self.wait_for(|m| m[1] == LIVE && m[0] != "EVENT").await;
    }

    /// Waits until the live subscription brings the event, or ends.
    pub async fn wait_for_live(&mut self, event: &Event) {
        while self.is_subscribed() && !self.has_received_live(event) {
            self.receive().await;
        }
    }

    pub fn has_received_live(&self, event: &Event) -> bool {
        let id = event.id.to_hex();
        self.received.iter().any(|m| m[1] == LIVE && m[2]["id"] == id)
    }

    pub fn is_open(&self) -> bool {
        self.socket.is_some()
    }

    pub fn is_subscribed(&self) -> bool {
        self.is_open() && !self.received.iter().any(|m| m[0] == "CLOSED" && m[1] == LIVE)
    }

    async fn submit(&mut self, verb: &str, event: &Event) -> bool {
        let id = event.id.to_hex();
        self.send(json!([verb, event])).await;
        self.wait_for(|m| m[0] == "OK" && m[1] == id).await.is_some_and(|m| m[2] == true)
    }

    async fn send(&mut self, message: Value) {
        if let Some(socket) = &mut self.socket {
            // The next read notices a closed connection.
            let _ = socket.send(Message::text(message.to_string())).await;
        }
    }

    /// Returns the first matching message, or `None` if the connection ends without one.
    async fn wait_for(&mut self, wanted: impl Fn(&Value) -> bool) -> Option<Value> {
        while self.is_open() && !self.received.iter().any(&wanted) {
            let reply = timeout(REPLY_TIMEOUT, self.receive()).await;
            assert!(reply.is_ok(), "no reply after {:?}", self.received);
        }
        self.received.iter().find(|message| wanted(message)).cloned()
    }

    async fn receive(&mut self) {
        let Some(socket) = &mut self.socket else { return };
        match socket.next().await {
            Some(Ok(Message::Text(text))) => self.received.push(text.parse().unwrap()),
            Some(Ok(Message::Close(_)) | Err(_)) | None => self.socket = None,
            Some(Ok(_)) => {}
        }
    }
}

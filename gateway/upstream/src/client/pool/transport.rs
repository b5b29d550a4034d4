//! Gives nostr-sdk the websockets of our connector, so that address checks, proxies and size limits apply.

use std::{
    collections::HashSet,
    fmt, io,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
    time::Duration,
};

use async_wsocket::Message as SdkMessage;
use futures_util::{Sink, SinkExt, StreamExt, future::BoxFuture, stream::SplitSink};
use nostr_gateway_protocol::{
    Event,
    relay_message::{self, RelayMessage},
};
use nostr_sdk::pool::{
    ConnectionMode,
    transport::{
        error::TransportError,
        websocket::{WebSocketSink, WebSocketStream, WebSocketTransport},
    },
};
use tokio_tungstenite::tungstenite::{self, Message};
use url::Url;

use crate::client::{
    RelayClientOptions,
    connect::{self, Socket},
    counting_stream::Traffic,
    sanitize::sanitize,
};

/// Ends a connection to a relay that floods it. Answers and lists need far less.
const MAX_BYTES_READ: u64 = 32 << 20;
/// Marks an event that only carries another one through nostr-sdk: its signature is all zeros.
const WRAPPER_MARK: &str = r#""sig":"00000000000000000000000000000000"#;

pub(super) struct Transport {
    pub options: RelayClientOptions,
    /// The relays that may have private addresses even with `options.only_global`.
    pub configured: HashSet<Url>,
}

impl Transport {
    pub fn options_for(&self, url: &Url) -> RelayClientOptions {
        let mut options = self.options.clone();
        options.only_global &= !self.configured.contains(url);
        options
    }

    async fn open(&self, url: &Url) -> Result<(WebSocketSink, WebSocketStream), TransportError> {
        let (options, traffic) = (self.options_for(url), Arc::new(Traffic::default()));
        let socket = connect::websocket(url, &options, traffic.clone()).await;
        let (sink, stream) = socket.map_err(TransportError::backend)?.split();
        let sink: WebSocketSink = Box::new(SdkSink(sink));
        let stream: WebSocketStream =
            Box::pin(stream.map(move |message| received(message, &traffic)));
        Ok((sink, stream))
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}

impl WebSocketTransport for Transport {
    fn support_ping(&self) -> bool {
        true
    }

    /// Uses the proxy and the timeout of our options instead of those of nostr-sdk.
    fn connect<'a>(
        &'a self,
        url: &'a Url,
        _: &'a ConnectionMode,
        _: Duration,
    ) -> BoxFuture<'a, Result<(WebSocketSink, WebSocketStream), TransportError>> {
        Box::pin(self.open(url))
    }
}

fn received(
    message: Result<Message, tungstenite::Error>,
    traffic: &Traffic,
) -> Result<SdkMessage, TransportError> {
    traffic.is_whole();
    if traffic.read.load(Ordering::Relaxed) > MAX_BYTES_READ {
        return Err(TransportError::backend(io::Error::other("the relay sends too much")));
    }
    Ok(match message.map_err(TransportError::backend)? {
        Message::Text(text) => SdkMessage::Text(normalized(text.as_str())),
        Message::Ping(data) => SdkMessage::Ping(data.to_vec()),
        Message::Pong(data) => SdkMessage::Pong(data.to_vec()),
        Message::Close(_) => SdkMessage::Close(None),
        Message::Binary(_) | Message::Frame(_) => SdkMessage::Binary(Vec::new()),
    })
}

/// Rewrites an OK, because nostr-sdk ignores one without a message, and its text is shown to users.
fn normalized(text: &str) -> String {
    match Some(text).filter(|text| !text.starts_with("[\"EVENT\"")).and_then(relay_message::parse) {
        Some(RelayMessage::Ok { id, accepted, message }) => {
            serde_json::json!(["OK", id.to_string(), accepted, sanitize(&message)]).to_string()
        }
        // nostr-sdk takes a refusal without a known prefix for the end of the stored events.
        Some(RelayMessage::Closed { subscription, reason }) => {
            serde_json::json!(["CLOSED", subscription, format!("error: {}", sanitize(&reason))])
                .to_string()
        }
        _ => text.to_owned(),
    }
}

/// Converts an event for nostr-sdk. One that it cannot represent, as with an empty tag, becomes the content
/// of another with the same id, which [`unwrapped`] removes again.
pub(super) fn to_sdk(event: &Event) -> serde_json::Result<nostr_sdk::Event> {
    serde_json::from_str(event.json()).or_else(|_| {
        let wrapper = serde_json::json!({
            "id": event.id.to_string(),
            "pubkey": event.pubkey.to_string(),
            "created_at": 0,
            "kind": 0,
            "tags": [],
            "content": event.json(),
            "sig": "0".repeat(128),
        });
        serde_json::from_str(&wrapper.to_string())
    })
}

fn unwrapped(text: String) -> String {
    if !text.contains(WRAPPER_MARK) {
        return text;
    }
    let message: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    message[1]["content"].as_str().map_or(text, |event| format!(r#"["EVENT",{event}]"#))
}

/// Converts messages and errors. The adapter `sink_map_err` panics on a second error.
struct SdkSink(SplitSink<Socket, Message>);

impl Sink<SdkMessage> for SdkSink {
    type Error = TransportError;

    fn poll_ready(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), TransportError>> {
        self.0.poll_ready_unpin(cx).map_err(TransportError::backend)
    }

    fn start_send(mut self: Pin<&mut Self>, message: SdkMessage) -> Result<(), TransportError> {
        let message = match message {
            SdkMessage::Text(text) => Message::Text(unwrapped(text).into()),
            SdkMessage::Binary(data) => Message::Binary(data.into()),
            SdkMessage::Ping(data) => Message::Ping(data.into()),
            SdkMessage::Pong(data) => Message::Pong(data.into()),
            SdkMessage::Close(_) => Message::Close(None),
        };
        self.0.start_send_unpin(message).map_err(TransportError::backend)
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), TransportError>> {
        self.0.poll_flush_unpin(cx).map_err(TransportError::backend)
    }

    fn poll_close(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), TransportError>> {
        self.0.poll_close_unpin(cx).map_err(TransportError::backend)
    }
}

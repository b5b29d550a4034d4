//! Gives nostr-sdk the websockets of our connector, so that address checks, proxies and size limits apply.

use std::{
    collections::HashMap,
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
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_tungstenite::tungstenite::{self, Message};
use url::Url;

use crate::relays::client::{
    Dialed, NoticeKind, NoticeReader, RelayClientError, connect::Socket, counting_stream::Traffic,
    sanitize::sanitize,
};

/// Ends a connection to a relay that floods it. Answers and lists need far less.
const MAX_BYTES_READ: u64 = 32 << 20;
/// Marks an event that only carries another one through nostr-sdk: its signature is all zeros.
const WRAPPER_MARK: &str = r#""sig":"00000000000000000000000000000000"#;

/// nostr-sdk takes a refusal without a known prefix for the end of the stored events.
pub(super) const CLOSED_PREFIX: &str = "error: ";

/// The websockets that nostr-sdk is about to ask for, by their names.
#[derive(Default)]
pub(super) struct Transport(Mutex<HashMap<Url, (Dialed, Arc<Observer>)>>);

/// Sees what nostr-sdk does not report of one connection.
pub(super) struct Observer {
    read_notice: NoticeReader,
    /// The number of NOTICEs that may be refusals, and the last of them.
    notices: Mutex<(u64, String)>,
    ended: watch::Sender<Option<RelayClientError>>,
}

impl Observer {
    pub fn new(read_notice: NoticeReader) -> Self {
        Self { read_notice, notices: Mutex::default(), ended: watch::Sender::new(None) }
    }

    pub fn notices(&self) -> u64 {
        self.notices.lock().0
    }

    /// The last NOTICE, if there were more than so many.
    pub fn notice_after(&self, earlier: u64) -> Option<String> {
        let (count, text) = &*self.notices.lock();
        (*count > earlier).then(|| text.clone())
    }

    /// Records the end of the connection. The first reason stays.
    pub fn end(&self, why: RelayClientError) {
        self.ended.send_modify(|ended| {
            ended.get_or_insert(why);
        });
    }

    pub fn end_reason(&self) -> Option<RelayClientError> {
        self.ended.borrow().clone()
    }

    pub async fn ended(&self) -> RelayClientError {
        // Never fails: `self` holds the sender.
        let _ = self.ended.subscribe().wait_for(Option::is_some).await;
        self.end_reason().unwrap_or(RelayClientError::ClosedHere)
    }

    fn notice(&self, text: String) {
        if (self.read_notice)(&text) != NoticeKind::Harmless {
            let mut notices = self.notices.lock();
            *notices = (notices.0 + 1, text);
        }
    }
}

/// nostr-sdk drops the stream of a websocket when that ends.
struct EndGuard(Arc<Observer>);

impl Drop for EndGuard {
    fn drop(&mut self) {
        self.0.end(RelayClientError::Ended("the relay closed the connection".to_owned()));
    }
}

impl Transport {
    pub fn offer(&self, name: Url, dialed: Dialed, observer: Arc<Observer>) {
        self.0.lock().insert(name, (dialed, observer));
    }

    fn take(&self, name: &Url) -> Result<(WebSocketSink, WebSocketStream), TransportError> {
        let unknown = || TransportError::backend(RelayClientError::ClosedHere);
        let (Dialed { socket, traffic, .. }, observer) =
            self.0.lock().remove(name).ok_or_else(unknown)?;
        let (sink, stream) = socket.split();
        let guard = EndGuard(observer);
        let stream = stream.map(move |message| {
            let guard = &guard;
            received(message, &traffic, &guard.0)
        });
        Ok((Box::new(SdkSink(sink)), Box::pin(stream)))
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

    fn connect<'a>(
        &'a self,
        url: &'a Url,
        _: &'a ConnectionMode,
        _: Duration,
    ) -> BoxFuture<'a, Result<(WebSocketSink, WebSocketStream), TransportError>> {
        Box::pin(std::future::ready(self.take(url)))
    }
}

fn received(
    message: Result<Message, tungstenite::Error>,
    traffic: &Traffic,
    observer: &Observer,
) -> Result<SdkMessage, TransportError> {
    traffic.is_whole();
    if traffic.read.load(Ordering::Relaxed) > MAX_BYTES_READ {
        return Err(TransportError::backend(io::Error::other("the relay sends too much")));
    }
    Ok(match message.map_err(TransportError::backend)? {
        Message::Text(text) => SdkMessage::Text(normalized(text.as_str(), observer)),
        Message::Ping(data) => SdkMessage::Ping(data.to_vec()),
        Message::Pong(data) => SdkMessage::Pong(data.to_vec()),
        Message::Close(_) => SdkMessage::Close(None),
        Message::Binary(_) | Message::Frame(_) => SdkMessage::Binary(Vec::new()),
    })
}

/// Rewrites an OK, because nostr-sdk ignores one without a message, and its text is shown to users.
fn normalized(text: &str, observer: &Observer) -> String {
    match Some(text).filter(|text| !text.starts_with("[\"EVENT\"")).and_then(relay_message::parse) {
        Some(RelayMessage::Ok { id, accepted, message }) => {
            serde_json::json!(["OK", id.to_string(), accepted, sanitize(&message)]).to_string()
        }
        Some(RelayMessage::Closed { subscription, reason }) => serde_json::json!([
            "CLOSED",
            subscription,
            format!("{CLOSED_PREFIX}{}", sanitize(&reason))
        ])
        .to_string(),
        Some(RelayMessage::Notice(notice)) => {
            observer.notice(sanitize(&notice));
            text.to_owned()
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

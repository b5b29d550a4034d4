//! Accepts a connection of a scripted relay: answers HTTP requests and upgrades to websocket.

use std::{io::Cursor, sync::Arc, time::Duration};

use futures_util::future::pending;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, join, split};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use super::{Document, Failure, Habits, OnConnect, Shared, session::Session};

/// More than any gateway sends.
const MAX_MESSAGE: usize = 64 << 20;

pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection over TCP or in memory.
pub(super) type Stream = Box<dyn Io>;

/// Accepts, refuses or stalls a connection as the script says, and serves it until it ends.
pub(super) async fn open(mut stream: Stream, shared: Arc<Shared>) {
    let script = shared.script();
    let Some(head) = head(&mut stream).await else { return };
    let is_away = shared.usage().failures(&script.habits).contains(&Failure::Away);
    if is_away {
        shared.count_disturbance();
        return refuse(stream, 503, None).await;
    }
    if !head.to_lowercase().contains("upgrade: websocket") {
        shared.counts.add(|counts| counts.documents += 1);
        return document(stream, script.document).await;
    }
    shared.counts.add(|counts| counts.connections += 1);
    let lifetime = match script.connect {
        OnConnect::Open => None,
        OnConnect::HangUp => return,
        OnConnect::CloseAfter(lifetime) => Some(lifetime),
        OnConnect::Silent => return pending().await,
        OnConnect::Refuse(status) => return refuse(stream, status, None).await,
    };
    let Some(_open) = Open::admit(&shared, &script.habits) else {
        shared.count_disturbance();
        return refuse(stream, 429, script.habits.retry_after).await;
    };
    // The upgrade reads the head again.
    let (reader, writer) = split(stream);
    let stream: Stream = Box::new(join(AsyncReadExt::chain(Cursor::new(head), reader), writer));
    let config = WebSocketConfig::default()
        .max_message_size(Some(MAX_MESSAGE))
        .max_frame_size(Some(MAX_MESSAGE));
    let upgraded = tokio_tungstenite::accept_async_with_config(stream, Some(config)).await;
    let Ok(socket) = upgraded else { return };
    let session = Session::new(socket, shared.clone()).run();
    match lifetime {
        Some(lifetime) => drop(tokio::time::timeout(lifetime, session).await),
        None => session.await,
    }
}

async fn refuse(mut stream: Stream, status: u16, retry_after: Option<Duration>) {
    let header = retry_after.map(|delay| format!("Retry-After: {}\r\n", delay.as_secs()));
    let header = header.unwrap_or_default();
    let answer = format!("HTTP/1.1 {status} No\r\n{header}Content-Length: 0\r\n\r\n");
    // The client may have disconnected.
    let _ = stream.write_all(answer.as_bytes()).await;
}

/// Counts an open connection until it is dropped.
struct Open<'a>(&'a Shared);

impl<'a> Open<'a> {
    /// Returns `None` if the relay allows no further connection.
    fn admit(shared: &'a Shared, habits: &Habits) -> Option<Self> {
        shared.counts.add(|counts| {
            if habits.max_connections.is_some_and(|max| counts.open >= max) {
                counts.turned_away += 1;
                return None;
            }
            counts.open += 1;
            counts.max_open = counts.max_open.max(counts.open);
            Some(Self(shared))
        })
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.counts.add(|counts| counts.open -= 1);
    }
}

/// Reads the head of the HTTP request.
async fn head(stream: &mut Stream) -> Option<String> {
    let mut bytes = Vec::new();
    while !bytes.windows(4).any(|window| window == b"\r\n\r\n") {
        if bytes.len() > 16_384 || stream.read_buf(&mut bytes).await.ok()? == 0 {
            return None;
        }
    }
    String::from_utf8(bytes).ok()
}

async fn document(mut stream: Stream, document: Document) {
    let answer = |status: &str, body: &str| {
        format!(
            "HTTP/1.1 {status}\r\nContent-Type: application/nostr+json\r\nConnection: close\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    let text = match document {
        Document::None => answer("404 Not Found", ""),
        Document::Json(json) => answer("200 OK", &json.to_string()),
        Document::Text(text) => answer("200 OK", &text),
        Document::Endless => return endless(stream).await,
        Document::Silent => return pending().await,
    };
    // The client may have disconnected.
    let _ = stream.write_all(text.as_bytes()).await;
    let _ = stream.shutdown().await;
}

async fn endless(mut stream: Stream) {
    let head = "HTTP/1.1 200 OK\r\nContent-Type: application/nostr+json\r\n\
                Connection: close\r\n\r\n{\"name\":\"";
    if stream.write_all(head.as_bytes()).await.is_err() {
        return;
    }
    while stream.write_all(&[b'x'; 4_096]).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

//! Resolves the relay's URL and opens connections to it.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, SinkExt, StreamExt};
use nostr_gateway_sys::ca_certs::crypto_provider;
use tokio::{
    net::{TcpSocket, TcpStream},
    time::timeout,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, RootCertStore, pki_types::ServerName},
};
use tokio_tungstenite::{
    MaybeTlsStream, WebSocketStream, client_async_with_config,
    tungstenite::{Error, Message, Utf8Bytes, protocol::WebSocketConfig},
};
use url::Url;

use super::{
    error::{BenchError, advice},
    scan::{self, Frame},
};

/// Timeout for each step of opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A busy relay may stop sending or reading for this long.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum length of NOTICE messages and reasons in error texts.
const SHOWN: usize = 200;

/// The relay to measure.
pub struct Target {
    /// The URL as the user typed it.
    pub url: Arc<str>,
    /// `host:port` for the HTTP Host header.
    pub authority: String,
    pub path: String,
    addresses: Vec<SocketAddr>,
    /// Only for `wss://`.
    tls: Option<(TlsConnector, ServerName<'static>)>,
    quick_ack: bool,
}

/// A TCP connection to the relay, with or without TLS.
pub type Stream = MaybeTlsStream<TcpStream>;

/// The purpose of a connection, which determines its buffer size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Use {
    /// Much traffic: a large buffer needs fewer system calls.
    Traffic,
    /// One of thousands without traffic.
    Idle,
    /// One message at a time.
    Single,
}

/// An open WebSocket. Its errors name the relay and the phase.
pub struct Socket {
    pub stream: WebSocketStream<Stream>,
    url: Arc<str>,
    phase: &'static str,
    pub quick_ack: bool,
    /// The last NOTICE. It often gives the reason when the relay stops answering.
    notice: Option<String>,
}

impl Target {
    /// Parses the URL and resolves the host name.
    pub async fn resolve(text: &str, quick_ack: bool) -> Result<Self, BenchError> {
        let wrong = |why: &str| BenchError::Url { url: text.to_owned(), why: why.to_owned() };
        let url = Url::parse(text).map_err(|error| wrong(&error.to_string()))?;
        let host = url.host_str().ok_or_else(|| wrong("it has no host name"))?;
        if nostr_gateway_protocol::is_onion(host) {
            return Err(wrong("an .onion name needs a proxy, which bench does not use"));
        }
        let port = url.port_or_known_default().unwrap_or(80);
        let unreachable = |why: String| BenchError::Unreachable { url: text.to_owned(), why };
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let tls = match url.scheme() {
            "ws" => None,
            "wss" => {
                let name = ServerName::try_from(bare.to_owned());
                Some((tls(), name.map_err(|error| wrong(&error.to_string()))?))
            }
            _ => return Err(wrong("not a ws:// or wss:// URL")),
        };
        let found = timeout(CONNECT_TIMEOUT, tokio::net::lookup_host((bare, port))).await;
        let addresses: Vec<SocketAddr> = match found {
            Ok(Ok(found)) => found.collect(),
            Ok(Err(error)) => return Err(unreachable(error.to_string())),
            Err(_) => return Err(unreachable("resolving its name timed out".to_owned())),
        };
        Ok(Self {
            url: text.into(),
            authority: format!("{host}:{port}"),
            path: url[url::Position::BeforePath..].to_owned(),
            addresses,
            tls,
            quick_ack,
        })
    }

    /// Whether the relay is on this machine.
    pub fn is_loopback(&self) -> bool {
        !self.addresses.is_empty() && self.addresses.iter().all(|a| a.ip().is_loopback())
    }

    /// Whether any address in 127.0.0.0/8 can be the source of a connection.
    pub fn is_loopback_v4(&self) -> bool {
        self.addresses.first().is_some_and(|a| a.ip().is_loopback() && a.is_ipv4())
    }

    /// Opens a connection for HTTP or a WebSocket, optionally from this source address.
    pub async fn connect(&self, source: Option<IpAddr>) -> Result<Stream, BenchError> {
        let stream = self.tcp(source).await?;
        let Some((connector, name)) = &self.tls else { return Ok(MaybeTlsStream::Plain(stream)) };
        let why = match timeout(CONNECT_TIMEOUT, connector.connect(name.clone(), stream)).await {
            Ok(Ok(stream)) => return Ok(MaybeTlsStream::Rustls(stream)),
            Ok(Err(error)) => format!("TLS: {error}"),
            Err(_) => format!("no TLS within {} s", CONNECT_TIMEOUT.as_secs()),
        };
        Err(BenchError::Unreachable { url: self.url.to_string(), why })
    }

    async fn tcp(&self, source: Option<IpAddr>) -> Result<TcpStream, BenchError> {
        let mut why = "its name has no address".to_owned();
        for address in &self.addresses {
            match timeout(CONNECT_TIMEOUT, connect(*address, source)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => why = error.to_string(),
                Err(_) => why = format!("no connection within {} s", CONNECT_TIMEOUT.as_secs()),
            }
        }
        Err(BenchError::Unreachable { url: self.url.to_string(), why })
    }

    /// Opens a WebSocket.
    pub async fn open(
        &self,
        phase: &'static str,
        purpose: Use,
        source: Option<IpAddr>,
    ) -> Result<Socket, BenchError> {
        let stream = self.connect(source).await?;
        let config = match purpose {
            // Not larger, because the library fills the whole buffer with zeros before each read.
            Use::Traffic => WebSocketConfig::default().read_buffer_size(16 << 10),
            Use::Single => WebSocketConfig::default().read_buffer_size(2 << 10),
            Use::Idle => WebSocketConfig::default().read_buffer_size(1 << 10),
        };
        let refused = |why: String| BenchError::Refused { url: self.url.to_string(), why };
        let upgrade = client_async_with_config(&*self.url, stream, Some(config));
        match timeout(CONNECT_TIMEOUT, upgrade).await {
            Ok(Ok((stream, _))) => Ok(Socket {
                stream,
                url: self.url.clone(),
                phase,
                quick_ack: self.quick_ack,
                notice: None,
            }),
            Ok(Err(Error::Http(answer))) => Err(refused(format!("HTTP {}", answer.status()))),
            Ok(Err(error)) => Err(refused(error.to_string())),
            Err(_) => Err(refused(format!("no answer within {} s", CONNECT_TIMEOUT.as_secs()))),
        }
    }
}

/// TLS with the root certificates that browsers trust.
fn tls() -> TlsConnector {
    let roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
    let config = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring has the ciphers of the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    TlsConnector::from(Arc::new(config))
}

/// Connects with TCP_NODELAY, so that no delay of this program is measured.
async fn connect(address: SocketAddr, source: Option<IpAddr>) -> std::io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(source) = source {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    socket.set_nodelay(true)?;
    socket.connect(address).await
}

#[cfg(target_os = "linux")]
pub fn acknowledge_at_once(stream: &Stream) {
    // If it fails, the measurement is still useful.
    let _ = stream.get_ref().set_quickack(true);
}

#[cfg(not(target_os = "linux"))]
pub fn acknowledge_at_once(_stream: &Stream) {}

impl Socket {
    /// Writes a message to the buffer. [`Self::flush`] or a full buffer sends it.
    pub async fn feed(&mut self, text: Utf8Bytes) -> Result<(), BenchError> {
        match timeout(REPLY_TIMEOUT, self.stream.feed(Message::Text(text))).await {
            Ok(fed) => fed.map_err(|error| self.lost(&error)),
            Err(_) => Err(self.silent()),
        }
    }

    pub async fn flush(&mut self) -> Result<(), BenchError> {
        match timeout(REPLY_TIMEOUT, self.stream.flush()).await {
            Ok(flushed) => flushed.map_err(|error| self.lost(&error)),
            Err(_) => Err(self.silent()),
        }
    }

    /// Waits for the next text message.
    pub async fn next(&mut self) -> Result<Utf8Bytes, BenchError> {
        loop {
            if self.quick_ack {
                // The system resets this option, so it is set again before each wait.
                if let Some(text) = self.ready()? {
                    return Ok(text);
                }
                acknowledge_at_once(self.stream.get_ref());
            }
            let Ok(message) = timeout(REPLY_TIMEOUT, self.stream.next()).await else {
                return Err(self.silent());
            };
            if let Some(text) = self.text(message)? {
                return Ok(text);
            }
        }
    }

    /// Returns the next text message if it has already arrived.
    pub fn ready(&mut self) -> Result<Option<Utf8Bytes>, BenchError> {
        while let Some(message) = self.stream.next().now_or_never() {
            if let Some(text) = self.text(message)? {
                return Ok(Some(text));
            }
        }
        Ok(None)
    }

    fn text(
        &mut self,
        message: Option<Result<Message, Error>>,
    ) -> Result<Option<Utf8Bytes>, BenchError> {
        match message {
            Some(Ok(Message::Text(text))) => {
                if let Frame::Notice(notice) = scan::frame(&text) {
                    self.notice = Some(shown(notice));
                }
                Ok(Some(text))
            }
            Some(Ok(Message::Close(frame))) => Err(self.closed(match frame {
                Some(frame) => format!("close code {} {:?}", frame.code, shown(&frame.reason)),
                None => "no close code".to_owned(),
            })),
            Some(Ok(_)) => Ok(None),
            Some(Err(error)) => Err(self.lost(&error)),
            None => Err(self.closed("the connection ended".to_owned())),
        }
    }

    /// Sends a REQ and counts the events up to EOSE. The subscription stays open.
    pub async fn ask(&mut self, req: Utf8Bytes) -> Result<u64, BenchError> {
        self.feed(req).await?;
        self.flush().await?;
        let mut events = 0;
        loop {
            let text = self.next().await?;
            match scan::frame(&text) {
                Frame::Event => events += 1,
                Frame::Eose => return Ok(events),
                Frame::Closed(reason) => return Err(self.refused(reason)),
                _ => {}
            }
        }
    }

    /// The error for a rejected query.
    pub fn refused(&self, reason: &str) -> BenchError {
        BenchError::QueryRefused {
            url: self.url.to_string(),
            phase: self.phase,
            reason: shown(reason),
            advice: advice(reason),
        }
    }

    /// The error for a relay that no longer sends or reads.
    fn silent(&self) -> BenchError {
        BenchError::Silent {
            url: self.url.to_string(),
            phase: self.phase,
            seconds: REPLY_TIMEOUT.as_secs(),
            notice: match &self.notice {
                Some(notice) => format!(" (its last notice: {notice})"),
                None => String::new(),
            },
        }
    }

    fn lost(&self, error: &Error) -> BenchError {
        let mut why = match error {
            Error::ConnectionClosed | Error::AlreadyClosed => "the connection is closed".to_owned(),
            other => other.to_string(),
        };
        if let Some(notice) = &self.notice {
            why = format!("{why}; its last notice: {notice}");
        }
        self.closed(why)
    }

    fn closed(&self, why: String) -> BenchError {
        BenchError::Closed { url: self.url.to_string(), phase: self.phase, why }
    }
}

/// Shortens a text from the relay and removes control characters, so that it can be printed to a terminal.
pub fn shown(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(SHOWN).collect()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// A connection to a relay that has sent this message, and the relay's end of it.
    async fn connected(message: &str) -> (Socket, WebSocketStream<TcpStream>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("ws://{}", listener.local_addr().unwrap());
        let target = Target::resolve(&url, false).await.unwrap();
        let accept = async {
            let (stream, _) = listener.accept().await.unwrap();
            tokio_tungstenite::accept_async(stream).await.unwrap()
        };
        let (socket, mut relay) = tokio::join!(target.open("search", Use::Single, None), accept);

        relay.send(Message::text(message.to_owned())).await.unwrap();
        (socket.unwrap(), relay)
    }

    #[tokio::test]
    async fn a_refused_query_fails_with_the_reason_and_advice() {
        let (mut socket, _relay) = connected("[\"CLOSED\",\"q\",\"rate-limited: \x07wait\"]").await;

        let error = socket.ask(r#"["REQ","q",{}]"#.into()).await.unwrap_err();
        let expected = "the relay rejects a query during search (rate-limited: wait); \
                        raise the relay's limits for this address";
        assert_eq!(error.to_string(), format!("{}: {expected}", socket.url));
    }

    #[tokio::test]
    async fn the_error_for_a_silent_relay_has_its_last_notice() {
        let (mut socket, _relay) = connected(r#"["NOTICE","too busy"]"#).await;
        let start = format!("{}: no response for 60 s during search", socket.url);
        assert_eq!(socket.silent().to_string(), format!("{start}; is the relay overloaded?"));

        socket.next().await.unwrap();
        let expected = format!("{start} (its last notice: too busy); is the relay overloaded?");
        assert_eq!(socket.silent().to_string(), expected);
    }
}

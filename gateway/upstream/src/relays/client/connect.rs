//! Connects to a relay: DNS, TCP, a proxy, TLS and the websocket upgrade.

use std::{
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use nostr_gateway_protocol::is_global;
use nostr_gateway_sys::{ca_certs, tasks};
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_rustls::rustls::{self, pki_types::ServerName};
use tokio_tungstenite::{
    MaybeTlsStream, WebSocketStream, client_async_with_config,
    tungstenite::{
        Error,
        client::IntoClientRequest,
        error::ProtocolError,
        handshake::client::Response,
        http::{HeaderMap, HeaderValue, header},
        protocol::WebSocketConfig,
    },
};
#[cfg(test)]
use tokio_util::either::Either;
use url::{Host, Url};

use super::{
    RelayClientError, RelayClientOptions,
    acknowledging_stream::AcknowledgingStream,
    counting_stream::{CountingStream, Traffic},
    proxy::Proxy,
    sanitize::sanitize,
};

/// User agent sent to relays. Other gateways recognize its prefix, and then send the hints of NIP-67.
pub(super) const CLIENT_NAME: &str = concat!("nostr-gateway/", env!("CARGO_PKG_VERSION"));
/// Size of the read buffer. Idle connections keep it, too.
const READ: usize = 8 * 1024;
/// Bytes that may be buffered before they are written.
const WRITE: usize = 16 * 1024;
/// Addresses that are tried for one name.
const MAX_ADDRESSES: usize = 6;
/// The next address is tried beside the earlier ones after this time (RFC 8305).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest delay that a relay may ask for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3_600);

#[cfg(not(test))]
pub(super) type Connection = MaybeTlsStream<AcknowledgingStream>;
#[cfg(test)]
pub(super) type Connection = MaybeTlsStream<Either<AcknowledgingStream, tokio::io::DuplexStream>>;
pub(super) type Socket = WebSocketStream<CountingStream<Connection>>;

/// Opens a TCP connection, with TLS for `wss://`.
pub(super) async fn connect(
    url: &Url,
    options: &RelayClientOptions,
) -> Result<Connection, RelayClientError> {
    #[cfg(test)]
    if let Some(connector) = options.connector {
        return Ok(MaybeTlsStream::Plain(Either::Right(connector(url)?)));
    }
    let after = options.timeouts.connect;
    let deadline = Instant::now() + after;
    let slow = |what| RelayClientError::Slow { what, after };
    let host = url.host().ok_or_else(|| RelayClientError::Url("the URL has no host".to_owned()))?;
    let name = match url.scheme() {
        "ws" | "http" => None,
        "wss" | "https" => Some(server_name(&host)?),
        _ => return Err(RelayClientError::Url("not a ws:// or wss:// URL".to_owned())),
    };
    let port = url.port_or_known_default().unwrap_or(443);
    let stream = match options.proxy.for_relay(url)? {
        Some(proxy) => {
            // Only the proxy learns where a name leads.
            if !matches!(host, Host::Domain(_)) {
                permitted(addresses(&host, port, options).await?, options)?;
            }
            through_proxy(proxy, url, options, deadline).await.map_err(|error| {
                RelayClientError::Unreachable(format!(
                    "proxy {}:{}: {error}",
                    proxy.host, proxy.port
                ))
            })?
        }
        None => {
            let found = timeout_at(deadline, addresses(&host, port, options)).await;
            let found = found.map_err(|_| slow("DNS answer"))??;
            tcp(&permitted(found, options)?, deadline).await?
        }
    };
    // Sends small messages at once. If this fails, they are only sent later.
    let _ = stream.set_nodelay(true);
    let stream = AcknowledgingStream::new(stream);
    #[cfg(test)]
    let stream = Either::Left(stream);
    let Some(name) = name else { return Ok(MaybeTlsStream::Plain(stream)) };
    match timeout_at(deadline, options.tls().await.connect(name, stream)).await {
        Ok(Ok(stream)) => Ok(MaybeTlsStream::Rustls(stream)),
        Ok(Err(error))
            if matches!(
                error.get_ref().and_then(|cause| cause.downcast_ref()),
                Some(rustls::Error::InvalidMessage(_))
            ) =>
        {
            let (secure, plain) = (url.scheme(), if url.scheme() == "wss" { "ws" } else { "http" });
            Err(RelayClientError::Unreachable(format!(
                "this port does not speak TLS; use {plain}:// instead of {secure}://"
            )))
        }
        Ok(Err(error)) => Err(RelayClientError::Unreachable(format!(
            "TLS: {}",
            ca_certs::explain(&error.to_string()).replace("ca_file", "upstream_tls.ca_file")
        ))),
        Err(_) => Err(slow("TLS")),
    }
}

fn server_name(host: &Host<&str>) -> Result<ServerName<'static>, RelayClientError> {
    match host {
        Host::Domain(name) => ServerName::try_from((*name).to_owned())
            .map_err(|_| RelayClientError::Url(format!("{name} is not a valid TLS server name"))),
        Host::Ipv4(address) => Ok(ServerName::from(IpAddr::from(*address))),
        Host::Ipv6(address) => Ok(ServerName::from(IpAddr::from(*address))),
    }
}

async fn through_proxy(
    proxy: &Proxy,
    url: &Url,
    options: &RelayClientOptions,
    deadline: Instant,
) -> Result<TcpStream, RelayClientError> {
    let slow = |what| RelayClientError::Slow { what, after: options.timeouts.connect };
    let found = timeout_at(deadline, addresses(&proxy.host, proxy.port, options)).await;
    let found = found.map_err(|_| slow("DNS answer"))??;
    let stream = tcp(&found, deadline).await?;
    timeout_at(deadline, proxy.tunnel(stream, url))
        .await
        .map_err(|_| slow("connection to the relay"))?
}

async fn addresses<S: AsRef<str>>(
    host: &Host<S>,
    port: u16,
    options: &RelayClientOptions,
) -> Result<Vec<SocketAddr>, RelayClientError> {
    match host {
        Host::Ipv4(address) => Ok(vec![SocketAddr::from((*address, port))]),
        Host::Ipv6(address) => Ok(vec![SocketAddr::from((*address, port))]),
        Host::Domain(name) => look_up(name.as_ref().to_owned(), port, options).await,
    }
}

/// The addresses of a relay that may be tried.
fn permitted(
    mut found: Vec<SocketAddr>,
    options: &RelayClientOptions,
) -> Result<Vec<SocketAddr>, RelayClientError> {
    if options.only_global {
        let some = found.first().map(SocketAddr::ip);
        found.retain(|address| is_global(address.ip()));
        if let (true, Some(private)) = (found.is_empty(), some) {
            return Err(RelayClientError::PrivateAddress(private.to_string()));
        }
    }
    found.truncate(MAX_ADDRESSES);
    Ok(found)
}

/// The system's lookup blocks a thread, and goes on after the caller has given up, so the thread holds the
/// permit.
async fn look_up(
    name: String,
    port: u16,
    options: &RelayClientOptions,
) -> Result<Vec<SocketAddr>, RelayClientError> {
    let failed = |error: io::Error| RelayClientError::Unreachable(error.to_string());
    let permit = options.dns_permits.clone().acquire_owned().await;
    let found = tasks::blocking(move || {
        let _permit = permit;
        (name.as_str(), port).to_socket_addrs().map(Iterator::collect::<Vec<_>>)
    });
    found.await.map_err(failed)?.map_err(failed)
}

/// Connects to the first address that answers, so that one that drops packets delays little.
async fn tcp(addresses: &[SocketAddr], deadline: Instant) -> Result<TcpStream, RelayClientError> {
    let max_wait = deadline.saturating_duration_since(Instant::now());
    let (mut untried, mut attempts) = (addresses.iter(), FuturesUnordered::new());
    let mut why = "the host name has no address".to_owned();
    loop {
        attempts.extend(
            untried.next().map(|address| timeout_at(deadline, TcpStream::connect(address))),
        );
        tokio::select! {
            attempt = attempts.next() => match attempt {
                Some(Ok(Ok(stream))) => return Ok(stream),
                Some(Ok(Err(error))) => why = error.to_string(),
                Some(Err(_)) => why = format!("no connection within {:.0} s", max_wait.as_secs_f64()),
                None => return Err(RelayClientError::Unreachable(why)),
            },
            () = sleep(NEXT_ADDRESS_DELAY), if untried.len() > 0 => {}
        }
    }
}

/// A websocket that no client serves yet.
pub struct Dialed {
    pub(super) url: Url,
    pub(super) socket: Socket,
    pub(super) traffic: Arc<Traffic>,
}

impl Dialed {
    pub async fn to(url: &Url, options: &RelayClientOptions) -> Result<Self, RelayClientError> {
        let traffic = Arc::new(Traffic::default());
        let socket = websocket(url, options, traffic.clone()).await?;
        Ok(Self { url: url.clone(), socket, traffic })
    }
}

/// Opens a websocket and closes it without a message, to test an address and its certificate.
///
/// # Errors
/// When there is no websocket connection in time.
pub async fn check_websocket(
    url: &Url,
    options: &RelayClientOptions,
) -> Result<(), RelayClientError> {
    let mut dialed = Dialed::to(url, options).await?;
    // It was open, however it ends.
    let _ = timeout(CLOSE_TIMEOUT, dialed.socket.close(None)).await;
    Ok(())
}

/// Opens a websocket, from the DNS lookup to the upgrade.
async fn websocket(
    url: &Url,
    options: &RelayClientOptions,
    traffic: Arc<Traffic>,
) -> Result<Socket, RelayClientError> {
    let after = options.timeouts.connect;
    let deadline = Instant::now() + after;
    let connection = connect(url, options).await?;
    let counted = CountingStream::new(connection, traffic, options.max_message);
    let config = WebSocketConfig::default()
        .read_buffer_size(READ)
        .write_buffer_size(WRITE)
        .max_message_size(Some(options.max_message))
        .max_frame_size(Some(options.max_message));
    let mut request = url
        .as_str()
        .into_client_request()
        .map_err(|error| RelayClientError::Url(error.to_string()))?;
    request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static(CLIENT_NAME));
    match timeout_at(deadline, client_async_with_config(request, counted, Some(config))).await {
        Ok(Ok((socket, _))) => Ok(socket),
        Ok(Err(error)) if url.scheme() == "ws" && suggests_tls(&error) => {
            Err(RelayClientError::NoWebsocket(format!(
                "{error}; if this port speaks TLS, use wss:// instead of ws://"
            )))
        }
        Ok(Err(Error::Http(answer))) => Err(http(&answer)),
        Ok(Err(error)) => Err(RelayClientError::NoWebsocket(error.to_string())),
        Err(_) => Err(RelayClientError::Slow { what: "websocket", after }),
    }
}

/// Whether this is how TLS servers react to plain HTTP: with an alert, by closing, or with an error page.
fn suggests_tls(error: &Error) -> bool {
    match error {
        Error::Protocol(
            ProtocolError::HttparseError(_)
            | ProtocolError::HandshakeIncomplete
            | ProtocolError::WrongHttpVersion,
        ) => true,
        Error::Http(answer) => {
            answer.status() == 400
                && answer
                    .body()
                    .as_ref()
                    .is_some_and(|body| memchr::memmem::find(body, b"HTTPS").is_some())
        }
        _ => false,
    }
}

fn http(answer: &Response) -> RelayClientError {
    let text =
        |name| answer.headers().get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    RelayClientError::Http {
        status: answer.status().as_u16(),
        retry_after: retry_after(answer.headers()),
        location: answer
            .status()
            .is_redirection()
            .then(|| text(header::LOCATION).map(sanitize))
            .flatten(),
    }
}

/// Reads `Retry-After` (RFC 9110 §10.2.3): seconds, or a date.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(header::RETRY_AFTER)?.to_str().ok()?.trim();
    let wait = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let at = httpdate::parse_http_date(text).ok()?;
            at.duration_since(std::time::SystemTime::now()).unwrap_or_default()
        }
    };
    Some(wait.min(MAX_RETRY_AFTER))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A listener whose queue is full drops further connections silently, like a broken route.
    #[tokio::test]
    async fn an_address_that_drops_packets_does_not_use_up_the_time() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let full = socket.listen(1).unwrap();
        let silent = full.local_addr().unwrap();
        let mut queued = Vec::new();
        while let Ok(Ok(stream)) = timeout(NEXT_ADDRESS_DELAY, TcpStream::connect(silent)).await {
            queued.push(stream);
        }
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [silent, listener.local_addr().unwrap()];
        let connecting = tcp(&addresses, Instant::now() + Duration::from_secs(600));
        let stream = timeout(Duration::from_secs(60), connecting).await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[1]);
    }

    #[test]
    fn retry_after_is_a_number_of_seconds_or_a_date() {
        let of = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::RETRY_AFTER, text.parse().unwrap());
            retry_after(&headers)
        };
        assert_eq!(of(" 120"), Some(Duration::from_secs(120)));
        assert_eq!(of("99999999999"), Some(MAX_RETRY_AFTER));
        assert_eq!(of("Wed, 21 Oct 2015 07:28:00 GMT"), Some(Duration::ZERO));
        assert_eq!(of("Mon, 21 Oct 2244 07:28:00 GMT"), Some(MAX_RETRY_AFTER));
        assert_eq!(of("-1").or(of("soon")), None);
    }
}

//! Accepts client connections on the relay's ports: the plain one, and those for TLS, proxies and phones.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::future::{OptionFuture, join4};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use nostr_gateway_protocol::is_global;
use nostr_gateway_sys::tasks::Tasks;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::{
    PhoneSocket, Relay, TlsPort,
    forwarded::{Accepted, ListenerKind},
    http, open_files,
    sockets::RelaySockets,
    tls::ACME_PROTOCOL,
};

/// The relay's listener.
pub struct Listener {
    pub sockets: RelaySockets,
    pub proxy_sockets: RelaySockets,
    pub tls: Option<TlsPort>,
    /// Gets the port for phones each time it is opened.
    pub phone: mpsc::Receiver<PhoneSocket>,
    pub relay: Arc<Relay>,
}

#[derive(Clone)]
enum Port {
    Plain,
    Proxy,
    Tls(TlsAcceptor),
    /// With the token that switches it off.
    Phone(CancellationToken),
}

/// Who answers the requests of a connection.
#[derive(Clone)]
enum Service {
    Relay,
    Phone(CancellationToken),
    NeedsTls,
}

/// What the ports share.
struct Ports {
    relay: Arc<Relay>,
    tasks: Tasks,
    last_connection: AtomicU64,
}

/// An accepted connection, without its stream.
struct Connection {
    accepted: Accepted,
    relay: Arc<Relay>,
    permit: Arc<OwnedSemaphorePermit>,
    tasks: Tasks,
}

/// A limit of its own, so that strangers on the network cannot take the connections of local clients.
const MAX_PHONE_CONNECTIONS: usize = 256;
/// Time limit for the headers of a request, and for a TLS handshake.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// 64 KiB of cookies, which browsers send to every port of `localhost`, and the other headers.
const MAX_HEAD_BYTES: usize = 72 << 10;
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

impl Listener {
    /// Accepts connections until the token of `tasks` is cancelled. At the connection limit it stops
    /// accepting, so new connections wait in the kernel's queue.
    pub async fn run(self, tasks: Tasks) {
        let Self { sockets, proxy_sockets, tls, mut phone, relay } = self;
        let room = open_files::make_room(relay.config.max_connections);
        let has_proxy = !proxy_sockets.addresses.is_empty();
        // A port holds a permit while it waits, so each further one needs one more.
        let permits =
            Arc::new(Semaphore::new(room + usize::from(tls.is_some()) + usize::from(has_proxy)));
        let ports = Ports { relay, tasks: tasks.clone(), last_connection: AtomicU64::new(0) };
        let (ports, permits) = (&ports, &permits);
        let secure = async move {
            let Some(TlsPort { sockets, acceptor, renewal }) = tls else { return };
            let token = ports.tasks.token().clone();
            ports.tasks.spawn("certificate", async move {
                token.run_until_cancelled(renewal).await;
            });
            ports.listen(&sockets, permits, Port::Tls(acceptor)).await;
        };
        let phones = async move {
            let permits = Arc::new(Semaphore::new(MAX_PHONE_CONNECTIONS));
            while let Some(socket) = phone.recv().await {
                let port = Port::Phone(socket.off.clone());
                socket.off.run_until_cancelled(ports.listen(&socket.sockets, &permits, port)).await;
            }
        };
        let plain = ports.listen(&sockets, permits, Port::Plain);
        let proxied = OptionFuture::from(
            has_proxy.then(|| ports.listen(&proxy_sockets, permits, Port::Proxy)),
        );
        let all = join4(plain, secure, proxied, phones);
        tasks.token().run_until_cancelled(all).await;
    }
}

impl Ports {
    /// Accepts connections until it is dropped.
    async fn listen(&self, sockets: &RelaySockets, permits: &Arc<Semaphore>, port: Port) {
        let is_for_phones = matches!(port, Port::Phone(_));
        let listener = match port {
            Port::Plain => ListenerKind::Relay,
            Port::Proxy => ListenerKind::Proxy,
            Port::Tls(_) => ListenerKind::Tls,
            Port::Phone(_) => ListenerKind::Phone,
        };
        loop {
            if permits.available_permits() == 0 {
                let limit = if is_for_phones { "port for phones" } else { "relay.max_connections" };
                tracing::warn!("connection limit reached ({limit}); new connections wait");
            }
            let Some((stream, remote, permit)) = accept(sockets, permits).await else { continue };
            let peer = remote.ip().to_canonical();
            if is_for_phones && is_global(peer) {
                tracing::debug!(%peer, "not from a private network; closing the connection");
                continue;
            }
            let connection = self.last_connection.fetch_add(1, Ordering::Relaxed) + 1;
            let here = stream.local_addr().ok();
            let connection = Connection {
                accepted: Accepted { connection, peer, here, listener },
                relay: self.relay.clone(),
                permit: Arc::new(permit),
                tasks: self.tasks.clone(),
            };
            self.tasks.spawn("connection", connection.serve(stream, port.clone()));
        }
    }
}

async fn accept(
    sockets: &RelaySockets,
    permits: &Arc<Semaphore>,
) -> Option<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
    let permit = permits.clone().acquire_owned().await.ok()?;
    match sockets.accept().await {
        Ok((stream, remote)) => Some((stream, remote, permit)),
        Err(error) => {
            // Usually out of file descriptors: wait, instead of spinning.
            tracing::warn!(%error, "cannot accept a connection");
            tokio::time::sleep(Duration::from_millis(100)).await;
            None
        }
    }
}

impl Connection {
    async fn serve(self, stream: TcpStream, port: Port) {
        let (relay, peer) = (&self.relay, self.accepted.peer);
        // Nagle's algorithm together with delayed acknowledgements would delay each answer by 40 ms.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "cannot set TCP_NODELAY");
        }
        // Limited per address, so that silent connections of one client cannot take all permits. Proxies and
        // loopback are exempt: they connect for many clients.
        let speaks_for_many =
            peer.is_loopback() || relay.config.trusted_proxies.iter().any(|p| p.contains(peer));
        let socket = (!speaks_for_many).then(|| relay.rates.socket(peer));
        if matches!(socket, Some(None)) {
            relay.count_limited("connections");
            tracing::debug!(%peer, "too many connections from one address; closing this one");
            return;
        }
        let mut first = [0];
        let peek = tokio::time::timeout(REQUEST_TIMEOUT, stream.peek(&mut first));
        if !matches!(self.tasks.token().run_until_cancelled(peek).await, Some(Ok(_))) {
            return;
        }
        let speaks_tls = first == [TLS_HANDSHAKE];
        let service = match port {
            // Boxed to keep the future of plain connections small.
            Port::Tls(acceptor) if speaks_tls => {
                return Box::pin(self.serve_tls(stream, acceptor)).await;
            }
            Port::Tls(_) => Service::NeedsTls,
            Port::Plain | Port::Proxy => Service::Relay,
            Port::Phone(off) => Service::Phone(off),
        };
        if speaks_tls && relay.tls_warning.is_due() {
            tracing::warn!(%peer, "a client speaks TLS to this plain port; use ws:// instead of wss://, or tls.listen");
        }
        self.serve_http(stream, service).await;
    }

    async fn serve_tls(&self, stream: TcpStream, acceptor: TlsAcceptor) {
        let handshake = tokio::time::timeout(REQUEST_TIMEOUT, acceptor.accept(stream));
        let stream = match self.tasks.token().run_until_cancelled(handshake).await {
            Some(Ok(Ok(stream))) => stream,
            Some(Ok(Err(error))) => {
                tracing::debug!(peer = %self.accepted.peer, %error, "a TLS handshake failed");
                return;
            }
            Some(Err(_)) | None => return,
        };
        // An ACME server only wants to see the certificate.
        if stream.get_ref().1.alpn_protocol() != Some(ACME_PROTOCOL) {
            self.serve_http(stream, Service::Relay).await;
        }
    }

    async fn serve_http<S>(&self, stream: S, service: Service)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let accepted = self.accepted;
        let (relay, permit, tasks) = (self.relay.clone(), self.permit.clone(), self.tasks.clone());
        let service = hyper::service::service_fn(move |request| {
            let (relay, permit, tasks) = (relay.clone(), permit.clone(), tasks.clone());
            let service = service.clone();
            async move {
                let is_on = match &service {
                    Service::Relay => true,
                    Service::Phone(off) => !off.is_cancelled(),
                    Service::NeedsTls => false,
                };
                let answer = match service {
                    _ if is_on && http::files::is_about_files(&request) => {
                        return Ok(Box::pin(http::files::answer(request, accepted, relay)).await);
                    }
                    Service::Relay => http::answer(request, accepted, relay, permit, &tasks).await,
                    Service::Phone(off) => {
                        http::phone::answer(request, accepted, relay, permit, off, &tasks)
                    }
                    Service::NeedsTls => http::needs_tls(),
                };
                Ok::<_, std::convert::Infallible>(http::files::streamed(answer))
            }
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(REQUEST_TIMEOUT)
            .max_buf_size(MAX_HEAD_BYTES);
        let served = http.serve_connection(TokioIo::new(stream), service).with_upgrades();
        tokio::select! {
            () = self.tasks.token().cancelled() => {}
            result = served => {
                if let Err(error) = result {
                    tracing::debug!(connection = accepted.connection, %error, "a request failed");
                }
            }
        }
    }
}

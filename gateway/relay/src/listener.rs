//! Accepts client connections for the relay.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use nostr_gateway_sys::tasks::Tasks;
use tokio::{
    net::TcpStream,
    sync::{OwnedSemaphorePermit, Semaphore},
};

use super::{Relay, http, open_files, sockets::RelaySockets};

/// The relay's listener.
pub struct Listener {
    pub sockets: RelaySockets,
    pub relay: Arc<Relay>,
}

/// Time limit for the headers of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// 64 KiB of cookies, which browsers send to every port of `localhost`, and the other headers.
const MAX_HEAD_BYTES: usize = 72 << 10;
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

impl Listener {
    /// Accepts connections until the token of `tasks` is cancelled. At the connection limit it stops
    /// accepting, so new connections wait in the kernel's queue.
    pub async fn run(self, tasks: Tasks) {
        let room = open_files::make_room(self.relay.config.max_connections);
        let permits = Arc::new(Semaphore::new(room));
        let mut next_connection = 0;
        loop {
            let accepted = tokio::select! {
                () = tasks.token().cancelled() => return,
                accepted = accept(&self.sockets, &permits) => accepted,
            };
            let Some((stream, remote, permit)) = accepted else { continue };
            next_connection += 1;
            let connection = next_connection;
            let (relay, session_tasks) = (self.relay.clone(), tasks.clone());
            tasks.spawn("connection", async move {
                serve(stream, remote, connection, relay, Arc::new(permit), session_tasks).await;
            });
        }
    }
}

async fn accept(
    sockets: &RelaySockets,
    permits: &Arc<Semaphore>,
) -> Option<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
    if permits.available_permits() == 0 {
        tracing::warn!("connection limit reached (relay.max_connections); new connections wait");
    }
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

async fn serve(
    stream: TcpStream,
    remote: SocketAddr,
    connection: u64,
    relay: Arc<Relay>,
    permit: Arc<OwnedSemaphorePermit>,
    tasks: Tasks,
) {
    // Nagle's algorithm together with delayed acknowledgements would delay each answer by 40 ms.
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "cannot set TCP_NODELAY");
    }
    // Limited per address, so that silent connections of one client cannot take all permits. Proxies and
    // loopback are exempt: they connect for many clients.
    let peer = remote.ip().to_canonical();
    let accepted = http::Accepted { connection, peer, here: stream.local_addr().ok() };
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
    if !matches!(tasks.token().run_until_cancelled(peek).await, Some(Ok(_))) {
        return;
    }
    if first == [TLS_HANDSHAKE] && relay.tls_warning.is_due() {
        tracing::warn!(%peer, "a client speaks TLS to this plain port; use ws:// instead of wss://, or a reverse proxy");
    }
    let service = hyper::service::service_fn(|request| {
        let (relay, permit, tasks) = (relay.clone(), permit.clone(), tasks.clone());
        async move {
            let answer = http::answer(request, accepted, relay, permit, &tasks).await;
            Ok::<_, std::convert::Infallible>(answer)
        }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT).max_buf_size(MAX_HEAD_BYTES);
    let served = http.serve_connection(TokioIo::new(stream), service).with_upgrades();
    tokio::select! {
        () = tasks.token().cancelled() => {}
        result = served => {
            if let Err(error) = result {
                tracing::debug!(connection, %error, "a request failed");
            }
        }
    }
}

//! Binds the listening sockets of the relay and of the admin listener.

use std::{
    future::poll_fn,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, OnceLock},
    task::Poll,
    time::Duration,
};

use nostr_gateway_sys::service_manager::Handover;
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    time::timeout,
};

use super::{ListenError, config::OneOrMany, late_socket::LateSocket};

/// The kernel's queue of pending connections. All clients reconnect at once after a restart, and one that
/// finds the queue full retries only after seconds.
const BACKLOG: u32 = 4_096;

/// Between attempts to bind an address that is missing.
const BIND_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn listen(address: SocketAddr, only_v6: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // On Windows this option would let two programs use the same port.
    #[cfg(unix)]
    socket.set_reuseaddr(true)?;
    if only_v6 {
        socket2::SockRef::from(&socket).set_only_v6(true)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn listen_error(setting: &'static str, address: SocketAddr, error: io::Error) -> ListenError {
    let hint = match error.kind() {
        io::ErrorKind::AddrInUse => {
            "; the port is in use, perhaps by another gateway: stop that program or choose \
                 another port"
        }
        io::ErrorKind::PermissionDenied => {
            "; ports below 1024 need privileges: choose another port, or on Linux lower the sysctl \
                 net.ipv4.ip_unprivileged_port_start"
        }
        io::ErrorKind::AddrNotAvailable => "; this machine has no such address",
        _ => "",
    };
    ListenError { setting, address, error, hint }
}

/// Binds a listener. If the system may choose the port (port 0), it first tries the previous one, because
/// clients still use that.
fn bind_again(
    setting: &'static str,
    address: SocketAddr,
    only_v6: bool,
    before: Option<u16>,
) -> io::Result<TcpListener> {
    if let Some(port) = before.filter(|_| address.port() == 0) {
        let mut previous = address;
        previous.set_port(port);
        match listen(previous, only_v6) {
            Ok(listener) => return Ok(listener),
            Err(error) => {
                tracing::warn!(setting, port, %error, "cannot reuse the previous port")
            }
        }
    }
    listen(address, only_v6)
}

/// Whether an address must leave IPv4 to another one: `[::]` would also take the port for IPv4.
fn is_only_v6(address: &SocketAddr, wanted: &OneOrMany<SocketAddr>) -> bool {
    address.is_ipv6()
        && wanted.iter().any(|other| other.is_ipv4() && other.port() == address.port())
}

/// A single address that includes 127.0.0.1 also gets `::1`, which many systems try first for `localhost`.
fn has_ipv6_loopback(wanted: &OneOrMany<SocketAddr>) -> bool {
    matches!(wanted, OneOrMany::One(SocketAddr::V4(address))
        if [Ipv4Addr::LOCALHOST, Ipv4Addr::UNSPECIFIED].contains(address.ip()))
}

fn ipv6_loopback(beside: &SocketAddr) -> SocketAddr {
    (Ipv6Addr::LOCALHOST, beside.port()).into()
}

/// The sockets of one setting, such as `relay.listen`.
#[derive(Default)]
pub struct RelaySockets {
    sockets: Vec<TcpListener>,
    /// Those whose address was missing at the start.
    pub(super) late: Vec<Arc<LateSocket>>,
    /// An additional one on `::1`.
    loopback: Option<TcpListener>,
    /// The addresses of the configured ones.
    pub addresses: Vec<SocketAddr>,
}

impl RelaySockets {
    /// All addresses that [`Self::bind`] uses, for [`Handover::retain`].
    pub fn plan(wanted: &OneOrMany<SocketAddr>) -> Vec<(SocketAddr, bool)> {
        let loopback = wanted.iter().filter(|_| has_ipv6_loopback(wanted)).map(ipv6_loopback);
        let configured = wanted.iter().map(|address| (*address, is_only_v6(address, wanted)));
        configured.chain(loopback.map(|address| (address, true))).collect()
    }

    /// Binds all addresses that were not handed over. `before` is the port of the first one before a restart.
    pub fn bind(
        setting: &'static str,
        wanted: &OneOrMany<SocketAddr>,
        mut before: Option<u16>,
        handover: &mut Handover,
    ) -> anyhow::Result<Self> {
        let mut all = Self::default();
        for &address in wanted.iter() {
            let (only_v6, before) = (is_only_v6(&address, wanted), before.take());
            let bound =
                handover.listener(address, || bind_again(setting, address, only_v6, before));
            all.add(setting, address, only_v6, bound)?;
        }

        if has_ipv6_loopback(wanted)
            && let Some(address) = all.addresses.first()
        {
            let address = ipv6_loopback(address);
            match handover.listener(address, || listen(address, true)) {
                Ok(socket) => all.loopback = Some(socket),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    tracing::warn!(%address, "another program uses this port; avoid ws://localhost");
                }
                Err(error) => tracing::debug!(%error, "no IPv6 on loopback"),
            }
        }
        Ok(all)
    }

    /// Adds a bound socket, or one that waits because this machine lacks its address.
    fn add(
        &mut self,
        setting: &'static str,
        address: SocketAddr,
        only_v6: bool,
        bound: io::Result<TcpListener>,
    ) -> anyhow::Result<()> {
        match bound {
            Ok(socket) => {
                self.addresses.push(socket.local_addr()?);
                self.sockets.push(socket);
            }
            Err(error)
                if error.kind() == io::ErrorKind::AddrNotAvailable && address.port() != 0 =>
            {
                tracing::warn!("{}; waiting for it", listen_error(setting, address, error));
                self.addresses.push(address);
                let listener = OnceLock::new();
                self.late.push(Arc::new(LateSocket { setting, address, only_v6, listener }));
            }
            Err(error) => return Err(listen_error(setting, address, error).into()),
        }
        Ok(())
    }

    /// The bound sockets, with the additional one last.
    fn listeners(&self) -> Vec<&TcpListener> {
        let late = self.late.iter().filter_map(|socket| socket.try_listener());
        self.sockets.iter().chain(late).chain(&self.loopback).collect()
    }

    /// Binds one address that the service manager does not keep open.
    pub(super) fn temporary(setting: &'static str, address: SocketAddr) -> anyhow::Result<Self> {
        let mut one = Self::default();
        let only_v6 = false;
        one.add(setting, address, only_v6, listen(address, only_v6))?;
        Ok(one)
    }

    /// Accepts a connection on any socket. On the additional one it counts as from 127.0.0.1, so that
    /// `relay.trusted_proxies` and blocks for that address cover it.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        while self.late.iter().any(|socket| socket.listener.get().is_none()) {
            if let Ok(accepted) = timeout(BIND_INTERVAL, self.accept_bound()).await {
                return accepted;
            }
        }
        self.accept_bound().await
    }

    async fn accept_bound(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let listeners = self.listeners();
        let count = listeners.len();
        poll_fn(|cx| {
            // Begins anywhere, so that a busy socket does not starve the others.
            let first = rand::random_range(0..count.max(1));
            for (n, socket) in listeners.iter().enumerate().cycle().skip(first).take(count) {
                if let Poll::Ready((stream, mut remote)) = socket.poll_accept(cx)? {
                    if self.loopback.is_some() && n + 1 == count {
                        remote.set_ip(Ipv4Addr::LOCALHOST.into());
                    }
                    return Poll::Ready(Ok((stream, remote)));
                }
            }
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_previous_port_is_reused_if_free() {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let port = |listener: &TcpListener| listener.local_addr().unwrap().port();
        let first = listen(any, false).unwrap();
        let before = port(&first);
        let other = bind_again("relay.listen", any, false, Some(before)).unwrap();
        assert_ne!(port(&other), before);
        drop(first);
        assert_eq!(port(&bind_again("relay.listen", any, false, Some(before)).unwrap()), before);
    }
}

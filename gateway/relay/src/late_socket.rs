//! A listening socket whose address may appear after the start, as those of Wi-Fi and VPNs do.

use std::{
    io::ErrorKind,
    net::{SocketAddr, UdpSocket},
    sync::{Arc, OnceLock, Weak},
};

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    StoreError,
    problems::{Problem, ProblemCode, ProblemSource, known},
};
use tokio::net::TcpListener;

use crate::sockets::{RelaySockets, listen};

pub(super) struct LateSocket {
    pub setting: &'static str,
    pub address: SocketAddr,
    pub only_v6: bool,
    pub listener: OnceLock<TcpListener>,
}

impl LateSocket {
    /// Returns the listener, after binding it if that has become possible.
    pub fn try_listener(&self) -> Option<&TcpListener> {
        if let Some(listener) = self.listener.get() {
            return Some(listener);
        }
        let listener = listen(self.address, self.only_v6).ok()?;
        tracing::info!(setting = self.setting, address = %self.address, "the address has appeared; listening");
        Some(self.listener.get_or_init(|| listener))
    }
}

/// Whether no interface of this machine has the address now.
pub fn lacks_address(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// Why a socket still waits.
pub fn why_unbound(address: SocketAddr) -> &'static str {
    if lacks_address(address) {
        "this machine does not have that address"
    } else {
        "its port is not open yet; another program may use it"
    }
}

/// Reports the addresses that were missing at the start, until they are bound. It does not keep their sockets open.
#[derive(Clone, Default)]
pub struct MissingAddresses(Vec<Weak<LateSocket>>);

impl MissingAddresses {
    pub fn among<'a>(all: impl Iterator<Item = &'a RelaySockets>) -> Self {
        Self(all.flat_map(|sockets| &sockets.late).map(Arc::downgrade).collect())
    }

    #[must_use]
    pub fn and(mut self, others: Self) -> Self {
        self.0.extend(others.0);
        self
    }

    pub fn is_empty(&self) -> bool {
        self.sockets().next().is_none()
    }

    fn sockets(&self) -> impl Iterator<Item = Arc<LateSocket>> {
        self.0.iter().filter_map(Weak::upgrade).filter(|socket| socket.listener.get().is_none())
    }
}

impl ProblemSource for MissingAddresses {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        let problems = self.sockets().map(|socket| {
            let LateSocket { setting, address, .. } = *socket;
            let effect = format!("nothing is served at {address}, because {}", why_unbound(address));
            Problem::new(ProblemCode::AddressMissing, address.to_string(), effect).remedy(
                format!("connect its network, or correct {setting} and restart; to see where that is set"),
                "config show",
            )
        });
        known(problems.collect())
    }
}

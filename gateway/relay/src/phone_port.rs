//! Opens and closes the port for phones while the gateway runs. `session/phone.rs` lets only owners in.

use std::net::SocketAddr;

use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{MissingAddresses, RelaySockets};

/// The switch of the port.
pub struct PhonePort {
    wanted: SocketAddr,
    open: Option<Open>,
    /// Never full, because there is at most one open port.
    listener: mpsc::Sender<PhoneSocket>,
}

struct Open {
    address: SocketAddr,
    missing: MissingAddresses,
    off: CancellationToken,
    closed: CancellationToken,
}

/// An open port, for the [`Listener`](super::Listener).
pub struct PhoneSocket {
    pub(super) sockets: RelaySockets,
    /// Cancelled when the port and its connections must close.
    pub(super) off: CancellationToken,
    /// Declared last, so that it is dropped after the sockets.
    _closed: DropGuard,
}

impl PhonePort {
    /// Creates a closed port, and the channel for the listener.
    pub fn new(wanted: SocketAddr) -> (Self, mpsc::Receiver<PhoneSocket>) {
        let (listener, sockets) = mpsc::channel(1);
        (Self { wanted, open: None, listener }, sockets)
    }

    /// Where it listens; `None` while it is closed.
    pub fn address(&self) -> Option<SocketAddr> {
        self.open.as_ref().map(|open| open.address)
    }

    /// Has its address while the port is open, and waits for that.
    pub fn missing_address(&self) -> MissingAddresses {
        self.open.as_ref().map(|open| open.missing.clone()).unwrap_or_default()
    }

    /// Opens the port, unless it is open. An address that this machine lacks is bound when it appears.
    ///
    /// # Errors
    /// When the address cannot be bound.
    pub fn open(&mut self) -> anyhow::Result<()> {
        if self.open.is_some() {
            return Ok(());
        }
        let sockets = RelaySockets::temporary("relay.phone_listen", self.wanted)?;
        let address = sockets.addresses[0];
        let missing = MissingAddresses::among(std::iter::once(&sockets));

        let (off, closed) = (CancellationToken::new(), CancellationToken::new());
        let socket =
            PhoneSocket { sockets, off: off.clone(), _closed: closed.clone().drop_guard() };
        anyhow::ensure!(self.listener.try_send(socket).is_ok(), "the gateway is shutting down");
        self.open = Some(Open { address, missing, off, closed });
        Ok(())
    }

    /// Ends the connections, and waits until the port is free.
    pub async fn close(&mut self) {
        if let Some(Open { off, closed, .. }) = self.open.take() {
            off.cancel();
            closed.cancelled().await;
        }
    }
}

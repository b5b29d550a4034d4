//! Registry of open client connections, used to close those that a ban or block affects.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use nostr_gateway_pipeline::{SharedViewer, Viewer};
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

/// The open client connections. Clones share the same registry.
#[derive(Clone, Default)]
pub struct ClientConnections(Arc<Mutex<HashMap<u64, Open>>>);

struct Open {
    address: IpAddr,
    viewer: SharedViewer,
    end: CancellationToken,
}

/// Registration of a connection; removed when dropped.
pub(super) struct ConnectionGuard {
    connections: ClientConnections,
    number: u64,
    /// Cancelled to close the connection immediately.
    pub end: CancellationToken,
}

impl ClientConnections {
    pub(super) fn register(
        &self,
        number: u64,
        address: IpAddr,
        viewer: SharedViewer,
    ) -> ConnectionGuard {
        let end = CancellationToken::new();
        self.lock().insert(number, Open { address, viewer, end: end.clone() });
        ConnectionGuard { connections: self.clone(), number, end }
    }

    /// Closes the connections that match. Returns how many.
    pub fn close_where(&self, unwelcome: impl Fn(IpAddr, &Viewer) -> bool) -> usize {
        let open = self.lock();
        let closed = open.values().filter(|open| unwelcome(open.address, &open.viewer.load()));
        closed.inspect(|open| open.end.cancel()).count()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Open>> {
        self.0.lock()
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.connections.lock().remove(&self.number);
    }
}

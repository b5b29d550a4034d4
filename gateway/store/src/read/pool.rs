//! Reader threads for queries, and a connection for each pipeline worker that looks up ids.

use std::{
    cell::RefCell,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread::JoinHandle,
};

use nostr_gateway_pipeline::{QueryClient, StoreError};
use rusqlite::Connection;

use super::{
    long_query_throttle::LongQueryThrottle,
    reader_pool::{PoolLimits, ReaderPool},
};
use crate::database::open;

/// For REQs and the gateway's own lookups. Twelve remote clients can have long queries open without delaying
/// others by more than a few time slices.
const QUICK: PoolLimits = PoolLimits { running: 3, threads: 16, reserved: 4 };
/// For COUNT and NEG-OPEN, so that they never delay a REQ.
const LONG: PoolLimits = PoolLimits { running: 1, threads: 4, reserved: 1 };
/// For reconciliation with peers, so that it delays neither of the above.
const COMPARISONS: PoolLimits = PoolLimits { running: 1, threads: 1, reserved: 0 };

pub(crate) struct Readers {
    pub quick: Arc<ReaderPool>,
    pub long: Arc<ReaderPool>,
    pub comparisons: Arc<ReaderPool>,
    path: PathBuf,
    /// Numbers the gateway's own queries.
    own: AtomicU64,
}

impl Readers {
    /// Starts one thread per connection.
    pub fn start(
        path: &Path,
        connections: Vec<Connection>,
        query_throttle: &LongQueryThrottle,
    ) -> io::Result<Self> {
        let mut connections = connections.into_iter();
        let mut pool = |name, limits: PoolLimits, throttle| {
            let connections = connections.by_ref().take(limits.running).collect();
            ReaderPool::start(name, path, connections, limits, throttle)
        };
        Ok(Self {
            quick: pool("store-reader", QUICK, None)?,
            long: pool("store-long", LONG, Some(query_throttle.clone()))?,
            comparisons: pool("store-compare", COMPARISONS, Some(query_throttle.clone()))?,
            path: path.to_owned(),
            own: AtomicU64::default(),
        })
    }

    /// The client id for a query of the gateway itself. Each query counts as a separate client, so that these
    /// queries do not wait for one another's turn.
    pub fn own(&self) -> QueryClient {
        QueryClient::Gateway(self.own.fetch_add(1, Ordering::Relaxed))
    }

    /// Runs a query on the calling thread, with a connection of that thread. For the few pipeline workers,
    /// which query for every event.
    pub fn with_own_connection<T>(
        &self,
        query: impl FnOnce(&Connection) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        thread_local! {
            static OWN: RefCell<Option<(PathBuf, Connection)>> = const { RefCell::new(None) };
        }
        OWN.with_borrow_mut(|own| {
            if own.as_ref().is_none_or(|(path, _)| *path != self.path) {
                let connection = open::reader(&self.path).map_err(|error| {
                    StoreError::Other(format!("cannot read the database: {error}"))
                })?;
                *own = Some((self.path.clone(), connection));
            }
            match own {
                Some((_, connection)) => query(connection),
                None => Err(StoreError::Other("no connection".to_owned())),
            }
        })
    }

    /// Stops the threads when no queries are pending.
    pub fn close(&self) -> Vec<JoinHandle<()>> {
        [&self.quick, &self.long, &self.comparisons].into_iter().flat_map(|p| p.close()).collect()
    }
}

impl Drop for Readers {
    fn drop(&mut self) {
        self.close();
    }
}

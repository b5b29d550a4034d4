//! Runs queries on reader threads and waits for the results.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{QueryClient, StoreError, traits::store::scan::TimeSharing as _};
use rusqlite::Connection;
use tokio::sync::oneshot;

use super::reader_pool::{ReaderPool, TimeSlice};
use crate::{Store, database::damage::Damage};

impl Store {
    /// Runs a query of the gateway itself on a reader thread and waits for its answer.
    pub(crate) fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Connection) -> Result<T, StoreError> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, StoreError>> {
        let (answer, result) = oneshot::channel();
        let job = Box::new(move |connection: &Connection, _: TimeSlice| {
            if !answer.is_closed() {
                let _ = answer.send(query(connection));
            }
        });
        answered(self.readers.quick.run(self.readers.own(), job), result, &self.memory.damage)
    }

    /// The same for a query that may take long, in a pool for such queries. The query regularly calls the
    /// function that it is given. This lets other clients' queries run first, and returns whether the caller
    /// is gone.
    pub(crate) fn query_on<T: Send + 'static>(
        &self,
        pool: &Arc<ReaderPool>,
        client: Option<QueryClient>,
        query: impl FnOnce(&Connection, &dyn Fn() -> bool) -> Result<T, StoreError> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, StoreError>> {
        let (answer, result) = oneshot::channel();
        let job = Box::new(move |connection: &Connection, slice: TimeSlice| {
            if !answer.is_closed() {
                let is_gone = || {
                    slice.yield_if_due();
                    answer.is_closed()
                };
                let found = query(connection, &is_gone);
                let _ = answer.send(found);
            }
        });
        let queued = pool.run(client.unwrap_or_else(|| self.readers.own()), job);
        answered(queued, result, &self.memory.damage)
    }
}

fn answered<'a, T: Send + 'static>(
    queued: Result<(), StoreError>,
    result: oneshot::Receiver<Result<T, StoreError>>,
    damage: &'a Damage,
) -> BoxFuture<'a, Result<T, StoreError>> {
    Box::pin(async move {
        queued?;
        let answer = result.await.map_err(|_| StoreError::Closed)?;
        answer.inspect_err(|error| damage.note(error))
    })
}

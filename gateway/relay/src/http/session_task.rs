//! Starts the task of a websocket session, for all ports.

use std::{io, pin::pin, sync::Arc, time::Duration};

use hyper::{Request, body::Incoming, upgrade::Upgraded};
use nostr_gateway_pipeline::SharedViewer;
use nostr_gateway_sys::tasks::Tasks;
use tracing::Instrument;

use crate::{Relay, client_stream::ClientStream, metered_stream::Metered, session::ClientInfo};

/// How long a client that has lost its right can keep its connection by not reading.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Spawns the task that runs `serve` after the upgrade.
pub(super) fn spawn_session<S, F>(
    mut request: Request<Incoming>,
    client: ClientInfo,
    relay: Arc<Relay>,
    tasks: &Tasks,
    serve: S,
) where
    S: FnOnce(Box<Metered<ClientStream>>, Box<ClientInfo>, Arc<Relay>) -> F + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let viewer = client.viewer.clone();
    let span = tracing::debug_span!("conn", id = client.connection);
    // Boxed to keep the session's future small.
    let client = Box::new(client);
    let upgrade = hyper::upgrade::on(&mut request);
    let task = async move {
        match upgrade.await.map(|upgraded| metered(upgraded, &relay)) {
            Ok(Ok(stream)) => {
                let session = pin!(serve(stream, client, relay));
                tokio::select! {
                    biased;
                    () = session => {}
                    () = overdue(&viewer) => tracing::debug!("dropped a connection that did not close"),
                }
            }
            Ok(Err(error)) => tracing::error!(%error, "cannot take over the connection"),
            Err(error) => tracing::debug!(%error, "websocket upgrade failed"),
        }
    };
    tasks.spawn("session", task.instrument(span));
}

/// Completes when a connection should have closed for the loss of a right. A shutdown has its own deadline.
async fn overdue(viewer: &SharedViewer) {
    viewer.token().cancelled().await;
    match viewer.close_cause() {
        // Boxed to keep the session's future small.
        Some(_) => Box::pin(tokio::time::sleep(CLOSE_TIMEOUT)).await,
        None => std::future::pending().await,
    }
}

fn metered(upgraded: Upgraded, relay: &Relay) -> io::Result<Box<Metered<ClientStream>>> {
    let (stream, already_read) = ClientStream::new(upgraded)?;
    Ok(Box::new(Metered::new(stream, &already_read, relay.config.max_message_bytes)))
}

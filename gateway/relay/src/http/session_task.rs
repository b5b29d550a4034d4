//! Starts the task of a websocket session, for all ports.

use std::{io, pin::pin, sync::Arc};

use hyper::{Request, body::Incoming, upgrade::Upgraded};
use nostr_gateway_sys::tasks::Tasks;
use tracing::Instrument;

use super::{Answer, blocked};
use crate::{Relay, client_stream::ClientStream, metered_stream::Metered, session::ClientInfo};

/// Registers a connection, and spawns the task that runs `serve` after the upgrade, until a ban or block ends it.
/// Returns `answer`, unless the address has been blocked since the request.
pub(super) fn spawn_session<S, F>(
    mut request: Request<Incoming>,
    answer: Answer,
    client: ClientInfo,
    relay: Arc<Relay>,
    tasks: &Tasks,
    serve: S,
) -> Answer
where
    S: FnOnce(Box<Metered<ClientStream>>, Box<ClientInfo>, Arc<Relay>) -> F + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    // Registered before the check: a later block finds it in the registry, an earlier one is found here.
    let guard =
        relay.connections.register(client.connection, client.address, client.viewer.clone());
    if relay.moderation.blocks(client.address) {
        return blocked(&relay);
    }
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
                    () = guard.end.cancelled() => {
                        tracing::debug!("closed the connection of a banned client");
                    }
                    () = session => {}
                }
            }
            Ok(Err(error)) => tracing::error!(%error, "cannot take over the connection"),
            Err(error) => tracing::debug!(%error, "websocket upgrade failed"),
        }
    };
    tasks.spawn("session", task.instrument(span));
    answer
}

fn metered(upgraded: Upgraded, relay: &Relay) -> io::Result<Box<Metered<ClientStream>>> {
    let (stream, already_read) = ClientStream::new(upgraded)?;
    Ok(Box::new(Metered::new(stream, &already_read, relay.config.max_message_bytes)))
}

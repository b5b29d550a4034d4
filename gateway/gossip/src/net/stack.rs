//! What all topics share: the endpoint, its connections and the gossip swarms.

use std::sync::Arc;

use iroh::{Endpoint, protocol::ProtocolHandler};
use nostr_gateway_pipeline::metrics::Metrics;
use nostr_gateway_protocol::frame::SYNC_ALPN;
use nostr_gateway_sys::tasks::Tasks;
use tokio::sync::watch;

use super::{connection_tracker::ConnectionTracker, gossip_io::GossipIo};
use crate::{
    directory::{DIRECTORY_ALPN, DirectoryServer},
    fetch::SyncServer,
    files::{FILES_ALPN, FileTransfers},
    query::{MEMBERS_ALPN, MemberServer},
};

pub struct StackHandle {
    endpoint: Endpoint,
    pub gossip: Arc<GossipIo>,
    connection_tracker: ConnectionTracker,
    network_changes: watch::Sender<()>,
    ticks: watch::Sender<()>,
}

impl StackHandle {
    pub fn new(
        endpoint: Endpoint,
        connection_tracker: ConnectionTracker,
        metrics: Arc<Metrics>,
    ) -> Arc<Self> {
        endpoint.set_alpns(
            [iroh_gossip::ALPN, SYNC_ALPN, DIRECTORY_ALPN, MEMBERS_ALPN, FILES_ALPN]
                .map(Vec::from)
                .into(),
        );
        let gossip = GossipIo::new(endpoint.clone(), connection_tracker.clone(), metrics);
        let (network_changes, ticks) = Default::default();
        Arc::new(Self { endpoint, gossip, connection_tracker, network_changes, ticks })
    }

    /// Accepts connections until `tasks` are stopped. Unlike iroh's router, it outlives a panic of one of them.
    pub async fn accept(
        self: Arc<Self>,
        sync: SyncServer,
        directory: DirectoryServer,
        members: Option<Arc<MemberServer>>,
        files: Arc<FileTransfers>,
        tasks: Tasks,
    ) {
        while let Some(Some(incoming)) =
            tasks.token().run_until_cancelled(self.endpoint.accept()).await
        {
            let (gossip, sync, directory) = (self.gossip.clone(), sync.clone(), directory.clone());
            let (members, files) = (members.clone(), files.clone());
            let serve = async move {
                let Ok(connection) = incoming.await else { return };
                match connection.alpn() {
                    SYNC_ALPN => drop(sync.accept(connection).await),
                    DIRECTORY_ALPN => drop(directory.accept(connection).await),
                    MEMBERS_ALPN => match members {
                        Some(members) => members.accept(connection).await,
                        None => connection.close(0_u32.into(), b"refused"),
                    },
                    FILES_ALPN => files.accept(&connection).await,
                    _ => gossip.add(connection),
                }
            };
            let token = tasks.token().clone();
            tasks.spawn("connection", async move {
                token.run_until_cancelled(serve).await;
            });
        }
    }

    pub const fn connection_tracker(&self) -> &ConnectionTracker {
        &self.connection_tracker
    }

    pub fn network_changed(&self) {
        self.connection_tracker.backoff.reset();
        self.network_changes.send_replace(());
    }

    /// Notifies when the machine has changed its network, or has slept.
    pub fn network_changes(&self) -> watch::Receiver<()> {
        self.network_changes.subscribe()
    }

    pub fn tick(&self) {
        self.ticks.send_replace(());
    }

    /// Waits for the network monitor's next check, which is once a second. Periodic tasks share its timer,
    /// because each further timer would wake an idle process two or three times.
    pub async fn next_tick(&self) {
        // The channel stays open, because `self` has its sender.
        drop(self.ticks.subscribe().changed().await);
    }

    pub fn endpoint(&self) -> Endpoint {
        self.endpoint.clone()
    }
}

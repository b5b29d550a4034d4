//! Accepts the connections of peers, and passes each to the server for its protocol (ALPN).

use std::sync::Arc;

use iroh::{endpoint::Incoming, protocol::ProtocolHandler};
use nostr_gateway_protocol::frame::SYNC_ALPN;
use nostr_gateway_sys::tasks::Tasks;

use crate::{
    directory::{DIRECTORY_ALPN, DirectoryServer},
    fetch::SyncServer,
    files::{FILES_ALPN, FileTransfers},
    net::stack::StackHandle,
    query::{MEMBERS_ALPN, MemberServer},
};

pub const ALPNS: [&[u8]; 5] =
    [iroh_gossip::ALPN, SYNC_ALPN, DIRECTORY_ALPN, MEMBERS_ALPN, FILES_ALPN];

#[derive(Clone)]
pub struct Servers {
    pub stack: Arc<StackHandle>,
    pub sync: SyncServer,
    pub directory: DirectoryServer,
    /// `None` if `sync.answer_neighbors` is off.
    pub members: Option<Arc<MemberServer>>,
    pub files: Arc<FileTransfers>,
}

impl Servers {
    /// Accepts connections until `tasks` are stopped. Unlike iroh's router, this loop continues when the task of one
    /// connection panics.
    pub async fn accept(self, tasks: Tasks) {
        let endpoint = self.stack.endpoint();
        while let Some(Some(incoming)) = tasks.token().run_until_cancelled(endpoint.accept()).await
        {
            let serve = self.clone().serve(incoming);
            let token = tasks.token().clone();
            tasks.spawn("connection", async move {
                token.run_until_cancelled(serve).await;
            });
        }
    }

    async fn serve(self, incoming: Incoming) {
        let Ok(connection) = incoming.await else { return };
        match connection.alpn() {
            SYNC_ALPN => drop(self.sync.accept(connection).await),
            DIRECTORY_ALPN => drop(self.directory.accept(connection).await),
            MEMBERS_ALPN => match self.members {
                Some(members) => members.accept(connection).await,
                None => connection.close(0_u32.into(), b"refused"),
            },
            FILES_ALPN => self.files.accept(&connection).await,
            _ => self.stack.gossip.add(connection),
        }
    }
}

//! What the gateway does for its own users: decides which of their events leave (`rule.rs`), hands them to
//! [`Deliveries`], runs their inboxes, and restores their lists.

mod answers;
mod clients;
pub mod config;
mod deferred;
mod inboxes;
mod lists;
mod messages;
mod problems;
mod profiles;
mod publish;
mod rule;
mod status;

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    deliveries::Deliveries,
    gossip::{Gossip, config::EndpointConfig},
    pipeline::{
        Routing, SecretError, SecretStore, StoreError,
        config::SharedAuthors,
        rights::{Right, RightsChange, RightsError, RightsWriter},
    },
    protocol::PublicKey,
    store::Store,
    tasks::Tasks,
    upstream::{Streams, one_time_sync::SyncServices},
    ways::Ways,
};
use config::InboxConfig;
pub use inboxes::{INBOX_SECRETS, InboxStatus, Inboxes, load_inboxes};
pub use lists::{ListHistory, RestoredList};
pub use status::{OwnerStatus, SharingStatus};

/// Settings and parts for [`OwnerService::start`].
pub struct OwnerSetup {
    pub rights: Arc<RightsWriter>,
    pub from: SharedAuthors,
    pub store_protected: bool,
    pub inbox: InboxConfig,
    pub endpoint: EndpointConfig,
    /// Whether the gateway searches for peers.
    pub discovers: bool,
    pub inboxes: Arc<Inboxes>,
    pub deliveries: Arc<Deliveries>,
    pub ways: Ways,
    pub store: Arc<Store>,
    pub routing: Arc<Routing>,
    pub gossip: Arc<Gossip>,
    pub streams: Arc<Streams>,
    pub secrets: Arc<dyn SecretStore>,
    pub relays: SyncServices,
    pub tasks: Tasks,
}

/// The running service.
pub struct OwnerService {
    setup: OwnerSetup,
    clients: Mutex<clients::KnownClients>,
    stats: Mutex<status::SharingStats>,
    /// Wake the tasks for deferred events and inboxes.
    clients_changed: Notify,
    cards_changed: Notify,
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum OwnerError {
    #[error("{0}")]
    Unknown(String),
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Rights(#[from] RightsError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Secrets(#[from] SecretError),
}

impl OwnerService {
    pub fn routing(&self) -> &Routing {
        &self.setup.routing
    }

    /// Continues with the deferred events of the last run.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn start(setup: OwnerSetup) -> Result<Arc<Self>, OwnerError> {
        let service = Arc::new(Self {
            clients: Mutex::new(clients::KnownClients::new(setup.store.client_facts().await?)),
            stats: Mutex::default(),
            clients_changed: Notify::new(),
            cards_changed: Notify::new(),
            setup,
        });

        let tasks = &service.setup.tasks;
        tasks.spawn("deferred events", service.clone().release_loop());
        tasks.spawn("waiting answers", service.clone().answer_loop());
        tasks.spawn("profiles", service.clone().profile_loop());
        tasks.spawn("inboxes", service.clone().inbox_loop());
        Ok(service)
    }

    /// Adds an owner, or confirms one after a restore. Returns whether it was one already.
    pub async fn add(&self, key: PublicKey) -> Result<bool, OwnerError> {
        let was_owner = self.setup.store.owners().contains(&key);
        self.setup.rights.change(RightsChange::grant(Right::Owner(key))).await?;
        Ok(was_owner)
    }

    /// Removes an owner, and closes their inbox.
    pub async fn remove(&self, key: PublicKey) -> Result<(), OwnerError> {
        let revocation = RightsChange::Revoke(Right::Owner(key));
        self.setup.rights.check(revocation.clone())?;

        // The right ends even if the inbox cannot be closed.
        let closed = self.close_inbox(key).await;
        self.setup.rights.change(revocation).await?;
        closed.map(drop)
    }

    /// Checks that the key is an owner's. Without one, returns the only owner.
    pub fn owner(&self, key: Option<PublicKey>) -> Result<PublicKey, OwnerError> {
        let owners = self.setup.store.owners().all();
        let why = match (key, owners.first()) {
            (Some(key), _) if owners.contains(&key) => return Ok(key),
            (None, Some(only)) if owners.len() == 1 => return Ok(*only),
            (Some(key), _) => format!("{} is not an owner", key.npub()),
            (None, Some(_)) => "there are several owners; choose one with --owner".to_owned(),
            (None, None) => "there is no owner; add one with `nostr-gateway owner add`".to_owned(),
        };
        Err(OwnerError::Unknown(why))
    }
}

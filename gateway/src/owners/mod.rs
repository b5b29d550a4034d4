//! What the gateway does for its own users: decides which of their events leave (`rule.rs`), delivers direct
//! messages and notes (`dispatcher.rs`), runs their inboxes, and restores their lists.

mod answers;
mod clients;
pub mod config;
mod dispatcher;
mod fate;
mod held;
mod inboxes;
mod lists;
mod messages;
mod outbox;
mod problems;
mod profiles;
mod publish;
mod relay_delivery;
mod relay_lists;
mod relay_updates;
mod report;
mod rule;
mod waits;

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    gossip::{Gossip, config::EndpointConfig},
    pipeline::{
        Routing, SecretError, SecretStore, StoreError,
        config::SharedAuthors,
        rights::{Right, RightsChange, RightsError, RightsWriter},
    },
    protocol::{OwnUrls, PublicKey},
    store::Store,
    tasks::Tasks,
    upstream::{Streams, follow::AddressRules, one_time_sync::SyncServices},
    ways::Ways,
};
use config::{InboxConfig, OutboxConfig};
pub use inboxes::{INBOX_SECRETS, InboxStatus};
pub use lists::{ListHistory, RestoredList};
pub use problems::INBOXES;
use relay_lists::address_rules;
pub use report::{DeliveryStatus, EventLocation, OwnerStatus, SharingStatus};
pub use waits::{WaitStatus, WaitingEvents};

/// Settings and parts for [`OwnerService::start`].
pub struct OwnerSetup {
    pub rights: Arc<RightsWriter>,
    pub from: SharedAuthors,
    pub store_protected: bool,
    pub inbox: InboxConfig,
    pub endpoint: EndpointConfig,
    /// Whether the gateway searches for peers.
    pub discovers: bool,
    pub own_urls: OwnUrls,
    pub store: Arc<Store>,
    pub routing: Arc<Routing>,
    pub gossip: Arc<Gossip>,
    pub files: Arc<nostr_gateway_files::Files>,
    pub streams: Arc<Streams>,
    pub secrets: Arc<dyn SecretStore>,
    pub relays: SyncServices,
    pub tasks: Tasks,
}

/// The running service.
pub struct OwnerService {
    setup: OwnerSetup,
    outbox: Mutex<Arc<Outbox>>,
    clients: Mutex<clients::KnownClients>,
    stats: Mutex<report::SharingStats>,
    inboxes: tokio::sync::Mutex<inboxes::Inboxes>,
    /// Wake the tasks for held events, deliveries and inboxes.
    clients_changed: Notify,
    /// For relays that other people name. They follow the settings of the outbox.
    address_rules: watch::Sender<AddressRules>,
    queue_changed: Notify,
    cards_changed: Notify,
    /// One permit, so that proofs of work take at most one core.
    work: Arc<Semaphore>,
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

/// The settings of the outbox. A reload replaces them.
pub struct Outbox {
    pub config: OutboxConfig,
    token: CancellationToken,
}

impl Outbox {
    fn new(setup: &OwnerSetup, config: OutboxConfig) -> Arc<Self> {
        Arc::new(Self { config, token: setup.tasks.token().child_token() })
    }
}

impl OwnerService {
    pub fn routing(&self) -> &Routing {
        &self.setup.routing
    }

    pub fn ways(&self) -> Ways {
        let OwnerSetup { store, routing, gossip, files, streams, .. } = &self.setup;
        Ways {
            store: store.clone(),
            routing: routing.clone(),
            gossip: gossip.clone(),
            files: files.clone(),
            streams: streams.clone(),
        }
    }

    /// Continues with the held events and deliveries of the last run.
    ///
    /// # Errors
    /// When the database or the secrets cannot be read.
    pub async fn start(setup: OwnerSetup, outbox: OutboxConfig) -> Result<Arc<Self>, OwnerError> {
        let service = Arc::new(Self {
            address_rules: watch::Sender::new(address_rules(&setup, &outbox)),
            outbox: Mutex::new(Outbox::new(&setup, outbox)),
            clients: Mutex::new(clients::KnownClients::new(setup.store.client_facts().await?)),
            stats: Mutex::default(),
            inboxes: inboxes::load(&setup).await?.into(),
            clients_changed: Notify::new(),
            queue_changed: Notify::new(),
            cards_changed: Notify::new(),
            work: Arc::new(Semaphore::new(1)),
            setup,
        });
        let tasks = &service.setup.tasks;
        tasks.spawn("held events", service.clone().release_loop());
        tasks.spawn("waiting answers", service.clone().answer_loop());
        tasks.spawn("deliveries", service.clone().dispatch_loop());
        tasks.spawn("profiles", service.clone().profile_loop());
        tasks.spawn("inboxes", service.clone().inbox_loop());
        service.start_outbox();
        Ok(service)
    }

    pub fn outbox(&self) -> Arc<Outbox> {
        self.outbox.lock().clone()
    }

    pub fn address_rules(&self) -> watch::Receiver<AddressRules> {
        self.address_rules.subscribe()
    }

    /// Applies changed settings.
    pub fn configure_outbox(self: &Arc<Self>, config: &OutboxConfig) {
        if self.outbox().config != *config {
            self.address_rules.send_replace(address_rules(&self.setup, config));
            let new = Outbox::new(&self.setup, config.clone());
            std::mem::replace(&mut *self.outbox.lock(), new).token.cancel();
            self.start_outbox();
        }
    }

    fn start_outbox(self: &Arc<Self>) {
        let tasks = &self.setup.tasks;
        let Outbox { config, token } = &*self.outbox();
        if config.enabled {
            tasks.spawn("outbox updates", self.clone().update_loop(token.clone()));
            tasks.spawn("outbox backlog", self.clone().resume_outbox());
        }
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

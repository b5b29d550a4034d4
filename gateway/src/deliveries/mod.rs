//! Delivers single events: those of owners to relays (the outbox), and direct messages to inboxes.
//!
//! Both wait in the table `deliveries`, and `dispatcher.rs` works through it. An owner's event is first queued for
//! the outbox as a whole. `outbox.rs` then looks up its relays, and queues it for each of them.

pub mod config;
mod dispatcher;
mod messages;
mod on_request;
mod outbox;
mod problems;
mod relay_delivery;
mod relay_lists;
mod relay_updates;

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    gossip::config::EndpointConfig,
    owners::Inboxes,
    protocol::OwnUrls,
    store::Store,
    tasks::Tasks,
    upstream::{follow::AddressRules, one_time_sync::SyncServices},
};
use config::OutboxConfig;
pub(crate) use messages::{MAX_RECIPIENTS, destination, user_of};
pub(crate) use outbox::barred;
pub use problems::INBOXES;
use relay_lists::address_rules;
pub(crate) use relay_lists::lists_of;

/// Settings and parts for [`Deliveries::start`].
pub struct DeliverySetup {
    pub endpoint: EndpointConfig,
    /// `inbox.direct`.
    pub connects_directly: bool,
    pub own_inboxes: Arc<Inboxes>,
    pub own_urls: OwnUrls,
    pub store: Arc<Store>,
    pub relays: SyncServices,
    pub tasks: Tasks,
}

/// The running service.
pub struct Deliveries {
    setup: DeliverySetup,
    outbox: Mutex<Arc<Outbox>>,
    /// For relays that other people name. They follow the settings of the outbox.
    address_rules: watch::Sender<AddressRules>,
    /// Wakes the dispatcher.
    queue_changed: Notify,
    /// One permit, so that proofs of work take at most one core.
    work: Arc<Semaphore>,
}

/// The settings of the outbox. A reload replaces them.
pub struct Outbox {
    pub config: OutboxConfig,
    token: CancellationToken,
}

impl Outbox {
    fn new(setup: &DeliverySetup, config: OutboxConfig) -> Arc<Self> {
        Arc::new(Self { config, token: setup.tasks.token().child_token() })
    }
}

impl Deliveries {
    /// Continues with the deliveries of the last run.
    pub fn start(setup: DeliverySetup, outbox: OutboxConfig) -> Arc<Self> {
        let deliveries = Arc::new(Self {
            address_rules: watch::Sender::new(address_rules(&setup, &outbox)),
            outbox: Mutex::new(Outbox::new(&setup, outbox)),
            queue_changed: Notify::new(),
            work: Arc::new(Semaphore::new(1)),
            setup,
        });

        deliveries.setup.tasks.spawn("deliveries", deliveries.clone().dispatch_loop());
        deliveries.start_outbox();
        deliveries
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
}

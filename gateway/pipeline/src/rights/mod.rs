//! Who may do what: owners, admins, listed keys, guests, readers, web sites, and the bans of keys and addresses.
//!
//! - A [`Snapshot`] has all of them at one moment. Its lists are private, so no caller can forget a ban.
//! - [`decide()`] turns a snapshot, a [`Client`] and its keys into a [`Viewer`](crate::Viewer). It is pure.
//! - [`RightsWriter::change`] is the only way to change a right. It checks the guards, and saves.
//! - [`Rights`] holds the current snapshot. After each change it decides again for every [`SharedViewer`], and
//!   closes the connections that have lost something.
//!
//! The members of private topics and the grants of plugins are no rights of clients, and are kept elsewhere.

mod change;
pub mod config;
mod connection;
mod decide;
mod describe;
pub mod moderation;
pub mod owners;
mod restore;
mod right;
mod saved;
pub mod sites;
mod snapshot;
#[cfg(test)]
mod tests;
pub mod viewer;
mod writer;

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    sync::{Arc, Weak, atomic::AtomicU64},
};

use arc_swap::ArcSwap;
use nostr_gateway_protocol::TopicName;
use parking_lot::Mutex;
use tokio::sync::watch;

pub use change::{RightsChange, RightsError};
pub use config::{AccessConfig, AccessRule};
pub use connection::{CloseCause, SharedViewer};
pub(crate) use decide::Permissions;
pub use decide::{Action, Client, Listener, Resource, decide, file_rights};
pub use describe::OPENED_FOR_OWNER;
pub use restore::{PreviousRights, RestoredConfigs};
pub use right::{Ban, Holder, Right, RightState, Source};
pub use saved::{Edit, RightsStore, SavedRights};
pub use snapshot::Snapshot;
pub(crate) use snapshot::TopicFacts;
pub use writer::{Applied, RightsWriter};

/// The current rights. Cheap to clone; all clones share them.
#[derive(Clone, Default)]
pub struct Rights(Arc<Shared>);

#[derive(Default)]
struct Shared {
    snapshot: ArcSwap<Snapshot>,
    /// Locked while the snapshot or a viewer is replaced, so that no connection keeps an older decision.
    connections: Mutex<HashMap<u64, Weak<connection::Connection>>>,
    next_connection: AtomicU64,
    changed: watch::Sender<()>,
}

impl Rights {
    /// The rights of the configuration. [`RightsWriter::load`] adds the saved ones.
    pub fn new(access: AccessConfig, configured: impl IntoIterator<Item = Right>) -> Self {
        let snapshot = ArcSwap::from_pointee(Snapshot::new(access, configured));
        Self(Arc::new(Shared { snapshot, ..Shared::default() }))
    }

    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.0.snapshot.load_full()
    }

    /// Reports every later change, also of the private topics.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    /// Follows a change of the private topics. The caller serializes its calls.
    pub(crate) fn set_topics(&self, topics: BTreeMap<TopicName, TopicFacts>) {
        if self.snapshot().topics != topics {
            self.update(|snapshot| snapshot.topics = topics);
        }
        self.0.changed.send_replace(());
    }

    /// Replaces the snapshot, and decides again for all connections. Returns how many of them that has closed.
    fn update(&self, change: impl FnOnce(&mut Snapshot)) -> usize {
        let connections = self.0.connections.lock();
        let mut snapshot = Snapshot::clone(&self.snapshot());
        change(&mut snapshot);
        let snapshot = Arc::new(snapshot);
        self.0.snapshot.store(snapshot.clone());

        let open = Vec::from_iter(connections.values().filter_map(Weak::upgrade));
        let closed = open.iter().filter(|connection| connection.decide_again(&snapshot)).count();

        // Dropping the last handle of a connection takes the lock.
        drop(connections);
        closed
    }
}

impl fmt::Debug for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rights").finish_non_exhaustive()
    }
}

//! Keeps the viewer of an open connection up to date, and closes the connection when it loses a right to read.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock, atomic::Ordering},
};

use arc_swap::{ArcSwap, Guard};
use nostr_gateway_protocol::PublicKey;
use tokio_util::sync::CancellationToken;

use super::{Client, Resource, Rights, Snapshot, decide};
use crate::Viewer;

/// Why a client may no longer use its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseCause {
    /// Its address is banned.
    Blocked,
    /// The port for phones does not serve its keys.
    NotOwner,
    /// It may no longer read at its URL.
    Revoked,
    /// It may read less than its queries in flight assume, and may connect again.
    Narrowed,
    /// The gateway has left the topic of its URL.
    TopicLeft,
    /// The session of the gateway's own page has ended.
    SignedOut,
    /// The port for phones was closed.
    PhoneOff,
}

/// The current viewer of a connection. Cheap to clone; all clones share the same state.
#[derive(Clone)]
pub struct SharedViewer(Arc<Connection>);

pub(super) struct Connection {
    rights: Rights,
    number: u64,
    client: Arc<Client>,
    viewer: ArcSwap<Viewer>,
    close_cause: OnceLock<CloseCause>,
    token: CancellationToken,
}

impl Rights {
    /// Registers a connection without keys. `token` is cancelled when it must close.
    pub fn connect(&self, client: Client, token: CancellationToken) -> SharedViewer {
        let mut connections = self.0.connections.lock();
        let snapshot = self.snapshot();
        let client = Arc::new(client);
        let connection = Arc::new(Connection {
            rights: self.clone(),
            number: self.0.next_connection.fetch_add(1, Ordering::Relaxed),
            viewer: ArcSwap::from_pointee(decide(&snapshot, client.clone(), BTreeSet::new())),
            client,
            close_cause: OnceLock::new(),
            token,
        });
        connections.insert(connection.number, Arc::downgrade(&connection));

        // The address may have been banned since the request was checked.
        if connection.is_blocked(&snapshot) {
            connection.close(CloseCause::Blocked);
        }
        SharedViewer(connection)
    }
}

impl SharedViewer {
    pub fn load(&self) -> Guard<Arc<Viewer>> {
        self.0.viewer.load()
    }

    /// Like [`Self::load`], for longer use.
    pub fn load_full(&self) -> Arc<Viewer> {
        self.0.viewer.load_full()
    }

    /// Adds a key that the connection has authenticated with. Returns false, and leaves the key out, if its port does
    /// not serve it even so.
    pub fn add_key(&self, key: PublicKey) -> bool {
        let Connection { rights, client, viewer, .. } = &*self.0;
        let _connections = rights.0.connections.lock();

        let mut keys = viewer.load().keys().clone();
        keys.insert(key);
        let with_key = decide(&rights.snapshot(), client.clone(), keys);

        let is_served = with_key.is_served();
        if is_served {
            viewer.store(Arc::new(with_key));
        }
        is_served
    }

    pub fn token(&self) -> &CancellationToken {
        &self.0.token
    }

    /// Set when a change of rights has cancelled the token.
    pub fn close_cause(&self) -> Option<CloseCause> {
        self.0.close_cause.get().copied()
    }
}

impl Connection {
    /// Returns whether this has closed the connection.
    pub(super) fn decide_again(&self, snapshot: &Snapshot) -> bool {
        let before = self.viewer.load_full();
        let now = Arc::new(decide(snapshot, self.client.clone(), before.keys().clone()));
        self.viewer.store(now.clone());

        let cause = if self.is_blocked(snapshot) {
            Some(CloseCause::Blocked)
        } else {
            self.loss(&before, &now)
        };
        cause.is_some_and(|cause| self.close(cause))
    }

    /// What it has lost at its URL. A right to write does not count, because each event is checked.
    fn loss(&self, before: &Viewer, now: &Viewer) -> Option<CloseCause> {
        let has_keys = !now.keys().is_empty();
        let (before, now) = (before.permissions(), now.permissions());
        if before.is_served && !now.is_served {
            return Some(CloseCause::NotOwner);
        }
        if !before.may_read {
            return None;
        }

        let mut lost_topics = before.readable.difference(&now.readable);
        let has_lost_drafts = now.identity.is_visitor && !before.identity.is_visitor;
        match &self.client.resource {
            _ if !now.may_read => Some(CloseCause::Revoked),
            Resource::Topic(name) if lost_topics.any(|lost| lost == name) => {
                Some(CloseCause::Revoked)
            }
            // A disallowed site keeps its public feeds. Its session begins a query in flight again.
            Resource::Root if has_keys && lost_topics.next().is_some() => {
                Some(CloseCause::Narrowed)
            }
            _ if has_lost_drafts || now.identity.role != before.identity.role => {
                Some(CloseCause::Narrowed)
            }
            _ => None,
        }
    }

    fn is_blocked(&self, snapshot: &Snapshot) -> bool {
        self.client.address.is_some_and(|address| snapshot.blocks(address))
    }

    /// Returns whether it was still open.
    fn close(&self, cause: CloseCause) -> bool {
        let was_open = self.close_cause.set(cause).is_ok();
        self.token.cancel();
        was_open
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.rights.0.connections.lock().remove(&self.number);
    }
}

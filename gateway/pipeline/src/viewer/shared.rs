//! Keeps the read access of a connection up to date.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use arc_swap::{ArcSwap, Guard};
use nostr_gateway_protocol::{OwnUrls, PublicKey, TopicName};

use super::{ClientHeaders, Identity, Role, Viewer};
use crate::{PrivateTopics, QueryClient};

/// The current viewer of a connection. Cheap to clone; all clones share the same state.
#[derive(Clone)]
pub struct SharedViewer(Arc<Connected>);

struct Connected {
    private: PrivateTopics,
    viewer: ArcSwap<Viewer>,
    has_lost_access: AtomicBool,
}

impl SharedViewer {
    /// The viewer of a connection without authenticated keys.
    pub fn new(client: QueryClient, identity: Identity, private: &PrivateTopics) -> Self {
        let viewer = Viewer { identity, client: Some(client), ..Viewer::default() }.among(private);
        let viewer = ArcSwap::from_pointee(viewer);
        Self(Arc::new(Connected {
            private: private.clone(),
            viewer,
            has_lost_access: AtomicBool::new(false),
        }))
    }

    /// Sets [`Viewer::urls`] and [`Viewer::headers`].
    pub fn with_request(self, urls: OwnUrls, headers: ClientHeaders) -> Self {
        self.0
            .viewer
            .store(Arc::new(Viewer { urls, ..Viewer::clone(&self.load()) }.with_headers(headers)));
        self
    }

    /// The current read access, with all changes of private topics since the connection was opened.
    pub fn load(&self) -> Guard<Arc<Viewer>> {
        let Connected { private, viewer, .. } = &*self.0;
        let now = viewer.load();
        if now.version == private.list().version {
            return now;
        }
        // `rcu` repeats this if a key is added at the same moment, so no key is lost.
        viewer.rcu(|viewer| Viewer::clone(viewer).among(private));
        viewer.load()
    }

    /// Like [`Self::load`], for longer use.
    pub fn load_full(&self) -> Arc<Viewer> {
        Guard::into_inner(self.load())
    }

    /// Adds a key that the connection has authenticated with.
    pub fn add_key(&self, key: PublicKey) {
        self.0.viewer.rcu(|viewer| {
            let mut viewer = Viewer::clone(viewer);
            viewer.keys.insert(key);
            viewer.among(&self.0.private)
        });
    }

    /// Takes the rights of a local client away.
    pub fn make_visitor(&self) {
        let identity = Identity { is_visitor: true, ..Role::Remote.into() };
        self.0.viewer.rcu(|viewer| {
            Viewer { identity: identity.clone(), ..Viewer::clone(viewer) }.among(&self.0.private)
        });
    }

    /// Completes when the viewer could use a private topic, and no longer can.
    pub async fn loses(self, topic: TopicName) {
        let mut changes = self.0.private.changes();
        let mut had_access = false;
        loop {
            let has_access = self.load().may_read_topic(&topic);
            // This viewer keeps the sender alive.
            if had_access && !has_access || changes.changed().await.is_err() {
                return self.0.has_lost_access.store(true, Ordering::Release);
            }
            had_access = has_access;
        }
    }

    /// Whether [`Self::loses`] has completed.
    pub fn has_lost_access(&self) -> bool {
        self.0.has_lost_access.load(Ordering::Acquire)
    }
}

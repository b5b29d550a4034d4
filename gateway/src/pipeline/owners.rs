//! The keys of the gateway's own users, and the trait through which the relay applies their sharing rule.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;

use super::{Origin, Outcome};
use crate::protocol::{Event, PublicKey, kinds};

/// The current owners. Cheap to clone; all clones share one set.
#[derive(Debug, Clone, Default)]
pub struct Owners(Arc<ArcSwap<BTreeSet<PublicKey>>>);

impl Owners {
    pub fn contains(&self, key: &PublicKey) -> bool {
        self.0.load().contains(key)
    }

    /// Whether the event is a gift wrap for an owner.
    pub fn receive(&self, event: &Event) -> bool {
        event.kind == kinds::GIFT_WRAP
            && super::viewer::parties(event).any(|key| self.contains(&key))
    }

    pub fn all(&self) -> Arc<BTreeSet<PublicKey>> {
        self.0.load_full()
    }

    pub fn set(&self, keys: BTreeSet<PublicKey>) {
        self.0.store(Arc::new(keys));
    }
}

/// The program behind a connection, as far as its HTTP request shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientApp {
    /// A hash of its IP address, host name, `Origin` and `User-Agent`.
    pub id: i64,
    /// It sent neither `Origin` nor `User-Agent`, so other programs have the same id.
    pub is_anonymous: bool,
    pub host: RelayHost,
}

/// How a client addressed the relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelayHost {
    /// As `localhost`, which is where clients look for a cache.
    Localhost,
    /// As `127.0.0.1` or `[::1]`.
    Loopback,
    /// By another name or address, or through a proxy.
    Other,
}

/// The outcome of a published event, and a text for its OK message if it did not go the usual way.
pub type PublishResult = (Outcome, Option<Cow<'static, str>>);

/// Handles the events that clients publish on `/`.
pub trait RootPublisher: Send + Sync + 'static {
    fn publish(&self, event: Event, origin: Origin, app: ClientApp)
    -> BoxFuture<'_, PublishResult>;

    /// Records that a client has authenticated with this key (NIP-42).
    fn authenticated(&self, key: PublicKey);

    /// Whether published events can reach other gateways or relays.
    fn is_connected(&self) -> bool;

    /// Whether events that are published to `localhost` may stay local for this reason.
    fn is_localhost_a_cache(&self) -> bool;
}

//! The keys of the gateway's own users, and the trait through which the relay applies their sharing rule.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use nostr_gateway_protocol::{Event, EventId, PublicKey, kinds};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{Origin, Outcome, Remark};

/// How far from now the `created_at` of an event may be that a user has just written, in seconds.
pub const MAX_FRESH_AGE_S: u64 = 600;

/// The keys whose events count as the gateway's own, as [`crate::rights`] sets them. All clones share one set.
#[derive(Debug, Clone, Default)]
pub struct Owners(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    keys: ArcSwap<BTreeSet<PublicKey>>,
    /// Gift wraps that clients have received, until the store has recorded that.
    fetched: Mutex<BTreeSet<EventId>>,
    has_fetched: Notify,
}

/// Further messages count as not fetched until a client asks for them again.
const MAX_FETCHED: usize = 100_000;

impl Owners {
    pub fn contains(&self, key: &PublicKey) -> bool {
        self.0.keys.load().contains(key)
    }

    /// Records that a client gets this event, if it is a gift wrap for an owner.
    pub fn record_fetched(&self, event: &Event) {
        if self.receive(event) {
            let mut fetched = self.0.fetched.lock();
            if fetched.len() < MAX_FETCHED {
                fetched.insert(event.id);
            }
            self.0.has_fetched.notify_one();
        }
    }

    /// Completes when [`Self::take_fetched`] may have something new.
    pub async fn has_fetched(&self) {
        self.0.has_fetched.notified().await;
    }

    pub fn take_fetched(&self) -> BTreeSet<EventId> {
        std::mem::take(&mut self.0.fetched.lock())
    }

    /// Whether the event is a gift wrap for an owner.
    pub fn receive(&self, event: &Event) -> bool {
        event.kind == kinds::GIFT_WRAP
            && super::viewer::parties(event).any(|key| self.contains(&key))
    }

    pub fn all(&self) -> Arc<BTreeSet<PublicKey>> {
        self.0.keys.load_full()
    }

    pub fn set(&self, keys: BTreeSet<PublicKey>) {
        self.0.keys.store(Arc::new(keys));
    }
}

/// The program behind a connection, as far as its HTTP request shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientApp {
    /// A hash of its IP address, host name, `Origin` and `User-Agent`.
    pub id: i64,
    /// The same without the host name, because one program may use several.
    pub program: i64,
    /// It sent neither `Origin` nor `User-Agent`, so other programs have the same id.
    pub is_anonymous: bool,
    /// It is the gateway's own web page.
    pub is_own_page: bool,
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

/// The pipeline's answer as a client gets it.
pub fn explained((outcome, remark): (Outcome, Option<Remark>)) -> PublishResult {
    (outcome, remark.map(|remark| remark.to_string().into()))
}

/// Handles the events that clients publish on `/`.
pub trait RootPublisher: Send + Sync + 'static {
    fn publish(&self, event: Event, origin: Origin, app: ClientApp)
    -> BoxFuture<'_, PublishResult>;

    /// Records that a client has authenticated with this key (NIP-42), and can read its direct messages here.
    fn authenticated(&self, key: PublicKey);

    /// Records that a client uses a private topic, so that its events on `/` wait for a copy there.
    fn uses_private_topic(&self, app: ClientApp);

    /// Whether published events can reach other gateways or relays.
    fn is_connected(&self) -> bool;

    /// Whether events that are published to `localhost` may stay local for this reason.
    fn is_localhost_a_cache(&self) -> bool;
}

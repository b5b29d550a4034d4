//! Follows public keys instead of fixed relays (the outbox model): finds out whom they follow (NIP-02) and
//! where these authors write (NIP-65), and opens the relays for that.
//!
//! Lists are read from the local store, whatever their source; relays are asked for missing ones. A pure
//! planner chooses the relays that stay open, from those that have had each author's posts. All others are
//! visited daily. Open or not, a relay is asked about all authors who list it (`assignment.rs`).

mod actor;
mod assignment;
mod author_lists;
mod groups;
mod latest_posts;
mod list_reader;
pub mod lists;
mod lookups;
mod plan;
pub mod relay_address;
mod relay_authors;
mod relay_health;
mod replan;
mod status;
mod suggested_relays;
mod visits;

use std::{collections::BTreeMap, sync::Arc};

use nostr_gateway_pipeline::{EventReader, FollowStore, Moderation, UpstreamStore};
use nostr_gateway_sys::tasks::Tasks;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(crate) use latest_posts::LatestPosts;
use relay_address::RelayAddress;
pub use relay_address::{AddressRefusal, AddressRules};
pub use status::{Exception, FollowStatus, NamedAuthors, VisitStatus};

use super::{config::UpstreamConfig, context::StreamContext};
use crate::receive::{UpstreamRelay, relay_query::RelayQuery};
use actor::FollowActor;

/// Well-known relays that collect profiles, follow lists and relay lists, and have no notes.
pub const INDEX_RELAYS: [&str; 3] =
    ["wss://purplepag.es", "wss://indexer.coracle.social", "wss://user.kindpag.es"];

fn is_index_relay(relay: &RelayAddress) -> bool {
    INDEX_RELAYS.contains(&relay.as_str())
}

/// Who chose a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    Operator,
    /// An author's relay list. The relay's name must not lead to a private address.
    Stranger,
}

/// Creates a relay of the stream; the URL is in its normal form. The last argument says whether it fetches
/// context. The caller runs it.
pub type OpenRelay = Box<
    dyn Fn(&Arc<str>, watch::Receiver<RelayQuery>, Trust, bool) -> Arc<UpstreamRelay> + Send + Sync,
>;

/// Totals of the relays that are closed now.
#[derive(Debug, Clone, Default)]
pub struct ClosedRelayTotals {
    pub received: u64,
    pub new: u64,
    pub known: u64,
    pub refused: BTreeMap<String, u64>,
}

impl ClosedRelayTotals {
    fn add(&mut self, relay: &UpstreamRelay) {
        let status = relay.status();
        self.received += status.received;
        self.new += status.new;
        self.known += status.known;
        for (reason, times) in status.refused {
            *self.refused.entry(reason.to_string()).or_default() += times;
        }
    }
}

/// What following needs.
pub struct StartFollow {
    pub config: Arc<UpstreamConfig>,
    /// Which relays from lists may be used.
    pub rules: AddressRules,
    pub reader: Arc<dyn EventReader>,
    pub follow_store: Arc<dyn FollowStore>,
    pub store: Arc<dyn UpstreamStore>,
    pub moderation: Arc<Moderation>,
    /// Changes when relays may have to be read again.
    pub lifted: watch::Receiver<u64>,
    pub context: Option<Arc<StreamContext>>,
    pub open: OpenRelay,
    /// Group for the tasks of the relays.
    pub tasks: Tasks,
}

/// Public state of a stream that follows public keys.
#[derive(Default)]
pub struct Follow {
    shown: Mutex<Shown>,
    pub(crate) latest_posts: Arc<LatestPosts>,
}

#[derive(Default)]
struct Shown {
    relays: Vec<Arc<UpstreamRelay>>,
    closed: ClosedRelayTotals,
    status: FollowStatus,
}

impl Follow {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// The relays that are open now, and the totals of those that are closed.
    pub fn relays(&self) -> (Vec<Arc<UpstreamRelay>>, ClosedRelayTotals) {
        let shown = self.shown();
        (shown.relays.clone(), shown.closed.clone())
    }

    pub fn status(&self) -> FollowStatus {
        self.shown().status.clone()
    }

    /// Sets the relays that are open now.
    fn show_relays(&self, relays: Vec<Arc<UpstreamRelay>>) {
        let mut shown = self.shown();
        let before = std::mem::replace(&mut shown.relays, relays);
        for relay in before {
            if !shown.relays.iter().any(|now| Arc::ptr_eq(now, &relay)) {
                shown.closed.add(&relay);
            }
        }
    }

    /// Adds the events of a visit that has ended to the totals.
    fn count_visit(&self, relay: &UpstreamRelay) {
        self.shown().closed.add(relay);
    }

    fn show_status(&self, status: FollowStatus) {
        self.shown().status = status;
    }

    fn shown(&self) -> MutexGuard<'_, Shown> {
        self.shown.lock()
    }

    /// Follows until the token is cancelled. The relays' own tasks end a moment later.
    pub async fn run(self: Arc<Self>, start: StartFollow, token: CancellationToken) {
        FollowActor::new(self, start).run(token).await;
    }
}

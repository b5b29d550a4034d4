//! The review queue: events that a plugin or the gateway holds until the operator or a plugin's job decides.

use std::{collections::BTreeMap, net::IpAddr};

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::{Event, EventId, Filter, Reason};
use serde::{Deserialize, Serialize};

use crate::{
    Origin, Placement, StoreError, WriterId, budget::Account, refetch::retry::StreamRetry,
};

/// The [`PendingReview::reason`] of an event of a private topic that no present member has vouched for.
pub const FROM_REMOVED_MEMBER: &str = "the gateway: only a removed member has delivered it";

/// An event in the queue, with all that was decided about it.
#[derive(Debug, Clone)]
pub struct PendingReview {
    pub event: Event,
    /// The plugin and its reason.
    pub reason: String,
    /// As in the event log.
    pub origin: String,
    /// Where it goes if it is approved.
    pub placement: Placement,
    /// Unix seconds.
    pub received_at: u64,
    /// A program on this machine has published it, or the operator has imported it.
    pub is_trusted: bool,
    /// `None` if it waits only for the operator.
    pub waiting: Option<Waiting>,
}

/// What an event waits for. The database stores it as JSON.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Waiting {
    /// By the name under which the plugin stores its data.
    pub jobs: BTreeMap<String, String>,
    /// The operator decides after the jobs.
    pub needs_review: bool,
    /// It stays in its budget when a job releases it.
    pub account: Option<Account>,
    /// Each source has its share of the queue: see [`Self::source_of`].
    #[serde(default)]
    pub source: i64,
    /// Its client may be about to send it to a private topic.
    #[serde(default)]
    pub awaits_private_copy: bool,
}

impl Waiting {
    /// Identifies a client's address, a neighbor, or a relay of a stream. Profiles have a share of their own,
    /// because they end the wait of other events.
    pub fn source_of(event: &Event, origin: &Origin) -> i64 {
        let sender = match (origin, origin.peer()) {
            (Origin::Client { address: IpAddr::V6(address), .. }, _) => {
                format!("{:x?}", &address.segments()[..4])
            }
            (Origin::Client { address, .. }, _) => address.to_string(),
            (_, Some((_, peer))) => peer.to_string(),
            (_, None) => origin.log_name(),
        };
        let share = if event.kind == 0 { "profiles" } else { "events" };
        WriterId::of(&format!("{share} of {sender}")).0
    }
}

/// How the wait for one plugin ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobVerdict {
    Release,
    Reject(Reason),
    /// The operator decides instead.
    Review,
}

/// Called after the commit, with whether the queue had room.
pub type Queued = Box<dyn FnOnce(Result<bool, StoreError>) + Send>;

pub trait ReviewQueue: Send + Sync + 'static {
    /// The event with this id, or all that wait only for the operator, oldest first.
    fn pending(&self, id: Option<EventId>)
    -> BoxFuture<'_, Result<Vec<PendingReview>, StoreError>>;

    /// Each plugin and job that an event waits for.
    fn awaited_jobs(&self) -> BoxFuture<'_, Result<Vec<(String, String)>, StoreError>>;

    /// The oldest hundred events that wait for this job.
    fn waiting_for(
        &self,
        plugin: &str,
        job: &str,
    ) -> BoxFuture<'_, Result<Vec<PendingReview>, StoreError>>;

    /// Ends an event's wait for a plugin. If nothing else holds the event, it changes nothing and returns true:
    /// the caller then stores and dismisses it.
    fn end_wait(
        &self,
        id: EventId,
        plugin: String,
        needs_review: bool,
    ) -> BoxFuture<'_, Result<bool, StoreError>>;

    /// Records that a job refuses a stream's event in the queue, so that it can be fetched again.
    fn record_stream_refusal(
        &self,
        id: EventId,
        plugin: String,
        retry: StreamRetry,
    ) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Makes such refusals due. Only the filter's ids, authors and times count.
    fn retry_stream_refusals(
        &self,
        plugin: String,
        filter: Filter,
    ) -> BoxFuture<'_, Result<(), StoreError>>;

    /// For how many seconds the gateway has run since this time.
    fn running_since(&self, since: u64) -> BoxFuture<'_, Result<u64, StoreError>>;

    /// Removes an event from the queue. Returns whether it was there.
    fn dismiss(&self, id: EventId) -> BoxFuture<'_, Result<bool, StoreError>>;

    /// Removes an approved event from the queue. If a copy was stored while it waited, streams now send that.
    fn end_approved(&self, id: EventId) -> BoxFuture<'_, Result<(), StoreError>>;
}

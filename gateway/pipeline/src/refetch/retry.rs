//! Schedules another fetch of refused events when the cause of their refusal has ended.
//!
//! The store records a refused event as discarded, so that it is not fetched again and again. Ending that is called
//! releasing it. [`Retries`] connects the parts: plugins request retries, the store releases the events, and gossip
//! and streams learn what to fetch.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use nostr_gateway_protocol::{Filter, Prefix, PublicKey, TopicName};
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};

use super::Refetch;
use crate::{DiscardReason, traits::store::updates::prefix};

/// The limit on pending requests. Further ones are dropped, and their events are retried when their backoff ends.
const MAX_REQUESTS: usize = 64;
/// A receiver that lags more must assume that everything was released.
const MAX_RELEASES: usize = 256;
/// A stream asks for a profile within this many seconds, unless it has trouble.
const PROFILE_REQUEST_S: u64 = 5;

/// Why a peer's event is not stored, and where it came from.
#[derive(Debug, Clone)]
pub struct Discard {
    /// `None` if a neighbor has found it outside the shared topics.
    pub topic: Option<TopicName>,
    pub reason: DiscardReason,
    pub plugin: Option<String>,
    /// A query brought it, so reconciliation may not find it again.
    pub is_queried: bool,
}

impl Discard {
    pub const fn new(topic: Option<TopicName>, reason: DiscardReason) -> Self {
        Self { topic, reason, plugin: None, is_queried: false }
    }
}

/// Events whose refusal has ended.
#[derive(Debug, Default)]
pub struct Released {
    /// The topics to reconcile, each with the oldest `created_at`.
    pub topics: BTreeMap<String, u64>,
    /// The authors to query, by [`prefix`]; `None` for an unknown one.
    pub authors: HashSet<Option<u64>>,
}

impl Released {
    pub fn has_author(&self, author: &PublicKey) -> bool {
        self.authors.contains(&Some(prefix(&author.0))) || self.authors.contains(&None)
    }
}

/// A request to fetch events again that a plugin did not accept.
#[derive(Debug, PartialEq, Eq)]
pub struct RetryRequest {
    pub plugin: String,
    /// Selects the events, by ids, authors and times only. `None` selects the events on which the plugin failed.
    pub filter: Option<Filter>,
}

/// When a stream fetches an event again that a job has refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamRetry {
    /// Only when the plugin asks for it.
    OnRequest,
    /// The job could not decide.
    AfterBackoff,
    /// The relay has not answered the request for the profile, which the job may have needed.
    WhenRelayAnswers,
}

#[derive(Debug)]
pub struct Retries {
    pub refetch: Refetch,
    requests: Mutex<Vec<RetryRequest>>,
    released: broadcast::Sender<Arc<Released>>,
    generation: AtomicU64,
    for_streams: watch::Sender<()>,
    /// See [`Self::set_profiles_fetched`].
    profiles_fetched_until: Mutex<HashMap<String, u64>>,
}

impl Default for Retries {
    fn default() -> Self {
        let released = broadcast::Sender::new(MAX_RELEASES);
        Self {
            refetch: Refetch::default(),
            requests: Mutex::default(),
            released,
            generation: AtomicU64::default(),
            for_streams: watch::Sender::default(),
            profiles_fetched_until: Mutex::default(),
        }
    }
}

impl Retries {
    pub fn request(&self, request: RetryRequest) {
        let mut requests = self.requests.lock();
        if requests.len() < MAX_REQUESTS && !requests.contains(&request) {
            requests.push(request);
        }
    }

    pub fn take_requests(&self) -> Vec<RetryRequest> {
        std::mem::take(&mut *self.requests.lock())
    }

    pub fn released(&self) -> broadcast::Receiver<Arc<Released>> {
        self.released.subscribe()
    }

    /// Tells the receivers of [`Self::released`].
    pub fn publish(&self, released: Released) {
        if !released.topics.is_empty() || !released.authors.is_empty() {
            // Fails only without receivers.
            let _ = self.released.send(Arc::new(released));
        }
    }

    /// Changes when refused events of streams have become due.
    pub fn for_streams(&self) -> watch::Receiver<()> {
        self.for_streams.subscribe()
    }

    pub fn wake_streams(&self) {
        self.for_streams.send_replace(());
    }

    /// Records that a relay has answered the requests for profiles, for all events that have waited since before
    /// this Unix time. `origin` is as in the event log.
    pub fn set_profiles_fetched(&self, origin: String, until: u64) {
        self.profiles_fetched_until.lock().insert(origin, until);
    }

    /// Decides about a stream's event that a job refuses after waiting for this span of Unix seconds.
    pub fn stream_retry(&self, origin: &str, waited: Range<u64>, prefix: Prefix) -> StreamRetry {
        let fetched_until = self.profiles_fetched_until.lock().get(origin).copied().unwrap_or(0);
        let is_profile_overdue =
            fetched_until <= waited.start && waited.end > waited.start + PROFILE_REQUEST_S;
        if matches!(prefix, Prefix::Error | Prefix::RateLimited) {
            StreamRetry::AfterBackoff
        } else if is_profile_overdue {
            StreamRetry::WhenRelayAnswers
        } else {
            StreamRetry::OnRequest
        }
    }

    /// A counter that changes when this gateway may now store events that it has reported to peers as discarded.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub fn next_generation(&self) {
        self.generation.fetch_add(1, Ordering::AcqRel);
    }
}

#[test]
fn a_refusal_is_final_unless_the_job_or_the_relay_had_trouble() {
    let retries = Retries::default();
    retries.set_profiles_fetched("asked".to_owned(), 101);
    for (origin, waited, prefix, expected) in [
        ("asked", 100..130, Prefix::Restricted, StreamRetry::OnRequest),
        ("asked", 100..130, Prefix::Error, StreamRetry::AfterBackoff),
        ("asked", 101..130, Prefix::Restricted, StreamRetry::WhenRelayAnswers),
        ("silent", 100..130, Prefix::Restricted, StreamRetry::WhenRelayAnswers),
        ("silent", 100..101, Prefix::Restricted, StreamRetry::OnRequest),
    ] {
        assert_eq!(retries.stream_retry(origin, waited.clone(), prefix), expected, "{waited:?}");
    }
}

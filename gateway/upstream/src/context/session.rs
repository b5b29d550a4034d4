//! The state of one session: what it has requested and watches, and whether a request has failed.

use std::{
    collections::HashSet,
    mem::Discriminant,
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    time::Duration,
};

use nostr_gateway_protocol::{context::Want, references::Reference};
use nostr_gateway_sys::{backoff::doubled, recent_set::RecentSet};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::{RelayContext, watched::Watched};
use crate::{
    backfill::BackfillError,
    receive::UpstreamRelay,
    relays::{Batch, Connection, RequestFailure},
};

/// What a filter for a want looks like: events or answers, by id or by address.
pub(super) type Shape = (Discriminant<Want>, Discriminant<Reference>);

/// Values in a filter, and live subscriptions, unless the relay allows fewer.
const MAX_VALUES: usize = 350;
const MAX_SUBSCRIPTIONS: usize = 5;
/// The bytes that one id adds to a request, in which two filters name it.
pub(super) const BYTES_PER_VALUE: usize = 138;
/// Time until a second connection is tried again, and the longest backoff.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// The delay before repeating requests that got no complete response, or whose events could not be stored. It doubles
/// with each session that fails.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
/// The longest such time if the relay has refused them by a rule.
const MAX_FORBIDDEN_BACKOFF: Duration = Duration::from_secs(3_600);
/// Wants that are not requested again until all work is done.
const MAX_ASKED: usize = 100_000;

/// Why a session saves no progress. The session continues with other requests, and the next session repeats all
/// requests since the last saved progress.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Failure {
    #[error("some events could not be stored; retrying")]
    NotStored,
    #[error(transparent)]
    Unanswered(RequestFailure),
}

pub(super) struct Session<'r> {
    pub relay: &'r UpstreamRelay,
    pub context: &'r RelayContext,
    pub client: &'r Connection,
    /// All its requests share their evidence.
    pub batch: Batch,
    /// The connection is that of the stream, which needs its subscriptions.
    pub is_shared: bool,
    pub watched: Mutex<Watched>,
    pub watched_changed: Notify,
    /// The version of `watched` whose subscriptions were sent.
    pub subscribed: watch::Sender<u64>,
    /// The bytes of this session's requests and responses, roughly.
    pub transferred: AtomicU64,
    /// The most events that the relay has returned for one filter.
    pub largest_answer: AtomicUsize,
    /// The kinds of requests that the relay has refused. They are not sent again.
    pub refused_shapes: Mutex<HashSet<Shape>>,
    /// The first failure, and when the session ends for it.
    pub failure: Mutex<Option<(Failure, Instant)>>,
    /// Sessions in a row before this one that have failed.
    earlier_failures: u32,
    pub has_succeeded: AtomicBool,
    /// The passes repeat what the subscriptions may have missed.
    pub is_filling_gap: AtomicBool,
    pub asked: Mutex<RecentSet<u64>>,
}

impl<'r> Session<'r> {
    pub fn new(
        relay: &'r UpstreamRelay,
        context: &'r RelayContext,
        client: &'r Connection,
        is_shared: bool,
        earlier_failures: u32,
    ) -> Self {
        Self {
            relay,
            context,
            client,
            batch: client.batch(),
            is_shared,
            watched: Mutex::new(Watched::new(context.stream.is_following())),
            watched_changed: Notify::new(),
            subscribed: watch::Sender::new(0),
            transferred: AtomicU64::new(0),
            largest_answer: AtomicUsize::new(0),
            refused_shapes: Mutex::default(),
            failure: Mutex::default(),
            earlier_failures,
            has_succeeded: AtomicBool::new(false),
            is_filling_gap: AtomicBool::new(false),
            asked: Mutex::new(RecentSet::new(MAX_ASKED)),
        }
    }

    /// How many ids or authors one filter names.
    pub fn max_values(&self) -> usize {
        (self.client.limits().bytes / BYTES_PER_VALUE).clamp(1, MAX_VALUES)
    }

    /// How many notes or people one filter names in a tag.
    pub fn max_tag_values(&self) -> usize {
        self.max_values().min(self.client.limits().tag_values).max(1)
    }

    /// Live subscriptions. One more stays free for short requests.
    pub fn max_subscriptions(&self) -> usize {
        match self.client.limits().subscriptions {
            _ if self.is_shared => 0,
            Some(max) => MAX_SUBSCRIPTIONS.min(max - 1),
            None => MAX_SUBSCRIPTIONS,
        }
    }

    /// Whether all of its work was done at some time.
    pub fn has_succeeded(&self) -> bool {
        self.has_succeeded.load(Ordering::Relaxed)
    }

    pub fn fail(&self, failure: Failure) {
        let failures = if self.has_succeeded() { 0 } else { self.earlier_failures };
        let delay = match &failure {
            Failure::Unanswered(cause) if cause.is_forbidden() => {
                doubled(MIN_BACKOFF, failures, MAX_FORBIDDEN_BACKOFF)
            }
            Failure::Unanswered(_) | Failure::NotStored => {
                doubled(MIN_BACKOFF, failures, RETRY_INTERVAL)
            }
        };
        let mut first = self.failure.lock();
        if first.is_none() {
            self.context.report_problem(self.relay, failure.to_string());
            *first = Some((failure, Instant::now() + delay));
        }
        self.context.wake.notify_one();
    }

    /// Whether progress may be saved: all requests so far have had whole answers.
    pub async fn is_all_answered(&self) -> Result<bool, BackfillError> {
        self.batch.confirm().await??;
        Ok(!self.has_failed())
    }

    pub fn has_failed(&self) -> bool {
        self.failure.lock().is_some()
    }
}

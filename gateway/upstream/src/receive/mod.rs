//! One relay of a stream, for as long as the stream runs: connects, backfills missed events, receives live
//! events, and reconnects.

mod backfill;
mod backfill_limit;
mod early_events;
pub(crate) mod intake;
mod live;
pub(crate) mod refused_events;
pub(crate) mod relay_query;
pub(crate) mod seen;
mod signals;
mod visit;
mod waiting;
mod waiting_events;

use std::{collections::HashSet, sync::Arc};

use futures_util::future::OptionFuture;
use nostr_gateway_pipeline::{
    EventReader, PrivateTopics, Target,
    metrics::Metrics,
    traits::store::upstream::{QueryPartId, StreamRelay, UpstreamStore},
};
use nostr_gateway_protocol::{TopicName, context::Want};
use nostr_gateway_sys::{clock::unix_now, pacer::Pacer, tasks::Tasks};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::{
    backfill::{Backfill, BackfillState},
    follow::LatestPosts,
    relays::{Access, Connection, Purpose, RelayClientError, RemoteRelay, Unavailable},
};
use crate::{
    context::RelayContext,
    streams::{
        quota::DailyQuota,
        relay_status::{RelayState, RelayStatus, RelayStatusTracker},
    },
};
pub(crate) use backfill::MAX_QUIET_CUTS;
use backfill_limit::BackfillLimit;
use intake::{Intake, IntakeSource};
use refused_events::RefusedEvents;
use relay_query::{QueryPart, RelayQuery};
use seen::SeenEvents;
use signals::Signals;
pub use visit::VisitError;

/// How many ids of received events are remembered at least, if events are also sent to the relay.
const SEEN: usize = 8_192;

/// What [`UpstreamRelay::new`] needs.
pub struct StartRelay {
    pub stream: Arc<str>,
    /// In normal form ([`nostr_gateway_protocol::normal_url`]).
    pub url: Arc<str>,
    /// Topics that receive its events.
    pub topics: Vec<TopicName>,
    /// Its events are local copies.
    pub local: bool,
    pub context: Option<Arc<RelayContext>>,
    /// Changes take effect at once. Without a sender, it stays as it is.
    pub demand: watch::Receiver<RelayQuery>,
    /// Whether events are sent to it, too; then the events it sent are remembered ([`UpstreamRelay::seen`]).
    pub up: bool,
    /// Shared by the relays of the stream.
    pub refusals: Arc<RefusedEvents>,
    pub look_back_quota: Arc<DailyQuota>,
    /// `None` if the relays are configured.
    pub latest_posts: Option<Arc<LatestPosts>>,
    pub private: PrivateTopics,
    pub remote: Arc<RemoteRelay>,
    pub access: Access,
    pub intake: Intake,
    pub reader: Arc<dyn EventReader>,
    pub store: Arc<dyn UpstreamStore>,
    pub tasks: Tasks,
    pub metrics: Arc<Metrics>,
}

/// A relay of a stream, shared by its task and status requests.
pub struct UpstreamRelay {
    pub(crate) source: IntakeSource,
    pub(crate) backfill: BackfillState,
    status_tracker: RelayStatusTracker,
    demand: watch::Receiver<RelayQuery>,
    /// Queries without a live subscription, because the relay allows too few.
    polled: Mutex<HashSet<QueryPartId>>,
    /// Queries whose backfill has been complete at some time since the relay was opened.
    fetched_once: Mutex<HashSet<QueryPartId>>,
    pub(crate) remote: Arc<RemoteRelay>,
    pub(crate) access: Access,
    pub(crate) tasks: Tasks,
    metrics: Arc<Metrics>,
}

impl UpstreamRelay {
    pub fn new(start: StartRelay) -> Arc<Self> {
        let StartRelay {
            stream,
            url,
            topics,
            local,
            context,
            demand,
            up,
            refusals,
            look_back_quota,
            latest_posts,
            private,
            remote,
            access,
            intake,
            reader,
            store,
            tasks,
            metrics,
        } = start;
        let key = StreamRelay { stream: stream.clone(), url: url.clone() };
        let seen = SeenEvents::new(if up { SEEN } else { 0 });
        let rate_limit = Pacer::with_rate(demand.borrow().events_per_s).into();
        Arc::new(Self {
            source: IntakeSource {
                intake,
                reader: reader.clone(),
                stream,
                url,
                target: if local { Target::FETCHED } else { Target::Topics(topics.clone()) },
                demand: Some(demand.clone()),
                sync_filter: None,
                context,
                topics,
                seen,
                taken: Default::default(),
                observer: Box::new(|_| {}),
                refusals,
                latest_posts,
                private,
                rate_limit,
                too_early: Default::default(),
                waiting: Default::default(),
            },
            backfill: BackfillState::new(key, store, reader, look_back_quota),
            status_tracker: RelayStatusTracker::new(),
            demand,
            polled: Mutex::default(),
            fetched_once: Mutex::default(),
            remote,
            access,
            tasks,
            metrics,
        })
    }

    pub fn url(&self) -> &Arc<str> {
        &self.source.url
    }

    /// The current connection, for sending events to this relay.
    pub fn client(&self) -> watch::Receiver<Option<Connection>> {
        self.status_tracker.client()
    }

    /// Events that the relay sent to us; always empty without [`StartRelay::up`].
    pub fn seen(&self) -> &SeenEvents {
        &self.source.seen
    }

    pub fn status(&self) -> RelayStatus {
        let context = self.source.context.as_ref().map(|context| context.status());
        let learned_limits = self.remote.learned_limits(&self.access);
        let mut status = self.status_tracker.status(&self.source.url, &self.source.taken);
        status.catch_up.waiting = self.source.waiting.count() as u64;
        RelayStatus { context, learned_limits, ..status }
    }

    /// Records that a `sync` has fetched everything the relay has since this time, in Unix seconds.
    pub fn synced(&self, since: u64) {
        self.status_tracker.synced(since);
    }

    /// Reports changes of the state.
    pub fn state(&self) -> watch::Receiver<RelayState> {
        self.status_tracker.watch()
    }

    /// Whether it returns what is requested; `None` while that is unknown.
    pub fn serves(&self) -> Option<bool> {
        match self.status_tracker.state() {
            RelayState::Live | RelayState::CatchingUp => Some(true),
            RelayState::Refusing | RelayState::Away => Some(false),
            RelayState::Connecting if self.status_tracker.has_failed() => Some(false),
            RelayState::Connecting | RelayState::Ended => None,
        }
    }

    /// Whether it is being read, and has met no problem. Polling does not count.
    pub fn is_backfilling(&self) -> bool {
        if self.has_problem() {
            return false;
        }
        if self.polled.lock().is_empty() {
            self.status_tracker.state() != RelayState::Live
        } else {
            self.has_unfetched(|_| true)
        }
    }

    /// Whether it is away, refuses requests, or has left out events.
    pub fn has_problem(&self) -> bool {
        self.status_tracker.has_problem()
    }

    /// Whether the first backfill of any such query has yet to be completed.
    pub fn has_unfetched(&self, is_meant: impl Fn(&QueryPart) -> bool) -> bool {
        let demand = self.demand.borrow();
        let fetched_once = self.fetched_once.lock();
        demand.wanted.iter().any(|query| is_meant(query) && !fetched_once.contains(&query.part))
    }

    /// Whether it has completed the backfill of any query.
    pub fn has_fetched(&self) -> bool {
        !self.fetched_once.lock().is_empty()
    }

    pub fn is_away(&self) -> bool {
        self.status_tracker.state() == RelayState::Away
    }

    /// The queries that are fetched at intervals, because the relay allows too few subscriptions.
    pub fn polled(&self) -> HashSet<QueryPartId> {
        self.polled.lock().clone()
    }

    /// Requests these events as context, unless they are stored by then.
    pub fn look_up(&self, wants: Vec<Want>) {
        if let Some(context) = &self.source.context {
            context.add_forwarded(&wants.into());
        }
    }

    /// Runs until the token is cancelled.
    pub async fn run(self: Arc<Self>, token: CancellationToken) {
        self.serve(token).instrument(self.span()).await;
    }

    /// Names the relay in the debug messages of its tasks.
    pub fn span(&self) -> tracing::Span {
        tracing::debug_span!("relay", stream = &*self.source.stream, url = &*self.source.url)
    }

    async fn serve(&self, token: CancellationToken) {
        tokio::select! {
            // First, so that a connection that ends by this is not reported as lost.
            biased;
            () = token.cancelled() => {}
            () = self.connect_loop() => {}
        }
        // Cloned first: a lasting borrow would block all changes, including our own.
        let client = self.status_tracker.client().borrow().clone();
        if let Some(client) = client {
            self.status_tracker.lost(&client);
        }
        self.status_tracker.set(RelayState::Ended);
    }

    fn backfill_on<'a>(&'a self, client: &'a Connection) -> Backfill<'a> {
        Backfill::new(client, &self.source, &self.backfill, &self.status_tracker)
    }

    /// Never returns.
    async fn connect_loop(&self) {
        let (stream, url) = (&*self.source.stream, &*self.source.url);
        // Further failures are not logged as warnings until an attempt succeeds.
        let mut has_warned = false;
        let mut backfill_limit = BackfillLimit::new(Instant::now());
        loop {
            // Boxed, so that an open connection does not reserve memory for connecting.
            let connecting =
                Box::pin(self.remote.connect(&self.access, Purpose::Stream, &self.tasks));
            let connected = connecting.await;
            let (is_lost, was_flapping) = (connected.is_ok(), self.remote.is_flapping());
            let Unavailable { error, retry_after, failures } = match connected {
                Ok(client) => {
                    self.metrics.upstream_connects.inc();
                    if was_flapping {
                        tracing::debug!(stream, url, "connected to relay");
                    } else {
                        tracing::info!(stream, url, "connected to relay");
                        has_warned = false;
                    }
                    self.connected(client, &mut backfill_limit).await
                }
                Err(unavailable) => unavailable,
            };
            let mut retry_now = self.remote.retry_now();
            let (why, pause_s) = (error.to_string(), retry_after.as_secs_f64().ceil());
            let is_flapping = self.remote.is_flapping();
            if matches!(error, RelayClientError::TakingTurns { .. }) {
                tracing::info!(stream, url, why, "disconnected for other work");
            } else if is_lost && is_flapping && !was_flapping {
                let text = "relay connection is unstable; not logging further reconnects until \
                            it is stable";
                tracing::warn!(stream, url, why, pause_s, "{text}");
                has_warned = true;
            } else if is_lost && is_flapping {
                tracing::debug!(stream, url, why, pause_s, "relay disconnected again");
            } else if is_lost {
                tracing::warn!(stream, url, why, pause_s, "relay disconnected; reconnecting");
                has_warned = true;
            } else if has_warned {
                tracing::debug!(stream, url, why, pause_s, "still cannot reach relay");
            } else {
                let text = "cannot reach relay; retrying with growing delays";
                tracing::warn!(stream, url, why, pause_s, "{text}");
                has_warned = true;
            }
            self.status_tracker.set_unreachable(why, failures);
            // Either way, it is time for the next attempt.
            let _ = timeout(retry_after, retry_now.changed()).await;
            self.status_tracker.set(RelayState::Connecting);
        }
    }

    /// Serves one connection until it ends.
    async fn connected(
        &self,
        client: Connection,
        backfill_limit: &mut BackfillLimit,
    ) -> Unavailable {
        // The store logs why it fails.
        let _ = self.backfill.record_first_read().await;

        let connected_at = Instant::now();
        let backfill_delay = backfill_limit.connected(connected_at);
        self.source.taken.reset();
        self.status_tracker.connected(&client);
        self.polled.lock().clear();
        let signals = Signals::default();
        signals.set_fetched_at(unix_now());
        self.source.context.iter().for_each(|context| context.reset());
        let context = OptionFuture::from(
            self.source.context.as_ref().map(|context| context.run(self, &client)),
        );
        let why = tokio::select! {
            why = client.closed() => why,
            why = self.live(&client, &signals) => why,
            why = self.run_backfill(&client, &signals, backfill_delay) => why,
            never = self.fetch_early_events(&signals) => match never {},
            never = self.serve_waiting_events(&client) => match never {},
            Some(never) = context => match never {},
        };
        backfill_limit.disconnected(connected_at.elapsed());
        self.status_tracker.lost(&client);
        client.end(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// There may be hundreds of these tasks, and each is as large as the largest future it ever awaits.
    #[test]
    fn the_task_of_a_relay_is_small() {
        fn size<F>(_: fn(Arc<UpstreamRelay>, CancellationToken) -> F) -> usize {
            size_of::<F>()
        }
        let bytes = size(UpstreamRelay::run);
        assert!(bytes < 8_192, "{bytes} bytes");
    }
}

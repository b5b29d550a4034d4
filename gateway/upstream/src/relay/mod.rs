//! One relay of a stream, for as long as the stream runs: connects, backfills missed events, receives live
//! events, and reconnects.

mod backfill;
mod backoff;
mod early_events;
mod live;
mod signals;

use std::{sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use nostr_gateway_pipeline::{
    EventReader, PrivateTopics, Target,
    metrics::Metrics,
    upstream_store::{StreamRelay, UpstreamStore},
};
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::{clock::unix_now, pacer::Pacer, tasks::Tasks};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use url::Url;

use super::{
    backfill::BackfillState,
    client::{Document, RelayClient, RelayClientError, RelayClientOptions, RemoteLimits},
    intake::{Intake, IntakeSource},
    refused_events::RefusedEvents,
    relay_query::RelayQuery,
    relay_status::{RelayState, RelayStatus, RelayStatusTracker},
    seen::SeenEvents,
};
use crate::context::RelayContext;
use backoff::{AttemptOutcome, ReconnectBackoff};
use signals::Signals;

/// How long a NIP-11 document is reused, so that a reconnect does not fetch it again.
const NIP11_TTL: Duration = Duration::from_secs(3_600);
/// The same if there was none.
const NIP11_RETRY_AFTER: Duration = Duration::from_secs(600);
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
    pub private: PrivateTopics,
    pub options: RelayClientOptions,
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
    pub(crate) options: RelayClientOptions,
    pub(crate) tasks: Tasks,
    metrics: Arc<Metrics>,
    /// Limits learned by an earlier connection, and when.
    limits: Mutex<Option<(Instant, RemoteLimits)>>,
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
            private,
            options,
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
                stream,
                url,
                target: if local { Target::FETCHED } else { Target::Topics(topics.clone()) },
                demand: Some(demand.clone()),
                context,
                topics,
                seen,
                taken: Default::default(),
                observer: Box::new(|_| {}),
                refusals,
                private,
                rate_limit,
                too_early: Default::default(),
            },
            backfill: BackfillState::new(key, store, reader),
            status_tracker: RelayStatusTracker::new(),
            demand,
            options,
            tasks,
            metrics,
            limits: Mutex::default(),
        })
    }

    pub fn url(&self) -> &Arc<str> {
        &self.source.url
    }

    /// The current connection, for sending events to this relay.
    pub fn client(&self) -> watch::Receiver<Option<RelayClient>> {
        self.status_tracker.client()
    }

    /// Events that the relay sent to us; always empty without [`StartRelay::up`].
    pub fn seen(&self) -> &SeenEvents {
        &self.source.seen
    }

    pub fn status(&self) -> RelayStatus {
        let context = self.source.context.as_ref().map(|context| context.status());
        RelayStatus { context, ..self.status_tracker.status(&self.source.url, &self.source.taken) }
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

    /// Runs until the token is cancelled.
    pub async fn run(self: Arc<Self>, token: CancellationToken) {
        tokio::select! {
            // First, so that a connection that ends by this is not reported as lost.
            biased;
            () = token.cancelled() => {}
            () = self.connect_loop() => {}
        }
        // Cloned first: a lasting borrow would block all changes, including our own.
        let client = self.status_tracker.client().borrow().clone();
        if let Some(client) = client {
            client.close();
            self.status_tracker.lost(&client);
        }
        self.status_tracker.set(RelayState::Ended);
    }

    /// Returns only if the URL is invalid.
    async fn connect_loop(&self) {
        let (stream, url) = (&*self.source.stream, &*self.source.url);
        let parsed = match Url::parse(url) {
            Ok(parsed) => parsed,
            Err(error) => {
                tracing::error!(stream, url, %error, "invalid relay URL");
                return self.status_tracker.set_unreachable(error.to_string(), 1);
            }
        };
        let mut pauses = ReconnectBackoff::default();
        // Further failures are not logged as warnings until an attempt succeeds.
        let mut has_warned = false;
        let mut options = Box::new(self.options.clone());
        loop {
            let known = self.known_limits();
            // Boxed, so that an open connection does not reserve memory for connecting.
            let opened =
                Box::pin(RelayClient::open_with_limits(&parsed, &options, known, &self.tasks))
                    .await;
            let (why, ending) = match opened {
                Ok(client) => {
                    self.metrics.upstream_connects.inc();
                    if pauses.is_flapping() {
                        tracing::debug!(stream, url, "connected to relay");
                    } else {
                        tracing::info!(stream, url, "connected to relay");
                        has_warned = false;
                    }
                    self.connected(&client, pauses.backfill_delay()).await
                }
                Err(why) => {
                    let retry_after = match &why {
                        RelayClientError::Http { retry_after, .. } => *retry_after,
                        _ => None,
                    };
                    (why, AttemptOutcome::Failed { retry_after })
                }
            };
            let ending = match &why {
                RelayClientError::Oversized(_) if options.allow_long_messages() => {
                    AttemptOutcome::Worked(Duration::ZERO)
                }
                _ => ending,
            };
            let is_lost = !matches!(ending, AttemptOutcome::Failed { .. });
            let was_flapping = pauses.is_flapping();
            let pause = pauses.after(ending, rand::random());
            let pause_s = pause.as_secs_f64().ceil();
            let why = why.to_string();
            if is_lost && pauses.is_flapping() && !was_flapping {
                let text = "relay connection is unstable; not logging further reconnects until \
                            it is stable";
                tracing::warn!(stream, url, why, pause_s, "{text}");
                has_warned = true;
            } else if is_lost && pauses.is_flapping() {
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
            self.status_tracker.set_unreachable(why, pauses.failures());
            sleep(pause).await;
            self.status_tracker.set(RelayState::Connecting);
        }
    }

    /// Serves one connection until it ends.
    async fn connected(
        &self,
        client: &RelayClient,
        backfill_delay: Duration,
    ) -> (RelayClientError, AttemptOutcome) {
        let started_at = Instant::now();
        let limits = client.limits().clone();
        *self.limits.lock() = Some((started_at, limits));
        self.source.taken.reset();
        self.status_tracker.connected(client);
        let signals = Signals::default();
        signals.set_fetched_at(unix_now());
        self.source.context.iter().for_each(|context| context.reset());
        let context = OptionFuture::from(
            self.source.context.as_ref().map(|context| context.run(self, client)),
        );
        let why = tokio::select! {
            why = client.closed() => why,
            why = self.live(client, &signals) => why,
            why = self.run_backfill(client, &signals, backfill_delay) => why,
            never = self.fetch_early_events(&signals) => match never {},
            Some(never) = context => match never {},
        };
        client.close();
        self.status_tracker.lost(client);
        let ending = match &why {
            RelayClientError::Misbehaved(_) | RelayClientError::Oversized(_) => {
                AttemptOutcome::Misbehaved
            }
            _ if client.stats().good > 0 => AttemptOutcome::Worked(started_at.elapsed()),
            _ => AttemptOutcome::Failed { retry_after: None },
        };
        (why, ending)
    }

    fn known_limits(&self) -> Option<RemoteLimits> {
        let limits = self.limits.lock();
        let (at, limits) = limits.as_ref()?;
        let lasts = if limits.document == Document::Read { NIP11_TTL } else { NIP11_RETRY_AFTER };
        (at.elapsed() < lasts).then(|| limits.clone())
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

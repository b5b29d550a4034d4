//! Works through the queue of deliveries: one attempt at a time for each destination, with retries for a week.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::{sync::broadcast::error::RecvError, time::sleep};

use super::{Deliveries, relay_lists::discover_relays};
use crate::{
    clock::unix_now,
    pipeline::StoreError,
    protocol::{EventId, Reason, inbox::MAX_WRAPS_PER_CONNECTION},
    store::owners::{
        deferred_sharing::LocatedEvent,
        deliveries::{Channel, Destination},
    },
    tasks,
    upstream::relays::{Purpose, Reached},
};

/// Attempts in flight for each channel, so that dead relays do not delay direct messages.
const MAX_ATTEMPTS: usize = 16;
const GIVE_UP_AFTER_S: u64 = 7 * 86_400;
const MIN_BACKOFF_S: u64 = 2;
/// With the time of an attempt, a returning recipient has their messages within a minute.
const MAX_INBOX_BACKOFF_S: u64 = 40;
/// For failures other than those of a relay, which has its own backoff.
const MAX_RELAY_BACKOFF_S: u64 = 3_600;
/// No retry is scheduled later than this, so a later time was stored while the clock was ahead.
const MAX_DELAY_S: u64 = MAX_RELAY_BACKOFF_S + 2;
pub(super) const STORE_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Timers stand still while a laptop sleeps, and the queue goes by the clock.
const MAX_SLEEP: Duration = Duration::from_secs(10);
const OUTBOX_OFF: &str = "outbox.enabled is off";
const HELD: &str = "a plugin holds the event";

/// A failed attempt that will be repeated.
pub(super) struct Retry {
    pub why: String,
    pub timing: Timing,
}

/// When an attempt is repeated.
pub(super) enum Timing {
    /// After a delay that grows with the age of the deliveries, but is at least this long.
    Backoff { min_delay: Duration },
    /// When the relay allows it.
    After(Duration),
}

impl<E: std::fmt::Display> From<E> for Retry {
    fn from(error: E) -> Self {
        Self { why: error.to_string(), timing: Timing::Backoff { min_delay: Duration::ZERO } }
    }
}

impl Deliveries {
    /// Queues a stored event for at least one destination. Returns when this is on disk.
    pub(crate) async fn enqueue(&self, id: EventId, to: Vec<Destination>) -> Result<(), Reason> {
        let queued = self.setup.store.deliveries().enqueue(id, to).await;
        self.queue_changed.notify_one();
        match queued {
            Ok(1..) => Ok(()),
            Ok(0) => {
                Err(Reason::error("too many events are waiting for delivery; try again later"))
            }
            Err(_) => Err(Reason::error("the event could not be queued for delivery")),
        }
    }

    /// Ends a delivery, with the reason if it failed.
    pub(super) async fn finish(
        &self,
        id: EventId,
        to: &Destination,
        failure: Option<&str>,
    ) -> Result<(), StoreError> {
        if let Some(reason) = failure {
            tracing::warn!(%id, to = to.channel.name(), reason, "an event was not delivered");
        }
        self.setup.store.deliveries().finish(id, to.clone(), failure.map(str::to_owned)).await
    }

    /// Ends a delivery that is no longer meant to succeed. That is no problem.
    pub(super) async fn withhold(
        &self,
        id: EventId,
        to: &Destination,
        reason: &'static str,
    ) -> Result<(), StoreError> {
        tracing::warn!(%id, to = to.channel.name(), reason, "an event was not delivered");
        self.setup.store.deliveries().withhold(id, to.clone(), reason).await
    }

    /// Ends a delivery whose event was removed or has expired during the attempt. Returns whether it did.
    pub(super) async fn finish_if_removed(
        &self,
        id: EventId,
        to: &Destination,
    ) -> Result<bool, StoreError> {
        match self.setup.store.locate(id).await? {
            None => self.setup.store.deliveries().finish_as_removed(id).await?,
            Some(stored) if stored.event.is_expired(unix_now()) => {
                self.withhold(id, to, "the event has expired").await?;
            }
            Some(_) => return Ok(false),
        }
        Ok(true)
    }

    /// Ends the backoff of the deliveries that have waited for the outbox to be turned on, or for a restart.
    pub(super) async fn resume_outbox(self: Arc<Self>) {
        self.retry_now(&Reached::Any).await;
        self.queue_changed.notify_one();
    }

    /// Makes the deliveries due that have waited for a relay. After a failure of the store, they are tried when
    /// their backoff ends.
    async fn retry_now(&self, reached: &Reached) {
        let (url, has_lists) = match reached {
            Reached::Any => (None, true),
            Reached::Relay(url) => (Some(url.to_string()), self.is_asked_for_lists(url).await),
        };
        let deliveries = self.setup.store.deliveries();
        let _ = deliveries.retry_now(Channel::Relay, url).await;
        if has_lists {
            let _ = deliveries.retry_now(Channel::Outbox, None).await;
        }
    }

    async fn is_asked_for_lists(&self, url: &str) -> bool {
        let mut urls = discover_relays(&self.outbox().config);
        for owner in self.setup.store.owners().all().iter() {
            urls.extend(self.relays_of(*owner, "write").await.unwrap_or_default());
        }
        urls.contains(url)
    }

    pub(super) async fn dispatch_loop(self: Arc<Self>) {
        let mut attempts = FuturesUnordered::new();
        // True if another part has reached the relay during the attempt, which may have failed just before.
        let mut in_flight = HashMap::<Destination, bool>::new();
        let mut reached = self.setup.relays.relays.reached();
        loop {
            let pending = self.setup.store.deliveries().pending_destinations(MAX_DELAY_S).await;
            let mut wait = if pending.is_ok() { Duration::MAX } else { STORE_RETRY_DELAY };
            for (to, due_at) in pending.unwrap_or_default() {
                let left = Duration::from_secs(due_at.saturating_sub(unix_now()));
                if !left.is_zero() {
                    wait = left.min(MAX_SLEEP);
                    break;
                }
                let busy = in_flight.keys().filter(|other| other.channel == to.channel).count();
                if busy < MAX_ATTEMPTS && !in_flight.contains_key(&to) {
                    in_flight.insert(to.clone(), false);
                    let attempt = tasks::spawn_owned("delivery", self.clone().attempt(to.clone()));
                    attempts.push(attempt.then(move |result| async move {
                        if !matches!(result, Some(Ok(()))) {
                            sleep(STORE_RETRY_DELAY).await;
                        }
                        to
                    }));
                }
            }
            tokio::select! {
                () = self.setup.tasks.token().cancelled() => return,
                Some(to) = attempts.next() => {
                    if in_flight.remove(&to) == Some(true) {
                        self.retry_now(&Reached::Relay(to.target.into())).await;
                    }
                }
                relay = reached.recv() => {
                    let relay = match relay {
                        Ok(relay) => relay,
                        Err(RecvError::Lagged(_)) => Reached::Any,
                        Err(RecvError::Closed) => return,
                    };
                    for (to, was_reached) in &mut in_flight {
                        *was_reached |= to.channel == Channel::Relay && relay.includes(&to.target);
                    }
                    if self.outbox().config.enabled {
                        self.retry_now(&relay).await;
                    }
                }
                () = self.queue_changed.notified() => {}
                () = sleep(wait) => {}
            }
        }
    }

    async fn attempt(self: Arc<Self>, to: Destination) -> Result<(), StoreError> {
        let store = &self.setup.store;
        let (mut events, mut min_age): (Vec<LocatedEvent>, _) = (Vec::new(), u64::MAX);
        let mut has_held = false;
        let pending = store.deliveries().pending(&to).await?;
        let downtimes = store.downtimes().await?;
        for delivery in pending.iter().take(MAX_WRAPS_PER_CONNECTION) {
            let age = downtimes.running_since(delivery.queued_at);
            min_age = min_age.min(age);

            // This is asked first, because an approved event is stored before it leaves the review queue.
            let is_held = store.is_held(delivery.id).await?;
            match store.locate(delivery.id).await? {
                None if is_held => has_held = true,
                None => store.deliveries().finish_as_removed(delivery.id).await?,
                Some(_) if age > GIVE_UP_AFTER_S => {
                    let failure = format!("gave up after a week: {}", delivery.detail);
                    self.finish(delivery.id, &to, Some(&failure)).await?;
                }
                Some(event) => events.push(event),
            }
        }
        let (result, max_backoff) = match to.channel {
            _ if events.is_empty() && has_held => (Err(HELD.into()), MAX_INBOX_BACKOFF_S),
            _ if events.is_empty() => return Ok(()),
            Channel::Inbox => (self.send_to_inbox(&to, &events).await, MAX_INBOX_BACKOFF_S),
            _ if !self.outbox().config.enabled => (Err(OUTBOX_OFF.into()), MAX_RELAY_BACKOFF_S),
            Channel::Outbox => (self.choose_relays(&to, &events).await, MAX_RELAY_BACKOFF_S),
            Channel::Relay | Channel::Stream => {
                (self.send_to_relay(&to, &events, Purpose::Delivery).await, MAX_RELAY_BACKOFF_S)
            }
        };
        let Err(Retry { why, timing }) = result else { return Ok(()) };
        let whole_seconds = |delay: Duration| delay.as_secs().min(MAX_RELAY_BACKOFF_S) + 1;
        let delay = match timing {
            // A delay that grows with the age is an exponential backoff without a counter.
            Timing::Backoff { min_delay } => {
                (min_age / 2).clamp(MIN_BACKOFF_S, max_backoff).max(whole_seconds(min_delay))
            }
            Timing::After(delay) => whole_seconds(delay),
        };
        tracing::debug!(to = to.channel.name(), why, delay_s = delay, "delivery will be repeated");

        // The tried events go to the end of the queue, so that they cannot block the others.
        let due_at = |n| unix_now() + delay + u64::from(n < MAX_WRAPS_PER_CONNECTION);
        let times =
            pending.iter().enumerate().map(|(n, delivery)| (delivery.id, due_at(n))).collect();
        store.deliveries().schedule(to, times, why).await
    }
}

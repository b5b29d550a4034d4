//! Works through the queue of deliveries: one attempt at a time for each destination, with retries for a week.

use std::{collections::HashSet, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::time::sleep;

use super::OwnerService;
use crate::{
    clock::unix_now,
    pipeline::StoreError,
    protocol::{EventId, Reason, inbox::MAX_WRAPS_PER_CONNECTION},
    store::owners::{
        deferred_sharing::LocatedEvent,
        deliveries::{Channel, Destination},
    },
    tasks,
};

/// Attempts in flight for each channel, so that dead relays do not delay direct messages.
const MAX_ATTEMPTS: usize = 16;
const GIVE_UP_AFTER_S: u64 = 7 * 86_400;
const MIN_BACKOFF_S: u64 = 2;
/// With the time of an attempt, a returning recipient has their messages within a minute.
const MAX_INBOX_BACKOFF_S: u64 = 40;
const MAX_RELAY_BACKOFF_S: u64 = 3_600;
/// No retry is scheduled later than this, so a later time was stored while the clock was ahead.
const MAX_DELAY_S: u64 = MAX_RELAY_BACKOFF_S + 2;
pub(super) const STORE_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Timers stand still while a laptop sleeps, and the queue goes by the clock.
const MAX_SLEEP: Duration = Duration::from_secs(10);
pub(super) const REMOVED: &str = "the event was deleted, replaced or evicted";
const OUTBOX_OFF: &str = "outbox.enabled is off";

/// A failed attempt that will be repeated.
pub(super) struct Retry {
    pub why: String,
    pub min_delay: Duration,
    /// Limits the backoff, but not `min_delay`.
    pub max_delay: Duration,
}

impl<E: std::fmt::Display> From<E> for Retry {
    fn from(error: E) -> Self {
        Self { why: error.to_string(), min_delay: Duration::ZERO, max_delay: Duration::MAX }
    }
}

impl OwnerService {
    /// Queues a stored event for at least one destination. Returns when this is on disk.
    pub(super) async fn enqueue(&self, id: EventId, to: Vec<Destination>) -> Result<(), Reason> {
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

    /// Ends a delivery whose event was removed or has expired during the attempt. Returns whether it did.
    pub(super) async fn finish_if_removed(
        &self,
        id: EventId,
        to: &Destination,
    ) -> Result<bool, StoreError> {
        let why = match self.setup.store.locate(id).await? {
            None => REMOVED,
            Some(stored) if stored.event.is_expired(unix_now()) => "the event has expired",
            Some(_) => return Ok(false),
        };
        self.finish(id, to, Some(why)).await.map(|()| true)
    }

    /// Ends the backoff of the deliveries that have waited for the outbox to be turned on.
    pub(super) async fn resume_outbox(self: Arc<Self>) {
        // After a failure, they are tried when their backoff ends.
        let _ = self.setup.store.deliveries().retry_now(OUTBOX_OFF).await;
        self.queue_changed.notify_one();
    }

    pub(super) async fn dispatch_loop(self: Arc<Self>) {
        let (mut attempts, mut in_flight) =
            (FuturesUnordered::new(), HashSet::<Destination>::new());
        loop {
            let pending = self.setup.store.deliveries().pending_destinations(MAX_DELAY_S).await;
            let mut wait = if pending.is_ok() { Duration::MAX } else { STORE_RETRY_DELAY };
            for (to, due_at) in pending.unwrap_or_default() {
                let left = Duration::from_secs(due_at.saturating_sub(unix_now()));
                if !left.is_zero() {
                    wait = left.min(MAX_SLEEP);
                    break;
                }
                let busy = in_flight.iter().filter(|other| other.channel == to.channel).count();
                if busy < MAX_ATTEMPTS && in_flight.insert(to.clone()) {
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
                Some(to) = attempts.next() => { in_flight.remove(&to); }
                () = self.queue_changed.notified() => {}
                () = sleep(wait) => {}
            }
        }
    }

    async fn attempt(self: Arc<Self>, to: Destination) -> Result<(), StoreError> {
        let store = &self.setup.store;
        let (mut events, mut min_age): (Vec<LocatedEvent>, _) = (Vec::new(), u64::MAX);
        let pending = store.deliveries().pending(&to).await?;
        for delivery in pending.iter().take(MAX_WRAPS_PER_CONNECTION) {
            let age = unix_now().saturating_sub(delivery.queued_at);
            min_age = min_age.min(age);
            let failure = match store.locate(delivery.id).await? {
                None => REMOVED.to_owned(),
                Some(_) if age > GIVE_UP_AFTER_S => {
                    format!("gave up after a week: {}", delivery.detail)
                }
                Some(event) => {
                    events.push(event);
                    continue;
                }
            };
            self.finish(delivery.id, &to, Some(&failure)).await?;
        }
        let (result, max_backoff) = match to.channel {
            _ if events.is_empty() => return Ok(()),
            Channel::Inbox => (self.send_to_inbox(&to, &events).await, MAX_INBOX_BACKOFF_S),
            _ if !self.outbox().config.enabled => (Err(OUTBOX_OFF.into()), MAX_RELAY_BACKOFF_S),
            Channel::Outbox => (self.choose_relays(&to, &events).await, MAX_RELAY_BACKOFF_S),
            Channel::Relay | Channel::Stream => {
                (self.send_to_relay(&to, &events).await, MAX_RELAY_BACKOFF_S)
            }
        };
        let Err(Retry { why, min_delay, max_delay }) = result else { return Ok(()) };
        // A delay that grows with the age is an exponential backoff without a counter.
        let backoff = (min_age / 2).clamp(MIN_BACKOFF_S, max_backoff).min(max_delay.as_secs());
        let delay = backoff.max(min_delay.as_secs().min(MAX_RELAY_BACKOFF_S) + 1);
        // The tried events go to the end of the queue, so that they cannot block the others.
        let due_at = |n| unix_now() + delay + u64::from(n < MAX_WRAPS_PER_CONNECTION);
        let times =
            pending.iter().enumerate().map(|(n, delivery)| (delivery.id, due_at(n))).collect();
        store.deliveries().schedule(to, times, why).await
    }
}

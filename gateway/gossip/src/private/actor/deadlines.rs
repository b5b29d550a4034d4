//! Does what is due at a time in a private topic: ends epochs, renews the roster, and saves the state.

use std::{sync::Arc, time::Duration};

use nostr_gateway_protocol::private::epochs::{Command, Input};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::Instant;

use crate::private::{error::PrivateTopicError, state::PrivateTopic};

/// The delay after the end of an epoch could not be saved.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(5);
/// After a start or a change of the network, an admin first tries to get a newer roster from members, instead
/// of renewing an outdated one.
const RENEW_DELAY: Duration = Duration::from_secs(5);
/// How often it is saved when members were seen.
const SAVE_INTERVAL: Duration = Duration::from_secs(3_600);
/// The time between ticks while nothing is due.
const IDLE_TICK_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Deadlines<'a> {
    topic: &'a Arc<PrivateTopic>,
    no_tick_before: Instant,
    no_renewal_before: Instant,
    pub save_at: Instant,
    /// False after a failure. The state may then have a removal that is not saved.
    pub is_saved: bool,
}

impl<'a> Deadlines<'a> {
    /// Handles the epochs that ended while the gateway was not running.
    pub async fn start(topic: &'a Arc<PrivateTopic>) -> Self {
        let no_tick_before = tick(topic, false).await;
        let now = Instant::now();
        Self {
            topic,
            no_tick_before,
            no_renewal_before: now + RENEW_DELAY,
            save_at: now,
            is_saved: true,
        }
    }

    pub fn delay_renewal(&mut self) {
        self.no_renewal_before = Instant::now() + RENEW_DELAY;
    }

    /// When an epoch ends, the roster expires, or the admin renews it, whichever comes first.
    pub fn next_tick(&self) -> Instant {
        let topic = self.topic;
        let epoch_end = topic.next_tick().map(until);
        let expiry = topic.valid_until().filter(|end| unix_now() < *end).map(until);
        let renewal = if topic.must_list() {
            Some(Instant::now())
        } else {
            topic.renew_at().map(|at| until(at).max(self.no_renewal_before))
        };

        let first = [epoch_end, expiry, renewal].into_iter().flatten().min();
        first.unwrap_or_else(|| Instant::now() + IDLE_TICK_INTERVAL).max(self.no_tick_before)
    }

    pub async fn tick(&mut self) {
        let may_renew = Instant::now() >= self.no_renewal_before;
        self.no_tick_before = tick(self.topic, may_renew).await;
    }

    pub fn save_soon(&mut self) {
        self.save_at = Instant::now();
    }

    pub async fn save_if_due(&mut self) {
        if Instant::now() < self.save_at {
            return;
        }
        self.is_saved = self.topic.save_details().await.is_ok();
        self.save_at =
            Instant::now() + if self.is_saved { SAVE_INTERVAL } else { SAVE_RETRY_DELAY };
    }

    pub async fn save_at_end(self) {
        if !self.is_saved
            && let Err(error) = self.topic.save_details().await
        {
            tracing::warn!(%error, "cannot save the state of a private topic");
        }
    }
}

/// Handles epochs that have ended, and renews the roster. Returns the earliest time for the next call.
async fn tick(private_topic: &Arc<PrivateTopic>, may_renew: bool) -> Instant {
    let is_due = private_topic.must_list()
        || may_renew && private_topic.renew_at().is_some_and(|at| at <= unix_now());
    let input = if is_due { Input::Command(Command::Renew) } else { Input::Tick };
    match private_topic.step(input).await {
        Ok(refusals) if !refusals.is_empty() => {}
        Ok(_) => {
            if is_due {
                private_topic.record_renewal();
            }
            return Instant::now();
        }
        // The task is about to be cancelled.
        Err(PrivateTopicError::Left) => {}
        Err(error) => tracing::warn!(%error, "cannot save the state of a private topic"),
    }
    Instant::now() + SAVE_RETRY_DELAY
}

/// Returns when a time in Unix seconds has passed, within limits.
fn until(unix: u64) -> Instant {
    let left = unix.saturating_sub(unix_now()).min(3_600);
    Instant::now() + Duration::from_secs(left).max(Duration::from_millis(200))
}

//! Decides whether short answers are whole. A relay may cut one, and still end it with a plain EOSE.
//!
//! So an answer counts only if the relay still sends events right after it. The answers to later requests often show
//! that. Otherwise a probe asks for events that the relay is known to have, once for a whole [`Batch`] of answers.
//! An answer that ends with its [marker](super::markers) needs neither, unless the gateway has read very much.
//! Nor does one with as many events as the relay has [counted](super::counts).
//!
//! Events are submitted at once. Only the saved progress waits for the evidence.
//!
//! The evidence has a limit. Another device at this address may have used nearly all of a read budget. An answer that
//! lacks a long event then looks as if the relay had no such event, and only a count tells the two apart. Where there
//! is none, a later look-back, reconciliation or `sync` fetches the event.

use std::{sync::Arc, time::Duration};

use nostr_gateway_protocol::Filter;
use nostr_gateway_sys::{
    clock::unix_now,
    tasks::{self, OwnedTask},
};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};

use super::{
    known_events::LongestAnswer,
    request::{MAX_RATE_LIMITED, Step, StoredRequest},
};
use crate::relays::{Connection, Priority, RelayClientError, RequestFailure};

/// Before a request is repeated at a relay that has no known event.
const REPEAT_DELAY: Duration = Duration::from_secs(1);
/// The same where a read budget is likely, so that it has room for a long event again.
const REPEAT_DELAY_AT_BUDGET: Duration = Duration::from_secs(5);
/// That request has the first filter of so many requests.
const MAX_REPEATED: usize = 4;
/// An event that was created this shortly before an answer may have reached the relay after it, in seconds.
pub(in crate::relays) const MAX_ARRIVAL_DELAY_S: u64 = 60;

/// Whether the answers are whole, or why that is in doubt.
pub type Verdict = Result<(), RequestFailure>;

/// Requests whose answers share their evidence. Use their events at once, but save no progress before
/// [`Self::is_confirmed`] or [`Self::confirm`] says so.
pub struct Batch {
    shared: Arc<Shared>,
    /// Sends the probe in time while the owner is busy.
    timer: Mutex<Option<OwnedTask<()>>>,
}

struct Shared {
    connection: Connection,
    state: Mutex<State>,
    has_doubt: Notify,
    /// Held during a probe.
    probing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    waiting: Option<Doubt>,
    /// It stays here if its probe is cancelled.
    probed: Option<Doubt>,
    failure: Option<RequestFailure>,
}

/// Answers that have no evidence yet.
#[derive(Clone)]
struct Doubt {
    /// They are whole once the connection has brought this total of stored events, in bytes.
    due_bytes: u64,
    probe_at: Instant,
    /// The cuts of the relay before the first of them.
    cuts: u64,
    /// The first filters of the first requests without events, and when the last one ended, in Unix seconds.
    unmatched: Vec<Filter>,
    ended_at: u64,
}

impl Connection {
    pub fn batch(&self) -> Batch {
        let shared = Shared {
            connection: self.clone(),
            state: Mutex::default(),
            has_doubt: Notify::new(),
            probing: tokio::sync::Mutex::default(),
        };
        Batch { shared: Arc::new(shared), timer: Mutex::default() }
    }
}

impl Batch {
    pub fn connection(&self) -> &Connection {
        &self.shared.connection
    }

    /// Whether all answers so far are known to be whole.
    pub fn is_confirmed(&self) -> bool {
        let state = self.shared.state();
        state.waiting.is_none() && state.probed.is_none() && state.failure.is_none()
    }

    /// Gets the evidence for all answers so far. After a failure they must be requested again, and the batch is
    /// ready for that.
    ///
    /// # Errors
    /// When the connection has ended.
    pub async fn confirm(&self) -> Result<Verdict, RelayClientError> {
        // Boxed, because it is large and brief.
        Box::pin(self.shared.settle()).await?;
        Ok(self.shared.state().failure.take().map_or(Ok(()), Err))
    }

    /// Like [`Self::confirm`], but a failure stays, so that the batch's owner learns of it, too.
    ///
    /// # Errors
    /// When the connection has ended.
    pub async fn check(&self) -> Result<Verdict, RelayClientError> {
        Box::pin(self.shared.settle()).await?;
        Ok(self.failure().map_or(Ok(()), Err))
    }

    /// Why earlier answers are in doubt for good.
    pub(in crate::relays) fn failure(&self) -> Option<RequestFailure> {
        self.shared.state().failure.clone()
    }

    /// Adds a short answer that has just ended.
    pub(in crate::relays) fn add(&self, filters: Vec<Filter>, events: u64) {
        let connection = self.connection();
        let required = connection.relay().meter.lock().required_evidence();
        let (received, cuts) = connection.stored_bytes_and_cuts();
        let mut doubt = Doubt {
            due_bytes: received + required.bytes,
            probe_at: Instant::now() + required.within,
            cuts,
            unmatched: filters.into_iter().take(usize::from(events == 0)).collect(),
            ended_at: unix_now(),
        };

        let mut state = self.shared.state();
        if let Some(earlier) = state.waiting.take() {
            doubt.unmatched = [earlier.unmatched, doubt.unmatched].concat();
            doubt.unmatched.truncate(MAX_REPEATED);
            doubt.due_bytes = doubt.due_bytes.max(earlier.due_bytes);
            doubt.probe_at = doubt.probe_at.min(earlier.probe_at);
        }
        state.waiting = Some(doubt);
        drop(state);

        let start = || tasks::spawn_owned("relay probe", self.shared.clone().probe_in_time());
        self.timer.lock().get_or_insert_with(start);
        self.shared.has_doubt.notify_one();
    }
}

impl Shared {
    /// The state, after what the connection has shown since the last call.
    fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        let (received, cuts) = self.connection.stored_bytes_and_cuts();
        let mut state = self.state.lock();
        if state.waiting.take_if(|doubt| doubt.cuts != cuts).is_some() {
            state.failure = Some(RequestFailure::Cut);
        }
        state.waiting.take_if(|doubt| received >= doubt.due_bytes);
        state
    }

    /// Returns when the connection has ended.
    async fn probe_in_time(self: Arc<Self>) {
        loop {
            let probe_at = self.state().waiting.as_ref().map(|doubt| doubt.probe_at);
            match probe_at {
                None => self.has_doubt.notified().await,
                Some(at) if at > Instant::now() => tokio::select! {
                    () = sleep_until(at) => {}
                    () = self.has_doubt.notified() => {}
                },
                Some(_) if Box::pin(self.settle()).await.is_err() => return,
                Some(_) => {}
            }
        }
    }

    /// Ends the present doubts, one way or the other.
    async fn settle(&self) -> Result<(), RelayClientError> {
        let _probing = self.probing.lock().await;
        self.settle_probed().await?;
        {
            let mut state = self.state();
            state.probed = state.waiting.take();
        }
        self.settle_probed().await
    }

    async fn settle_probed(&self) -> Result<(), RelayClientError> {
        let Some(doubt) = self.state().probed.clone() else { return Ok(()) };
        let verdict = self.probe(&doubt).await?;
        self.connection.relay().save_limits().await;

        let mut state = self.state();
        state.probed = None;
        state.failure = state.failure.take().or(verdict.err());
        Ok(())
    }

    async fn probe(&self, doubt: &Doubt) -> Result<Verdict, RelayClientError> {
        let link = self.connection.link();
        let missing = doubt.due_bytes.saturating_sub(self.connection.stored_bytes_and_cuts().0);
        let long = if missing > 1 { link.longest_answer.lock().probe(missing) } else { None };
        let is_long = long.is_some();
        let Some(filter) = long.or_else(|| self.connection.known_events().lock().latest.probe())
        else {
            return self.repeat(doubt).await;
        };

        let mut expected = filter.limit.unwrap_or(1);
        let mut answer = self.ask(vec![filter], doubt).await?;

        // Some relays count hidden events against a limit, so only the request itself is known to bring them.
        let whole = link.longest_answer.lock().whole().filter(|_| is_long);
        if let Some((filter, events)) = whole
            && answer.as_ref().is_ok_and(|times| !has_most(times, expected))
        {
            expected = events;
            answer = self.ask(vec![filter], doubt).await?;
        }

        match answer {
            Ok(times) if has_most(&times, expected) => {
                self.connection.relay().meter.lock().record_evidence();
                Ok(Ok(()))
            }
            Ok(times) => {
                // The events may also be gone, so they must not fail each later probe.
                *link.longest_answer.lock() = LongestAnswer::default();
                if times.is_empty() {
                    self.connection.known_events().lock().latest.record_missing();
                }
                Ok(Err(self.cut()))
            }
            Err(cause) if cause.is_forbidden() => self.repeat(doubt).await,
            Err(cause) => Ok(Err(cause)),
        }
    }

    /// Without a known event, it is enough that empty answers are still empty after a pause.
    async fn repeat(&self, doubt: &Doubt) -> Result<Verdict, RelayClientError> {
        let one_event = |filter: &Filter| Filter { limit: Some(1), ..filter.clone() };
        let filters = doubt.unmatched.iter().map(one_event).collect();
        let Some(filters) =
            self.connection.limits().group(filters, |filter| filter).into_iter().next()
        else {
            return Ok(Ok(()));
        };

        sleep(if self.connection.uses_markers() { REPEAT_DELAY_AT_BUDGET } else { REPEAT_DELAY })
            .await;
        let is_old = |at: &u64| at.saturating_add(MAX_ARRIVAL_DELAY_S) < doubt.ended_at;
        Ok(match self.ask(filters, doubt).await? {
            Ok(times) if times.is_empty() => Ok(()),
            Ok(times) if times.iter().any(is_old) => Err(self.cut()),
            // The relay may be without fault, but the answers do not count.
            Ok(_) => Err(RequestFailure::Cut),
            Err(cause) => Err(cause),
        })
    }

    /// Sends a request, and returns the `created_at` of each of its events.
    async fn ask(
        &self,
        filters: Vec<Filter>,
        doubt: &Doubt,
    ) -> Result<Result<Vec<u64>, RequestFailure>, RelayClientError> {
        let mut attempts = 0;
        loop {
            let mut request =
                StoredRequest::send(&self.connection, filters.clone(), Priority::Probe).await?;
            let mut times = Vec::new();
            let cause = loop {
                match request.next().await? {
                    Step::Event(event) => times.push(event.created_at),
                    Step::Whole { .. } => break None,
                    Step::Failed(cause) => break Some(cause),
                }
            };

            attempts += 1;
            match cause {
                _ if self.connection.stored_bytes_and_cuts().1 != doubt.cuts => {
                    return Ok(Err(RequestFailure::Cut));
                }
                Some(RequestFailure::RateLimited(_)) if attempts <= MAX_RATE_LIMITED => {}
                Some(cause) if times.is_empty() => return Ok(Err(cause)),
                Some(_) | None => return Ok(Ok(times)),
            }
        }
    }

    fn cut(&self) -> RequestFailure {
        self.connection.record_cut(None);
        RequestFailure::Cut
    }
}

/// A few of the expected events may have been deleted.
const fn has_most(times: &[u64], expected: u64) -> bool {
    times.len() as u64 * 4 >= expected * 3
}

//! Gives the sessions of a relay their connection, and starts a new session when one ends.

use std::{convert::Infallible, sync::atomic::Ordering, time::Duration};

use nostr_gateway_pipeline::refetch::Source;
use nostr_gateway_sys::backoff::doubled;
use tokio::time::{Instant, sleep, timeout};

use super::{RelayContext, session::Session};
use crate::{
    backfill::BackfillError,
    receive::{MAX_QUIET_CUTS, UpstreamRelay},
    relays::{Connection, Purpose, RequestFailure},
};

const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
const MAX_BACKFILL_WAIT: Duration = Duration::from_secs(600);
const BACKFILL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl RelayContext {
    /// Runs beside the relay's main connection.
    pub(crate) async fn run(&self, relay: &UpstreamRelay, main: &Connection) -> Infallible {
        if self.stream.is_following() {
            // A secondary relay gets few requests, and the notes themselves matter most.
            let until = Instant::now() + MAX_BACKFILL_WAIT;
            while relay.is_backfilling() && Instant::now() < until {
                sleep(BACKFILL_CHECK_INTERVAL).await;
            }
        }
        let mut own: Option<Connection> = None;
        // Sessions in a row that have not had all of their requests answered.
        let mut failures = 0_u32;
        loop {
            self.pending.lock().put_back_taken();
            while !self.pending.lock().has_work {
                self.wake.notified().await;
            }
            let result = Box::pin(self.run_session(relay, main, &mut own, &mut failures)).await;
            self.pending.lock().has_work = true;
            if let Err(error) = result {
                let is_cut = matches!(error, BackfillError::Unanswered(RequestFailure::Cut));
                if !is_cut || failures >= MAX_QUIET_CUTS {
                    self.report_problem(relay, error.to_string());
                }
                own.take_if(|own| {
                    own.is_closed() || !matches!(error, BackfillError::Unanswered(_))
                });
                sleep(doubled(MIN_BACKOFF, failures, MAX_BACKOFF)).await;
            }
            failures = failures.saturating_add(1);
        }
    }

    /// Requests all that is wanted once, on the connection of a visit.
    pub(crate) async fn visit(
        &self,
        relay: &UpstreamRelay,
        client: &Connection,
    ) -> Result<(), BackfillError> {
        if self.stream.quota.left().await? == 0 {
            return Err(BackfillError::OverQuota);
        }
        let parts = Vec::from_iter(self.demand.borrow().answered.iter().map(|query| query.part));
        self.pending.lock().backfilled.extend(parts);
        Box::pin(Session::new(relay, self, client, true, 0).work_once()).await
    }

    /// Repeats the passes if the journal has new entries for this context. They read these themselves.
    pub(crate) async fn read_journal(&self, relay: &UpstreamRelay) {
        // The rule may have refused what a search has found at another relay. A pass over all notes starts those again.
        if self.stream.is_following() {
            self.stream.forget_searches();
            self.passed.lock().ask_for_old_notes();
            self.add(|pending| pending.has_gap = true);
        }

        let source = Source::Context(relay.backfill.key.clone());
        let entries =
            relay.backfill.store.refetch_entries(source, self.last_entry.load(Ordering::Relaxed));
        // The store logs why it fails, and the next session has new passes anyway.
        if let Some(last) = entries.await.unwrap_or_default().last() {
            self.last_entry.store(last.number, Ordering::Relaxed);
            self.add(|pending| pending.has_gap = true);
        }
    }

    /// Makes the passes wait for the backfill of a new main connection.
    pub(crate) fn reset(&self) {
        self.pending.lock().backfilled.clear();
        self.passed.lock().reconnected();
    }

    pub(super) fn report_problem(&self, relay: &UpstreamRelay, problem: String) {
        let previous = self.status.lock().problem.replace(problem.clone());
        if previous.as_ref() != Some(&problem) {
            let stream = &*relay.source.stream;
            let url = &*self.url;
            tracing::warn!(stream, url, error = problem, "cannot fetch context; retrying");
        }
    }

    async fn run_session(
        &self,
        relay: &UpstreamRelay,
        main: &Connection,
        own: &mut Option<Connection>,
        failures: &mut u32,
    ) -> Result<(), BackfillError> {
        if self.stream.quota.left().await? == 0 {
            return Err(BackfillError::OverQuota);
        }
        if own.as_ref().is_none_or(Connection::is_closed) {
            // Dropped first, because the relay learns from how it has ended.
            *own = None;
            *own = connect(relay, main).await;
        }
        let client = own.as_ref().unwrap_or(main);
        let session = Session::new(relay, self, client, own.is_none(), *failures);
        let result = tokio::select! {
            result = Box::pin(session.work()) => result,
            result = Box::pin(session.listen()) => result,
            why = client.closed() => Err(why.into()),
        };
        if session.has_succeeded() {
            *failures = 0;
        }
        result
    }
}

/// The second connection; `None` if the relay gives none now.
async fn connect(relay: &UpstreamRelay, main: &Connection) -> Option<Connection> {
    let client = relay.remote.connect(&relay.access, Purpose::Context, &relay.tasks).await.ok()?;
    if main.is_authenticated() {
        // Until then, the relay may hide events. Some send a challenge only when they refuse something.
        let _ = timeout(CHALLENGE_TIMEOUT, client.authenticated()).await;
    }
    Some(client)
}

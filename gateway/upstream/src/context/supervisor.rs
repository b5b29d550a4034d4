//! Gives the sessions of a relay their connection, and starts a new session when one ends.

use std::{convert::Infallible, time::Duration};

use nostr_gateway_sys::backoff::doubled;
use tokio::time::{sleep, timeout};

use super::{RelayContext, session::Session};
use crate::{
    backfill::BackfillError,
    relay::UpstreamRelay,
    relays::{Connection, Purpose},
};

const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(300);

impl RelayContext {
    /// Runs beside the relay's main connection.
    pub(crate) async fn run(&self, relay: &UpstreamRelay, main: &Connection) -> Infallible {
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
                self.report_problem(relay, error.to_string());
                own.take_if(|own| {
                    own.is_closed() || !matches!(error, BackfillError::Unanswered(_))
                });
                sleep(doubled(MIN_BACKOFF, failures, MAX_BACKOFF)).await;
            }
            failures = failures.saturating_add(1);
        }
    }

    /// Makes the passes wait for the backfill of a new main connection.
    pub(crate) fn reset(&self) {
        self.pending.lock().backfilled.clear();
    }

    pub(super) fn report_problem(&self, relay: &UpstreamRelay, problem: String) {
        let previous = self.status.lock().problem.replace(problem.clone());
        if previous.as_ref() != Some(&problem) {
            let (stream, url) = (&*relay.source.stream, &*self.url);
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

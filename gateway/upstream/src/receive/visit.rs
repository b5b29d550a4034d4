//! A visit: one connection that fetches what a relay has stored, without live subscriptions.

use std::time::Duration;

use tokio::time::timeout;

use super::UpstreamRelay;
use crate::{
    backfill::BackfillError,
    relays::{Connection, Purpose},
};

/// A visit for notes gives way to others after this long, and the next one goes on from there.
const NOTES_TIMEOUT: Duration = Duration::from_secs(600);
/// Longer, because the next visit would ask about all notes again.
const CONTEXT_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Some relays send a challenge only when they refuse something.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a visit has not brought everything.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VisitError {
    /// There was no connection, or the first request was refused.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Incomplete(String),
}

impl UpstreamRelay {
    /// Fetches the missing events of all queries, and then the context that is wanted.
    pub async fn visit(&self) -> Result<(), VisitError> {
        let connecting = self.remote.connect(&self.access, Purpose::Stream, &self.tasks);
        let client = connecting
            .await
            .map_err(|unavailable| VisitError::Unavailable(unavailable.error.to_string()))?;
        self.metrics.upstream_connects.inc();
        if self.access.options.auth.is_some() {
            // Until then, the relay may hide events.
            let _ = timeout(CHALLENGE_TIMEOUT, client.authenticated()).await;
        }
        let max_time = if self.source.context.is_some() { CONTEXT_TIMEOUT } else { NOTES_TIMEOUT };
        let fetching = async {
            tokio::select! {
                fetched = self.fetch_all(&client) => fetched?,
                never = self.serve_waiting_events(&client) => match never {},
            }
            self.serve_waiting_events_once(&client).await
        };
        let gap = match timeout(max_time, fetching).await {
            Ok(Ok(())) => self.status().catch_up.gap,
            Ok(Err(BackfillError::Unanswered(cause))) if cause.is_forbidden() => {
                return Err(VisitError::Unavailable(cause.to_string()));
            }
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some("the visit took too long".to_owned()),
        };
        gap.map_or(Ok(()), |why| Err(VisitError::Incomplete(why)))
    }

    async fn fetch_all(&self, client: &Connection) -> Result<(), BackfillError> {
        let wanted = self.demand.borrow().wanted.clone();
        let backfill = self.backfill_on(client);
        self.backfill.record_first_read().await?;

        let mut fetched = Vec::new();
        for part in &wanted {
            self.backfill.plan_reconnect(part).await?;
            match backfill.part(part).await {
                Ok(()) => fetched.push(part),
                // A rule against one filter must not cost the others.
                Err(BackfillError::Unanswered(cause))
                    if cause.is_forbidden() && !fetched.is_empty() =>
                {
                    self.status_tracker.report_gap(cause.to_string());
                }
                Err(error) => {
                    // The earlier queries keep their progress, if the relay still answers.
                    let _ = backfill.confirm().await;
                    return Err(error);
                }
            }
        }
        for part in &fetched {
            backfill.look_back(part).await?;
        }
        backfill.confirm().await?;
        if fetched.len() == wanted.len() {
            self.backfill.record_complete().await?;
        }

        match &self.source.context {
            Some(context) => context.visit(self, client).await,
            None => Ok(()),
        }
    }
}

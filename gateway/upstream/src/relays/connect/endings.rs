//! Learns from attempts that fail and from connections that end: the backoff, and limits that show only so.

use std::time::Duration;

use tokio::time::Instant;

use super::{RELEASE_DELAY, Unavailable, requested_delay};
use crate::relays::{
    Purpose, RelayClientError, RemoteRelay,
    backoff::{AttemptOutcome, MAX_BACKOFF},
    limits::{GUESS_TTL, LIMIT_TTL, Limit},
    link::Link,
};

/// A relay that ends a connection this soon, without any answer, has turned it away.
const TURNED_AWAY_WITHIN: Duration = Duration::from_secs(3);
/// No relay closes the connection on a shorter request than this, in bytes.
const MIN_FATAL_REQUEST: usize = 2_000;

impl RemoteRelay {
    /// Learns the limit on connections if the relay refuses one beside others. Returns whether it did.
    pub(super) fn learn_from_refused_connection(&self, error: &RelayClientError) -> bool {
        let (ttl, retry_after) = match error {
            RelayClientError::Http { status: 429, retry_after, .. } => (LIMIT_TTL, *retry_after),
            // nginx answers 503, and others hang up. But so does a relay that restarts.
            RelayClientError::Http { retry_after, .. } => (GUESS_TTL, *retry_after),
            RelayClientError::NoWebsocket(_) => (GUESS_TTL, None),
            _ => return false,
        };
        let is_learned = self.learn_connection_limit(ttl);
        if is_learned && let Some(delay) = retry_after {
            let not_before = (error.clone(), Instant::now() + delay);
            self.connections.state.lock().not_before = Some(not_before);
        }
        is_learned
    }

    /// Takes the open connections as all that the relay allows. Returns whether there are any.
    fn learn_connection_limit(&self, ttl: Duration) -> bool {
        let open = {
            let mut state = self.connections.state.lock();
            state.drop_ended();
            state.turned_away_at = Some(Instant::now());
            state.links.len()
        };
        if open > 0 {
            self.learn("", Limit::Connections, open, ttl);
        }
        open > 0
    }

    pub(super) fn failed(
        &self,
        error: RelayClientError,
        purpose: Purpose,
        took: Duration,
    ) -> Unavailable {
        tracing::debug!(url = &*self.url, ?purpose, %error, "cannot connect to a relay");

        let requested = requested_delay(&error);
        // These say nothing about the relay: other work may skip the address check, or use another proxy.
        let is_of_caller = matches!(error, RelayClientError::PrivateAddress(_))
            || purpose == Purpose::Command && requested.is_none();
        if is_of_caller {
            return Unavailable { error, retry_after: MAX_BACKOFF, failures: 1 };
        }
        // At least as long as it took, so that lookups skip a silent relay.
        let retry_after = requested.max(Some(took));
        self.connections.state.lock().back_off(error, AttemptOutcome::Failed { retry_after })
    }

    /// Starts the backoff after a stream has lost its connection.
    pub(in crate::relays) fn stream_lost(&self, link: &Link, why: RelayClientError) -> Unavailable {
        let mut state = self.connections.state.lock();
        let outcome = match &why {
            RelayClientError::TakingTurns { .. } | RelayClientError::ClosedHere => {
                return Unavailable { error: why, retry_after: RELEASE_DELAY, failures: 0 };
            }
            RelayClientError::Oversized(_) if !state.has_long_messages => {
                AttemptOutcome::Worked(Duration::ZERO)
            }
            RelayClientError::Misbehaved(_) | RelayClientError::Oversized(_) => {
                AttemptOutcome::Misbehaved
            }
            _ if link.usage.lock().has_answered => AttemptOutcome::Worked(link.opened_at.elapsed()),
            _ => AttemptOutcome::Failed { retry_after: None },
        };
        state.has_long_messages |= matches!(why, RelayClientError::Oversized(_));
        state.back_off(why, outcome)
    }

    /// Closes a link, and learns from the way in which it has ended.
    pub(in crate::relays) fn release(&self, link: &Link) {
        let why = link.end_reason();
        link.close();
        tracing::debug!(url = &*self.url, purpose = ?link.purpose, ?why, "connection to a relay released");

        let (has_answered, lost_request) = {
            let usage = link.usage.lock();
            (usage.has_answered, usage.lost_request_bytes)
        };
        match (why, lost_request) {
            (Some(RelayClientError::Oversized(_)), _) => {
                self.connections.state.lock().has_long_messages = true;
            }
            (Some(RelayClientError::Ended(_)), Some(bytes)) if bytes > MIN_FATAL_REQUEST => {
                self.learn_from_fatal_request(&link.access.identity(), bytes);
            }
            (Some(why @ RelayClientError::Ended(_)), _) if !has_answered => {
                let is_at_limit = link.opened_at.elapsed() < TURNED_AWAY_WITHIN
                    && self.learn_connection_limit(GUESS_TTL);
                // A stream reports its loss itself.
                if link.purpose.is_visit() && !is_at_limit {
                    let failed = AttemptOutcome::Failed { retry_after: None };
                    self.connections.state.lock().back_off(why, failed);
                }
            }
            _ => {}
        }
    }

    /// Some relays close the connection on a long request. It also ends by chance, so once proves nothing.
    fn learn_from_fatal_request(&self, identity: &str, bytes: usize) {
        let previous = self.connections.state.lock().fatal_request_bytes.replace(bytes);
        if previous.is_some() {
            let max = (bytes / 2).max(MIN_FATAL_REQUEST / 2);
            self.learn(identity, Limit::RequestBytes, max, LIMIT_TTL);
        }
    }
}

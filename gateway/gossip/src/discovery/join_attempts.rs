//! Measures the join attempts of one discovery method, for `status`.
//!
//! An attempt starts with the first join request. It succeeds when one of the requested peers becomes a
//! neighbor, and fails on timeout. Requests in between belong to the same attempt. A peer of a failed attempt
//! that connects later completes the attempt that is in flight then.

use std::{
    collections::BTreeSet,
    future::{Future, pending},
    pin::pin,
    time::{Duration, Instant},
};

use iroh::EndpointId;
use tokio::time::sleep_until;

use super::method::DiscoveryMethod;
use crate::topics::state::TopicState;

/// Peers tracked per attempt. A method asks only a few at a time, and an attempt is short.
const MAX_TRACKED_PEERS: usize = 256;

/// The join attempts of one discovery method in one topic.
pub struct JoinAttempts {
    step: DiscoveryMethod,
    limit: Duration,
    in_flight: Option<Attempt>,
    has_reported: bool,
}

struct Attempt {
    started_at: Instant,
    /// What the method chose from, as the beginning of the status text.
    chosen_from: String,
    requested: BTreeSet<EndpointId>,
    /// Peers of failed attempts. Dialing them may still succeed.
    earlier: BTreeSet<EndpointId>,
    /// It has failed, and no peer was asked since.
    given_up: bool,
}

impl Attempt {
    /// Counts the asked peers that are neighbors now.
    fn count_connected(&self, neighbors: &[EndpointId]) -> usize {
        let is_asked =
            |peer: &&EndpointId| self.requested.contains(*peer) || self.earlier.contains(*peer);
        neighbors.iter().filter(is_asked).count()
    }
}

impl JoinAttempts {
    /// `limit` is the timeout of one attempt (`discovery.timeout_ms`).
    pub const fn new(step: DiscoveryMethod, limit: Duration) -> Self {
        Self { step, limit, in_flight: None, has_reported: false }
    }

    /// Records which peers the method asks to join, and what it chose from. A round that finds no peer to ask
    /// ends at once. It is reported only if it is the first, or while there are no neighbors; otherwise the
    /// previous result stays, which tells how the neighbors were found.
    pub fn record_join(&mut self, state: &TopicState, chosen_from: &str, requested: &[EndpointId]) {
        let started_at = Instant::now();
        if let Some(attempt) = self.in_flight.as_mut().filter(|attempt| !attempt.given_up) {
            chosen_from.clone_into(&mut attempt.chosen_from);
            let room = MAX_TRACKED_PEERS.saturating_sub(attempt.requested.len());
            attempt.requested.extend(requested.iter().take(room));
        } else if requested.is_empty() {
            if !self.has_reported || state.neighbors().is_empty() {
                self.report(state, started_at, Ok(format!("{chosen_from}asked no peers")));
            }
        } else {
            state.begin(self.step);
            let mut earlier = BTreeSet::new();
            if let Some(before) = self.in_flight.take() {
                earlier.extend(
                    before.requested.into_iter().chain(before.earlier).take(MAX_TRACKED_PEERS),
                );
            }
            let requested = requested.iter().copied().take(MAX_TRACKED_PEERS).collect();
            let chosen_from = chosen_from.to_owned();
            self.in_flight =
                Some(Attempt { started_at, chosen_from, requested, earlier, given_up: false });
        }
    }

    /// Waits for `pause`, and records the result of the attempt in flight if it ends meanwhile.
    pub async fn wait_recording(&mut self, state: &TopicState, pause: impl Future<Output = ()>) {
        let mut pause = pin!(pause);
        loop {
            tokio::select! {
                () = &mut pause => return,
                () = self.finished(state) => {}
            }
        }
    }

    /// Waits until the attempt in flight ends, or a peer of a failed one connects late, and records the
    /// result. Never returns if no peer was asked. Cancel safe.
    pub async fn finished(&mut self, state: &TopicState) {
        let Some(attempt) = &mut self.in_flight else { return pending().await };
        let mut count = state.count();
        let mut over = pin!(sleep_until((attempt.started_at + self.limit).into()));
        let mut is_over = false;
        let connected = loop {
            let connected = attempt.count_connected(&state.neighbors());
            if connected > 0 || is_over {
                break connected;
            }
            tokio::select! {
                () = &mut over, if !attempt.given_up => is_over = true,
                changed = count.changed() => if changed.is_err() { pending().await },
            }
        };
        let (started_at, requested) = (attempt.started_at, attempt.requested.len());
        let text = format!("{}asked {requested}", attempt.chosen_from);
        let result = match (connected, attempt.given_up) {
            (0, _) => Err(format!("{text}, none connected within {} ms", self.limit.as_millis())),
            (connected, false) => Ok(format!("{text}, {connected} connected")),
            (connected, true) => Ok(format!("{text}, {connected} connected late")),
        };
        match result {
            Err(_) => attempt.given_up = true,
            Ok(_) => self.in_flight = None,
        }
        self.report(state, started_at, result);
    }

    fn report(&mut self, state: &TopicState, started_at: Instant, result: Result<String, String>) {
        self.has_reported = true;
        state.step(self.step, started_at, result);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt;
    use iroh::SecretKey;
    use nostr_gateway_pipeline::{JoinSource, metrics::Metrics};
    use nostr_gateway_protocol::TopicName;

    use super::super::method::MethodStatus;
    use super::*;

    const LIMIT: Duration = Duration::from_millis(80);

    fn state() -> TopicState {
        TopicState::new(TopicName::new("t").unwrap(), Arc::<Metrics>::default())
    }

    fn method_status(state: &TopicState) -> Option<MethodStatus> {
        state.status(JoinSource::Command, 7).steps.get(&DiscoveryMethod::Configured).cloned()
    }

    fn peers() -> [EndpointId; 3] {
        [1, 2, 3].map(|seed| SecretKey::from_bytes(&[seed; 32]).public())
    }

    #[tokio::test]
    async fn an_attempt_succeeds_when_an_asked_peer_connects() {
        let (state, [a, b, stranger]) = (state(), peers());
        let mut asking = JoinAttempts::new(DiscoveryMethod::Configured, Duration::from_secs(60));
        asking.record_join(&state, "", &[a]);
        assert!(method_status(&state).is_none(), "a request alone is no result");
        let comes = async {
            tokio::time::sleep(Duration::from_millis(30)).await;
            state.up(stranger);
            tokio::time::sleep(Duration::from_millis(30)).await;
            state.up(b);
        };
        // Peers that are asked later belong to the same attempt.
        asking.record_join(&state, "", &[b]);
        tokio::join!(comes, asking.finished(&state));
        let result = method_status(&state).unwrap();
        assert!(result.ok && (60..60_000).contains(&result.took_ms), "{result:?}");
        assert_eq!((result.attempts, result.result.as_str()), (1, "asked 2, 1 connected"));
        assert!(asking.finished(&state).now_or_never().is_none(), "no attempt is in flight");
        asking.record_join(&state, "", &[]);
        assert_eq!(method_status(&state).unwrap().attempts, 1, "all are neighbors");
    }

    #[tokio::test]
    async fn an_attempt_fails_on_timeout() {
        let (state, [a, _, stranger]) = (state(), peers());
        let mut asking = JoinAttempts::new(DiscoveryMethod::Configured, LIMIT);
        let started_at = Instant::now();
        state.up(stranger);
        asking.record_join(&state, "found 1, ", &[a]);
        // An interrupted wait does not end the attempt.
        asking.wait_recording(&state, tokio::time::sleep(LIMIT / 4)).await;
        assert!(method_status(&state).is_none() || started_at.elapsed() >= LIMIT);
        let is_told = async {
            while method_status(&state).is_none() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let ending = asking.wait_recording(&state, is_told);
        tokio::time::timeout(Duration::from_secs(30), ending).await.expect("the attempt times out");
        let result = method_status(&state).unwrap();
        assert!(!result.ok && result.took_ms >= LIMIT.as_millis() as u64, "{result:?}");
        let text = "found 1, asked 1, none connected within 80 ms";
        assert_eq!((result.result.as_str(), result.error.as_deref()), (text, Some(text)));
        assert_eq!((result.attempts, result.failures), (1, 1));
        state.down(stranger);
        asking.record_join(&state, "found 0, ", &[]);
        let result = method_status(&state).unwrap();
        assert!(result.ok && result.result == "found 0, asked no peers", "{result:?}");
    }

    #[tokio::test]
    async fn a_late_connection_is_recorded_as_success() {
        for asks_another in [false, true] {
            let (state, [a, b, _]) = (state(), peers());
            let mut asking = JoinAttempts::new(DiscoveryMethod::Configured, LIMIT);
            asking.record_join(&state, "", &[a]);
            asking.finished(&state).await;
            assert!(!method_status(&state).unwrap().ok);
            assert!(asking.finished(&state).now_or_never().is_none(), "a failure is reported once");
            if asks_another {
                asking.record_join(&state, "", &[b]);
            }
            state.up(a);
            asking.finished(&state).await;
            let result = method_status(&state).unwrap();
            assert!(result.ok && (result.attempts, result.failures) == (2, 1), "{result:?}");
            let text =
                if asks_another { "asked 1, 1 connected" } else { "asked 1, 1 connected late" };
            assert_eq!(result.result, text);
            assert!(asking.finished(&state).now_or_never().is_none());
        }
    }
}

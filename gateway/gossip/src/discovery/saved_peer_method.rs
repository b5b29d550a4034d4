//! Discovery method that joins neighbors of earlier runs, in public and private topics. [`SavedPeers`]
//! decides which ones, and [`rounds::saved_peers_delay`] how often.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use iroh::EndpointId;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{
    join_attempts::JoinAttempts,
    method::{DiscoveryMethod, FoundBy},
    request_join, rounds,
    saved_peers::{SavedPeers, UnansweredJoins},
    wait_for_next_round,
};
use crate::{config::DiscoveryConfig, topics::state::TopicState};

/// Joins the saved peers of one topic, and saves its present neighbors.
pub struct SavedPeerMethod {
    pub id: EndpointId,
    pub config: Arc<DiscoveryConfig>,
    pub remembered: SavedPeers,
    pub state: Arc<TopicState>,
    /// Peers for the topic. A public topic joins them; a private one first checks that they are members.
    pub join: mpsc::Sender<Vec<EndpointId>>,
}

impl SavedPeerMethod {
    /// Joins saved peers at start, and again while there are few neighbors. Runs until shutdown.
    pub async fn run(self, token: CancellationToken) {
        let steps = async {
            tokio::join!(self.join_saved_peers(), self.remembered.run());
        };
        token.run_until_cancelled(steps).await;
    }

    async fn join_saved_peers(&self) {
        let (remembered, state) = (&self.remembered, &self.state);
        let started_at = Instant::now();
        let mut has_reported = false;
        if let Err(error) = remembered.load_saved().await {
            tracing::warn!(%error, "cannot read saved peers");
            state.step(DiscoveryMethod::Remembered, started_at, Err(error.to_string()));
            has_reported = true;
        }
        let mut unanswered = UnansweredJoins::default();
        let limit = Duration::from_millis(self.config.timeout_ms);
        let mut asking = JoinAttempts::new(DiscoveryMethod::Remembered, limit);
        let mut asked_at: Option<Instant> = None;
        loop {
            let delay = rounds::saved_peers_delay(state.search.unchanged_for());
            let is_due = asked_at.is_none_or(|at| at.elapsed() >= delay);
            let neighbors = state.neighbors();
            if is_due && state.live_neighbors().len() < rounds::LOW_NEIGHBORS {
                asked_at = Some(Instant::now());
                let mut due = remembered.candidates();
                due.retain(|peer| !neighbors.contains(peer));
                // An empty list is reported only once.
                if (!due.is_empty() || !has_reported)
                    && let Some(due) =
                        request_join(self.id, state, &self.join, due, FoundBy::Remembered)
                {
                    has_reported = true;
                    unanswered.record(&due, Instant::now());
                    asking.record_join(state, "", &due);
                }
                let failed = unanswered.take_failed(&neighbors, Instant::now());
                remembered.record_failures(failed).await;
            }
            let next = wait_for_next_round(state, rounds::backed_off_delay, self.config.jitter_ms);
            asking.wait_recording(state, next).await;
        }
    }
}

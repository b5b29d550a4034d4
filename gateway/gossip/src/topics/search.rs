//! What makes a topic search for peers sooner: changes of the network, silent neighbors, and topic links.

use std::time::{Duration, Instant};

use iroh::EndpointId;
use tokio::sync::watch;

/// Gateways of topic links that are kept. The oldest is replaced.
const MAX_LINKED: usize = 8;

/// Shared by all discovery methods of a topic, and by the swarms of its epochs. Cheap to clone.
#[derive(Clone)]
pub struct Search(watch::Sender<State>);

struct State {
    changed_at: Instant,
    restarts: u64,
    are_all_silent: bool,
    linked: Vec<EndpointId>,
}

impl Default for Search {
    fn default() -> Self {
        Self(watch::Sender::new(State {
            changed_at: Instant::now(),
            restarts: 0,
            are_all_silent: false,
            linked: Vec::new(),
        }))
    }
}

impl Search {
    /// Ends the backoff, and starts a round of each discovery method.
    pub fn restart(&self) {
        self.0.send_modify(|state| {
            state.changed_at = Instant::now();
            state.restarts += 1;
        });
    }

    /// Ends the backoff, without an early round.
    pub fn neighbors_changed(&self) {
        self.0.send_if_modified(|state| {
            state.changed_at = Instant::now();
            false
        });
    }

    pub fn unchanged_for(&self) -> Duration {
        self.0.borrow().changed_at.elapsed()
    }

    pub fn restarts(&self) -> u64 {
        self.0.borrow().restarts
    }

    /// Waits until there were more restarts than `known`.
    pub async fn restarted(&self, known: u64) {
        // The channel stays open, because `self` is its sender.
        drop(self.0.subscribe().wait_for(|state| state.restarts > known).await);
    }

    /// Records whether the topic has neighbors, but hears none of them. It then searches as if it were alone,
    /// instead of waiting for their connections to time out.
    pub fn set_all_silent(&self, yes: bool) {
        if self.are_all_silent() != yes {
            self.0.send_modify(|state| state.are_all_silent = yes);
            if yes {
                self.restart();
            }
        }
    }

    pub fn are_all_silent(&self) -> bool {
        self.0.borrow().are_all_silent
    }

    /// Adds the gateway of a topic link. It is joined like a configured peer.
    pub fn add_linked(&self, peer: EndpointId) {
        self.0.send_modify(|state| {
            state.linked.retain(|other| *other != peer);
            state.linked.truncate(MAX_LINKED - 1);
            state.linked.insert(0, peer);
        });
        self.restart();
    }

    pub fn linked(&self) -> Vec<EndpointId> {
        self.0.borrow().linked.clone()
    }
}

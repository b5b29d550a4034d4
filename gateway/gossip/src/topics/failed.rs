//! Topics of the last run that could not be rejoined. `status` shows them as failed, with the reason, until
//! they are joined or left.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use nostr_gateway_pipeline::{
    JoinSource,
    metrics::{Metrics, PhaseLabels},
};
use nostr_gateway_protocol::TopicName;
use parking_lot::{Mutex, MutexGuard};

use super::{phase::TopicPhase, state::TopicStatus};

/// The failed topics: at most as many as were joined before.
pub struct FailedTopics {
    topics: Mutex<BTreeMap<TopicName, TopicStatus>>,
    /// Topics whose failure may be temporary.
    retryable: Mutex<BTreeSet<TopicName>>,
    metrics: Arc<Metrics>,
}

impl FailedTopics {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        Self { topics: Mutex::default(), retryable: Mutex::default(), metrics }
    }

    /// `joined_at` is in Unix seconds. The reason is shown, so it must contain no secret.
    pub fn insert(
        &self,
        name: TopicName,
        private: bool,
        how: JoinSource,
        joined_at: u64,
        reason: String,
    ) {
        let status = TopicStatus {
            name: name.clone(),
            private,
            how,
            joined_at,
            state: TopicPhase::Failed,
            reason: Some(reason),
            paused: None,
            not_accepted: None,
            neighbors: Vec::new(),
            first_neighbor_ms: None,
            steps: BTreeMap::new(),
        };
        self.lock().insert(name, status);
    }

    /// Records whether the failure may be temporary.
    pub fn set_retryable(&self, name: &TopicName, is_retryable: bool) {
        let mut retryable = self.retryable.lock();
        if is_retryable {
            retryable.insert(name.clone());
        } else {
            retryable.remove(name);
        }
    }

    /// The topics whose failure may be temporary.
    pub fn retryable(&self) -> Vec<TopicName> {
        let retryable = self.retryable.lock();
        retryable.iter().cloned().collect()
    }

    /// Removes a topic that is joined now. Its metrics stay, because its tasks already hold them.
    pub fn joined(&self, name: &TopicName) {
        self.set_retryable(name, false);
        self.lock().remove(name);
    }

    /// Removes a topic that was left, and its metrics.
    pub fn remove(&self, name: &TopicName) {
        self.set_retryable(name, false);
        let mut topics = self.lock();
        if topics.remove(name).is_some() {
            self.metrics.forget_topic(name.as_str(), &TopicPhase::ALL.map(TopicPhase::name));
        }
    }

    pub fn get(&self, name: &TopicName) -> Option<TopicStatus> {
        self.lock().get(name).cloned()
    }

    /// In alphabetical order.
    pub fn all(&self) -> Vec<TopicStatus> {
        self.lock().values().cloned().collect()
    }

    /// Updates the metrics of their state. Holds the lock, so that no topic comes or goes meanwhile.
    pub fn measure(&self) {
        for name in self.lock().keys() {
            self.metrics.add_topic(name.as_str(), &TopicPhase::ALL.map(TopicPhase::name));
            let state = TopicPhase::Failed.name();
            let labels = PhaseLabels { topic: name.to_string(), state };
            self.metrics.topic_state.get_or_create_owned(&labels).set(1);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TopicName, TopicStatus>> {
        self.topics.lock()
    }
}

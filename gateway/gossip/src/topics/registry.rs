//! The list of joined topics, with what is needed to use and to leave them.

use std::{collections::BTreeMap, sync::Arc};

use iroh::EndpointId;
use nostr_gateway_pipeline::JoinSource;
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::tasks::Tasks;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

use super::state::{TopicState, TopicStatus};

/// A topic's state, and the queue of peers for it to join.
pub type TopicHandle = (Arc<TopicState>, mpsc::Sender<Vec<EndpointId>>);

/// One joined topic.
#[derive(Clone)]
pub struct TopicEntry {
    pub state: Arc<TopicState>,
    /// Peers for the topic to join.
    pub join: mpsc::Sender<Vec<EndpointId>>,
    pub how: JoinSource,
    /// Unix seconds.
    pub joined_at: u64,
    /// All tasks of the topic.
    pub tasks: Tasks,
}

impl TopicEntry {
    pub fn status(&self) -> TopicStatus {
        self.state.status(self.how, self.joined_at)
    }
}

/// All joined topics.
#[derive(Default)]
pub struct TopicRegistry(Mutex<BTreeMap<TopicName, TopicEntry>>);

impl TopicRegistry {
    pub fn get(&self, name: &TopicName) -> Option<TopicEntry> {
        self.lock().get(name).cloned()
    }

    /// In alphabetical order.
    pub fn all(&self) -> Vec<TopicEntry> {
        self.lock().values().cloned().collect()
    }

    /// Calls `visit` for each topic. Holds the lock, so that none is added or removed meanwhile.
    pub fn each(&self, visit: impl FnMut(&TopicEntry)) {
        self.lock().values().for_each(visit);
    }

    pub fn len(&self) -> usize {
        self.lock().len()
    }

    pub fn handles(&self) -> Vec<TopicHandle> {
        let registry = self.lock();
        registry.values().map(|swarm| (swarm.state.clone(), swarm.join.clone())).collect()
    }

    pub fn insert(&self, swarm: TopicEntry) {
        self.lock().insert(swarm.state.name().clone(), swarm);
    }

    pub fn remove(&self, name: &TopicName) -> Option<TopicEntry> {
        self.lock().remove(name)
    }

    /// Changes the reason why a topic is joined.
    pub fn rejoined(&self, name: &TopicName, how: JoinSource) {
        if let Some(swarm) = self.lock().get_mut(name) {
            swarm.how = how;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TopicName, TopicEntry>> {
        self.0.lock()
    }
}

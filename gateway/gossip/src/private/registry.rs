//! The list of joined private topics, in which a handshake finds its topic.

use std::sync::Arc;

use arc_swap::ArcSwap;
use nostr_gateway_protocol::{
    TopicName,
    private::{
        MemberId, Topic,
        derive::TopicKey,
        proof::{Binding, Role, Tag},
    },
};

use super::PrivateTopic;

/// The private topics that this gateway is in. All clones share the same list.
#[derive(Clone)]
pub struct PrivateTopicRegistry {
    me: MemberId,
    list: Arc<ArcSwap<Vec<Arc<PrivateTopic>>>>,
}

impl PrivateTopicRegistry {
    pub fn new(me: MemberId) -> Self {
        Self { me, list: Arc::default() }
    }

    /// Our own endpoint id.
    pub fn me(&self) -> MemberId {
        self.me
    }

    pub fn get(&self, name: &TopicName) -> Option<Arc<PrivateTopic>> {
        self.list.load().iter().find(|topic| topic.name() == name).cloned()
    }

    pub fn insert(&self, private_topic: &Arc<PrivateTopic>) {
        self.list.rcu(|private_registry| {
            let mut private_registry = Vec::clone(private_registry);
            private_registry.push(private_topic.clone());
            private_registry
        });
    }

    pub fn remove(&self, name: &TopicName) {
        self.list.rcu(|private_registry| {
            let others =
                private_registry.iter().filter(|private_topic| private_topic.name() != name);
            others.cloned().collect::<Vec<_>>()
        });
    }

    /// Returns the topic that a tag belongs to. The time does not depend on which topic it is.
    pub fn find(
        &self,
        binding: &Binding,
        tag: &Tag,
        key: fn(&Topic, &TopicKey) -> TopicKey,
    ) -> Option<Arc<PrivateTopic>> {
        let private_registry = self.list.load();
        let keys = Vec::from_iter(private_registry.iter().map(|own| key(&own.topic, &own.key)));
        let known = private_registry.iter().map(|own| &own.topic).zip(&keys);
        binding.find(tag, Role::Initiator, known).and_then(|at| private_registry.get(at).cloned())
    }
}

//! Asks plugins of the world `topic-policy` whether a visit may join a topic.

use nostr_gateway_pipeline::VisitPolicy;
use nostr_gateway_protocol::TopicName;

use super::PluginChain;
use crate::{
    package::manifest::{OnFailure, World},
    wasm::instance::Instance,
};

impl VisitPolicy for PluginChain {
    /// All plugins whose scope has the topic must agree. A failed plugin refuses, unless
    /// its manifest says `on_failure = "pass"`.
    fn may_visit(&self, topic: &TopicName) -> bool {
        let generation = self.generation();
        let mut policies = generation.of(World::TopicPolicy).filter(|entry| {
            let topics = &entry.applies_to.topics;
            topics.is_empty() || topics.contains(topic)
        });
        policies.all(|entry| {
            let agreed = self.ask_once(
                entry,
                |plugin| Instance::new(plugin)?.may_visit(topic.as_str()),
                |may| if *may { "accept" } else { "reject" },
            );
            agreed.unwrap_or(entry.on_failure == OnFailure::Pass)
        })
    }
}

//! Asks plugins of the world `topic-policy` whether a visit may join a topic.

use nostr_gateway_pipeline::VisitPolicy;
use nostr_gateway_protocol::TopicName;

use super::PluginChain;
use crate::{
    package::manifest::{OnFailure, World},
    recent::LogAction,
    trace::Answer,
    wasm::instance::Instance,
};

impl VisitPolicy for PluginChain {
    /// All plugins whose scope has the topic must agree. A failed plugin refuses, unless
    /// its manifest says `on_failure = "pass"`.
    fn may_visit(&self, topic: &TopicName) -> bool {
        let generation = self.generation();
        let mut policies =
            generation.of(World::TopicPolicy).filter(|entry| entry.applies_to.covers_topic(topic));

        policies.all(|entry| {
            let agreed = self.ask_once(
                entry,
                |plugin| Instance::new(plugin)?.may_visit(topic.as_str()),
                |may| if *may { "accept" } else { "reject" },
                |may| if *may { Answer::Accept } else { Answer::Reject(None) },
            );
            if agreed == Some(false) {
                entry.record_text(LogAction::RejectVisit, topic.to_string());
            }
            entry.is_dry_run() || agreed.unwrap_or(entry.on_failure == OnFailure::Pass)
        })
    }
}

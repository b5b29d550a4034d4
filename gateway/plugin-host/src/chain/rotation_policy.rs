//! Calls plugins of the world `secret-rotation`, which decide when a private topic gets a new secret.

use nostr_gateway_pipeline::{RotationAnswer, RotationPolicy, RotationQuery};

use super::PluginChain;
use crate::{
    package::manifest::World,
    wasm::{
        bindings::rotation::exports::nostr_gateway::plugin::rotation::{Decision, Member, Topic},
        instance::Instance,
    },
};

impl RotationPolicy for PluginChain {
    fn is_empty(&self) -> bool {
        self.generation().of(World::SecretRotation).next().is_none()
    }

    /// The first plugin that wants to rotate decides. A failed plugin is
    /// skipped, because its decision is unknown.
    fn decide(&self, query: &RotationQuery) -> RotationAnswer {
        let topic = lowered(query);
        for entry in self.generation().of(World::SecretRotation) {
            let topics = &entry.applies_to.topics;
            if !topics.is_empty() && !topics.contains(&query.name) {
                continue;
            }
            let decided = self.ask_once(
                entry,
                |plugin| Instance::new(plugin)?.decide(&topic),
                |decision| if matches!(decision, Decision::Keep) { "keep" } else { "rotate" },
            );
            if let Some(Decision::Rotate(plan)) = decided {
                return RotationAnswer::Rotate { grace: plan.grace, exclude: plan.exclude };
            }
        }
        RotationAnswer::Keep
    }
}

/// Converts a question to the WIT record that the plugin gets.
pub fn lowered(query: &RotationQuery) -> Topic {
    let members = query.members.iter().map(|member| Member {
        id: member.id.clone(),
        is_self: member.is_self,
        since: member.since,
        last_seen: member.last_seen,
    });
    Topic {
        name: query.name.to_string(),
        epoch: query.epoch,
        since: query.since,
        now: query.now,
        members: members.collect(),
    }
}

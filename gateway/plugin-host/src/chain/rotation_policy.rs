//! Calls plugins of the world `secret-rotation`, which decide when a private topic gets a new secret.

use nostr_gateway_pipeline::{Rotation, RotationMember, RotationPolicy, RotationQuery};

use super::{PluginChain, entry::ChainEntry};
use crate::{
    package::manifest::World,
    recent::LogAction,
    trace::Answer,
    wasm::{
        bindings::rotation::exports::nostr_gateway::plugin::rotation::{Decision, Member, Topic},
        instance::Instance,
    },
};

/// Lines of a plugin's output that make up the reason of its decision.
const MAX_REASON_LINES: usize = 5;

impl RotationPolicy for PluginChain {
    fn is_empty(&self) -> bool {
        self.generation().of(World::SecretRotation).next().is_none()
    }

    /// The first plugin that wants to rotate decides. A failed plugin is skipped, because its decision is unknown.
    fn decide(&self, query: &RotationQuery) -> Option<Rotation> {
        let generation = self.generation();
        let mut decided = None;

        for entry in generation.of(World::SecretRotation) {
            // A shadow is always asked, so that its log can be compared with that of the live policy.
            let is_asked = entry.is_dry_run() || decided.is_none();
            if !is_asked || !entry.applies_to.covers_topic(&query.name) {
                continue;
            }

            let Some((decision, reason)) = self.ask_about_rotation(entry, query) else { continue };
            let Decision::Rotate(plan) = decision else {
                let text = format!("{}: the secret of epoch {}", query.name, query.epoch);
                log_once(entry, query, query.epoch.to_string(), LogAction::Keep, text);
                continue;
            };

            let mut excluded = query.members.clone();
            excluded.retain(|member| !member.is_self && plan.exclude.contains(&member.id));
            let rotation =
                Rotation { plugin: entry.id.clone(), reason, grace: plan.grace, excluded };

            if entry.is_dry_run() {
                let ids = Vec::from_iter(rotation.excluded.iter().map(|member| &member.id));
                let summary = format!("{} {ids:?}", query.epoch);
                log_once(entry, query, summary, LogAction::Rotate, describe(query, &rotation));
            } else {
                decided = Some(rotation);
            }
        }
        decided
    }

    fn record(&self, query: &RotationQuery, rotation: &Rotation, result: Result<(), String>) {
        let text = describe(query, rotation);
        let (action, text) = match result {
            Ok(()) => (LogAction::Rotate, text),
            Err(error) => (LogAction::Failed, format!("not rotated ({error}): {text}")),
        };
        self.shared.loader.log(&rotation.plugin).recent.add_text(action, text);
    }
}

impl PluginChain {
    /// Returns the decision and its reason, or `None` if the plugin fails.
    fn ask_about_rotation(
        &self,
        entry: &ChainEntry,
        query: &RotationQuery,
    ) -> Option<(Decision, String)> {
        let mut output = Vec::new();
        let decision = self.ask_once(
            entry,
            |plugin| {
                let mut instance = Instance::new(plugin)?;
                let recent = &plugin.shared.log.recent;

                let before = recent.position();
                let decision = instance.decide(&lowered(query));
                output = recent.output_after(before, MAX_REASON_LINES);
                decision
            },
            |decision| if matches!(decision, Decision::Keep) { "keep" } else { "rotate" },
            |decision| match decision {
                Decision::Keep => Answer::Keep,
                Decision::Rotate(plan) => {
                    Answer::Rotate { grace: plan.grace, exclude: plan.exclude.clone() }
                }
            },
        )?;
        Some((decision, output.join("; ")))
    }
}

/// Logs a decision that has no effect. It is made again at each check, so only a change of its `summary` is news.
fn log_once(
    entry: &ChainEntry,
    query: &RotationQuery,
    summary: String,
    action: LogAction,
    text: String,
) {
    let previous = entry.logged_decisions.lock().insert(query.name.clone(), summary.clone());
    if previous != Some(summary) {
        entry.record_text(action, text);
    }
}

/// Names the topic, the excluded members and the plugin's reason.
fn describe(query: &RotationQuery, rotation: &Rotation) -> String {
    let mut parts = vec![format!("{}: the secret of epoch {}", query.name, query.epoch)];

    for RotationMember { id, name, absent_s, .. } in &rotation.excluded {
        let name = name.as_ref().map(|name| format!("{name} ")).unwrap_or_default();
        parts.push(format!("without {name}{id}, absent for {absent_s} s"));
    }
    if !rotation.reason.is_empty() {
        parts.push(format!("its reason: {}", rotation.reason));
    }
    parts.join("; ")
}

/// Converts a question to the WIT record that the plugin gets.
fn lowered(query: &RotationQuery) -> Topic {
    Topic {
        name: query.name.to_string(),
        epoch: query.epoch,
        since: query.since,
        now: query.now,
        members: query.members.iter().map(|member| lowered_member(member, query.now)).collect(),
    }
}

/// A policy measures absence from the last contact, or else from joining. That time is moved forward by all time that
/// does not count as absence, so that policies for every version of the interface get it right.
fn lowered_member(member: &RotationMember, now: u64) -> Member {
    let absent_since = now.saturating_sub(member.absent_s);
    let moved = |time: Option<u64>| time.map(|time| time.max(absent_since));

    let (since, last_seen) = match member.last_seen {
        _ if member.is_self => (member.since, member.last_seen),
        Some(_) => (member.since, moved(member.last_seen)),
        None => (moved(member.since), None),
    };
    Member { id: member.id.clone(), is_self: member.is_self, since, last_seen }
}

//! Periodically asks plugins whether to rotate the secret of a private topic, and records what they have changed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use nostr_gateway_pipeline::{
    Rotation, RotationMember, RotationPolicy, RotationQuery,
    audit::{Actor, Audit, Ending},
};
use nostr_gateway_protocol::{
    hex,
    private::{
        MemberId,
        epochs::{Command, Input, Output},
    },
};
use nostr_gateway_sys::{clock::unix_now, tasks};
use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::state::PrivateTopic;
use crate::{net::stack::StackHandle, topics::registry::TopicRegistry};

/// After a sleep or a change of the network, members get this long to be heard before a policy decides.
const MAX_RECONNECT_TIME: Duration = Duration::from_secs(60);

pub struct Rotations {
    pub registry: Arc<TopicRegistry>,
    pub stack: Arc<StackHandle>,
    pub policy: Arc<dyn RotationPolicy>,
    pub audit: Audit,
}

impl Rotations {
    /// Asks about every topic whose admin key this gateway has, after each `pause`, until shutdown.
    pub async fn run(self, pause: Duration, token: CancellationToken) {
        let mut network_changes = self.stack.network_changes();
        let mut last_errors = BTreeMap::new();

        loop {
            let wait = async {
                sleep(pause).await;
                if network_changes.has_changed().unwrap_or(false) {
                    sleep(pause.min(MAX_RECONNECT_TIME)).await;
                    network_changes.mark_unchanged();
                }
            };
            if token.run_until_cancelled(wait).await.is_none() {
                return;
            }

            // Plugins can be added and removed at any time.
            if self.policy.is_empty() {
                continue;
            }
            for swarm in self.registry.all() {
                if let Some(topic) = swarm.state.private_topic().filter(|topic| topic.is_admin()) {
                    self.check(topic, last_errors.entry(topic.name().clone()).or_default()).await;
                }
            }
        }
    }

    /// `last_error` is why the topic's last rotation has failed.
    async fn check(&self, topic: &Arc<PrivateTopic>, last_error: &mut Option<String>) {
        // The absences must add up, also on a gateway that runs only briefly.
        if let Err(error) = topic.save_details().await {
            tracing::warn!(%error, "cannot save the absences of members");
        }

        let Some(query) = topic.rotation_query(&self.stack) else { return };
        let decide = {
            let (policy, query) = (self.policy.clone(), query.clone());
            move || policy.decide(&query)
        };
        let Ok(Some(rotation)) = tasks::blocking(decide).await else { return };

        let entry =
            self.audit.begin(Actor::Plugin, "topic_rotate", audit_details(&query, &rotation));
        let result = rotate(topic, &rotation).await;

        // A failure returns at each check, and is recorded once.
        let previous_error = std::mem::replace(last_error, result.clone().err());
        if result.is_err() && previous_error == *last_error {
            return entry.discard();
        }
        entry.finish(if result.is_ok() { Ending::Done } else { Ending::Failed }).await;

        let Rotation { plugin, grace, excluded, .. } = &rotation;
        let (name, left_out) = (&query.name, excluded.len());
        match &result {
            Ok(()) => {
                tracing::info!(topic = %name, %plugin, left_out, grace, "a plugin rotated a topic's secret")
            }
            Err(error) => {
                tracing::warn!(topic = %name, %plugin, %error, "a plugin's rotation failed")
            }
        }
        self.policy.record(&query, &rotation, result);
    }
}

async fn rotate(topic: &Arc<PrivateTopic>, rotation: &Rotation) -> Result<(), String> {
    let ids = rotation.excluded.iter().filter_map(|member| hex::decode(&member.id));
    let command = Command::Rotate { exclude: ids.map(MemberId).collect(), grace: rotation.grace };

    let outputs = topic.step(Input::Command(command)).await.map_err(|error| error.to_string())?;
    for output in outputs {
        if let Output::Refused(refusal) = output {
            return Err(refusal.to_string());
        }
    }
    Ok(())
}

fn audit_details(query: &RotationQuery, rotation: &Rotation) -> Value {
    let removed = rotation.excluded.iter().map(|member| {
        let RotationMember { id, name, last_seen, absent_s, .. } = member;
        json!({ "id": id, "name": name, "last_seen": last_seen, "absent_s": absent_s })
    });

    json!({
        "name": query.name,
        "plugin": rotation.plugin,
        "reason": rotation.reason,
        "grace": rotation.grace,
        "removed": Vec::from_iter(removed),
    })
}

impl PrivateTopic {
    /// Returns the input for a rotation policy, or `None` if this gateway may not sign a roster now.
    fn rotation_query(&self, stack: &StackHandle) -> Option<RotationQuery> {
        let epochs = self.epochs.load();
        let roster = epochs.roster().filter(|_| self.may_sign(&epochs))?;

        // A member that cannot be heard now may have returned, so its earlier absence does not count either.
        let mut audible = self.others();
        audible.retain(|member| self.can_hear(*member, stack));

        let seen = self.keep.seen().clone();
        let details = self.keep.details();

        let members = epochs.members().into_iter().map(|member| {
            let id = member.to_string();
            let absent_s = details.absences.get(&id).filter(|_| audible.contains(&member));
            RotationMember {
                name: details.names.names.get(&id).cloned(),
                is_self: member == self.me,
                since: epochs.member_since(member),
                last_seen: seen.get(&member).copied(),
                absent_s: absent_s.copied().unwrap_or(0),
                id,
            }
        });
        Some(RotationQuery {
            name: self.name().clone(),
            epoch: roster.place().epoch,
            since: epochs.epoch_since()?,
            now: unix_now(),
            members: members.collect(),
        })
    }
}

//! Periodically asks plugins whether to rotate the secret of a private topic, and records what they have changed.

use std::{sync::Arc, time::Duration};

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
use tokio_util::sync::CancellationToken;

use super::state::PrivateTopic;
use crate::topics::registry::TopicRegistry;

/// Asks about every topic whose admin key this gateway has, until shutdown.
pub async fn run_rotations(
    registry: Arc<TopicRegistry>,
    policy: Arc<dyn RotationPolicy>,
    audit: Audit,
    pause: Duration,
    token: CancellationToken,
) {
    while token.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        // Plugins can be added and removed at any time.
        if policy.is_empty() {
            continue;
        }

        for swarm in registry.all() {
            let Some(topic) = swarm.state.private_topic().filter(|topic| topic.is_admin()) else {
                continue;
            };

            // The absences must add up, also on a gateway that runs only briefly.
            if let Err(error) = topic.save_details().await {
                tracing::warn!(%error, "cannot save the absences of members");
            }
            ask(topic, &policy, &audit).await;
        }
    }
}

async fn ask(topic: &Arc<PrivateTopic>, policy: &Arc<dyn RotationPolicy>, audit: &Audit) {
    let Some(query) = topic.rotation_query(unix_now()) else { return };
    let decide = {
        let (policy, query) = (policy.clone(), query.clone());
        move || policy.decide(&query)
    };
    let Ok(Some(rotation)) = tasks::blocking(decide).await else { return };

    let entry = audit.begin(Actor::Plugin, "topic_rotate", audit_details(&query, &rotation));
    let result = rotate(topic, &rotation).await;
    entry.finish(if result.is_ok() { Ending::Done } else { Ending::Failed }).await;

    let Rotation { plugin, grace, excluded, .. } = &rotation;
    let name = &query.name;
    match &result {
        Ok(()) => {
            let left_out = excluded.len();
            tracing::info!(topic = %name, %plugin, left_out, grace, "a plugin rotated a topic's secret");
        }
        Err(error) => tracing::warn!(topic = %name, %plugin, %error, "a plugin's rotation failed"),
    }
    policy.record(&query, &rotation, result);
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
    fn rotation_query(&self, now: u64) -> Option<RotationQuery> {
        let epochs = self.epochs.load();
        let roster = epochs.roster().filter(|_| self.may_sign(&epochs))?;
        let seen = self.keep.seen().clone();
        let details = self.keep.details();

        let members = epochs.members().into_iter().map(|member| {
            let id = member.to_string();
            RotationMember {
                name: details.names.names.get(&id).cloned(),
                is_self: member == self.me,
                since: epochs.member_since(member),
                last_seen: seen.get(&member).copied(),
                absent_s: details.absences.get(&id).copied().unwrap_or(0),
                id,
            }
        });
        Some(RotationQuery {
            name: self.name().clone(),
            epoch: roster.place().epoch,
            since: epochs.epoch_since()?,
            now,
            members: members.collect(),
        })
    }
}

//! Periodically asks plugins whether to rotate the secret of a private topic.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::{RotationAnswer, RotationPolicy};
use nostr_gateway_protocol::private::{
    MemberId,
    epochs::{Command, Input, Output},
};
use nostr_gateway_sys::{clock::unix_now, tasks};
use tokio_util::sync::CancellationToken;

use super::{error::PrivateTopicError, state::PrivateTopic};
use crate::topics::registry::TopicRegistry;

/// Asks about every topic whose admin key this gateway has, until shutdown.
pub async fn run(
    registry: Arc<TopicRegistry>,
    policy: Arc<dyn RotationPolicy>,
    pause: Duration,
    token: CancellationToken,
) {
    while token.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        // Plugins can be added and removed at any time.
        if policy.is_empty() {
            continue;
        }
        for swarm in registry.all() {
            let Some(private_topic) =
                swarm.state.private_topic().filter(|private_topic| private_topic.is_admin())
            else {
                continue;
            };
            // A neighbor counts as seen even if it sent nothing.
            private_topic.mark_seen(swarm.state.neighbors().iter().map(super::member));
            // Save the times, so that a restart does not make members look absent and get them excluded.
            match private_topic.save().await {
                Ok(()) => {}
                Err(PrivateTopicError::Left) => continue,
                Err(error) => tracing::warn!(%error, "cannot save the last-seen times of members"),
            }
            ask(private_topic, &policy).await;
        }
    }
}

async fn ask(private_topic: &Arc<PrivateTopic>, policy: &Arc<dyn RotationPolicy>) {
    let Some(query) = private_topic.rotation_query(unix_now()) else { return };
    let members: BTreeMap<String, MemberId> =
        private_topic.others().into_iter().map(|member| (member.to_string(), member)).collect();
    let policy = policy.clone();
    let name = query.name.clone();
    let Ok(answer) = tasks::blocking(move || policy.decide(&query)).await else { return };
    let RotationAnswer::Rotate { grace, exclude } = answer else { return };
    let exclude: BTreeSet<_> = exclude.iter().filter_map(|id| members.get(id).copied()).collect();
    let left_out = exclude.len();
    match private_topic.step(Input::Command(Command::Rotate { exclude, grace })).await {
        Ok(outputs) => {
            for output in outputs {
                if let Output::Refused(refusal) = output {
                    tracing::warn!(topic = %name, %refusal, "refused a plugin's rotation");
                    return;
                }
            }
            tracing::info!(topic = %name, left_out, grace, "a plugin rotated a topic's secret");
        }
        Err(error) => tracing::warn!(topic = %name, %error, "a plugin's rotation failed"),
    }
}

//! Joins and leaves topics when the configuration changes at run time.

use std::sync::Arc;

use nostr_gateway_pipeline::{JoinSource, topics::joined::MAX_TOPICS};
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::clock::unix_now;

use super::{Membership, TopicError};

impl Membership {
    /// Joins the configured topics that are not joined yet, as at start.
    ///
    /// # Errors
    /// When there are too many. Those before the limit are joined.
    pub async fn join_configured(self: &Arc<Self>, topics: &[TopicName]) -> Result<(), TopicError> {
        let (own, topics) = (self.clone(), topics.to_vec());
        self.run_to_completion(async move { own.join_configured_now(topics).await }).await
    }

    /// Leaves the topics that were joined only because of the configuration, and are not in `topics`.
    ///
    /// # Errors
    /// When the store cannot tell which topics were also joined by command or visit. Then all stay joined.
    pub async fn leave_unconfigured(
        self: &Arc<Self>,
        topics: &[TopicName],
    ) -> Result<(), TopicError> {
        let (own, topics) = (self.clone(), topics.to_vec());
        self.run_to_completion(async move { own.leave_unconfigured_now(&topics).await }).await
    }

    /// The caller holds the lock for changes.
    async fn join_configured_now(&self, topics: Vec<TopicName>) -> Result<(), TopicError> {
        let how = JoinSource::Config;
        for name in topics {
            if self.private.contains(&name) {
                // The private topic keeps its name, as at start.
                continue;
            }
            if self.registry.get(&name).is_some() {
                // The store keeps how it was joined before.
                self.registry.rejoined(&name, how);
                continue;
            }
            if self.launcher.tasks.token().is_cancelled() {
                return Err(TopicError::Stopping);
            }
            if self.registry.len() >= MAX_TOPICS {
                return Err(TopicError::TooMany);
            }
            tracing::info!(topic = %name, how = how.name(), "joining a topic");
            self.left.remove(&name);
            self.enter(name, how, unix_now()).await;
        }
        Ok(())
    }

    /// The caller holds the lock for changes.
    async fn leave_unconfigured_now(&self, topics: &[TopicName]) -> Result<(), TopicError> {
        let mut gone = self.registry.all();
        gone.retain(|swarm| {
            swarm.how == JoinSource::Config && !topics.contains(swarm.state.name())
        });
        if gone.is_empty() {
            return Ok(());
        }
        let kept = self.store.load().await?;
        for swarm in gone {
            let name = swarm.state.name();
            if let Some(kept) = kept.iter().find(|kept| !kept.private && kept.name == *name) {
                self.registry.rejoined(name, kept.how);
                continue;
            }
            // From here on, no events enter the topic, and its clients are disconnected.
            self.joined.remove(name);
            self.end(&swarm).await;
        }
        Ok(())
    }
}

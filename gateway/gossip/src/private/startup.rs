//! Joins the saved private topics at the start, and retries those whose secret cannot be read yet.

use std::{sync::Arc, time::Duration};

use nostr_gateway_pipeline::{JoinSource, SavedPrivateTopic, StoreError};
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::{backoff::Backoff, clock::unix_now};
use tokio_util::sync::CancellationToken;

use super::persistence::{self, RestoreFailure};
use crate::topics::membership::{Membership, TopicError};

/// Delays between attempts to read the secret of a topic after a restart. Each is twice as long as the one
/// before.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(300);

impl Membership {
    /// Joins the private topics of the last run. A topic with a missing secret is not joined, and logged as
    /// an error. If a secret cannot be read, this is tried again later. The events of both stay private.
    ///
    /// # Errors
    /// If the topics cannot be read from the database.
    pub(crate) async fn start_private(&self) -> Result<(), StoreError> {
        for kept in self.store.private().await? {
            let name = kept.name.clone();
            // Do this first, so that others never see events of the topic.
            self.private.insert(&name);
            self.joined.remove(&name);
            if kept.is_left {
                if persistence::is_secret_left_behind(&kept, &*self.secrets).await {
                    tracing::warn!(
                        topic = %name,
                        "a private topic was left, but its secret is still in the secret store; \
                         `nostr-gateway topic leave` removes it"
                    );
                }
                continue;
            }
            if let Err(reason) = self.restore_private(kept).await {
                tracing::error!(topic = %name, reason, "cannot rejoin a private topic");
            }
        }
        Ok(())
    }

    /// Joins a private topic of the last run, or shows it as failed.
    async fn restore_private(&self, kept: SavedPrivateTopic) -> Result<(), String> {
        let name = kept.name.clone();
        let joined_at = kept.joined_at;
        let restoring = persistence::restore(
            self.me(),
            kept,
            self.secrets.clone(),
            self.store.clone(),
            unix_now(),
        );
        match restoring.await {
            Ok((epochs, keep)) => {
                self.enter_private(self.new_private_topic(epochs, keep)).await;
                Ok(())
            }
            Err(RestoreFailure { reason, may_pass }) => {
                self.failed.set_retryable(&name, may_pass);
                self.failed.insert(name, true, JoinSource::Command, joined_at, reason.clone());
                Err(reason)
            }
        }
    }

    /// Retries the private topics whose secret could not be read for a temporary reason. Ends at shutdown, or
    /// when none of them is left.
    pub(crate) async fn restore_later(self: Arc<Self>, token: CancellationToken) {
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        while !self.failed.retryable().is_empty()
            && token.run_until_cancelled(tokio::time::sleep(backoff.next_delay())).await.is_some()
        {
            for name in self.failed.retryable() {
                let own = self.clone();
                // Run this to completion, even if the gateway stops.
                let _ = self.run_to_completion(async move { own.retry_restore(&name).await }).await;
            }
        }
    }

    /// The caller holds the lock.
    async fn retry_restore(&self, name: &TopicName) -> Result<(), TopicError> {
        // The topic may have been left or rejoined since the failure.
        if self.launcher.tasks.token().is_cancelled() || !self.failed.retryable().contains(name) {
            return Ok(());
        }
        let kept = self.store.private().await?.into_iter().find(|kept| kept.name == *name);
        let Some(kept) = kept.filter(|kept| !kept.is_left) else { return Ok(()) };
        match self.restore_private(kept).await {
            Ok(()) => tracing::info!(topic = %name, "rejoined a private topic"),
            Err(reason) => {
                tracing::debug!(topic = %name, reason, "cannot rejoin a private topic yet");
            }
        }
        Ok(())
    }
}

//! Adds an author's public profile and relay list to the topics that their client posts in.
//!
//! Clients publish a profile once, perhaps before a topic was joined. The topic's members would then see notes without
//! the author's name.

use std::{collections::BTreeSet, sync::Arc};

use super::OwnerService;
use crate::{
    pipeline::{
        EventReader, LogEntry, LogTail, Origin, StoreError, Target, event::origin::is_from_client,
        traits::store::context::is_outdated,
    },
    protocol::context,
};

impl OwnerService {
    pub(super) async fn profile_loop(self: Arc<Self>) {
        let mut log = LogTail::new(&*self.setup.store);
        let token = self.setup.tasks.token();
        while let Some(entries) = token.run_until_cancelled(log.read()).await {
            // The author's next note tries again.
            if let Some(Err(error)) = token.run_until_cancelled(self.add_profiles(entries)).await {
                tracing::debug!(%error, "cannot add profiles to topics");
            }
        }
    }

    async fn add_profiles(&self, entries: Vec<LogEntry>) -> Result<(), StoreError> {
        let store = &*self.setup.store;
        let mut authors = BTreeSet::new();
        for LogEntry { event, topic, origin, .. } in entries {
            if is_from_client(&origin)
                && context::has_context(event.kind)
                && let Some(topic) = topic
                && !self.setup.routing.private.is_for_replicas(&topic)
            {
                authors.insert((event.pubkey, topic));
            }
        }
        let addresses = authors.iter().flat_map(|(author, _)| context::profile(*author));
        let stored = store.referenced(addresses.collect()).await?;
        for (author, topic) in authors {
            for address in context::profile(author) {
                let versions = stored.of(&address);
                if !versions.iter().any(|version| version.placement.topics.contains(&topic))
                    && let Some(public) = versions.iter().find(|version| version.is_public())
                    && let Some(event) = public.read(store).await?
                    && !is_outdated(store, &event).await?
                {
                    let target = Target::Successor(topic.clone());
                    self.submit(Arc::unwrap_or_clone(event), Origin::Import, target).await;
                }
            }
        }
        Ok(())
    }
}

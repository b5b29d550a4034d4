//! Finds the notes that name files, and deletes the files that have none left or exceed the limit.

use std::{collections::HashSet, time::Duration};

use nostr_gateway_pipeline::{
    LogEntry, Origin, Seq, StoreError,
    files::{FileChange, FileHash, TopicFile, named_by},
};
use nostr_gateway_protocol::{TopicName, kinds};
use tokio::time::{sleep, timeout};

use crate::{FileError, FileServices, Files, disk::cost};

const PAGE: usize = 500;
/// Log entries without files after which the position is saved anyway.
const MAX_UNSAVED: Seq = 10_000;
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// The log does not show all removals, such as those by the operator.
const MAX_CLEANUP_PAUSE: Duration = Duration::from_secs(60);
const MIN_CLEANUP_PAUSE: Duration = Duration::from_secs(1);

impl Files {
    pub(crate) async fn follow_log(&self) {
        let mut head = self.services.reader.head();
        head.mark_changed();
        while head.changed().await.is_ok() {
            // The store logs why it fails, and the next cleanup reads on.
            let _ = self.read_log().await;
            sleep(BATCH_DELAY).await;
        }
    }

    /// Like the store's, but never behind the notes that are stored.
    pub(crate) async fn topics_of(
        &self,
        hash: FileHash,
        for_client: bool,
    ) -> Result<Vec<(TopicName, bool)>, StoreError> {
        // On a full disk, the known files stay readable.
        let _ = self.read_log().await;
        self.services.store.topics_of(hash, for_client).await
    }

    pub(crate) async fn read_log(&self) -> Result<(), StoreError> {
        let FileServices { store, reader, private, .. } = &self.services;
        let head = *reader.head().borrow();
        let (position, saved) = &mut *self.position.lock().await;
        while *position < head {
            let entries = match (!private.is_empty()).then(|| reader.recent_log_after(*position)) {
                Some(None) => reader.log_after(*position, PAGE).await?,
                recent => recent.flatten().unwrap_or_default(),
            };
            let (reached, mut notes) = (entries.last().map_or(head, |entry| entry.seq), Vec::new());
            for LogEntry { event, topic, origin, reach, .. } in entries {
                let Some(topic) = topic.filter(|topic| private.contains(topic)) else { continue };
                if kinds::is_request(event.kind) || event.class() != kinds::Class::Regular {
                    self.has_removals.notify_one();
                }
                // The notes of relays link public servers, and anyone can copy a public note into a topic.
                if reach.audience.is_private()
                    && !matches!(Origin::of_log_name(&origin), Origin::Upstream { .. })
                {
                    notes.extend(named_by(&event).into_iter().map(|hash| {
                        (TopicFile { topic: topic.clone(), hash }, event.id, event.pubkey)
                    }));
                }
            }
            if !notes.is_empty() || reached - *saved >= MAX_UNSAVED {
                store.change_files(FileChange::Notes(notes, reached)).await?;
                self.has_new_notes.notify_one();
                *saved = reached;
            }
            *position = reached;
        }
        Ok(())
    }

    pub(crate) async fn clean_up_often(&self) {
        loop {
            if let Err(error) = self.clean_up().await {
                tracing::warn!(%error, "cannot delete outdated files");
            }
            sleep(MIN_CLEANUP_PAUSE).await;
            let _ = timeout(MAX_CLEANUP_PAUSE, self.has_removals.notified()).await;
        }
    }

    pub(crate) async fn clean_up(&self) -> Result<(), FileError> {
        let store = &self.services.store;
        if self.services.private.is_empty() && self.disk.oldest_first().is_empty() {
            return Ok(());
        }
        let outdated = store.outdated().await?;
        // Afterwards, because a new version of a removed note may name the same file.
        self.read_log().await?;
        let _changing = self.changing.lock().await;
        for hashes in outdated.chunks(PAGE) {
            store.change_files(FileChange::Ended(hashes.to_vec())).await?;
        }
        let kept = HashSet::<_>::from_iter(store.kept().await?);
        for (hash, _) in self.disk.oldest_first().iter().filter(|(hash, _)| !kept.contains(hash)) {
            self.disk.remove(hash).await?;
        }
        self.disk.remove_partial(outdated).await?;
        self.evict().await
    }

    /// Deletes the oldest fetched files that exceed their limit. The caller holds `changing`.
    pub(crate) async fn evict(&self) -> Result<(), FileError> {
        let (uploaded, mut used) = (self.uploaded(false).await?, 0);
        for (hash, size) in
            self.disk.oldest_first().iter().rev().filter(|(hash, _)| !uploaded.contains(hash))
        {
            used += cost(*size);
            if used > self.config.others_bytes {
                self.disk.remove(hash).await?;
            }
        }
        Ok(())
    }
}

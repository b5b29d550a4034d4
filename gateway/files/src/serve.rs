//! Opens files for clients and members, and finds those that are damaged.

use std::{io::ErrorKind, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use nostr_gateway_pipeline::{
    StoreError,
    traits::files::{FileFacts, FileHash, FileSource, Holding, Notes, Stored, TopicFile},
};
use nostr_gateway_protocol::{TopicName, hex};
use tokio::{fs::File, time::timeout};

use crate::Files;

/// A member waits only seconds for the first byte. It verifies the file itself.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(2);

impl Files {
    pub(crate) async fn facts(&self, hash: FileHash) -> Result<FileFacts, StoreError> {
        Ok(self.services.store.file_facts(vec![hash]).await?.pop().unwrap_or_default())
    }

    pub(crate) async fn has_entered(&self, file: &TopicFile) -> bool {
        let topics = self.services.store.topics_of(file.hash, Notes::All).await;
        topics.is_ok_and(|topics| {
            topics.iter().any(|named| named.topic == file.topic && named.has_entered)
        })
    }

    /// Opens a file without reading it. One that was deleted by hand counts as missing from now on.
    pub(crate) async fn open_unverified(&self, hash: &FileHash) -> Option<File> {
        let opened = self.disk.open(hash).await;
        if opened.is_err()
            && self.catalog.lock().get(hash).is_some_and(|entry| entry.size.is_some())
        {
            let _ = self.settle_files(&[*hash]).await;
        }
        opened.ok()
    }

    /// Opens a file if it has its hash. A damaged one is moved aside, and so is fetched again.
    pub(crate) async fn open_verified(&self, hash: &FileHash) -> Option<File> {
        let is_damaged = self.disk.is_damaged(hash).await.unwrap_or(false);
        self.open_unless(is_damaged, hash).await
    }

    async fn open_unless(&self, is_damaged: bool, hash: &FileHash) -> Option<File> {
        if !is_damaged {
            return self.open_unverified(hash).await;
        }
        let mut work = self.maintenance.lock().await;
        // A sound copy may have replaced it since.
        if !self.disk.is_damaged(hash).await.ok()? {
            return self.disk.open(hash).await.ok();
        }
        let file = hex::encode(&hash[..4]);
        tracing::warn!(
            file,
            "a file is damaged; moving it to files/damaged, and fetching it again"
        );
        work.changed.insert(*hash);
        if let Err(error) = self.disk.move_aside(hash).await
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(file, %error, "cannot move a damaged file");
        }
        let _ = self.settle_locked(&mut work).await;
        None
    }
}

impl FileSource for Files {
    fn open<'a>(&'a self, file: &'a TopicFile, offset: u64) -> BoxFuture<'a, Option<File>> {
        async move {
            if !self.has_entered(file).await {
                return None;
            }
            let is_damaged = offset == 0
                && matches!(
                    timeout(VERIFY_TIMEOUT, self.disk.is_damaged(&file.hash)).await,
                    Ok(Ok(true))
                );
            self.open_unless(is_damaged, &file.hash).await
        }
        .boxed()
    }

    fn holdings<'a>(
        &'a self,
        topic: &'a TopicName,
        hashes: Vec<FileHash>,
    ) -> Stored<'a, Vec<Option<Holding>>> {
        async move {
            // The member may rely on the answer when it retires, so it comes from the disk.
            self.settle_files(&hashes).await?;
            let catalog = self.catalog.lock();
            let holding = |hash| {
                let entry = catalog.get(hash)?;
                let place = entry.place(topic).filter(|place| place.has_entered)?;
                Some(Holding {
                    size: entry.size?,
                    is_kept: entry.reason().is_own(),
                    keeper: place.keeper,
                })
            };
            Ok(hashes.iter().map(holding).collect())
        }
        .boxed()
    }
}

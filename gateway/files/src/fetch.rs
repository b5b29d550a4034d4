//! Fetches files from the other members of their topic.

use std::{collections::HashMap, io, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use nostr_gateway_pipeline::{
    PeerId,
    files::{FileChange, FileSource, TopicFile},
};
use nostr_gateway_sys::{backoff::doubled, tasks};
use tokio::time::{Instant, sleep};

use crate::{FileError, FileServices, Files, disk::Disk};

const MAX_RUNNING: usize = 2;
const MAX_REPORTED: usize = 256;
/// Pauses grow fourfold, because many notes link files that no member has.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(86_400);
/// Neighbors usually get a file themselves, so other members are asked only after these attempts.
const NEIGHBOR_ATTEMPTS: u32 = 2;

#[derive(Default)]
struct Attempts {
    failed: u32,
    due: Option<Instant>,
    is_running: bool,
    /// The neighbors that were asked, and have stayed since. Any other one ends the pause.
    asked: Vec<PeerId>,
}

impl Files {
    pub(crate) async fn fetch_wanted(self: &Arc<Self>) {
        let FileServices { store, peers, .. } = &self.services;
        let (mut wanted, mut running, mut is_stale) =
            (Vec::<(TopicFile, Attempts)>::new(), FuturesUnordered::new(), true);
        loop {
            if is_stale && let Ok(files) = store.wanted().await {
                let mut known = HashMap::<_, _>::from_iter(wanted);
                wanted = files
                    .into_iter()
                    .map(|file| known.remove_entry(&file).unwrap_or((file, Attempts::default())))
                    .collect();
                is_stale = false;
            }
            let (mut neighbors, now) = (HashMap::new(), Some(Instant::now()));
            // The oldest first, which is also the order of eviction.
            for (file, attempts) in
                wanted.iter_mut().rev().filter(|(_, attempts)| !attempts.is_running)
            {
                let neighbors = neighbors
                    .entry(file.topic.clone())
                    .or_insert_with(|| peers.members(&file.topic, false));
                attempts.asked.retain(|peer| neighbors.contains(peer));
                let is_due = attempts.due <= now || attempts.asked.len() < neighbors.len();
                if is_due && !neighbors.is_empty() && running.len() < MAX_RUNNING {
                    (attempts.is_running, attempts.asked) = (true, neighbors.clone());
                    let (file, all) = (file.clone(), attempts.failed >= NEIGHBOR_ATTEMPTS);
                    let files = Arc::clone(self);
                    running.push(tasks::spawn_owned("file", async move {
                        (files.fetch(&file, all).await, file)
                    }));
                }
            }
            tokio::select! {
                Some(Some((is_done, file))) = running.next() => {
                    is_stale |= is_done;
                    if let Some((_, attempts)) = wanted.iter_mut().find(|(own, _)| *own == file) {
                        attempts.due = Some(Instant::now() + doubled(FIRST_PAUSE, 2 * attempts.failed, MAX_PAUSE));
                        (attempts.failed, attempts.is_running) = (attempts.failed + 1, false);
                    }
                }
                () = self.has_new_notes.notified() => is_stale = true,
                () = sleep(FIRST_PAUSE), if is_stale || !wanted.is_empty() => {}
            }
        }
    }

    /// Asks the neighbors, or all members. Returns whether the file is here now, or no longer wanted.
    pub(crate) async fn fetch(&self, file: &TopicFile, all: bool) -> bool {
        let turn = {
            let mut fetching = self.fetching.lock();
            fetching.retain(|_, turn| turn.strong_count() > 0);
            let turn = fetching.get(file).and_then(|turn| turn.upgrade()).unwrap_or_default();
            fetching.insert(file.clone(), Arc::downgrade(&turn));
            turn
        };
        let _turn = turn.lock().await;
        let topics = self.topics_of(file.hash, false).await;
        if topics.is_ok_and(|topics| topics.iter().all(|(topic, _)| *topic != file.topic))
            || self.open(file).await.is_some()
        {
            return true;
        }
        let partial = self.disk.partial_path(file);
        for peer in self.services.peers.members(&file.topic, all) {
            let offset = tokio::fs::metadata(&partial).await.map_or(0, |found| found.len());
            let mut result = self.fetch_from(peer, file, offset).await;
            // The beginning may have come from another member.
            if offset > 0 && matches!(result, Err(FileError::WrongHash)) {
                result = self.fetch_from(peer, file, 0).await;
            }
            match result {
                Ok(()) => return true,
                Err(FileError::WrongHash) => {
                    tracing::warn!(?peer, topic = %file.topic, "a member has sent a file with a wrong hash");
                    // Once, because its disk may be damaged.
                    let reported = &mut self.wrong_files.lock();
                    if !reported.contains(&(peer, file.hash)) {
                        reported.truncate(MAX_REPORTED);
                        reported.insert(0, (peer, file.hash));
                        self.services.peers.report_wrong_bytes(peer);
                    }
                }
                Err(FileError::Transfer(error)) => {
                    tracing::debug!(?peer, %error, "no file from a member")
                }
                Err(error) => {
                    tracing::info!(?peer, topic = %file.topic, "a file is not fetched: {error}")
                }
            }
        }
        false
    }

    async fn fetch_from(
        &self,
        peer: PeerId,
        file: &TopicFile,
        offset: u64,
    ) -> Result<(), FileError> {
        let FileServices { store, peers, .. } = &self.services;
        let (size, source) =
            peers.request(peer, file, offset).await.map_err(FileError::Transfer)?;
        let (partial, rest) = (self.disk.partial_path(file), size.saturating_sub(offset));
        let max = self.config.max_file_bytes.min(self.config.others_bytes);
        if size > max {
            return Err(FileError::TooLarge(max));
        }
        if store.room() < rest {
            return Err(FileError::DiskFull);
        }
        if self.disk.append(&partial, source, rest, &**store).await? < rest {
            return Err(FileError::Transfer(io::ErrorKind::UnexpectedEof.into()));
        }
        if Disk::finish(partial.clone()).await? != file.hash {
            tokio::fs::remove_file(partial).await?;
            return Err(FileError::WrongHash);
        }
        let _changing = self.changing.lock().await;
        self.disk.keep(partial, file.hash, offset + rest).await?;
        store.change_files(FileChange::Delivered(file.clone())).await?;
        // Its note may have been deleted during the transfer.
        self.has_removals.notify_one();
        self.evict().await
    }
}

//! Receives one file from a member, and verifies it.

use std::{
    collections::{HashMap, VecDeque},
    io,
    path::PathBuf,
    sync::{Arc, Weak},
};

use nostr_gateway_pipeline::{
    PeerId,
    traits::files::{FileChange, FileHash, FileResponse, MemberScope, TopicFile},
};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use crate::{
    FileError, FileServices, Files,
    catalog::cost,
    disk::Disk,
    wanted::{Batch, Obstacle, Offer},
};

const MAX_REPORTED: usize = 256;

#[derive(Default)]
pub struct Transfers {
    /// Transfers of one file share its partial download, so they take turns.
    locks: Mutex<HashMap<TopicFile, Weak<tokio::sync::Mutex<()>>>>,
    wrong_files: Mutex<VecDeque<(PeerId, FileHash)>>,
}

impl Transfers {
    async fn lock(&self, file: &TopicFile) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(file).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(file.clone(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }

    /// Returns whether it is new. It counts only once, because the member's disk may be damaged.
    fn record_wrong_file(&self, peer: PeerId, hash: FileHash) -> bool {
        let mut reported = self.wrong_files.lock();
        if reported.contains(&(peer, hash)) {
            return false;
        }
        reported.push_front((peer, hash));
        reported.truncate(MAX_REPORTED);
        true
    }
}

impl Files {
    /// Fetches a file for a client, whether or not there is room to keep it. Fails only if the cause is here.
    pub(crate) async fn fetch_now(&self, file: &TopicFile) -> Result<(), FileError> {
        let batch =
            Batch { topic: file.topic.clone(), hashes: vec![file.hash], scope: MemberScope::All };
        let Some(offer) = self.ask(&batch).await.pop().flatten() else { return Ok(()) };
        match self.transfer(file, &offer).await {
            Err(Obstacle::TooLarge) => Err(FileError::TooLarge(self.config.max_file_bytes)),
            Err(Obstacle::DiskFull) => Err(FileError::DiskFull),
            _ => Ok(()),
        }
    }

    /// Tries the members of an offer, and then the other neighbors, whose answers may not have been awaited.
    pub(crate) async fn transfer(&self, file: &TopicFile, offer: &Offer) -> Result<(), Obstacle> {
        let _lock = self.transfers.lock(file).await;
        if self.has_entered(file).await {
            if let Some(path) = self.disk.loan(&file.hash) {
                return self.keep(path, file, offer).await.unwrap_or(Err(Obstacle::Failed));
            }
            if self.disk.open(&file.hash).await.is_ok() {
                return self.settle_files(&[file.hash]).await.map_err(|_| Obstacle::Failed);
            }
        }
        let mut others = self.services.peers.members(&file.topic, MemberScope::Neighbors);
        others.retain(|peer| !offer.peers.contains(peer));
        let mut obstacle = Obstacle::Failed;
        for &peer in offer.peers.iter().chain(&others) {
            let kept = async {
                self.receive(peer, file).await?;
                self.keep(self.disk.partial_path(file), file, offer).await
            };
            match kept.await {
                Ok(room) => return room,
                Err(FileError::DiskFull) => obstacle = Obstacle::DiskFull,
                Err(FileError::TooLarge(_)) => obstacle = Obstacle::TooLarge,
                Err(FileError::WrongHash) => {
                    tracing::warn!(?peer, topic = %file.topic, "a member has sent a file with a wrong hash");
                    if self.transfers.record_wrong_file(peer, file.hash) {
                        self.services.peers.report_wrong_bytes(peer);
                    }
                }
                Err(FileError::Transfer(error)) => {
                    tracing::debug!(?peer, %error, "no file from a member")
                }
                Err(error) => tracing::warn!(topic = %file.topic, %error, "cannot save a file"),
            }
        }
        if let Err(error) = self.disk.remove_old_partial().await {
            tracing::warn!(%error, "cannot delete old partial downloads");
        }
        Err(obstacle)
    }

    /// Completes the partial download of a file.
    async fn receive(&self, peer: PeerId, file: &TopicFile) -> Result<(), FileError> {
        let partial = tokio::fs::metadata(self.disk.partial_path(file)).await;
        let offset = partial.map_or(0, |found| found.len());
        match self.receive_from(peer, file, offset).await {
            // The beginning may have come from another member.
            Err(FileError::WrongHash) if offset > 0 => self.receive_from(peer, file, 0).await,
            result => result,
        }
    }

    async fn receive_from(
        &self,
        peer: PeerId,
        file: &TopicFile,
        offset: u64,
    ) -> Result<(), FileError> {
        let FileServices { store, peers, .. } = &self.services;
        let FileResponse { size, body: source } =
            peers.request(peer, file, offset).await.map_err(FileError::Transfer)?;
        if size > self.config.max_file_bytes {
            return Err(FileError::TooLarge(self.config.max_file_bytes));
        }
        let rest = size.saturating_sub(offset);
        if store.room() < rest {
            return Err(FileError::DiskFull);
        }
        let partial = self.disk.partial_path(file);
        if self.disk.append(&partial, source, rest, &**store).await? < rest {
            return Err(FileError::Transfer(io::ErrorKind::UnexpectedEof.into()));
        }
        if Disk::finish(partial.clone()).await? != file.hash {
            tokio::fs::remove_file(partial).await?;
            return Err(FileError::WrongHash);
        }
        Ok(())
    }

    /// Lets a complete download enter its topic. Without room, it is only lent to clients.
    async fn keep(
        &self,
        path: PathBuf,
        file: &TopicFile,
        offer: &Offer,
    ) -> Result<Result<(), Obstacle>, FileError> {
        let size = tokio::fs::metadata(&path).await?.len();
        let mut work = self.settle().await?;
        let rank = self.catalog.lock().get(&file.hash).map(|entry| entry.verdict.rank);
        let room = rank.ok_or(Obstacle::NoRoom).and_then(|rank| {
            let rank = self.rule().rank_with_keeper(rank, &file.topic, offer.keeper);
            self.catalog.lock().check_room(&file.hash, rank, cost(size))
        });
        work.changed.insert(file.hash);
        let delivered = FileChange::Delivered(file.clone(), offer.keeper);
        self.services.store.change_files(vec![delivered]).await?;
        match room {
            Ok(()) => self.disk.keep(path, file.hash).await?,
            Err(_) => self.disk.lend(path, file.hash).await?,
        }
        self.settle_locked(&mut work).await?;
        Ok(room)
    }
}

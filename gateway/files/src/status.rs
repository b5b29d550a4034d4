//! Counts the files that are here, that are missing, and that other members have.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, stream};
use nostr_gateway_pipeline::{
    PeerId, StoreError,
    traits::files::{FileHash, Holding, MAX_HOLDINGS, MemberScope, TopicFile},
};
use nostr_gateway_protocol::TopicName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::{
    Files,
    catalog::{Entry, MAX_MISSING},
    fetch::MAX_QUERIES,
    rule::Reason,
    wanted::Obstacle,
};

/// Neighbors that have just got a note need a moment for its files.
const NEIGHBOR_DELAY: Duration = Duration::from_secs(2);
/// Files that one comparison verifies, because a member has reported another size.
const MAX_DISPUTED: usize = 32;

/// The files on the disk, and their limits.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    /// The files that are never evicted, also if they were fetched.
    pub uploads: u64,
    pub upload_bytes: u64,
    pub max_upload_bytes: u64,
    pub fetched: u64,
    pub fetched_bytes: u64,
    pub max_fetched_bytes: u64,
    pub max_file_bytes: u64,
    /// Files that notes name, and that are not on the disk.
    #[serde(default)]
    pub missing: u64,
}

/// The files that the notes of one topic name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicFiles {
    pub present: u64,
    pub missing: Vec<MissingFiles>,
    /// Not counted as missing: no member has them, and their links may lead to other servers.
    pub elsewhere: u64,
    /// More may be missing.
    pub approximate: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingFiles {
    pub why: Obstacle,
    pub files: u64,
}

/// What other members have of some files on this gateway's disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Copies {
    pub files: u64,
    /// No member that has answered has these.
    pub only_here: u64,
    /// Own files that members have, but may evict.
    pub evictable: u64,
}

/// A file about which members are asked.
struct Local {
    hash: FileHash,
    /// `None` if it is missing here.
    size: Option<u64>,
    is_own: bool,
}

impl Local {
    fn of(hash: &FileHash, entry: &Entry) -> Self {
        Self { hash: *hash, size: entry.size, is_own: entry.reason().is_own() }
    }
}

impl Files {
    pub async fn usage(&self) -> Usage {
        // The problem list reports a failure, and the last figures are better than none.
        drop(self.settle().await);
        let catalog = self.catalog.lock();
        let totals = catalog.totals();
        let missing = catalog.missing().filter(|(hash, entry)| {
            entry.verdict.places.iter().any(|place| catalog.obstacle(hash, place).is_some())
        });
        Usage {
            uploads: totals.own.files,
            upload_bytes: totals.own.bytes,
            max_upload_bytes: self.config.uploads_bytes,
            fetched: totals.others.files,
            fetched_bytes: totals.others.bytes,
            max_fetched_bytes: self.config.others_bytes,
            max_file_bytes: self.config.max_file_bytes,
            missing: missing.count() as u64,
        }
    }

    /// Tries again to fetch all missing files of a topic. [`Self::retries_left`] tells when that has ended.
    ///
    /// # Errors
    /// When the store or the folder cannot be read.
    pub async fn retry(&self, topic: &TopicName) -> Result<(), StoreError> {
        self.settle_all().await?;
        self.catalog.lock().wanted.retry_topic(topic);
        self.has_wanted.notify_one();
        Ok(())
    }

    pub fn retries_left(&self, topic: &TopicName) -> usize {
        self.catalog.lock().wanted.awaited(topic)
    }

    pub fn in_topic(&self, topic: &TopicName) -> TopicFiles {
        let catalog = self.catalog.lock();
        let mut found = TopicFiles::default();
        let mut missing = BTreeMap::new();
        for (hash, entry) in catalog.entries() {
            let Some(place) = entry.place(topic) else { continue };
            if entry.is_present(place) {
                found.present += 1;
            } else if let Some(obstacle) = catalog.obstacle(hash, place) {
                *missing.entry(obstacle).or_default() += 1;
            } else {
                found.elsewhere += 1;
            }
        }
        found.missing.extend(missing.into_iter().map(|(why, files)| MissingFiles { why, files }));
        found.approximate = catalog.missing().len() >= MAX_MISSING;
        found
    }

    /// The uploads that no stored note names, so that no member can have them.
    pub fn unposted(&self) -> u64 {
        let catalog = self.catalog.lock();
        let unposted = catalog.entries().filter(|(_, entry)| {
            entry.size.is_some() && entry.reason().is_own() && entry.verdict.places.is_empty()
        });
        unposted.count() as u64
    }

    /// Asks the neighbors about the files that depend on this gateway: its own, and orphans. All members are asked
    /// about its copies too, because their keeper may have left.
    pub async fn copies_in_topic(&self, topic: &TopicName, scope: MemberScope) -> Copies {
        let copies = self.copies(topic, &self.dependent_files(topic, scope), scope).await;
        if copies.only_here == 0
            || self.services.peers.members(topic, MemberScope::Neighbors).is_empty()
        {
            return copies;
        }
        sleep(NEIGHBOR_DELAY).await;
        self.copies(topic, &self.dependent_files(topic, scope), scope).await
    }

    fn dependent_files(&self, topic: &TopicName, scope: MemberScope) -> Vec<Local> {
        let mut files = Vec::new();
        for (hash, entry) in self.catalog.lock().entries() {
            let Some(place) = entry.place(topic) else { continue };
            let is_of_other_topic =
                !place.has_entered && entry.verdict.places.iter().any(|other| other.has_entered);
            let is_asked_for = entry.reason() != Reason::Copy || matches!(scope, MemberScope::All);
            // An own file that is gone here is safe only if a member has it.
            let is_lost =
                place.has_entered && entry.reason().is_own() && matches!(scope, MemberScope::All);
            if (entry.size.is_some() || is_lost) && is_asked_for && !is_of_other_topic {
                files.push(Local::of(hash, entry));
            }
        }
        files
    }

    /// Counts the files of a note that no neighbor has. Those that may be on other servers do not count.
    pub async fn lacking_at_neighbors(
        &self,
        topic: &TopicName,
        hashes: &BTreeSet<FileHash>,
    ) -> u64 {
        drop(self.settle().await);
        let mut files = Vec::new();
        for hash in hashes {
            if let Some(entry) = self.catalog.lock().get(hash)
                && let Some(place) = entry.place(topic)
                && (entry.verdict.is_admitted || !place.has_web_link)
            {
                files.push(Local::of(hash, entry));
            }
        }
        self.copies(topic, &files, MemberScope::Neighbors).await.only_here
    }

    async fn copies(&self, topic: &TopicName, files: &[Local], scope: MemberScope) -> Copies {
        let hashes = Vec::from_iter(files.iter().map(|file| file.hash));
        let mut answers = stream::iter(self.services.peers.members(topic, scope))
            .map(|peer| self.all_holdings(peer, topic, &hashes).map(move |all| (peer, all)))
            .buffer_unordered(MAX_QUERIES);
        let mut only_here = BTreeSet::from_iter(&hashes);
        let mut at_risk = only_here.clone();
        let mut disputed = BTreeMap::new();
        while !at_risk.is_empty()
            && let Some((peer, holdings)) = answers.next().await
        {
            for (file, holding) in files.iter().zip(holdings) {
                let Some(holding) = holding else { continue };
                if file.size.is_some_and(|size| size != holding.size) {
                    disputed.insert(file.hash, peer);
                    continue;
                }
                only_here.remove(&file.hash);
                if holding.is_kept || !file.is_own {
                    at_risk.remove(&file.hash);
                }
            }
        }
        drop(answers);
        // One of the two copies is cut short. Each side finds that when its copy is opened, and fetches it again.
        for (hash, peer) in disputed.into_iter().take(MAX_DISPUTED) {
            if self.open_verified(&hash).await.is_some() {
                let file = TopicFile { topic: topic.clone(), hash };
                let _ = self.services.peers.request(peer, &file, 0).await;
            }
        }
        Copies {
            files: files.len() as u64,
            only_here: only_here.len() as u64,
            evictable: (at_risk.len() - only_here.len()) as u64,
        }
    }

    /// A member's answers, up to its first failure.
    async fn all_holdings(
        &self,
        peer: PeerId,
        topic: &TopicName,
        hashes: &[FileHash],
    ) -> Vec<Option<Holding>> {
        let mut all = Vec::new();
        for batch in hashes.chunks(MAX_HOLDINGS) {
            let Ok(holdings) = self.services.peers.holdings(peer, topic, batch).await else {
                break;
            };
            all.extend(holdings);
        }
        all
    }
}

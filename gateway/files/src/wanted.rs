//! The queue of the files about which members are asked. It has no I/O.
//!
//! ```text
//! unasked ─► offered ─► in flight ─► (on the disk)
//!    ▲          │           │
//!    └── paused after a failure, or parked until there is room
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use nostr_gateway_pipeline::{
    PeerId,
    traits::files::{FileHash, MemberScope, TopicFile},
};
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::backoff::doubled;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::rule::Rank;

/// Pauses grow fourfold, because many notes link files that no member has.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(86_400);
/// Nothing reports that the disk has room again.
const MAX_DISK_PAUSE: Duration = Duration::from_secs(60);
/// Neighbors usually get a file themselves, so other members are asked only after these attempts.
const NEIGHBOR_ATTEMPTS: u32 = 2;
/// Parked files that are tried again when a file leaves the disk.
const UNPARKED: usize = 32;

/// Why a file is not here.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    DiskFull,
    /// Members have it, but the transfer broke off, or had a wrong hash.
    Failed,
    /// No member that has answered has it.
    Unavailable,
    /// By `files.max_file_bytes`.
    TooLarge,
    /// By `files.uploads_bytes`.
    OverQuota,
    /// By `files.others_bytes`.
    NoRoom,
    /// Its first attempt has not ended.
    Pending,
}

/// What members have said about a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    pub size: u64,
    pub keeper: Option<PeerId>,
    /// The members that have it.
    pub peers: Vec<PeerId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Stage {
    Unasked,
    /// With the rank that the file would have here, which depends on its keeper.
    Offered(Rank, Box<Offer>),
    InFlight,
    Paused(Instant),
    Parked,
}

struct Want {
    rank: Rank,
    stage: Stage,
    failures: u32,
    /// Of the last attempt.
    obstacle: Obstacle,
    /// A command waits for the next attempt.
    is_awaited: bool,
}

/// Files of one topic about which members are asked together.
pub struct Batch {
    pub topic: TopicName,
    pub hashes: Vec<FileHash>,
    pub scope: MemberScope,
}

#[derive(Default)]
pub struct Wanted {
    wants: BTreeMap<TopicFile, Want>,
    unasked: BTreeSet<(Rank, TopicFile)>,
    offered: BTreeSet<(Rank, TopicFile)>,
    paused: BTreeSet<(Instant, TopicFile)>,
    parked: BTreeSet<(Rank, TopicFile)>,
}

impl Wanted {
    /// Adds a file. A known one starts over if its rank has changed.
    pub fn insert(&mut self, file: TopicFile, rank: Rank) {
        match self.wants.get_mut(&file) {
            Some(want) if want.rank == rank || want.stage == Stage::InFlight => want.rank = rank,
            _ => {
                let is_awaited = self.take(&file).is_some_and(|want| want.is_awaited);
                let obstacle = Obstacle::Pending;
                self.put(
                    file,
                    Want { rank, stage: Stage::Unasked, failures: 0, obstacle, is_awaited },
                );
            }
        }
    }

    pub fn remove(&mut self, file: &TopicFile) {
        self.take(file);
    }

    fn take(&mut self, file: &TopicFile) -> Option<Want> {
        let (file, want) = self.wants.remove_entry(file)?;
        match want.stage {
            Stage::Unasked => self.unasked.remove(&(want.rank, file)),
            Stage::Offered(rank, _) => self.offered.remove(&(rank, file)),
            Stage::Paused(until) => self.paused.remove(&(until, file)),
            Stage::Parked => self.parked.remove(&(want.rank, file)),
            Stage::InFlight => false,
        };
        Some(want)
    }

    fn put(&mut self, file: TopicFile, want: Want) {
        match want.stage {
            Stage::Unasked => self.unasked.insert((want.rank, file.clone())),
            Stage::Offered(rank, _) => self.offered.insert((rank, file.clone())),
            Stage::Paused(until) => self.paused.insert((until, file.clone())),
            Stage::Parked => self.parked.insert((want.rank, file.clone())),
            Stage::InFlight => false,
        };
        self.wants.insert(file, want);
    }

    /// Does nothing if the file is no longer wanted.
    fn change(&mut self, file: &TopicFile, change: impl FnOnce(&mut Want)) {
        if let Some(mut want) = self.take(file) {
            change(&mut want);
            self.put(file.clone(), want);
        }
    }

    fn in_topic(&self, topic: &TopicName) -> impl Iterator<Item = (&TopicFile, &Want)> {
        let bound = |byte| TopicFile { topic: topic.clone(), hash: [byte; 32] };
        self.wants.range(bound(0)..=bound(u8::MAX))
    }

    /// The unasked file of the highest rank, with those of its topic among the next `max`.
    pub fn next_batch(&self, max: usize) -> Option<Batch> {
        let (_, first) = self.unasked.last()?;
        let mut batch =
            Batch { topic: first.topic.clone(), hashes: Vec::new(), scope: MemberScope::Neighbors };
        for (_, file) in self.unasked.iter().rev().take(max) {
            if file.topic == batch.topic {
                let want = &self.wants[file];
                if want.is_awaited || want.failures >= NEIGHBOR_ATTEMPTS {
                    batch.scope = MemberScope::All;
                }
                batch.hashes.push(file.hash);
            }
        }
        Some(batch)
    }

    pub fn offer(&mut self, file: &TopicFile, rank: Rank, offer: Offer) {
        self.change(file, |want| want.stage = Stage::Offered(rank, Box::new(offer)));
    }

    /// The offered file of the highest rank.
    pub fn best_offer(&self) -> Option<(TopicFile, Rank, Offer)> {
        let (rank, file) = self.offered.last()?;
        let Stage::Offered(_, offer) = &self.wants[file].stage else { return None };
        Some((file.clone(), *rank, Offer::clone(offer)))
    }

    pub fn has_unasked_above(&self, rank: Rank) -> bool {
        self.unasked.last().is_some_and(|(unasked, _)| *unasked > rank)
    }

    pub fn start(&mut self, file: &TopicFile) {
        self.change(file, |want| want.stage = Stage::InFlight);
    }

    /// Ends an attempt without the file.
    pub fn fail(&mut self, file: &TopicFile, obstacle: Obstacle, now: Instant) {
        let max = match obstacle {
            Obstacle::NoRoom | Obstacle::OverQuota => return self.park(file, obstacle),
            Obstacle::DiskFull => MAX_DISK_PAUSE,
            _ => MAX_PAUSE,
        };
        self.change(file, |want| {
            let pause = doubled(FIRST_PAUSE, 2 * want.failures, max);
            tracing::debug!(topic = %file.topic, ?obstacle, ?pause, "a file was not fetched; retrying");
            want.stage = Stage::Paused(now + pause);
            want.failures += 1;
            want.obstacle = obstacle;
            want.is_awaited = false;
        });
    }

    /// Ends a transfer, unless its result has already changed what is wanted.
    pub fn finish(&mut self, file: &TopicFile, obstacle: Obstacle, now: Instant) {
        if self.wants.get(file).is_some_and(|want| want.stage == Stage::InFlight) {
            self.fail(file, obstacle, now);
        }
    }

    pub fn park(&mut self, file: &TopicFile, obstacle: Obstacle) {
        tracing::debug!(topic = %file.topic, ?obstacle, "a file waits for room");
        self.change(file, |want| {
            want.stage = Stage::Parked;
            want.obstacle = obstacle;
            want.is_awaited = false;
        });
    }

    pub fn unpark(&mut self) {
        for _ in 0..UNPARKED {
            let Some((_, file)) = self.parked.last().cloned() else { return };
            self.change(&file, |want| want.stage = Stage::Unasked);
        }
    }

    pub fn resume_due(&mut self, now: Instant) {
        while let Some((_, file)) = self.paused.first().filter(|(until, _)| *until <= now).cloned()
        {
            self.change(&file, |want| want.stage = Stage::Unasked);
        }
    }

    /// Ends the pauses in a topic, because it has a new neighbor. That one may get the files only now, so the
    /// pauses start short again.
    pub fn resume_topic(&mut self, topic: &TopicName) {
        let paused = self.paused.iter().filter(|(_, file)| file.topic == *topic);
        for (_, file) in Vec::from_iter(paused.cloned()) {
            self.change(&file, |want| {
                want.stage = Stage::Unasked;
                want.failures = want.failures.min(NEIGHBOR_ATTEMPTS);
            });
        }
    }

    /// Gives each file of a topic one more attempt, which [`Self::awaited`] counts until it ends.
    pub fn retry_topic(&mut self, topic: &TopicName) {
        for file in Vec::from_iter(self.in_topic(topic).map(|(file, _)| file.clone())) {
            self.change(&file, |want| {
                want.is_awaited = true;
                if matches!(want.stage, Stage::Paused(_) | Stage::Parked) {
                    want.stage = Stage::Unasked;
                }
            });
        }
    }

    pub fn awaited(&self, topic: &TopicName) -> usize {
        self.in_topic(topic).filter(|(_, want)| want.is_awaited).count()
    }

    pub fn obstacle(&self, file: &TopicFile) -> Obstacle {
        self.wants.get(file).map_or(Obstacle::Pending, |want| want.obstacle)
    }

    /// Whether only a change of the catalog can bring new work.
    pub fn is_idle(&self) -> bool {
        self.wants.len() == self.parked.len()
    }
}

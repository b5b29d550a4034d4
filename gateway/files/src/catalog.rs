//! The verdicts on all files, with their sums and the order of eviction. It has no I/O, and no change looks at
//! files that it does not concern.

use std::collections::{BTreeMap, BTreeSet};

use nostr_gateway_pipeline::traits::files::{FileHash, TopicFile};
use nostr_gateway_protocol::TopicName;

use crate::{
    config::FilesConfig,
    rule::{FileRetention, Place, Rank, Reason},
    wanted::{Obstacle, Wanted},
};

/// Notes can name any number of hashes. Files below this many missing ones are fetched only on demand.
pub const MAX_MISSING: usize = 50_000;

/// What a file counts towards a limit, so that tiny ones cannot be endless.
pub fn cost(size: u64) -> u64 {
    size.max(4_096)
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub verdict: FileRetention,
    /// `None` if the file is not on the disk.
    pub size: Option<u64>,
}

impl Entry {
    pub fn reason(&self) -> Reason {
        self.verdict.rank.reason
    }

    pub fn place(&self, topic: &TopicName) -> Option<&Place> {
        self.verdict.places.iter().find(|place| place.topic == *topic)
    }

    /// Whether the readers of a topic can get the file from the disk.
    pub fn is_present(&self, place: &Place) -> bool {
        self.size.is_some() && place.has_entered
    }

    /// The topics whose members are asked: for the file, or whether one of them keeps an orphan.
    fn wanted_in(&self) -> impl Iterator<Item = &TopicName> {
        let is_wanted = |place: &&Place| !self.is_present(place) || self.reason() == Reason::Orphan;
        self.verdict.places.iter().filter(is_wanted).map(|place| &place.topic)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Total {
    pub files: u64,
    pub bytes: u64,
    pub cost: u64,
}

impl Total {
    fn add(&mut self, size: u64) {
        self.files += 1;
        self.bytes += size;
        self.cost += cost(size);
    }

    fn subtract(&mut self, size: u64) {
        self.files -= 1;
        self.bytes -= size;
        self.cost -= cost(size);
    }
}

/// The files on the disk.
#[derive(Debug, Clone, Copy, Default)]
pub struct Totals {
    pub own: Total,
    /// A part of `own`.
    pub of_guests: Total,
    pub others: Total,
    /// A part of `others`.
    pub orphans: Total,
}

impl Totals {
    fn change(&mut self, verdict: &FileRetention, change: impl Fn(&mut Total)) {
        change(if verdict.rank.reason.is_own() { &mut self.own } else { &mut self.others });
        if verdict.is_from_guest {
            change(&mut self.of_guests);
        }
        if verdict.rank.reason == Reason::Orphan {
            change(&mut self.orphans);
        }
    }
}

pub struct Catalog {
    config: FilesConfig,
    entries: BTreeMap<FileHash, Entry>,
    totals: Totals,
    /// The files of other members on the disk, with their costs.
    evictable: BTreeMap<(Rank, FileHash), u64>,
    missing: BTreeSet<(Rank, FileHash)>,
    /// By [`FileRetention::valid_until`].
    deadlines: BTreeSet<(u64, FileHash)>,
    pub wanted: Wanted,
}

impl Catalog {
    pub fn new(config: FilesConfig) -> Self {
        Self {
            config,
            entries: BTreeMap::new(),
            totals: Totals::default(),
            evictable: BTreeMap::new(),
            missing: BTreeSet::new(),
            deadlines: BTreeSet::new(),
            wanted: Wanted::default(),
        }
    }

    pub fn get(&self, hash: &FileHash) -> Option<&Entry> {
        self.entries.get(hash)
    }

    pub fn entries(&self) -> impl Iterator<Item = (&FileHash, &Entry)> {
        self.entries.iter()
    }

    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// The files that are not on the disk, from the highest rank down.
    pub fn missing(&self) -> impl ExactSizeIterator<Item = (&FileHash, &Entry)> {
        self.missing.iter().rev().map(|(_, hash)| (hash, &self.entries[hash]))
    }

    /// Why a file is missing in a topic. `None` if it is probably on another server, and was never at a member.
    pub fn obstacle(&self, hash: &FileHash, place: &Place) -> Option<Obstacle> {
        match self.wanted.obstacle(&TopicFile { topic: place.topic.clone(), hash: *hash }) {
            Obstacle::Unavailable if place.has_web_link && !place.has_entered => None,
            obstacle => Some(obstacle),
        }
    }

    /// The files whose verdicts are no longer valid.
    pub fn due(&self, now: u64) -> impl Iterator<Item = FileHash> {
        self.deadlines.iter().take_while(move |(at, _)| *at <= now).map(|(_, hash)| *hash)
    }

    /// Adds, changes or removes a file.
    pub fn set(&mut self, hash: FileHash, entry: Option<Entry>) {
        let before = self.totals;
        self.replace(hash, entry);
        if self.totals.others.cost < before.others.cost
            || self.totals.orphans.cost < before.orphans.cost
            || self.totals.own.cost < before.own.cost
        {
            self.wanted.unpark();
        }
    }

    fn replace(&mut self, hash: FileHash, new: Option<Entry>) {
        if let Some(old) = self.remove(hash) {
            for topic in old.wanted_in() {
                // A file that comes or goes is wanted for another purpose, so its attempts start over.
                let stays = new.as_ref().is_some_and(|new| {
                    new.size == old.size && new.wanted_in().any(|other| other == topic)
                });
                if !stays {
                    self.wanted.remove(&TopicFile { topic: topic.clone(), hash });
                }
            }
        }
        if let Some(new) = new {
            for topic in new.wanted_in() {
                self.wanted.insert(TopicFile { topic: topic.clone(), hash }, new.verdict.rank);
            }
            self.insert(hash, new);
        }
        if self.missing.len() > MAX_MISSING
            && let Some(&(_, lowest)) = self.missing.first()
        {
            self.replace(lowest, None);
        }
    }

    fn insert(&mut self, hash: FileHash, entry: Entry) {
        let key = (entry.verdict.rank, hash);
        if let Some(size) = entry.size {
            self.totals.change(&entry.verdict, |total| total.add(size));
            if !entry.reason().is_own() {
                self.evictable.insert(key, cost(size));
            }
        } else {
            self.missing.insert(key);
        }
        if let Some(at) = entry.verdict.valid_until {
            self.deadlines.insert((at, hash));
        }
        self.entries.insert(hash, entry);
    }

    fn remove(&mut self, hash: FileHash) -> Option<Entry> {
        let entry = self.entries.remove(&hash)?;
        if let Some(size) = entry.size {
            self.totals.change(&entry.verdict, |total| total.subtract(size));
        }
        self.evictable.remove(&(entry.verdict.rank, hash));
        self.missing.remove(&(entry.verdict.rank, hash));
        if let Some(at) = entry.verdict.valid_until {
            self.deadlines.remove(&(at, hash));
        }
        Some(entry)
    }

    /// Checks whether a file of this rank and cost would stay, if it were fetched.
    pub fn check_room(&self, hash: &FileHash, rank: Rank, cost: u64) -> Result<(), Obstacle> {
        let is_on_disk = self.get(hash).is_some_and(|entry| entry.size.is_some());
        match rank.reason {
            _ if is_on_disk => Ok(()),
            // These are fetched beyond the limit, because the members may be about to evict them.
            Reason::Owner | Reason::Uploaded => Ok(()),
            Reason::Published if self.totals.own.cost + cost <= self.config.uploads_bytes => Ok(()),
            Reason::Published => Err(Obstacle::OverQuota),
            Reason::Orphan | Reason::Copy if self.can_displace(rank, cost) => Ok(()),
            Reason::Orphan | Reason::Copy => Err(Obstacle::NoRoom),
        }
    }

    /// A file displaces only copies of a lower rank, and never an orphan.
    fn can_displace(&self, rank: Rank, cost: u64) -> bool {
        let mut excess = (self.totals.others.cost + cost).saturating_sub(self.config.others_bytes);
        for ((lower, _), freed) in &self.evictable {
            if excess == 0 || *lower >= rank || lower.reason == Reason::Orphan {
                break;
            }
            excess = excess.saturating_sub(*freed);
        }
        excess == 0
    }

    /// The next file to evict, while those of other members exceed their limit.
    pub fn next_to_evict(&self) -> Option<(FileHash, Reason)> {
        if self.totals.others.cost <= self.config.others_bytes {
            return None;
        }
        self.evictable.keys().next().map(|(rank, hash)| (*hash, rank.reason))
    }

    /// Records an eviction. The file is not fetched again until there is more room.
    pub fn evicted(&mut self, hash: FileHash) {
        let Some(entry) = self.get(&hash).cloned() else { return };
        let places = entry.verdict.places.clone();
        self.replace(hash, Some(Entry { size: None, ..entry }));
        for Place { topic, .. } in places {
            self.wanted.park(&TopicFile { topic, hash }, Obstacle::NoRoom);
        }
    }
}

//! Runs random lives of files through the rule and the catalog, and compares each step with a model. The model
//! remembers every upload and note, and computes everything from the start.

use std::collections::{BTreeMap, BTreeSet};

use nostr_gateway_pipeline::{
    PeerId,
    traits::files::{FileFacts, FileNote, MemberScope, NoteState, NoteTime, TopicFile, Upload},
};
use nostr_gateway_protocol::{PublicKey, TopicName};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::{Duration, Instant};

use crate::{
    catalog::{Catalog, Entry, MAX_MISSING},
    config::FilesConfig,
    rule::{Members, Rank, Reason, Rule},
    wanted::{Obstacle, Offer, Wanted},
};

const DAY: u64 = 86_400;
const FILES: u8 = 12;
const LIMIT: u64 = 16_000;
/// Of the keys 0 to 2.
const GUEST: u8 = 2;

fn topic() -> TopicName {
    TopicName::new("den").unwrap()
}

fn size(file: u8) -> u64 {
    1_000 * u64::from(file)
}

fn cost(file: u8) -> u64 {
    size(file).max(4_096)
}

fn note(author: u8, created_at: u64, state: NoteState, is_local: bool) -> FileNote {
    let time = NoteTime { created_at, arrival: 0 };
    FileNote {
        topic: topic(),
        author: PublicKey([author; 32]),
        time,
        state,
        is_local,
        has_web_link: false,
    }
}

/// One acknowledged upload.
struct Receipt {
    key: u8,
    at: u64,
    is_used: bool,
}

#[derive(Default)]
struct Life {
    receipts: Vec<Receipt>,
    /// The keys that have both uploaded and posted it.
    posters: BTreeSet<u8>,
    notes: Vec<FileNote>,
    has_entered: bool,
    keeper: Option<PeerId>,
    is_on_disk: bool,
}

impl Life {
    fn live_notes(&self) -> impl Iterator<Item = &FileNote> {
        self.notes.iter().filter(|note| note.state != NoteState::Ended)
    }

    fn last_upload(&self, key: u8) -> Option<u64> {
        self.receipts.iter().filter(|receipt| receipt.key == key).map(|receipt| receipt.at).max()
    }

    fn use_receipt(&mut self, key: u8) {
        if let Some(receipt) = self.receipts.iter_mut().find(|one| one.key == key && !one.is_used) {
            receipt.is_used = true;
        }
    }

    fn enter_or_leave(&mut self) {
        for note in &self.notes {
            if note.state == NoteState::Stored && self.last_upload(note.author.0[0]).is_some() {
                self.posters.insert(note.author.0[0]);
                self.has_entered = true;
            }
        }
        self.has_entered &= self.live_notes().count() > 0;
    }

    /// What the store would have.
    fn facts(&self) -> FileFacts {
        let uploads = (0..=GUEST).filter_map(|key| {
            Some(Upload {
                uploader: PublicKey([key; 32]),
                is_guest: key == GUEST,
                claims: self.receipts.iter().filter(|one| one.key == key && !one.is_used).count()
                    as u32,
                uploaded_at: self.last_upload(key)?,
                is_named: self.posters.contains(&key),
            })
        });
        let entered = if self.has_entered { vec![(topic(), self.keeper)] } else { Vec::new() };
        FileFacts { uploads: uploads.collect(), notes: self.notes.clone(), entered }
    }

    fn is_upload(&self, now: u64) -> bool {
        self.receipts.iter().any(|&Receipt { key, is_used, .. }| {
            let days = (now - self.last_upload(key).unwrap()) / DAY;
            let is_posted = self.posters.contains(&key);
            let has_expired = key == GUEST && days >= 1 || is_posted && days >= 30;
            !is_used && !has_expired
                || is_posted && self.has_entered
                || self.live_notes().any(|note| note.author.0[0] == key)
        })
    }

    /// The table in `docs/spec/files.md`.
    fn reason(&self, rule: &Rule, now: u64) -> Option<Reason> {
        let lacks_keeper = rule.members.values().any(|members| {
            self.keeper.map_or(members.has_removals, |keeper| !members.others.contains(&keeper))
        });
        if self.live_notes().any(|note| rule.owners.contains(&note.author)) {
            Some(Reason::Owner)
        } else if self.is_upload(now) {
            Some(Reason::Uploaded)
        } else if self.live_notes().any(|note| note.is_local) {
            Some(Reason::Published)
        } else if self.has_entered && lacks_keeper {
            Some(Reason::Orphan)
        } else {
            self.live_notes().next().map(|_| Reason::Copy)
        }
    }
}

struct World {
    lives: BTreeMap<u8, Life>,
    rule: Rule,
    now: u64,
    catalog: Catalog,
    evictions: usize,
}

impl World {
    fn new() -> Self {
        let config = FilesConfig {
            keep_authors: Vec::new(),
            others_bytes: LIMIT,
            uploads_bytes: LIMIT,
            max_file_bytes: LIMIT,
        };
        let lives = (0..FILES).map(|file| (file, Life::default())).collect();
        Self { lives, rule: Rule::default(), now: 0, catalog: Catalog::new(config), evictions: 0 }
    }

    /// Returns the files that the gateway would look at again.
    fn step(&mut self, random: &mut StdRng) -> Vec<u8> {
        let file = random.random_range(0..FILES);
        let key = random.random_range(0..=GUEST);
        let life = self.lives.get_mut(&file).unwrap();
        match random.random_range(0..40) {
            0..2 => {
                life.receipts.push(Receipt { key, at: self.now, is_used: false });
                life.is_on_disk = true;
            }
            2..12 => {
                life.notes.push(note(
                    key,
                    random.random(),
                    NoteState::Stored,
                    random.random_ratio(1, 8),
                ));
                life.use_receipt(key);
            }
            12..14 => {
                life.notes.push(note(key, random.random(), NoteState::Expected, random.random()))
            }
            14..26 => {
                let Some(note) = life.notes.iter_mut().find(|note| note.state != NoteState::Ended)
                else {
                    return Vec::new();
                };
                if std::mem::replace(&mut note.state, NoteState::Ended) == NoteState::Expected {
                    life.enter_or_leave();
                    // The store does not report this.
                    self.now += 60;
                    return Vec::new();
                }
            }
            26..36 => self.fetch(file, [None, Some(PeerId([key; 32]))][usize::from(key > 0)]),
            36..38 => {
                self.now += [DAY / 2, 15 * DAY][usize::from(key == 0)];
                return Vec::new();
            }
            _ => {
                self.rule = Rule::default();
                if random.random() {
                    self.rule.owners = BTreeSet::from([PublicKey([0; 32])]).into();
                }
                if random.random() {
                    let members = Members {
                        others: [PeerId([key; 32])].into(),
                        has_removals: random.random(),
                    };
                    self.rule.members.insert(topic(), members);
                }
                return (0..FILES).collect();
            }
        }
        self.lives.get_mut(&file).unwrap().enter_or_leave();
        vec![file]
    }

    /// The files of other members on the disk, in the order of eviction.
    fn others(&self) -> Vec<(Rank, u8)> {
        let mut others = Vec::new();
        for (file, life) in self.lives.iter().filter(|(_, life)| life.is_on_disk) {
            if let Some(reason @ (Reason::Copy | Reason::Orphan)) =
                life.reason(&self.rule, self.now)
            {
                let time = life.live_notes().map(|note| note.time).max().unwrap();
                others.push((Rank { reason, time }, *file));
            }
        }
        others.sort();
        others
    }

    fn fetch(&mut self, file: u8, keeper: Option<PeerId>) {
        let Some(entry) = self.catalog.get(&[file; 32]).filter(|entry| entry.size.is_none()) else {
            return;
        };
        let rank = self.rule.rank_with_keeper(entry.verdict.rank, &topic(), keeper);
        let fits = self.catalog.check_room(&[file; 32], rank, cost(file)).is_ok();
        if !rank.reason.is_own() {
            let staying = self
                .others()
                .into_iter()
                .filter(|(other, _)| *other > rank || other.reason == Reason::Orphan);
            assert_eq!(
                fits,
                staying.map(|(_, other)| cost(other)).sum::<u64>() + cost(file) <= LIMIT
            );
        }
        assert!(fits || rank.reason < Reason::Uploaded, "an owner's file is always fetched");
        if fits {
            let life = self.lives.get_mut(&file).unwrap();
            life.has_entered = true;
            life.is_on_disk = true;
            life.keeper = keeper;
            self.settle(vec![file]);
            assert!(self.lives[&file].is_on_disk, "only what will be kept is fetched");
        }
    }

    fn settle(&mut self, mut changed: Vec<u8>) {
        changed.extend(self.catalog.due(self.now).map(|hash| hash[0]));
        for file in changed {
            let life = self.lives.get_mut(&file).unwrap();
            let verdict = self.rule.apply(&life.facts(), self.now);
            let is_admitted = verdict.as_ref().is_some_and(|verdict| verdict.is_admitted);
            assert_eq!(is_admitted, life.has_entered || life.is_upload(self.now));
            if !is_admitted {
                *life = Life { notes: life.notes.clone(), ..Life::default() };
            }
            let size = life.is_on_disk.then_some(size(file));
            self.catalog.set([file; 32], verdict.map(|verdict| Entry { verdict, size }));
        }
        while self.others().iter().map(|(_, file)| cost(*file)).sum::<u64>() > LIMIT {
            let (rank, file) = self.others()[0];
            assert_eq!(self.catalog.next_to_evict(), Some(([file; 32], rank.reason)));
            self.catalog.evicted([file; 32]);
            self.lives.get_mut(&file).unwrap().is_on_disk = false;
            self.evictions += 1;
        }
        assert_eq!(self.catalog.next_to_evict(), None);
    }

    fn check(&mut self, seed: u64, seen: &mut BTreeSet<Option<Reason>>) {
        let mut own_cost = 0;
        let mut wanted = 0;
        for (&file, life) in &self.lives {
            let reason = life.reason(&self.rule, self.now);
            assert_eq!(
                self.catalog.get(&[file; 32]).map(Entry::reason),
                reason,
                "seed {seed}, file {file}"
            );
            seen.insert(reason);
            if life.is_on_disk && reason >= Some(Reason::Published) {
                own_cost += cost(file);
            }
            if life.notes.iter().any(|note| note.state == NoteState::Stored) {
                wanted += usize::from(
                    !life.is_on_disk || !life.has_entered || reason == Some(Reason::Orphan),
                );
            }
        }
        assert_eq!(self.catalog.totals().own.cost, own_cost, "seed {seed}");
        assert_eq!(self.catalog.totals().others.files, self.others().len() as u64, "seed {seed}");
        self.catalog.wanted.retry_topic(&topic());
        assert_eq!(self.catalog.wanted.awaited(&topic()), wanted, "seed {seed}");
    }
}

#[test]
fn files_are_kept_fetched_and_evicted_as_in_the_model() {
    let mut seen = BTreeSet::new();
    let mut evictions = 0;
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = World::new();
        for _ in 0..300 {
            let changed = world.step(&mut random);
            world.settle(changed);
            world.check(seed, &mut seen);
        }
        evictions += world.evictions;
    }
    assert!(seen.len() == 6 && evictions > 50, "{seen:?}, {evictions} evictions");
}

#[test]
fn the_oldest_missing_files_are_not_tracked_beyond_the_limit() {
    let mut catalog = World::new().catalog;
    for number in 0..MAX_MISSING as u64 + 10 {
        let facts = FileFacts {
            notes: vec![note(0, number, NoteState::Stored, false)],
            ..Default::default()
        };
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&number.to_be_bytes());
        catalog.set(
            hash,
            Rule::default().apply(&facts, 0).map(|verdict| Entry { verdict, size: None }),
        );
    }
    assert_eq!(catalog.wanted.next_batch(usize::MAX).unwrap().hashes.len(), MAX_MISSING);
    assert_eq!(catalog.missing().last().unwrap().1.verdict.rank.time.created_at, 10);
}

#[test]
fn a_failed_file_pauses_ever_longer_and_a_parked_one_waits_for_room() {
    let file = TopicFile { topic: topic(), hash: [1; 32] };
    let rank = Rank { reason: Reason::Copy, time: NoteTime::default() };
    let mut wanted = Wanted::default();
    let now = Instant::now();
    wanted.insert(file.clone(), rank);
    for (pause_s, scope) in
        [(1, MemberScope::Neighbors), (4, MemberScope::All), (16, MemberScope::All)]
    {
        wanted.fail(&file, Obstacle::Unavailable, now);
        wanted.insert(file.clone(), rank);
        wanted.resume_due(now + Duration::from_secs(pause_s - 1));
        assert!(wanted.next_batch(1).is_none());
        wanted.resume_due(now + Duration::from_secs(pause_s));
        assert_eq!(wanted.next_batch(1).unwrap().scope, scope);
    }
    wanted.offer(&file, rank, Offer { size: 1, keeper: None, peers: Vec::new() });
    wanted.start(&wanted.best_offer().unwrap().0);
    wanted.finish(&file, Obstacle::NoRoom, now);
    wanted.resume_topic(&topic());
    assert!(wanted.is_idle());
    wanted.unpark();
    assert_eq!(wanted.next_batch(1).unwrap().hashes, [file.hash]);
}

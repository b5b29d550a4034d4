//! Records published events, and determines which of them a store must contain.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    sync::{Mutex, MutexGuard},
};

use crate::tables::Found;

/// Retention keeps this many events of kind 7.
pub const MAX_REACTIONS: usize = 150;

/// Event ids in hexadecimal.
pub type Ids = HashSet<String>;

/// What may happen to an event after a relay has accepted it.
#[derive(Clone, Debug, PartialEq)]
pub enum Fate {
    /// Kept, unless its author deletes it.
    Note,
    /// Removed when there are [`MAX_REACTIONS`] others that are newer, or still owed to a neighbor.
    Reaction,
    /// Removed at this time (NIP-40), in Unix seconds.
    Expiring(u64),
    /// Replaced by newer versions of the same address, `kind:author:identifier`.
    Version(String),
    /// Never stored.
    Ephemeral,
    /// Kept, and removes the event with this id (NIP-09).
    Deletion(String),
    /// Kept, and removes the versions of this address that are not newer.
    AddressDeletion(String),
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub created_at: u64,
    pub fate: Fate,
}

/// All events that were sent to any gateway of a test.
#[derive(Default)]
pub struct Ledger {
    /// By id.
    entries: Mutex<HashMap<String, Entry>>,
    has_neighbor: bool,
}

/// The events that one gateway has accepted.
#[derive(Default)]
pub struct Accepted(Mutex<Ids>);

impl Accepted {
    pub fn add(&self, id: String) {
        self.0.lock().unwrap().insert(id);
    }

    /// The ids accepted so far.
    pub fn ids(&self) -> Ids {
        self.0.lock().unwrap().clone()
    }
}

impl Ledger {
    /// For a gateway whose topics have another member, so that it can owe events.
    pub fn with_neighbor() -> Self {
        Self { has_neighbor: true, ..Self::default() }
    }

    pub fn sent(&self, id: String, created_at: u64, fate: Fate) {
        self.entries().insert(id, Entry { created_at, fate });
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<String, Entry>> {
        self.entries.lock().unwrap()
    }

    /// The given ids that nothing may have removed, sorted.
    pub fn lasting(&self, ids: &Ids) -> Vec<String> {
        let entries = self.entries();
        let removals = Removals::of(&entries);
        let lasts =
            |id: &&String| entries[*id].fate == Fate::Note && !removals.ids.contains(id.as_str());
        let mut lasting: Vec<String> = ids.iter().filter(lasts).cloned().collect();
        lasting.sort();
        lasting
    }

    /// Compares the stored events with the accepted ones. `now` is in Unix seconds. An event without an
    /// answer may have taken effect, so it can explain the absence of others.
    pub fn problems(&self, found: &Found, accepted: &Ids, now: u64) -> Vec<String> {
        let Found { held, evicted, .. } = found;
        let entries = self.entries();
        let removals = Removals::of(&entries);
        let versions = Versions::of(&entries, held);

        // Retention never goes below its limit.
        let stored = held.iter().filter_map(|id| entries.get(id));
        let is_full = stored.filter(|entry| entry.fate == Fate::Reaction).count() >= MAX_REACTIONS;

        // It takes owed events last, and which those are depends on the moment of the last reconciliation. So with a
        // neighbor, only the record of an eviction tells it from a lost commit.
        let is_evicted = |id, created_at| {
            if self.has_neighbor {
                evicted.contains(id)
            } else {
                removals.reactions_since(created_at) > MAX_REACTIONS
            }
        };

        let mut problems: Vec<String> = held
            .iter()
            .filter(|id| !entries.contains_key(*id))
            .map(|id| format!("{id} is stored and was never published"))
            .collect();
        for id in accepted {
            let Entry { created_at, fate } = &entries[id];
            let is_held = held.contains(id);
            let problem = match fate {
                Fate::Ephemeral if is_held => Some("is ephemeral and stored"),
                Fate::Deletion(target) if held.contains(target) => Some("has deleted nothing"),
                Fate::AddressDeletion(address) if versions.is_held(address, *created_at) => {
                    Some("has deleted no version")
                }
                Fate::Ephemeral => None,
                _ if is_held || removals.ids.contains(id.as_str()) => None,
                Fate::Reaction if is_full && is_evicted(id, *created_at) => None,
                Fate::Expiring(at) if *at <= now => None,
                Fate::Version(address)
                    if versions.has_newer(address, *created_at, id)
                        || removals.until(address) >= Some(*created_at) =>
                {
                    None
                }
                _ => Some("was accepted and is lost"),
            };
            problems.extend(problem.map(|what| format!("{id} {what}: {fate:?} of {created_at}")));
        }
        problems
    }
}

/// Everything that may have removed events.
struct Removals<'e> {
    ids: HashSet<&'e str>,
    addresses: HashMap<&'e str, u64>,
    /// Sorted `created_at` of all reactions.
    reactions: Vec<u64>,
}

impl<'e> Removals<'e> {
    fn of(entries: &'e HashMap<String, Entry>) -> Self {
        let mut removals =
            Self { ids: HashSet::new(), addresses: HashMap::new(), reactions: Vec::new() };
        for Entry { created_at, fate } in entries.values() {
            match fate {
                Fate::Deletion(id) => drop(removals.ids.insert(id)),
                Fate::AddressDeletion(address) => {
                    let until = removals.addresses.entry(address).or_default();
                    *until = (*until).max(*created_at);
                }
                Fate::Reaction => removals.reactions.push(*created_at),
                _ => {}
            }
        }
        removals.reactions.sort_unstable();
        removals
    }

    fn until(&self, address: &str) -> Option<u64> {
        self.addresses.get(address).copied()
    }

    /// Number of reactions that are at least as new as this, itself included.
    fn reactions_since(&self, created_at: u64) -> usize {
        self.reactions.len() - self.reactions.partition_point(|at| *at < created_at)
    }
}

/// The stored version of each address, ordered as in NIP-01: for equal timestamps the lower id wins.
struct Versions<'e>(HashMap<&'e str, (u64, Reverse<&'e str>)>);

impl<'e> Versions<'e> {
    fn of(entries: &'e HashMap<String, Entry>, held: &'e Ids) -> Self {
        let versions = held.iter().filter_map(|id| match entries.get(id)? {
            Entry { created_at, fate: Fate::Version(address) } => {
                Some((address.as_str(), (*created_at, Reverse(id.as_str()))))
            }
            _ => None,
        });
        Self(versions.collect())
    }

    fn has_newer(&self, address: &str, created_at: u64, id: &str) -> bool {
        self.0.get(address).is_some_and(|held| *held > (created_at, Reverse(id)))
    }

    fn is_held(&self, address: &str, until: u64) -> bool {
        self.0.get(address).is_some_and(|(created_at, _)| *created_at <= until)
    }
}

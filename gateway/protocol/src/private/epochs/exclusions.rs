//! Remembers exclusions, because a chain that lacks one may win: that of a restored admin, or of a second one.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Epochs,
    chain::{Chain, is_newer},
};
use crate::private::{
    MAX_MEMBERS, Malformed, MemberId,
    bytes::{Reader, write_count},
    roster::{Header, RosterHash},
};

/// A `since` up to this is no time: it counts how often an admin has lifted the member's exclusion.
const MAX_LIFTS: u64 = 65_535;

/// The roster that has excluded a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exclusion {
    pub epoch: u64,
    pub issued_at: u64,
    roster: RosterHash,
    lifts: u64,
}

impl Exclusion {
    pub(super) fn is_on(&self, chain: &Chain) -> bool {
        chain.follows(self.epoch, self.roster)
    }
}

pub(super) fn lifts(since: u64) -> u64 {
    if since <= MAX_LIFTS { since } else { 0 }
}

impl Epochs {
    pub fn exclusions(&self) -> &BTreeMap<MemberId, Exclusion> {
        &self.exclusions
    }

    /// The members whose exclusion the present chain lacks. While there are any, nothing may be sent.
    pub fn disputed(&self) -> BTreeSet<MemberId> {
        let excluded = self.exclusions.keys().copied();
        excluded
            .filter(|id| *id != self.me && self.is_member(*id) && self.is_lost_exclusion(*id))
            .collect()
    }

    /// The excluded endpoints that no later invite has brought back, each with the time of its exclusion.
    pub fn removed(&self) -> BTreeMap<MemberId, u64> {
        let mut removed = BTreeMap::new();
        for (id, exclusion) in &self.exclusions {
            if *id != self.me && (!self.is_member(*id) || self.is_lost_exclusion(*id)) {
                removed.insert(*id, exclusion.issued_at);
            }
        }
        removed
    }

    /// Whether this gateway has seen a newer roster than its present one. Then nothing may be sent.
    pub fn is_outdated(&self) -> bool {
        self.chain.is_some() && self.earlier_chain.is_some()
    }

    /// Whether the endpoint was excluded by a roster that the present chain lacks.
    pub(super) fn is_lost_exclusion(&self, endpoint: MemberId) -> bool {
        self.chain.as_ref().is_some_and(|chain| self.lacks_exclusion(chain, endpoint))
    }

    pub(super) fn lacks_exclusion(&self, chain: &Chain, endpoint: MemberId) -> bool {
        self.exclusions.get(&endpoint).is_some_and(|known| !known.is_on(chain))
    }

    /// Remembers rosters that this gateway had before, if they are the newest that it has seen.
    pub(super) fn remember_chain(&mut self, earlier: Chain) {
        let mut known = self.chain.iter().chain(&self.earlier_chain);
        if known.all(|chain| is_newer(earlier.position(), chain.position())) {
            self.earlier_chain = Some(earlier);
        }
    }

    /// Since when a member is listed, in Unix seconds.
    pub fn member_since(&self, member: MemberId) -> Option<u64> {
        let since = *self.roster()?.body().members.get(&member)?;
        if lifts(since) > 0 { self.epoch_since() } else { Some(since) }
    }

    /// Compares the known chains with the one that is about to become the present one.
    pub(super) fn record_exclusions(&mut self, new: &Chain) {
        if let Some(earlier) = self.earlier_chain.take() {
            self.compare_chains(&earlier, new);
            if is_newer(earlier.position(), new.position()) {
                self.earlier_chain = Some(earlier);
            }
        }
        if let Some(present) = self.chain.take() {
            self.compare_chains(&present, new);
            self.chain = Some(present);
        }
    }

    fn compare_chains(&mut self, old: &Chain, new: &Chain) {
        let (before, after) = (&old.head().body().members, &new.head().body().members);
        let of = |(roster, header): (RosterHash, Header), lifts| Exclusion {
            epoch: header.place.epoch,
            issued_at: header.issued_at,
            roster,
            lifts,
        };
        if let Some(link) = new.exclusions_since(old).next() {
            let mut gone =
                BTreeSet::from_iter(before.keys().chain(self.admissions.keys()).copied());
            // No roster knows of a recovery that is not confirmed yet.
            gone.retain(|id| {
                !after.contains_key(id)
                    && self.admissions.get(id).is_none_or(|by| by.invite != self.topic.admin)
            });
            // Nor does the new chain know those that the old one has listed since they parted.
            if let Some(forked_at) = old.forked_at(new) {
                gone.retain(|id| before.get(id).is_none_or(|since| *since < forked_at));
            }
            for id in gone {
                self.exclusions.insert(id, of(link, before.get(&id).copied().map_or(0, lifts)));
            }
        }
        // Headers do not name the excluded, so it may be any member that only the new chain has.
        if let Some(link) = old
            .exclusions_since(new)
            .next()
            .filter(|(hash, _)| self.exclusions.values().all(|known| known.roster != *hash))
        {
            for id in after.keys().filter(|id| !before.contains_key(id)) {
                self.exclusions.entry(*id).or_insert(of(link, 0));
            }
        }
        self.exclusions.retain(|id, known| {
            after.get(id).is_none_or(|since| lifts(*since) <= known.lifts && !known.is_on(new))
        });
        self.trim_exclusions();
    }

    pub(super) fn trim_exclusions(&mut self) {
        while self.exclusions.len() > MAX_MEMBERS
            && let Some((&oldest, _)) = self.exclusions.iter().min_by_key(|(_, known)| known.epoch)
        {
            self.exclusions.remove(&oldest);
        }
    }

    pub(super) fn write_exclusions(&self, out: &mut Vec<u8>) {
        write_count(self.exclusions.len(), out);
        for (id, known) in &self.exclusions {
            out.extend([id.0, known.roster.0].as_flattened());
            out.extend(
                [known.epoch, known.issued_at, known.lifts].map(u64::to_be_bytes).as_flattened(),
            );
        }
    }
}

pub(super) fn read(reader: &mut Reader<'_>) -> Result<BTreeMap<MemberId, Exclusion>, Malformed> {
    (0..reader.count(MAX_MEMBERS)?)
        .map(|_| {
            let (id, roster) = (MemberId(reader.array()?), RosterHash(reader.array()?));
            Ok((
                id,
                Exclusion {
                    roster,
                    epoch: reader.u64()?,
                    issued_at: reader.u64()?,
                    lifts: reader.u64()?,
                },
            ))
        })
        .collect()
}

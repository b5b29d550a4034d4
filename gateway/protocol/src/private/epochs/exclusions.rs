//! Remembers which members were excluded, even if a later roster lists them again.
//!
//! Rosters form a chain, and the newest chain wins. An admin that was restored from a backup, or a second admin, can
//! sign a winning chain that lacks an exclusion. That exclusion is then lost, and its member is disputed. Nothing is
//! sent until an admin excludes the member again, or lifts the exclusion.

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

/// A roster has a field `since` for each member. A value up to this limit is not a time, but counts how often an admin
/// has lifted the member's exclusion. The count needs no new field, so earlier releases can still read the roster.
const MAX_LIFTS: u64 = 65_535;

/// The roster that has excluded a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exclusion {
    pub epoch: u64,
    pub issued_at: u64,
    roster: RosterHash,
    /// How often earlier exclusions of the member were lifted. A roster with a higher count lifts this exclusion.
    lifts: u64,
}

impl Exclusion {
    fn new(roster: RosterHash, header: &Header, lifts: u64) -> Self {
        Self { epoch: header.place.epoch, issued_at: header.issued_at, roster, lifts }
    }

    /// Whether the chain has the excluding roster.
    pub(super) fn is_on(&self, chain: &Chain) -> bool {
        chain.follows(self.epoch, self.roster)
    }
}

/// The number of lifts in a member's `since`.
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
        self.chain.is_some() && self.newer_chain.is_some()
    }

    /// Whether the endpoint was excluded by a roster that the present chain lacks.
    pub(super) fn is_lost_exclusion(&self, endpoint: MemberId) -> bool {
        self.chain.as_ref().is_some_and(|chain| self.lacks_exclusion(chain, endpoint))
    }

    pub(super) fn lacks_exclusion(&self, chain: &Chain, endpoint: MemberId) -> bool {
        self.exclusions.get(&endpoint).is_some_and(|known| !known.is_on(chain))
    }

    /// Remembers rosters that this gateway had before, if they are the newest that it has seen.
    pub(super) fn remember_chain(&mut self, seen: Chain) {
        let mut known = self.chain.iter().chain(&self.newer_chain);
        if known.all(|chain| is_newer(seen.position(), chain.position())) {
            self.newer_chain = Some(seen);
        }
    }

    /// Since when a member is listed, in Unix seconds.
    pub fn member_since(&self, member: MemberId) -> Option<u64> {
        let since = *self.roster()?.body().members.get(&member)?;
        if lifts(since) > 0 { self.epoch_since() } else { Some(since) }
    }

    /// Whether a member was listed when this exclusion was issued. The admin's clock may have been set back in between,
    /// so the times of earlier rosters count, too.
    pub fn was_listed_at(&self, member: MemberId, exclusion: &Exclusion) -> bool {
        let earlier =
            self.chain.as_ref().and_then(|chain| chain.latest_time_before(exclusion.epoch));
        let until = exclusion.issued_at.max(earlier.unwrap_or(0));
        self.member_since(member).is_some_and(|since| since <= until)
    }

    /// Compares the known chains with the one that is about to become the present one.
    pub(super) fn record_exclusions(&mut self, new: &Chain) {
        if let Some(seen) = self.newer_chain.take() {
            self.compare_chains(&seen, new);
            if is_newer(seen.position(), new.position()) {
                self.newer_chain = Some(seen);
            }
        }
        if let Some(present) = self.chain.take() {
            self.compare_chains(&present, new);
            self.chain = Some(present);
        }
    }

    fn compare_chains(&mut self, old: &Chain, new: &Chain) {
        self.record_new_exclusions(old, new);
        self.record_lost_exclusions(old, new);
        self.end_lifted_exclusions(new);
        self.trim_exclusions();
    }

    /// Records the members that the new chain has excluded since the old one.
    fn record_new_exclusions(&mut self, old: &Chain, new: &Chain) {
        let Some((roster, header)) = new.exclusions_since(old).next() else { return };
        let before = &old.head().body().members;
        let after = &new.head().body().members;
        let forked_at = old.forked_at(new);
        for id in before.keys().chain(self.admissions.keys().map(|(member, _)| member)) {
            let since = before.get(id).copied();
            // The new chain cannot have excluded a member that it never knew: an admin's machine whose recovery is
            // not confirmed yet, or a member that only the old chain has listed after the fork. In a recovery,
            // the admin's key takes the place of an invite.
            let is_recovering = self.admissions_of(*id).any(|by| by.invite == self.topic.admin);
            let is_after_fork =
                since.zip(forked_at).is_some_and(|(since, forked_at)| since >= forked_at);
            if !after.contains_key(id) && !is_recovering && !is_after_fork {
                self.exclusions
                    .insert(*id, Exclusion::new(roster, &header, since.map_or(0, lifts)));
            }
        }
    }

    /// Handles an exclusion that only the old chain has, if this gateway does not know which member it removed. Roster
    /// headers do not name that member, so every member that only the new chain lists is recorded as excluded.
    fn record_lost_exclusions(&mut self, old: &Chain, new: &Chain) {
        let Some((roster, header)) = old.exclusions_since(new).next() else { return };
        if self.exclusions.values().any(|known| known.roster == roster) {
            return;
        }
        let before = &old.head().body().members;
        let after = &new.head().body().members;
        for id in after.keys().filter(|id| !before.contains_key(id)) {
            self.exclusions.entry(*id).or_insert(Exclusion::new(roster, &header, 0));
        }
    }

    /// Forgets the exclusions of members that an admin has listed again on purpose.
    fn end_lifted_exclusions(&mut self, new: &Chain) {
        let members = &new.head().body().members;
        self.exclusions.retain(|id, known| {
            let Some(since) = members.get(id) else { return true };
            let is_lifted = lifts(*since) > known.lifts;
            let is_invited_again = known.is_on(new);
            !is_lifted && !is_invited_again
        });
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
            out.extend(id.0);
            out.extend(known.roster.0);
            out.extend(known.epoch.to_be_bytes());
            out.extend(known.issued_at.to_be_bytes());
            out.extend(known.lifts.to_be_bytes());
        }
    }
}

pub(super) fn read(reader: &mut Reader<'_>) -> Result<BTreeMap<MemberId, Exclusion>, Malformed> {
    let mut exclusions = BTreeMap::new();
    for _ in 0..reader.count(MAX_MEMBERS)? {
        let id = MemberId(reader.array()?);
        let roster = RosterHash(reader.array()?);
        let epoch = reader.u64()?;
        let issued_at = reader.u64()?;
        let lifts = reader.u64()?;
        exclusions.insert(id, Exclusion { epoch, issued_at, roster, lifts });
    }
    Ok(exclusions)
}

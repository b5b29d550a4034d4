//! Decides who is a member of a topic: those on the newest roster, and those admitted since. Validates
//! admissions, and resolves conflicts between two holders of a single-use invite.

use std::collections::BTreeSet;

use super::{Epochs, Output, Refusal};
use crate::private::{MAX_MEMBERS, MemberId, admission::Admission, roster::Uses};

/// The source of an admission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// The endpoint that it admits.
    Holder,
    /// A member that has accepted it.
    Member,
}

impl Epochs {
    /// Returns the members on the newest roster and those admitted since.
    pub fn members(&self) -> BTreeSet<MemberId> {
        let listed = self.roster().into_iter().flat_map(|roster| roster.body().members.keys());
        listed.chain(self.admitted().map(|admission| &admission.member)).copied().collect()
    }

    /// Counts the invites that can still admit a gateway. A used one stays on the roster until the next.
    pub fn usable_invites(&self) -> usize {
        let invites = self.roster().into_iter().flat_map(|roster| &roster.body().invites);
        invites
            .filter(|(key, uses)| **uses != Uses::Once || self.users(key).next().is_none())
            .count()
    }

    /// Whether this endpoint may receive secrets, events and responses of this topic.
    pub fn is_member(&self, peer: MemberId) -> bool {
        self.roster().is_some_and(|roster| roster.body().members.contains_key(&peer))
            || self.admissions_of(peer).next().is_some()
    }

    pub(super) fn admissions_of(&self, member: MemberId) -> impl Iterator<Item = &Admission> {
        let all_invites = (member, [0; 32])..=(member, [u8::MAX; 32]);
        self.admissions.range(all_invites).map(|(_, admission)| admission)
    }

    /// Whether to respond to an endpoint that identified the topic, or to treat the topic as unknown.
    pub fn welcomes(&self, peer: MemberId, admission: Option<&Admission>) -> bool {
        self.is_member(peer)
            || admission.is_some_and(|admission| {
                admission.member == peer && self.is_admissible(admission, Source::Holder)
            })
    }

    pub(super) fn on_admissions(
        &mut self,
        peer: MemberId,
        list: &[Admission],
        out: &mut Vec<Output>,
    ) -> bool {
        if !self.is_member(peer) || self.is_lost_exclusion(peer) {
            out.push(Output::Refused(Refusal::NotMember(peer)));
            return false;
        }
        let list = list.iter().take(MAX_MEMBERS);
        list.fold(false, |changed, admission| self.admit(*admission, Source::Member) | changed)
    }

    /// Whether the roster allows this admission, and its signature is valid.
    fn is_admissible(&self, admission: &Admission, source: Source) -> bool {
        self.fits(admission, source) && admission.is_valid(&self.topic)
    }

    fn fits(&self, admission: &Admission, source: Source) -> bool {
        let Some(roster) = self.roster() else { return false };
        let Some(uses) = roster.body().invites.get(&admission.invite) else { return false };

        // A member that returns needs no admission, but it still uses up an invite for one gateway.
        let is_returning = self.is_member(admission.member);
        if is_returning && *uses != Uses::Once {
            return false;
        }

        // If another member has admitted it, the admission counts, so that this gateway pauses.
        if source == Source::Holder && self.is_lost_exclusion(admission.member) {
            return false;
        }
        if *uses == Uses::Once
            && let Some(other) = self.users(&admission.invite).next()
        {
            // A used invite cannot admit another holder. If two members admitted different holders at the
            // same time, the lower rank counts. A listed member gives way: it loses nothing, and the other
            // holder would otherwise have the secret without being on any list.
            let order = |one: &Admission| {
                (roster.body().members.contains_key(&one.member), one.rank(&self.topic))
            };
            return source == Source::Member && order(admission) < order(other);
        }

        let listed = if is_returning { 0 } else { roster.body().members.len() };
        listed + self.admissions.len() < MAX_MEMBERS
    }

    fn users(&self, invite: &[u8; 32]) -> impl Iterator<Item = &Admission> {
        self.admissions.values().filter(move |one| one.invite == *invite)
    }

    /// Adds an admission. Returns whether anything changed.
    pub(super) fn admit(&mut self, admission: Admission, source: Source) -> bool {
        if self.admissions.contains_key(&(admission.member, admission.invite)) {
            return false;
        }
        self.is_admissible(&admission, source) && self.admit_checked(admission, source)
    }

    /// Like [`Self::admit`], for an admission whose signature is known to be valid.
    pub(super) fn admit_checked(&mut self, admission: Admission, source: Source) -> bool {
        if !self.fits(&admission, source) {
            return false;
        }
        let uses = self.roster().and_then(|roster| roster.body().invites.get(&admission.invite));
        if uses == Some(&Uses::Once) {
            self.admissions.retain(|_, other| other.invite != admission.invite);
        }
        self.admissions.insert((admission.member, admission.invite), admission);
        true
    }
}

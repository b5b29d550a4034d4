//! Brings a gateway back into a topic: from a backup, or with nothing but the admin key.
//!
//! Either way its roster may lack a removal. So it is unconfirmed, and neither signs nor sends, until other members or
//! its operator confirm the roster.

use std::collections::BTreeSet;

use super::{Epochs, Output, Refusal, StepContext, exclusions::lifts};
use crate::private::{
    MAX_MEMBERS, MemberId, admission::Admission, derive::EpochSecret, invite::Invite,
    message::MAX_CHAIN, roster::SignedHeader,
};

impl Epochs {
    /// Whether members or the operator must confirm the roster, before anything is signed or sent.
    pub fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed
    }

    /// Whether this gateway has joined by the admin key.
    pub fn is_recovered(&self) -> bool {
        self.admission.is_some_and(|own| own.invite == self.topic.admin)
    }

    /// The admissions whose member no roster lists yet, or whose used invite it still has.
    pub fn admitted(&self) -> impl Iterator<Item = &Admission> {
        self.admissions.values()
    }

    /// The state after a restore. `self` is the backup's state, and `aside` the state before the restore.
    pub fn after_restore(self, aside: Option<Self>) -> Self {
        if let Some(aside) = aside
            && aside.topic == self.topic
            && aside.me == self.me
            && !aside.is_behind(&self.position())
        {
            // The replaced state knows all that the backup does.
            return Self { admin: self.admin.or(aside.admin), ..aside };
        }
        let has_roster = self.chain.is_some();
        Self { is_unconfirmed: has_roster || self.is_unconfirmed, ..self }
    }

    /// Joins with the epoch and secret from a member's [`Self::admit_admin`]. `invite` holds them, and the admin key.
    pub fn recover(me: MemberId, invite: &Invite) -> Self {
        Self { admin: Some(invite.key.clone()), is_unconfirmed: true, ..Self::accept(me, invite).0 }
    }

    /// Admits an endpoint that the admin key has signed, until the next roster or restart. Other members do not
    /// take this admission. Returns the newest epoch and its secret.
    pub fn admit_admin(&mut self, admission: Admission) -> Option<(u64, EpochSecret)> {
        let newest = self.newest().map(|active| (active.id.number, active.secret.clone()))?;
        if admission.invite != self.topic.admin
            || !admission.is_valid(&self.topic)
            || self.exclusions.contains_key(&admission.member)
        {
            return None;
        }
        if !self.is_member(admission.member) && self.members().len() < MAX_MEMBERS {
            self.admissions.insert((admission.member, admission.invite), admission);
        }
        Some(newest)
    }

    /// Whether these members, met since a restore, confirm the roster.
    ///
    /// An admin's roster is never confirmed this way: the members may all be gateways of one excluded person, and the
    /// admin would sign their roster again. Any other gateway needs two members, because one may be the excluded
    /// member. In a topic of two, the only other member is the admin, and is enough.
    pub fn is_confirmed_by(&self, met: &BTreeSet<MemberId>) -> bool {
        let Some(roster) = self.roster() else { return false };
        if self.is_admin() || self.is_recovered() {
            return false;
        }
        let listed = &roster.body().members;
        let needed = if listed.len() == 2 { 1 } else { 2 };
        met.iter().filter(|id| **id != self.me && listed.contains_key(id)).count() >= needed
    }

    /// Ends the pause after a restore if these members confirm the roster. An outdated roster stays outdated.
    pub fn confirm_by(&mut self, met: &BTreeSet<MemberId>) -> Vec<Output> {
        if !self.is_unconfirmed || !self.is_confirmed_by(met) {
            return Vec::new();
        }
        self.is_unconfirmed = false;
        vec![Output::Persist]
    }

    /// The number of a newer epoch whose roster this gateway has had. It may have removed a member.
    pub fn proven_epoch(&self) -> Option<u64> {
        let newer = self.newer_header()?.header;
        self.is_behind_epoch(&newer).then_some(newer.place.epoch)
    }

    /// The header of the newest roster that this gateway has had, if its present one is older.
    pub(in crate::private) fn newer_header(&self) -> Option<SignedHeader> {
        Some(self.newer_chain.as_ref().filter(|_| self.is_outdated())?.head().signed_header())
    }

    /// Confirms the present members, except those in `remove`, and forgets the exclusions of those in `keep`. An admin
    /// also signs a roster that lifts these exclusions at all other members. A refusal changes nothing.
    ///
    /// It does not override [`Self::proven_epoch`].
    pub fn confirm(
        &mut self,
        remove: BTreeSet<MemberId>,
        keep: &BTreeSet<MemberId>,
        moment: &mut StepContext<'_>,
    ) -> Vec<Output> {
        let newer_chain = self.proven_epoch().and(self.newer_chain.clone());
        let next = Self { is_unconfirmed: false, newer_chain, ..self.clone() };
        self.replace_by(next, moment, |next, moment, out| {
            next.apply_confirmation(remove, keep, moment, out)
        })
    }

    /// Like [`Self::confirm`], for an admin whose rosters up to `lost_epoch` are lost for good. It rotates until its
    /// chain wins, which ends the pause of each member that has proof of them.
    pub fn confirm_beyond(
        &mut self,
        lost_epoch: u64,
        remove: BTreeSet<MemberId>,
        keep: &BTreeSet<MemberId>,
        moment: &mut StepContext<'_>,
    ) -> Vec<Output> {
        // No member could follow a longer chain.
        if lost_epoch.saturating_sub(self.epoch_number()) >= MAX_CHAIN as u64 {
            return vec![Output::Refused(Refusal::Exhausted)];
        }

        let next = Self { is_unconfirmed: false, newer_chain: None, ..self.clone() };
        self.replace_by(next, moment, |next, moment, out| {
            next.apply_confirmation(remove, keep, moment, out)?;
            while next.epoch_number() <= lost_epoch {
                let grace_s = 0;
                next.rotate(BTreeSet::new(), grace_s, moment, out)?;
            }
            Ok(())
        })
    }

    /// Makes a change to `next`, and takes that state unless the change is refused.
    fn replace_by(
        &mut self,
        mut next: Self,
        moment: &mut StepContext<'_>,
        change: impl FnOnce(&mut Self, &mut StepContext<'_>, &mut Vec<Output>) -> Result<(), Refusal>,
    ) -> Vec<Output> {
        let mut out = Vec::new();
        if let Err(refusal) = change(&mut next, moment, &mut out) {
            return vec![Output::Refused(refusal)];
        }
        next.expire(moment.now);
        let before = std::mem::replace(self, next);
        self.outputs((before.reads(), before.publishes_in()), out)
    }

    fn apply_confirmation(
        &mut self,
        remove: BTreeSet<MemberId>,
        keep: &BTreeSet<MemberId>,
        moment: &mut StepContext<'_>,
        out: &mut Vec<Output>,
    ) -> Result<(), Refusal> {
        self.exclusions.retain(|id, _| !keep.contains(id));
        // An admin signs a roster that records the lifted exclusions and, after a recovery, lists its new machine.
        if self.is_admin() && (!keep.is_empty() || !self.is_member(self.me)) {
            let mut body = self.folded(moment.now)?;
            body.members.entry(self.me).or_insert(moment.now);
            for id in keep {
                if let Some(since) = body.members.get_mut(id) {
                    *since = lifts(*since) + 1;
                }
            }
            if body.members.len() > MAX_MEMBERS {
                return Err(Refusal::Exhausted);
            }
            self.revise(body, moment, out)?;
        }
        if !remove.is_empty() {
            let grace_s = 0;
            self.rotate(remove, grace_s, moment, out)?;
        }
        Ok(())
    }
}

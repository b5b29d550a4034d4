//! Brings a gateway back into a topic: from a backup, or with nothing but the admin key.

use std::collections::BTreeSet;

use super::{Epochs, Output, Refusal, StepContext, exclusions::lifts};
use crate::private::{
    MAX_MEMBERS, MemberId, admission::Admission, derive::EpochSecret, invite::Invite,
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

    /// The admissions that no roster lists yet.
    pub fn admitted(&self) -> impl Iterator<Item = &Admission> {
        self.admissions.values()
    }

    /// The state after a restore. `self` is that of the backup, and `aside` the one that it has replaced.
    pub fn after_restore(self, aside: Option<Self>) -> Self {
        match aside.filter(|aside| aside.topic == self.topic) {
            Some(aside) if aside.me == self.me && !aside.is_behind(&self.position()) => {
                Self { admin: self.admin.or(aside.admin), ..aside }
            }
            _ => Self { is_unconfirmed: self.chain.is_some() || self.is_unconfirmed, ..self },
        }
    }

    /// Joins by what a member has answered to [`Self::admit_admin`]. The key of the invite is the admin key.
    pub fn recover(me: MemberId, invite: &Invite) -> Self {
        Self { admin: Some(invite.key.clone()), is_unconfirmed: true, ..Self::accept(me, invite).0 }
    }

    /// Admits an endpoint that the admin key has signed, until the next roster or restart. Other members do not
    /// take this admission. Returns the newest epoch and its secret.
    pub fn admit_admin(&mut self, admission: Admission) -> Option<(u64, EpochSecret)> {
        let newest = self.newest().map(|held| (held.id.number, held.secret.clone()))?;
        if admission.invite != self.topic.admin
            || !admission.is_valid(&self.topic)
            || self.exclusions.contains_key(&admission.member)
        {
            return None;
        }
        if !self.is_member(admission.member) && self.members().len() < MAX_MEMBERS {
            self.admissions.insert(admission.member, admission);
        }
        Some(newest)
    }

    /// Whether these members, met since a restore, confirm the roster. One may have been excluded, unless it is
    /// the only other one and therefore the admin. No members confirm an admin, because it would sign their roster
    /// again, and they may all be gateways of one excluded person.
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

    /// Goes on with the present members, except those to `remove`. An admin also lifts the exclusion of those to
    /// `keep` for the other members. After a refusal nothing has changed.
    pub fn confirm(
        &mut self,
        remove: BTreeSet<MemberId>,
        keep: &BTreeSet<MemberId>,
        moment: &mut StepContext<'_>,
    ) -> Vec<Output> {
        let mut next = Self { is_unconfirmed: false, earlier_chain: None, ..self.clone() };
        let mut out = Vec::new();
        let mut change = || {
            next.exclusions.retain(|id, _| !keep.contains(id));
            if next.is_admin() && (!keep.is_empty() || !next.is_member(next.me)) {
                let mut body = next.folded(moment.now)?;
                body.members.entry(next.me).or_insert(moment.now);
                keep.iter().for_each(|id| {
                    _ = body.members.entry(*id).and_modify(|since| *since = lifts(*since) + 1)
                });
                if body.members.len() > MAX_MEMBERS {
                    return Err(Refusal::Exhausted);
                }
                next.revise(body, moment, &mut out)?;
            }
            if remove.is_empty() {
                Ok(())
            } else {
                next.rotate(remove.clone(), 0, moment, &mut out)
            }
        };
        if let Err(refusal) = change() {
            return vec![Output::Refused(refusal)];
        }
        next.expire(moment.now);
        let before = std::mem::replace(self, next);
        self.outputs((before.reads(), before.publishes_in()), out)
    }
}

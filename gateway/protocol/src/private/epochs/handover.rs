//! Brings members up to date. A member's position tells its newest roster. Of two members, the one that is
//! ahead hands over the newer rosters and the secret of the newest epoch, and the other verifies them.

use super::{
    ActiveEpoch, Chain, Epochs, Input, MAX_HELD, Output, Refusal, StepContext, chain::is_newer,
    epoch_id, members::Source,
};
use crate::private::{
    MemberId,
    derive::{EpochSecret, commitment},
    message::{Handover, Message, Position},
    roster::{Header, RosterHash},
};

impl Epochs {
    /// Whether a peer at this position has newer rosters.
    pub fn is_behind(&self, position: &Position) -> bool {
        let remote = (position.place, position.hash);
        position.hash != RosterHash::NONE
            && self.chain.as_ref().is_none_or(|chain| is_newer(remote, chain.position()))
    }

    pub(super) fn on_peer(
        &mut self,
        peer: MemberId,
        position: &Position,
        out: &mut Vec<Output>,
    ) -> bool {
        if self.chain.is_none() {
            return false;
        }
        let mut changed = false;
        if let Some(admission) = position.admission.filter(|one| one.member == peer) {
            changed = self.admit(admission, Source::Holder);
        }
        out.extend(self.answer(peer, position));
        changed
    }

    /// Returns what a peer at this position gets: a hand-over, admissions, or a refusal.
    fn answer(&self, peer: MemberId, position: &Position) -> Option<Output> {
        let own = self.chain.as_ref()?.position();
        // A peer that is ahead may have become a member since our newest roster. It gets nothing from us, but
        // may hand over to us.
        if self.is_behind(position) {
            return None;
        }
        if !self.is_member(peer) {
            return Some(Output::Refused(Refusal::NotMember(peer)));
        }
        if position.hash == RosterHash::NONE || is_newer(own, (position.place, position.hash)) {
            return Some(self.hand_over(peer, position));
        }
        if self.admissions.is_empty() {
            return None;
        }
        let admissions = self.admissions.values().copied().collect();
        Some(Output::SendAdmissions { to: peer, admissions })
    }

    /// Returns the message of a handshake for mail to a member. Without a position, it has all headers.
    pub(in crate::private) fn message_for(
        &self,
        member: MemberId,
        position: Option<&Position>,
    ) -> Option<Message> {
        let unknown = Position { hash: RosterHash::NONE, ..self.position() };
        match self.answer(member, position.unwrap_or(&unknown))? {
            Output::HandOver { handover, .. } => Some(Message::Handover(handover)),
            Output::SendAdmissions { admissions, .. } => Some(Message::Admissions(admissions)),
            _ => None,
        }
    }

    /// Returns the input for a message in a member's mail. It may have been written for an earlier position.
    pub(in crate::private) fn input_of_mail(
        &self,
        peer: MemberId,
        message: Message,
    ) -> Option<Input> {
        match message {
            Message::Handover(mut handover) => {
                let headers = &mut handover.headers;
                let is_known = |header: &&Header| self.has_roster(header.hash(&self.topic));
                let known = headers.iter().take_while(is_known).count();
                headers.drain(..known);
                Some(Input::Received { peer, handover })
            }
            Message::Admissions(admissions) => Some(Input::Admissions { peer, admissions }),
            _ => None,
        }
    }

    /// Whether this header is that of a newer roster with another secret. Only such a one can follow a removal. Its
    /// signature is not checked.
    pub(in crate::private) fn is_behind_epoch(&self, header: &Header) -> bool {
        let remote = (header.place, header.hash(&self.topic));
        self.chain.as_ref().is_none_or(|chain| {
            is_newer(remote, chain.position())
                && header.commitment != chain.head().header().commitment
        })
    }

    pub(in crate::private) fn epoch_number(&self) -> u64 {
        self.place().epoch
    }

    /// Whether this is the newest roster, or one before it.
    pub(in crate::private) fn has_roster(&self, hash: RosterHash) -> bool {
        self.chain.as_ref().is_some_and(|chain| chain.contains(hash))
    }

    /// Creates the hand-over for a member that is behind.
    fn hand_over(&self, peer: MemberId, position: &Position) -> Output {
        let unlinked = Output::Refused(Refusal::Unlinked(peer));
        let Some(chain) = &self.chain else { return unlinked };
        let headers = if position.hash == RosterHash::NONE {
            chain.whole()
        } else {
            let known = [position.hash].into_iter().chain(position.locator.iter().copied());
            let Some(headers) = chain.after(known) else { return unlinked };
            headers
        };
        let id = epoch_id(chain.head());
        let active = self.active.iter().find(|active| active.id == id);
        let secret = active.expect("the newest epoch's secret is kept").secret.clone();
        let handover = Handover {
            headers,
            roster: chain.head().unverified(),
            secret,
            admissions: self.admissions.values().copied().collect(),
        };
        Output::HandOver { to: peer, handover: Box::new(handover) }
    }

    pub(super) fn on_handover(
        &mut self,
        peer: MemberId,
        handover: Handover,
        moment: &mut StepContext<'_>,
        out: &mut Vec<Output>,
    ) -> bool {
        let admissions = handover.admissions.clone();
        match self.checked(peer, handover) {
            Ok((chain, secret)) => {
                self.adopt(chain, secret, moment, out);
                if !self.is_lost_exclusion(peer) {
                    for admission in admissions {
                        self.admit(admission, Source::Member);
                    }
                }
                out.push(Output::Spread);
                true
            }
            Err(refusal) => {
                out.push(Output::Refused(refusal));
                false
            }
        }
    }

    /// Verifies a hand-over. Returns the new chain and the secret of its newest epoch.
    fn checked(&self, peer: MemberId, handover: Handover) -> Result<(Chain, EpochSecret), Refusal> {
        let Handover { headers, roster, secret, .. } = handover;
        // Cheap checks come first, because a peer may send old rosters as often as it likes.
        let remote = (roster.header.place, roster.header.hash(&self.topic));
        match &self.chain {
            Some(chain) if !is_newer(remote, chain.position()) => {
                return Err(Refusal::NotNewer(peer));
            }
            None if remote.0 < self.place() => return Err(Refusal::NotNewer(peer)),
            _ => {}
        }
        let roster = roster.verify(&self.topic).map_err(|_| Refusal::Forged(peer))?;
        let header = roster.header();
        if commitment(&self.topic, header.place.epoch, &secret) != header.commitment {
            return Err(Refusal::Forged(peer));
        }
        let by_invite = self
            .admission
            .is_some_and(|admission| roster.body().invites.contains_key(&admission.invite));
        if !by_invite && !self.is_recovered() && !roster.body().members.contains_key(&self.me) {
            return Err(Refusal::NotForUs(peer));
        }
        let chain = match &self.chain {
            Some(chain) => chain.switched(&self.topic, &headers, roster),
            None => {
                // The invite vouches for the admin's key and for one epoch. The rosters must lead from that
                // epoch, or an earlier one, to the newest.
                let first = headers.first().unwrap_or(roster.header()).place.epoch;
                if first > self.place().epoch {
                    return Err(Refusal::Unlinked(peer));
                }
                Chain::new(&self.topic, &headers, roster)
            }
        };
        let chain = chain.map_err(|_| Refusal::Unlinked(peer))?;
        // An excluded endpoint still has the old rosters, and would admit the holder of an old invite.
        if self.chain.is_none() && self.lacks_exclusion(&chain, peer) {
            return Err(Refusal::NotMember(peer));
        }
        Ok((chain, secret))
    }

    /// Replaces our chain by a newer one.
    pub(super) fn adopt(
        &mut self,
        chain: Chain,
        secret: EpochSecret,
        moment: &mut StepContext<'_>,
        out: &mut Vec<Output>,
    ) {
        let grace = chain.head().header().grace;
        let id = epoch_id(chain.head());
        // An excluded member has all earlier secrets, so none outlasts the grace period of its exclusion.
        let limit = self.chain.as_ref().and_then(|old| chain.exclusion_grace_since(old));
        self.record_exclusions(&chain);
        self.is_unconfirmed |=
            self.is_recovered() && !chain.head().body().members.contains_key(&self.me);
        let old = self.chain.replace(chain);
        let after = |grace: u32| moment.now.saturating_add(grace.into());
        for active in &mut self.active {
            let until = active.until.unwrap_or(after(grace));
            active.until = Some(until.min(limit.map_or(u64::MAX, after)));
        }
        // An epoch that had lost may win after all.
        self.active.retain(|active| active.id != id);
        self.active.push(ActiveEpoch { id, secret, until: None });
        while self.active.len() > MAX_HELD {
            // The newest secret does not expire, so it is never removed.
            let first = (0..self.active.len())
                .min_by_key(|at| self.active[*at].until.unwrap_or(u64::MAX))
                .expect("there are some");
            self.active.remove(first);
        }
        let known = std::mem::take(&mut self.admissions);
        for admission in known.into_values() {
            self.admit_checked(admission, Source::Member);
        }
        if let Some(old) = old {
            self.repeat_lost_actions(&old, moment, out);
        }
    }
}

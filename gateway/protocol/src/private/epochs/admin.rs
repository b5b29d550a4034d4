//! The actions of an admin: invites, rotations, and their rosters.
//!
//! The admin's key may be on several gateways. If two of them issue rosters for the same position, one roster
//! loses. So each gateway remembers its actions, and repeats the lost ones on top of the winning roster.
//! Otherwise an excluded member could stay by coincidence.

use std::collections::BTreeSet;

use ed25519_dalek::SigningKey;

use super::{ActiveEpoch, Chain, Epochs, Output, Refusal, StepContext, commitment, epoch_id};
use crate::private::{
    MAX_INVITES, MAX_MEMBERS, MemberId, Topic,
    derive::EpochSecret,
    invite::{Invite, Peer},
    roster::{Body, Header, MAX_GRACE, Roster, RosterHash, RosterPosition, Uses},
};

/// The grace period of the first roster. It has no effect, because there is no earlier epoch.
const NO_GRACE: u32 = 0;

/// How long the actions of the admin are remembered, in seconds: 30 days.
const ACTION_TTL_S: u64 = 30 * 24 * 3_600;
/// The largest expected difference between the clocks of the admin's gateways, in seconds.
const CLOCK_SKEW: u64 = 600;
/// The most remembered actions. Exclusions are kept longest.
const MAX_ACTIONS: usize = 512;

#[derive(Debug, Clone)]
pub enum Command {
    /// Creates an invite. Its holder contacts these peers first.
    Invite { uses: Uses, peers: Vec<Peer> },
    /// Starts a new epoch without these members. Grace period in seconds, at most [`MAX_GRACE`].
    Rotate { exclude: BTreeSet<MemberId>, grace: u32 },
    /// Signs the same members again, so that they know that the epoch is still the newest.
    Renew,
    /// Gives this gateway the admin's key.
    Administer(Box<SigningKey>),
}

/// An action of the admin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AdminAction {
    /// The roster that contains it.
    pub roster: RosterHash,
    /// By this gateway's clock.
    pub made_at: u64,
    pub what: AdminActionKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum AdminActionKind {
    LeftOut(BTreeSet<MemberId>),
    Invited([u8; 32], Uses),
}

impl AdminAction {
    pub fn is_settled(&self, now: u64) -> bool {
        now.saturating_sub(self.made_at) > ACTION_TTL_S
    }
}

pub(super) fn first_roster(
    me: MemberId,
    topic: &Topic,
    admin: &SigningKey,
    secret: EpochSecret,
    now: u64,
) -> (Roster, ActiveEpoch) {
    let header = Header {
        place: RosterPosition { epoch: 1, revision: 0 },
        previous: RosterHash::NONE,
        commitment: commitment(topic, 1, &secret),
        body: [0; 32],
        grace: NO_GRACE,
        issued_at: now,
        exclusion: false,
    };
    let body = Body { members: [(me, now)].into(), ..Body::default() };
    let roster = Roster::sign(topic, header, body, admin);
    let id = epoch_id(&roster);
    (roster, ActiveEpoch { id, secret, until: None })
}

impl Epochs {
    /// Returns the admin's key, for another gateway of the admin.
    pub fn admin_key(&self) -> Option<&SigningKey> {
        self.admin.as_ref()
    }

    pub(super) fn command(
        &mut self,
        command: Command,
        moment: &mut StepContext<'_>,
        out: &mut Vec<Output>,
    ) -> bool {
        let done = match command {
            Command::Invite { uses, peers } => self.invite(uses, peers, moment, out),
            Command::Rotate { exclude, grace } => self.rotate(exclude, grace, moment, out),
            Command::Renew => {
                self.folded(moment.now).and_then(|body| self.revise(body, moment, out)).map(drop)
            }
            Command::Administer(key) => self.administer(*key),
        };
        if let Err(refusal) = done {
            out.push(Output::Refused(refusal));
        }
        done.is_ok()
    }

    fn administer(&mut self, key: SigningKey) -> Result<(), Refusal> {
        if key.verifying_key().to_bytes() != self.topic.admin {
            return Err(Refusal::OtherAdmin);
        }
        self.admin = Some(key);
        Ok(())
    }

    fn invite(
        &mut self,
        uses: Uses,
        peers: Vec<Peer>,
        moment: &mut StepContext<'_>,
        out: &mut Vec<Output>,
    ) -> Result<(), Refusal> {
        let mut body = self.folded(moment.now)?;
        if body.invites.len() >= MAX_INVITES {
            return Err(Refusal::Invites);
        }
        let key = moment.signing_key();
        let public = key.verifying_key().to_bytes();
        body.invites.insert(public, uses);
        let hash = self.revise(body, moment, out)?;
        self.remember(hash, AdminActionKind::Invited(public, uses), moment.now);
        let active = self.newest().ok_or(Refusal::NotAdmin)?;
        let invite = Invite {
            topic: self.topic.clone(),
            topic_key: self.topic_key.clone(),
            epoch: active.id.number,
            secret: active.secret.clone(),
            key,
            peers,
        };
        out.push(Output::Invited(Box::new(invite)));
        Ok(())
    }

    pub(super) fn rotate(
        &mut self,
        exclude: BTreeSet<MemberId>,
        grace: u32,
        moment: &mut StepContext<'_>,
        out: &mut Vec<Output>,
    ) -> Result<(), Refusal> {
        if self.admin.is_none() {
            return Err(Refusal::NotAdmin);
        }
        if grace > MAX_GRACE {
            return Err(Refusal::Grace);
        }
        if exclude.contains(&self.me) {
            return Err(Refusal::Myself);
        }
        // A mistyped id must not look like a successful exclusion.
        if let Some(stranger) = exclude.iter().find(|member| !self.is_member(**member)) {
            return Err(Refusal::NoSuchMember(*stranger));
        }
        let hash = self.next_epoch(&exclude, grace, moment, out)?;
        if !exclude.is_empty() {
            self.remember(hash, AdminActionKind::LeftOut(exclude), moment.now);
        }
        Ok(())
    }

    /// Starts a new epoch. An exclusion ends all invites, even if the excluded members are not on the roster.
    fn next_epoch(
        &mut self,
        exclude: &BTreeSet<MemberId>,
        grace: u32,
        moment: &mut StepContext<'_>,
        out: &mut Vec<Output>,
    ) -> Result<RosterHash, Refusal> {
        let mut body = self.folded(moment.now)?;
        if !exclude.is_empty() {
            body.members.retain(|member, _| !exclude.contains(member));
            // The excluded members may have any of these invites.
            body.invites.clear();
        }
        let secret = EpochSecret::new((moment.random)());
        let before = *self.roster().ok_or(Refusal::NotAdmin)?.header();
        let place = RosterPosition {
            epoch: before.place.epoch.checked_add(1).ok_or(Refusal::Exhausted)?,
            revision: 0,
        };
        let header = Header {
            place,
            commitment: commitment(&self.topic, place.epoch, &secret),
            grace,
            exclusion: !exclude.is_empty(),
            ..self.next(moment)?
        };
        if !exclude.is_empty() {
            self.pending_actions
                .retain(|action| matches!(action.what, AdminActionKind::LeftOut(_)));
        }
        self.issue(header, body, secret, moment, out)
    }

    /// Returns the newest body with the members admitted since, and without the invites that they used up.
    pub(super) fn folded(&self, now: u64) -> Result<Body, Refusal> {
        if self.admin.is_none() || self.is_unconfirmed {
            return Err(Refusal::NotAdmin);
        }
        let mut body = self.roster().ok_or(Refusal::NotAdmin)?.body().clone();
        for admission in self.admitted() {
            if body.members.len() >= MAX_MEMBERS && !body.members.contains_key(&admission.member) {
                continue;
            }
            body.members.entry(admission.member).or_insert(now);
            if body.invites.get(&admission.invite) == Some(&Uses::Once) {
                body.invites.remove(&admission.invite);
            }
        }
        Ok(body)
    }

    /// Issues the next roster of the same epoch.
    pub(super) fn revise(
        &mut self,
        body: Body,
        moment: &mut StepContext<'_>,
        out: &mut Vec<Output>,
    ) -> Result<RosterHash, Refusal> {
        let before = *self.roster().ok_or(Refusal::NotAdmin)?.header();
        let revision = before.place.revision.checked_add(1).ok_or(Refusal::Exhausted)?;
        let place = RosterPosition { revision, ..before.place };
        let header = Header { place, exclusion: false, ..self.next(moment)? };
        let secret = self.newest().ok_or(Refusal::NotAdmin)?.secret.clone();
        self.issue(header, body, secret, moment, out)
    }

    /// Returns a header that follows the newest one, but still has its position.
    fn next(&self, moment: &StepContext<'_>) -> Result<Header, Refusal> {
        let head = self.roster().ok_or(Refusal::NotAdmin)?;
        Ok(Header { previous: head.hash(), issued_at: moment.now, ..*head.header() })
    }

    fn issue(
        &mut self,
        header: Header,
        body: Body,
        secret: EpochSecret,
        moment: &mut StepContext<'_>,
        out: &mut Vec<Output>,
    ) -> Result<RosterHash, Refusal> {
        let (Some(admin), Some(chain)) = (&self.admin, &self.chain) else {
            return Err(Refusal::NotAdmin);
        };
        let roster = Roster::sign(&self.topic, header, body, admin);
        let hash = roster.hash();
        let chain = chain.switched(&self.topic, &[], roster).map_err(|_| Refusal::Exhausted)?;
        self.adopt(chain, secret, moment, out);
        if !out.contains(&Output::Spread) {
            out.push(Output::Spread);
        }
        Ok(hash)
    }

    pub(super) fn newest(&self) -> Option<&ActiveEpoch> {
        let id = self.publishes_in()?;
        self.active.iter().find(|active| active.id == id)
    }

    fn remember(&mut self, roster: RosterHash, what: AdminActionKind, now: u64) {
        self.pending_actions.push(AdminAction { roster, made_at: now, what });
        if self.pending_actions.len() > MAX_ACTIONS {
            let invited =
                |action: &AdminAction| matches!(action.what, AdminActionKind::Invited(..));
            let oldest = self.pending_actions.iter().position(invited).unwrap_or(0);
            self.pending_actions.remove(oldest);
        }
    }

    /// Repeats the actions of our rosters that lost against those of another gateway of the admin.
    pub(super) fn repeat_lost_actions(
        &mut self,
        old: &Chain,
        moment: &mut StepContext<'_>,
        out: &mut Vec<Output>,
    ) {
        let Some(chain) =
            self.chain.as_ref().filter(|_| self.admin.is_some() && !self.is_unconfirmed)
        else {
            return;
        };
        let (undone, voided) = (old.undone_by(chain), chain.exclusion_grace_since(old).is_some());
        let is_lost = |action: &AdminAction| undone.contains(&action.roster);
        let (lost, kept): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.pending_actions).into_iter().partition(is_lost);
        self.pending_actions = kept;
        let (left_out, invited): (Vec<_>, Vec<_>) =
            lost.into_iter().partition(|action| matches!(action.what, AdminActionKind::LeftOut(_)));
        if left_out.is_empty() {
            if !voided {
                self.invite_again(invited, moment, out);
            }
            return;
        }
        self.repeat_exclusions(&left_out, voided, old, moment, out);
        // This roster may still lose against another one.
        let hash = self.roster().map_or(RosterHash::NONE, Roster::hash);
        for action in left_out {
            self.remember(hash, action.what, action.made_at);
        }
    }

    fn repeat_exclusions(
        &mut self,
        pending_actions: &[AdminAction],
        voided: bool,
        old: &Chain,
        moment: &mut StepContext<'_>,
        out: &mut Vec<Output>,
    ) {
        let Some(chain) = &self.chain else { return };
        let head = chain.head();
        let grace = old.exclusion_grace_since(chain).unwrap_or(head.header().grace);
        let mut exclude = BTreeSet::new();
        for action in pending_actions {
            if let AdminActionKind::LeftOut(members) = &action.what {
                exclude.extend(members.iter().filter(|member| self.is_member(**member)));
            }
        }
        // The exclusion had ended all invites. So a member that has joined the other side by an invite since
        // then may be an excluded one with a new id.
        let first = pending_actions.iter().map(|action| action.made_at).min().unwrap_or(u64::MAX);
        let before = &old.head().body().members;
        for (member, since) in &head.body().members {
            if since.saturating_add(CLOCK_SKEW) > first && !before.contains_key(member) {
                exclude.insert(*member);
            }
        }
        exclude.remove(&self.me);
        // Invites that the exclusion had ended may still be open. Repeating the exclusion ends them.
        if !voided && exclude.is_empty() && !head.body().invites.is_empty() {
            for action in pending_actions {
                if let AdminActionKind::LeftOut(members) = &action.what {
                    exclude.extend(members);
                }
            }
        }
        if !exclude.is_empty() {
            // This can only fail if the numbers are exhausted.
            let _ = self.next_epoch(&exclude, grace, moment, out);
        }
    }

    fn invite_again(
        &mut self,
        pending_actions: Vec<AdminAction>,
        moment: &mut StepContext<'_>,
        out: &mut Vec<Output>,
    ) {
        let Ok(mut body) = self.folded(moment.now) else { return };
        let mut invites: Vec<_> = pending_actions
            .into_iter()
            .filter_map(|action| match action.what {
                AdminActionKind::Invited(key, uses) => Some((key, uses)),
                AdminActionKind::LeftOut(_) => None,
            })
            .collect();
        invites.retain(|(key, _)| !body.invites.contains_key(key));
        invites.truncate(MAX_INVITES.saturating_sub(body.invites.len()));
        if invites.is_empty() {
            return;
        }
        body.invites.extend(invites.iter().copied());
        if let Ok(hash) = self.revise(body, moment, out) {
            for (key, uses) in invites {
                self.remember(hash, AdminActionKind::Invited(key, uses), moment.now);
            }
        }
    }
}

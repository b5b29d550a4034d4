//! The state machine of one private topic at one member.
//!
//! Commands, messages and the time come in as [`Input`]. Actions come out as [`Output`], in the order in
//! which they must be done. There is no clock, network or randomness in here, so a seeded simulator can test
//! hundreds of members.
//!
//! What always holds:
//! - Members that have seen the same rosters are in the same epoch ([`chain::is_newer`]).
//! - A secret goes only to members on the sender's newest roster, and to holders of invites on it.
//! - Excluding a member ends all invites, so that it cannot return by one of them.
//! - Exclusions and the newest roster outlive leaving the topic ([`Epochs::remember_state`]).
//! - Events are published only in the newest epoch. Earlier ones are still read during their grace period.

mod admin;
mod chain;
mod exclusions;
mod handover;
mod members;
mod recovery;
mod saved;
#[cfg(test)]
mod simulator;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fmt};

use ed25519_dalek::SigningKey;
use zeroize::Zeroizing;

use super::{
    MemberId, Topic,
    admission::Admission,
    derive::{EpochKeys, EpochSecret, TopicKey, commitment},
    invite::Invite,
    message::{Handover, Position},
    roster::{Roster, RosterHash, RosterPosition},
};
use crate::{TopicName, hex};
use admin::AdminAction;
pub use admin::Command;
use chain::Chain;
pub use exclusions::Exclusion;

/// The most secrets stored at once: the newest, and those in their grace period. Beyond that, the one that
/// expires first is removed.
pub const MAX_HELD: usize = 8;

/// One epoch of one topic. Two rotations may have the same number; their commitments differ.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct EpochId {
    pub number: u64,
    pub commitment: [u8; 32],
}

impl fmt::Debug for EpochId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, hex::encode(&self.commitment[..3]))
    }
}

/// The time and the randomness for one step.
pub struct StepContext<'a> {
    /// Seconds since the Unix epoch.
    pub now: u64,
    /// Secure random bytes. Secrets are made from them.
    pub random: &'a mut dyn FnMut() -> [u8; 32],
}

impl StepContext<'_> {
    fn signing_key(&mut self) -> SigningKey {
        SigningKey::from_bytes(&Zeroizing::new((self.random)()))
    }
}

#[derive(Debug, Clone)]
pub enum Input {
    Command(Command),
    /// A peer that knows the topic's tag sent its position.
    Met {
        peer: MemberId,
        position: Position,
    },
    /// A peer that knows the topic's tag handed over newer rosters.
    Received {
        peer: MemberId,
        handover: Box<Handover>,
    },
    /// A peer sent the admissions that it knows.
    Admissions {
        peer: MemberId,
        admissions: Vec<Admission>,
    },
    /// Time has passed. Needed at [`Epochs::next_tick`], and after a start.
    Tick,
}

/// An action for the caller. Actions must be done in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Save [`Epochs::secret_state`] and [`Epochs::open_state`] durably before the following actions.
    /// Otherwise an admin could forget a roster that it handed over, and sign a different one.
    Persist,
    /// Join the swarm of this epoch and read its events.
    Join(EpochId),
    /// From now on, publish in this epoch and in no other.
    Publish(EpochId),
    /// Leave the swarm. Its secret is deleted.
    Leave(EpochId),
    HandOver {
        to: MemberId,
        handover: Box<Handover>,
    },
    SendAdmissions {
        to: MemberId,
        admissions: Vec<Admission>,
    },
    /// The requested invite.
    Invited(Box<Invite>),
    /// There is a change: repeat the handshakes with the neighbors.
    Spread,
    Refused(Refusal),
}

/// Why something was refused. For logs and the operator; peers do not learn it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("{0} is not on the newest roster")]
    NotMember(MemberId),
    #[error("the rosters from {0} do not continue those known here")]
    Unlinked(MemberId),
    #[error("the roster from {0} is not signed by the topic's admin, or inconsistent")]
    Forged(MemberId),
    #[error("the roster from {0} is not newer")]
    NotNewer(MemberId),
    #[error("this gateway is not on the roster from {0}")]
    NotForUs(MemberId),
    #[error("only the topic's admin can do this, and this gateway does not have the admin key")]
    NotAdmin,
    #[error("this is the admin key of another topic")]
    OtherAdmin,
    #[error("{0} is not a member")]
    NoSuchMember(MemberId),
    #[error("a gateway cannot exclude itself")]
    Myself,
    #[error("the grace period is at most {max} seconds", max = super::roster::MAX_GRACE)]
    Grace,
    #[error("the limit of {max} open invites is reached", max = super::MAX_INVITES)]
    Invites,
    #[error("no further roster can follow this one")]
    Exhausted,
}

/// An epoch secret, and when it expires.
#[derive(Debug, Clone)]
struct ActiveEpoch {
    id: EpochId,
    secret: EpochSecret,
    /// `None` for the newest.
    until: Option<u64>,
}

/// The state of one topic at one member.
#[derive(Clone)]
pub struct Epochs {
    me: MemberId,
    topic: Topic,
    topic_key: TopicKey,
    /// Only on the admin's gateways. Zeroed when dropped.
    admin: Option<SigningKey>,
    /// `None` until a member admits this gateway.
    chain: Option<Chain>,
    /// The rosters from before this gateway left the topic or was restored, while they are newer than `chain`.
    newer_chain: Option<Chain>,
    /// The admission by which this gateway joined.
    admission: Option<Admission>,
    /// At most [`MAX_HELD`].
    active: Vec<ActiveEpoch>,
    /// By member and invite: those that add a member to the newest roster, or use up one of its invites.
    admissions: BTreeMap<(MemberId, [u8; 32]), Admission>,
    /// Recent actions of the admin, which another gateway with the admin's key may undo unknowingly.
    pending_actions: Vec<AdminAction>,
    /// Those that this gateway has seen, on any chain.
    exclusions: BTreeMap<MemberId, Exclusion>,
    /// The roster comes from a backup, or from a member that may be excluded. Nothing is signed or sent.
    is_unconfirmed: bool,
}

impl fmt::Debug for Epochs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Epochs({:?} at {:?})", self.topic.name, self.place())
    }
}

impl Epochs {
    /// Creates a topic, with this gateway as its admin and only member.
    pub fn create(
        me: MemberId,
        name: TopicName,
        moment: &mut StepContext<'_>,
    ) -> (Self, Vec<Output>) {
        let admin = moment.signing_key();
        let topic = Topic { admin: admin.verifying_key().to_bytes(), name };
        let topic_key = TopicKey::new((moment.random)());
        let secret = EpochSecret::new((moment.random)());
        let (roster, active) = admin::first_roster(me, &topic, &admin, secret, moment.now);
        let chain = Chain::new(&topic, &[], roster).expect("one roster follows nothing");
        let epochs = Self {
            me,
            topic,
            topic_key,
            admin: Some(admin),
            chain: Some(chain),
            newer_chain: None,
            admission: None,
            active: vec![active],
            admissions: BTreeMap::new(),
            pending_actions: Vec::new(),
            exclusions: BTreeMap::new(),
            is_unconfirmed: false,
        };
        let outputs = [Output::Persist].into_iter().chain(epochs.resume()).collect();
        (epochs, outputs)
    }

    /// Joins the topic of an invite. Until a member admits this gateway, it can search for members, but not
    /// publish.
    pub fn accept(me: MemberId, invite: &Invite) -> (Self, Vec<Output>) {
        let Invite { topic, topic_key, epoch, secret, key, .. } = invite;
        let id = EpochId { number: *epoch, commitment: commitment(topic, *epoch, secret) };
        let epochs = Self {
            me,
            topic: topic.clone(),
            topic_key: topic_key.clone(),
            admin: None,
            chain: None,
            newer_chain: None,
            admission: Some(Admission::sign(topic, key, me)),
            active: vec![ActiveEpoch { id, secret: secret.clone(), until: None }],
            admissions: BTreeMap::new(),
            pending_actions: Vec::new(),
            exclusions: BTreeMap::new(),
            is_unconfirmed: false,
        };
        let outputs = [Output::Persist].into_iter().chain(epochs.resume()).collect();
        (epochs, outputs)
    }

    /// Returns the actions that are needed after a start with a restored state.
    pub fn resume(&self) -> Vec<Output> {
        let joins = self.active.iter().map(|active| Output::Join(active.id));
        joins.chain(self.publishes_in().map(Output::Publish)).collect()
    }

    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    pub fn topic_key(&self) -> &TopicKey {
        &self.topic_key
    }

    /// Returns the newest roster, if this gateway was admitted.
    pub fn roster(&self) -> Option<&Roster> {
        self.chain.as_ref().map(Chain::head)
    }

    /// Returns when the newest epoch began, by the admin's clock, in seconds since the Unix epoch. This is
    /// the time of its oldest stored roster.
    pub fn epoch_since(&self) -> Option<u64> {
        self.chain.as_ref().map(Chain::epoch_since)
    }

    pub fn is_admin(&self) -> bool {
        self.admin.is_some()
    }

    /// Returns the epoch to publish in.
    pub fn publishes_in(&self) -> Option<EpochId> {
        self.roster().map(epoch_id)
    }

    /// Returns the epochs to read, oldest first.
    pub fn reads(&self) -> Vec<EpochId> {
        self.active.iter().map(|active| active.id).collect()
    }

    /// Returns the keys of an epoch that this gateway reads.
    pub fn keys(&self, epoch: EpochId) -> Option<EpochKeys> {
        let active = self.active.iter().find(|active| active.id == epoch)?;
        Some(EpochKeys::derive(&self.topic, epoch.number, &active.secret))
    }

    /// Returns this gateway's own admission, for [`Message::Hello`](super::message::Message::Hello).
    pub fn admission(&self) -> Option<&Admission> {
        self.admission.as_ref()
    }

    fn place(&self) -> RosterPosition {
        match &self.chain {
            Some(chain) => chain.head().place(),
            None => RosterPosition {
                epoch: self.active.last().map_or(1, |active| active.id.number),
                revision: 0,
            },
        }
    }

    /// Returns the position that this gateway sends in handshakes.
    pub fn position(&self) -> Position {
        let chain = self.chain.as_ref();
        Position {
            place: self.place(),
            hash: chain.map_or(RosterHash::NONE, |chain| chain.head().hash()),
            locator: chain.map(Chain::locator).unwrap_or_default(),
            admission: self.admission,
        }
    }

    /// Returns when the next secret expires, in seconds since the Unix epoch.
    pub fn next_tick(&self) -> Option<u64> {
        self.active.iter().filter_map(|active| active.until).min()
    }

    pub fn step(&mut self, input: Input, moment: &mut StepContext<'_>) -> Vec<Output> {
        let before = (self.reads(), self.publishes_in());
        let mut rest = Vec::new();
        let changed = match input {
            Input::Command(command) => self.command(command, moment, &mut rest),
            Input::Met { peer, position } => self.on_peer(peer, &position, &mut rest),
            Input::Received { peer, handover } => {
                self.on_handover(peer, *handover, moment, &mut rest)
            }
            Input::Admissions { peer, admissions } => {
                self.on_admissions(peer, &admissions, &mut rest)
            }
            Input::Tick => false,
        };
        let changed = self.expire(moment.now) | changed;
        if changed { self.outputs(before, rest) } else { rest }
    }

    /// Puts the changes of epochs in front of the other outputs of a step.
    fn outputs(
        &self,
        (read, published): (Vec<EpochId>, Option<EpochId>),
        rest: Vec<Output>,
    ) -> Vec<Output> {
        let reads = self.reads();
        let mut outputs = vec![Output::Persist];
        outputs.extend(reads.iter().filter(|id| !read.contains(id)).map(|id| Output::Join(*id)));
        if let Some(id) = self.publishes_in().filter(|id| published != Some(*id)) {
            outputs.push(Output::Publish(id));
        }
        outputs.extend(read.into_iter().filter(|id| !reads.contains(id)).map(Output::Leave));
        outputs.extend(rest);
        outputs
    }

    /// Removes secrets after their grace period, and admin actions that can no longer be undone.
    fn expire(&mut self, now: u64) -> bool {
        let (active, pending_actions) = (self.active.len(), self.pending_actions.len());
        self.active.retain(|active| active.until.is_none_or(|until| now < until));
        self.pending_actions.retain(|action| !action.is_settled(now));
        (active, pending_actions) != (self.active.len(), self.pending_actions.len())
    }
}

fn epoch_id(roster: &Roster) -> EpochId {
    let header = roster.header();
    EpochId { number: header.place.epoch, commitment: header.commitment }
}

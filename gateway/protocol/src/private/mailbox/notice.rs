//! Notices: what a box says after its pair has ended.

use ed25519_dalek::Signer as _;
use serde::{Deserialize, Serialize};

use super::{Card, Mailbox, card::MAX_CARDS, encoding::Encoded, head::read_list};
use crate::private::{Malformed, MemberId, Topic, bytes::Reader, derive::PROTOCOL, roster::verify};

/// A head begins with 1, so version 0.4.0 ignores a notice.
const NOTICE: u8 = 2;
const REMOVED: u8 = 1;
const CARDS: u8 = 2;

pub(super) enum Notice {
    /// The reader was removed by the roster that began this epoch.
    Removed { epoch: u64, signature: Option<[u8; 64]> },
    /// The reader's own card without relays, and perhaps the writer's.
    Cards(Vec<Card>),
}

/// A member has written that this gateway was removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovalNotice {
    pub(super) epoch: u64,
    /// When it was first read, in Unix seconds.
    pub(super) seen_at: u64,
    /// It has the signature of the admin key. Otherwise it is only that member's claim.
    pub is_signed: bool,
}

impl Encoded for Notice {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(NOTICE);
        match self {
            Self::Removed { epoch, signature } => {
                out.push(REMOVED);
                out.extend_from_slice(&epoch.to_be_bytes());
                out.push(signature.is_some().into());
                out.extend(signature.iter().flatten());
            }
            Self::Cards(cards) => {
                out.extend([CARDS, cards.len() as u8]);
                for card in cards {
                    card.write(out);
                }
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match reader.array()? {
            [NOTICE, REMOVED] => Ok(Self::Removed {
                epoch: reader.u64()?,
                signature: if reader.flag()? { Some(reader.array()?) } else { None },
            }),
            [NOTICE, CARDS] => read_list(reader, MAX_CARDS).map(Self::Cards),
            _ => Err(Malformed),
        }
    }
}

fn signed_bytes(topic: &Topic, removed: MemberId, epoch: u64) -> Vec<u8> {
    let mut bytes = [PROTOCOL, b" removed\0"].concat();
    topic.write(&mut bytes);
    removed.write(&mut bytes);
    bytes.extend_from_slice(&epoch.to_be_bytes());
    bytes
}

impl Mailbox {
    /// The notice for a member that gets no letters, if there is something to tell it.
    pub(super) fn notice_for(&self, member: MemberId) -> Option<Notice> {
        // An exclusion that the present roster lacks may be lifted, so its member is told nothing.
        let epochs = &self.situation.epochs;
        if !epochs.is_member(member) {
            let epoch = epochs.exclusions().get(&member)?.epoch;
            let bytes = signed_bytes(epochs.topic(), member, epoch);
            let signature = epochs.admin_key().map(|admin| admin.sign(&bytes).to_bytes());
            return Some(Notice::Removed { epoch, signature });
        }

        let pair = self.pairs.get(&member).filter(|pair| !pair.is_active() && !self.is_closing)?;
        let own = self.saved.cards.of(self.me).filter(|_| !pair.meeting_relays.is_empty());
        Some(Notice::Cards(self.saved.cards.of(member).into_iter().chain(own).cloned().collect()))
    }

    /// Takes a notice that a member has written.
    pub(super) fn take_notice(&mut self, member: MemberId, notice: Notice, now: u64) {
        match notice {
            Notice::Cards(cards) => self.take_cards(&cards, now),
            Notice::Removed { epoch, signature } => {
                let is_signed = self.is_signed_removal(self.me, epoch, signature);
                let is_known =
                    |known: RemovalNotice| (known.epoch, known.is_signed) == (epoch, is_signed);
                if let Some(progress) = self.saved.progress.get_mut(&member)
                    && !progress.removal.is_some_and(is_known)
                {
                    progress.removal = Some(RemovalNotice { epoch, seen_at: now, is_signed });
                }
            }
        }
    }

    /// Takes a notice in the box for a member. This gateway may have written it in a state that it has lost, and often
    /// nothing else shows the removal.
    pub(super) fn take_own_notice(&mut self, member: MemberId, notice: &Notice) {
        let Notice::Removed { epoch, signature } = *notice else { return };
        if let Some(progress) = self.saved.progress.get_mut(&member) {
            progress.told_epoch = progress.told_epoch.max(epoch);
        }

        let is_ahead = epoch > self.situation.epochs.epoch_number().max(self.saved.newer_epoch);
        if is_ahead && self.is_signed_removal(member, epoch, signature) {
            self.saved.newer_epoch = epoch;
            self.rewrite_all();
        }
    }

    /// Lets a member get mail although its box says that it was removed, because the operator has decided so.
    pub fn keep_member(&mut self, member: MemberId) {
        if let Some(progress) = self.saved.progress.get_mut(&member) {
            progress.kept_epoch = progress.told_epoch;
        }
    }

    fn is_signed_removal(
        &self,
        removed: MemberId,
        epoch: u64,
        signature: Option<[u8; 64]>,
    ) -> bool {
        let topic = &self.identity.topic;
        let bytes = signed_bytes(topic, removed, epoch);
        signature.is_some_and(|signature| verify(&topic.admin, &bytes, &signature).is_ok())
    }
}

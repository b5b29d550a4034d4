//! Cards: a member's signed consent, with its mail key and its relays.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{
    MAX_MAILBOXES, MAX_RELAYS, MAX_URL_BYTES,
    encoding::{Encoded, serde_as_hex, truncate},
    keys::Identity,
};
use crate::{
    PublicKey, normal_url,
    private::{
        Malformed, MemberId, Topic, bytes::Reader, derive::PROTOCOL, epochs::Epochs, roster::verify,
    },
};

/// Cards without relays are kept, so that a withdrawal reaches members that still have the earlier card.
const MAX_WITHDRAWN: usize = 16;
/// The active cards, the withdrawn ones, and a member's own.
pub(super) const MAX_CARDS: usize = MAX_MAILBOXES + MAX_WITHDRAWN + 1;

/// Stands for the mail key in the card of a member that has left the topic.
const NO_KEY: PublicKey = PublicKey([0; 32]);

/// Says where a member's mail waits. Its signature is not verified yet, unless it comes from the mailbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Card {
    pub(super) member: MemberId,
    pub(super) key: PublicKey,
    pub(super) version: u64,
    /// In normal form, ascending. Empty if the member has turned its mailbox off.
    pub(super) relays: Vec<String>,
    signature: [u8; 64],
}

serde_as_hex!(Card);

impl Card {
    pub(super) fn sign(identity: &Identity, version: u64, relays: Vec<String>) -> Self {
        Self::sign_with_key(identity, identity.mail_key(), version, relays)
    }

    pub(super) fn sign_farewell(identity: &Identity, version: u64) -> Self {
        Self::sign_with_key(identity, NO_KEY, version, Vec::new())
    }

    fn sign_with_key(
        identity: &Identity,
        key: PublicKey,
        version: u64,
        relays: Vec<String>,
    ) -> Self {
        let mut card = Self { member: identity.member(), key, version, relays, signature: [0; 64] };
        card.signature = identity.sign(&card.signed_bytes(&identity.topic));
        card
    }

    pub(super) fn is_farewell(&self) -> bool {
        self.key == NO_KEY && !self.has_relays()
    }

    pub(super) fn is_valid(&self, topic: &Topic) -> bool {
        verify(&self.member.0, &self.signed_bytes(topic), &self.signature).is_ok()
    }

    pub(super) fn has_relays(&self) -> bool {
        !self.relays.is_empty()
    }

    /// Whether this card replaces another one of its member. After a restore, two may have one version.
    pub(super) fn replaces(&self, other: &Self) -> bool {
        (self.version, self.encode()) > (other.version, other.encode())
    }

    fn signed_bytes(&self, topic: &Topic) -> Vec<u8> {
        let mut bytes = [PROTOCOL, b" card\0"].concat();
        topic.write(&mut bytes);
        self.write_content(&mut bytes);
        bytes
    }

    fn write_content(&self, out: &mut Vec<u8>) {
        self.member.write(out);
        out.extend_from_slice(&self.key.0);
        out.extend_from_slice(&self.version.to_be_bytes());
        out.push(self.relays.len() as u8);
        for relay in &self.relays {
            out.push(relay.len() as u8);
            out.extend_from_slice(relay.as_bytes());
        }
    }
}

impl Encoded for Card {
    fn write(&self, out: &mut Vec<u8>) {
        self.write_content(out);
        out.extend_from_slice(&self.signature);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            member: MemberId::read(reader)?,
            key: PublicKey(reader.array()?),
            version: reader.u64()?,
            relays: read_relays(reader)?,
            signature: reader.array()?,
        })
    }
}

fn read_relays(reader: &mut Reader<'_>) -> Result<Vec<String>, Malformed> {
    let mut relays: Vec<String> = Vec::new();
    for _ in 0..reader.u8()? {
        let length = reader.u8()?.into();
        let url = str::from_utf8(reader.take(length)?).map_err(|_| Malformed)?;
        let is_normal = length <= MAX_URL_BYTES && normal_url(url).as_deref() == Some(url);
        let is_ascending = relays.last().is_none_or(|last| last.as_str() < url);
        if !is_normal || !is_ascending || relays.len() == MAX_RELAYS {
            return Err(Malformed);
        }
        relays.push(url.to_owned());
    }
    Ok(relays)
}

/// The newest verified card of each member, ascending by id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cards(Vec<Card>);

impl Cards {
    pub fn all(&self) -> &[Card] {
        &self.0
    }

    pub fn of(&self, member: MemberId) -> Option<&Card> {
        self.0.iter().find(|card| card.member == member)
    }

    pub fn insert(&mut self, card: Card) {
        self.0.retain(|other| other.member != card.member);
        self.0.push(card);
        self.0.sort_by_key(|card| card.member);
    }

    /// The cards with relays that are within the limit. Members with the same roster choose the same ones.
    pub fn active(&self, epochs: &Epochs) -> Vec<&Card> {
        let mut active = Vec::from_iter(self.0.iter().filter(|card| card.has_relays()));
        // By the admin's word, so that nobody displaces others with a card or with invited endpoints.
        active.sort_by_key(|card| epochs.member_since(card.member).unwrap_or(u64::MAX));
        active.truncate(MAX_MAILBOXES);
        active
    }

    /// Removes the cards of former members, and those beyond the limits. The card of `me` always stays.
    pub fn prune(&mut self, me: MemberId, epochs: &Epochs) {
        let removed = epochs.removed();
        let is_member = |id: MemberId| epochs.is_member(id) && !removed.contains_key(&id);
        self.0.retain(|card| card.member == me || is_member(card.member));
        let mut withdrawn = Vec::from_iter(self.0.iter().filter(|card| !card.has_relays()));
        withdrawn.sort_by_key(|card| Reverse(card.version));
        withdrawn.truncate(MAX_WITHDRAWN);
        let kept = withdrawn.into_iter().chain(self.active(epochs));
        let kept = Vec::from_iter(kept.map(|card| card.member));
        self.0.retain(|card| card.member == me || kept.contains(&card.member));
    }

    /// Tells two members whether they know the same cards.
    pub fn digest(&self) -> [u8; 8] {
        let mut hash = Sha256::new();
        for card in &self.0 {
            hash.update(card.encode());
        }
        truncate(&hash.finalize())
    }
}

//! The keys of a member and of a box, and the events in which a box's slots travel.

use data_encoding::BASE64;
use ed25519_dalek::{Signer as _, SigningKey};
use nostr::{
    nips::nip44::v2::{self as nip44, ConversationKey},
    secp256k1::rand::{SeedableRng, rngs::StdRng},
};
use zeroize::Zeroizing;

use super::{
    DAY_S,
    parcel::{MAX_PIECES, piece_number, spare_slot},
};
use crate::{
    Event, Filter, PublicKey, VerifiedEvent,
    event::Signer,
    kinds,
    private::{MemberId, Topic, derive, epochs::StepContext},
};

/// Relays refuse events from the future, so an earlier date lets a clock be ahead.
pub(super) const BACKDATE_S: u64 = DAY_S;
pub(super) const LIFETIME_S: u64 = 30 * DAY_S;
/// Longer than [`BACKDATE_S`], so that a clock may be behind by as much.
const BLANK_LIFETIME_S: u64 = 2 * DAY_S;
/// More than the longest head. Relays with a limit of 64 KiB take 40 KiB.
pub(super) const MAX_SLOT_BYTES: usize = 24 << 10;
const SLOT_PREFIX: char = 's';
const SPARE_PREFIX: char = 't';

const VALID_KEY: &str = "one of 2^128 random values is no key of secp256k1";

/// A member's secrets for the mail of one topic.
pub(super) struct Identity {
    pub topic: Topic,
    endpoint: SigningKey,
    mail_secret: Zeroizing<[u8; 32]>,
}

impl Identity {
    pub fn new(topic: Topic, endpoint: SigningKey) -> Self {
        let mail_secret = derive::mail_key(&topic, endpoint.as_bytes());
        Self { topic, endpoint, mail_secret }
    }

    pub fn member(&self) -> MemberId {
        MemberId(self.endpoint.verifying_key().to_bytes())
    }

    pub fn mail_key(&self) -> PublicKey {
        Signer::new(&self.mail_secret).expect(VALID_KEY).pubkey()
    }

    pub fn sign(&self, bytes: &[u8]) -> [u8; 64] {
        self.endpoint.sign(bytes).to_bytes()
    }

    /// Derives the keys of a box between this member and the one with `mail_key`. `None` if that is not on the curve.
    pub fn box_keys(
        &self,
        mail_key: PublicKey,
        writer: MemberId,
        reader: MemberId,
    ) -> Option<BoxKeys> {
        let local = nostr::SecretKey::from_slice(&*self.mail_secret).expect(VALID_KEY);
        let remote = nostr::PublicKey::from_byte_array(mail_key.0);
        let conversation = ConversationKey::derive(&local, &remote).ok()?;
        let secret = Zeroizing::new([conversation.as_bytes(), &writer.0, &reader.0].concat());
        Some(BoxKeys::new(
            &derive::box_signing_key(&self.topic, &secret),
            derive::box_encryption_key(&self.topic, &secret),
        ))
    }
}

/// The keys of one box. Both members of its pair have them.
pub(super) struct BoxKeys {
    signer: Signer,
    encryption: Zeroizing<[u8; 32]>,
}

/// A verified event of a box.
pub(super) struct OpenedSlot {
    pub slot: u8,
    pub created_at: u64,
    /// `None` if the slot is blank, and empty if it cannot be decrypted.
    pub content: Option<Zeroizing<Vec<u8>>>,
}

impl BoxKeys {
    pub fn new(signing: &[u8; 32], encryption: Zeroizing<[u8; 32]>) -> Self {
        Self { signer: Signer::new(signing).expect(VALID_KEY), encryption }
    }

    pub fn author(&self) -> PublicKey {
        self.signer.pubkey()
    }

    /// Creates the event for a slot, or a blank one. `previous` is the `created_at` of the version that it replaces.
    pub fn seal(
        &self,
        slot: u8,
        content: Option<&[u8]>,
        previous: u64,
        context: &mut StepContext<'_>,
    ) -> Event {
        let created_at = context.now.saturating_sub(BACKDATE_S).max(previous.saturating_add(1));
        let lifetime_s = if content.is_some() { LIFETIME_S } else { BLANK_LIFETIME_S };
        let tags = [
            vec!["d".to_owned(), slot_name(slot)],
            vec!["expiration".to_owned(), (context.now + lifetime_s).to_string()],
        ];
        let payload = content.map(|content| self.encrypt(content, (context.random)()));
        self.signer.sign(created_at, kinds::MAIL, &tags, &payload.unwrap_or_default())
    }

    /// Verifies and decrypts an event. `None` if it is no slot of this box.
    pub fn open(&self, event: &Event) -> Option<OpenedSlot> {
        if event.kind != kinds::MAIL || event.pubkey != self.author() {
            return None;
        }
        let slot = slot_of(event.identifier()?)?;
        VerifiedEvent::verify(event.clone()).ok()?;
        let content = match event.content.as_str() {
            "" => None,
            payload => Some(Zeroizing::new(self.decrypt(payload).unwrap_or_default())),
        };
        Some(OpenedSlot { slot, created_at: event.created_at, content })
    }

    fn encrypt(&self, content: &[u8], seed: [u8; 32]) -> String {
        let key = ConversationKey::new(*self.encryption);
        let payload = nip44::encrypt_to_bytes_with_rng(&mut StdRng::from_seed(seed), &key, content);
        BASE64.encode(&payload.expect("a slot is neither empty nor longer than NIP-44 allows"))
    }

    fn decrypt(&self, payload: &str) -> Option<Vec<u8>> {
        let payload = BASE64.decode(payload.as_bytes()).ok()?;
        if payload.first() != Some(&2) {
            return None;
        }
        let key = ConversationKey::new(*self.encryption);
        let content = nip44::decrypt_to_bytes(&key, &payload).ok()?;
        (content.len() <= MAX_SLOT_BYTES).then_some(content)
    }
}

/// The `d` tag of a slot. Some relays match tags by substring, so it is no part of any other tag's value.
fn slot_name(slot: u8) -> String {
    let prefix = if slot > MAX_PIECES { SPARE_PREFIX } else { SLOT_PREFIX };
    format!("{prefix}{:02}", piece_number(slot))
}

fn slot_of(name: &str) -> Option<u8> {
    let number = name.get(1..)?.parse().ok().filter(|number| *number <= MAX_PIECES)?;
    [number, spare_slot(number)].into_iter().find(|slot| slot_name(*slot) == name)
}

/// Selects all events of the boxes with these authors.
pub(super) fn boxes_filter(mut authors: Vec<PublicKey>) -> Filter {
    authors.sort_unstable();
    Filter { authors: Some(authors), kinds: Some(vec![kinds::MAIL]), ..Filter::default() }
}

/// Selects slots by name, so that the other member cannot flood the answer with further addresses.
pub(super) fn slots_filter(authors: Vec<PublicKey>, slots: &[u8]) -> Filter {
    let mut names = Vec::from_iter(slots.iter().copied().map(slot_name));
    names.sort_unstable();
    Filter { tags: vec![(b'd', names)], ..boxes_filter(authors) }
}

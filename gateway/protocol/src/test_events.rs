//! Creates signed events for unit tests.

use super::{Event, PublicKey, Tag, VerifiedEvent, event::Signer};

/// An author with a key derived from a number above 0.
pub struct Author(Signer);

impl Author {
    pub fn new(number: u8) -> Self {
        let mut secret = [0; 32];
        secret[31] = number;
        Self(Signer::new(&secret).unwrap())
    }

    pub fn pubkey(&self) -> PublicKey {
        self.0.pubkey()
    }

    pub fn sign(&self, created_at: u64, kind: u16, tags: &[&[&str]], content: &str) -> Event {
        let tags: Vec<Tag> =
            tags.iter().map(|tag| tag.iter().map(|&part| part.to_owned()).collect()).collect();
        self.0.sign(created_at, kind, &tags, content)
    }

    pub fn verified(
        &self,
        created_at: u64,
        kind: u16,
        tags: &[&[&str]],
        content: &str,
    ) -> VerifiedEvent {
        VerifiedEvent::verify(self.sign(created_at, kind, tags, content)).unwrap()
    }
}

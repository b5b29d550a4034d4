//! Signs the events that the gateway writes itself.

use secp256k1::{Keypair, schnorr};

use super::{Event, EventId, PublicKey, Tag, compute_id};
use crate::hex;

pub(crate) struct Signer(Keypair);

impl Signer {
    /// `None` if the bytes are zero, or beyond the order of the curve.
    pub fn new(secret: &[u8; 32]) -> Option<Self> {
        Keypair::from_secret_bytes(*secret).ok().map(Self)
    }

    pub fn pubkey(&self) -> PublicKey {
        PublicKey(self.0.x_only_public_key().0.to_byte_array())
    }

    pub fn sign(&self, created_at: u64, kind: u16, tags: &[Tag], content: &str) -> Event {
        let event = |id: EventId, sig: &[u8]| {
            let json = serde_json::json!({
                "id": id.to_string(),
                "pubkey": self.pubkey().to_string(),
                "created_at": created_at,
                "kind": kind,
                "tags": tags,
                "content": content,
                "sig": hex::encode(sig),
            });
            Event::parse(&json.to_string()).expect("each field has its form")
        };
        let id = compute_id(&event(EventId([0; 32]), &[0; 64]));
        let sig = schnorr::sign_no_aux_rand(&id.0, &self.0);
        event(id, sig.as_ref())
    }
}

//! Verifies many events, with a cache of their authors' decoded public keys.

use secp256k1::XOnlyPublicKey;

use super::{Event, PublicKey, VerifiedEvent, VerifyError, point};

/// Number of cached keys.
const AUTHORS: usize = 4_096;

/// Verifies events like [`VerifiedEvent::verify`], but a tenth faster for known authors, because decoding a
/// public key takes a square root. Takes 400 kB, and is meant for one thread.
pub struct Verifier(Box<[Option<(PublicKey, XOnlyPublicKey)>]>);

impl Default for Verifier {
    fn default() -> Self {
        Self(vec![None; AUTHORS].into())
    }
}

impl Verifier {
    /// See [`VerifiedEvent::verify`].
    ///
    /// # Errors
    /// The same.
    pub fn verify(&mut self, event: Event) -> Result<VerifiedEvent, VerifyError> {
        VerifiedEvent::verify_with(event, |author| {
            // Authors who create keys for the same slot only slow down their own events.
            let [first, second, ..] = author.0;
            let place = usize::from(u16::from_le_bytes([first, second])) % AUTHORS;
            match self.0.get_mut(place) {
                Some(Some((known, point))) if known == author => Ok(*point),
                place => {
                    let point = point(author)?;
                    if let Some(place) = place {
                        *place = Some((*author, point));
                    }
                    Ok(point)
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::compute_id;
    use super::*;
    use crate::test_events::Author;

    #[test]
    fn events_of_known_authors_are_verified_too() {
        let mut verifier = Verifier::default();
        let (ann, ben) = (Author::new(1), Author::new(2));
        for (at, author) in [&ann, &ben, &ann, &ben].into_iter().enumerate() {
            assert!(verifier.verify(author.sign(at as u64, 1, &[], "")).is_ok());
        }
        let mut forged = ann.sign(5, 1, &[], "");
        forged.sig = ann.sign(6, 1, &[], "").sig;
        assert_eq!(verifier.verify(forged), Err(VerifyError::Signature));
        // It has the same slot as Ann's key, and may not be on the curve.
        let key = ann.pubkey().to_string();
        let other = format!("{}{}", &key[..4], "5".repeat(60));
        let draft = ann.sign(7, 1, &[], "").json().replace(&key, &other);
        let id = compute_id(&Event::parse(&draft).unwrap()).to_string();
        let old = Event::parse(&draft).unwrap().id.to_string();
        let refused = verifier.verify(Event::parse(&draft.replace(&old, &id)).unwrap());
        let refused = refused.unwrap_err();
        assert!(matches!(refused, VerifyError::PublicKey | VerifyError::Signature), "{refused}");
        assert!(verifier.verify(ann.sign(8, 1, &[], "")).is_ok());
    }
}

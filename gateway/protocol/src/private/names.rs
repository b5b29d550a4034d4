//! The names that an admin has given to members. They are signed, so that any member can pass them on.

use std::collections::BTreeMap;

use ed25519_dalek::{Signer, SigningKey};
use serde::{Deserialize, Serialize};

use super::{Topic, derive::PROTOCOL, roster::verify};
use crate::hex;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Names {
    /// The highest one counts.
    pub version: u64,
    /// The endpoint id of the gateway that has signed them.
    pub signer: String,
    /// By endpoint id.
    pub names: BTreeMap<String, String>,
    signature: String,
}

impl Names {
    pub fn sign(
        topic: &Topic,
        admin: &SigningKey,
        version: u64,
        signer: String,
        names: BTreeMap<String, String>,
    ) -> Self {
        let unsigned = Self { version, signer, names, signature: String::new() };
        let signature = admin.sign(&unsigned.canonical(topic));
        Self { signature: hex::encode(&signature.to_bytes()), ..unsigned }
    }

    /// Whether these names replace `other`: they are newer, and signed by the admin.
    pub fn replace(&self, other: &Self, topic: &Topic) -> bool {
        // Two gateways of the admin may sign the same version. All members must then choose the same one.
        if (self.version, &self.signer) <= (other.version, &other.signer) {
            return false;
        }
        let Some(signature) = hex::decode(&self.signature) else { return false };
        verify(&topic.admin, &self.canonical(topic), &signature).is_ok()
    }

    /// The bytes that are signed. Each text follows its length, so that no other names have the same bytes.
    fn canonical(&self, topic: &Topic) -> Vec<u8> {
        let mut bytes = [PROTOCOL, b" names\0"].concat();
        topic.write(&mut bytes);
        bytes.extend(self.version.to_be_bytes());
        let mut write = |text: &str| {
            bytes.extend((text.len() as u64).to_be_bytes());
            bytes.extend(text.as_bytes());
        };
        write(&self.signer);
        for (id, name) in &self.names {
            write(id);
            write(name);
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TopicName;

    fn admin() -> SigningKey {
        SigningKey::from_bytes(&[1; 32])
    }

    fn topic(name: &str) -> Topic {
        Topic { admin: admin().verifying_key().to_bytes(), name: TopicName::new(name).unwrap() }
    }

    fn one_name(id: &str, name: &str) -> BTreeMap<String, String> {
        [(id.to_owned(), name.to_owned())].into()
    }

    fn signed(key: &SigningKey, version: u64, signer: &str) -> Names {
        Names::sign(&topic("den"), key, version, signer.to_owned(), one_name("01", "ann"))
    }

    #[test]
    fn the_highest_version_wins_and_then_the_highest_signer() {
        let current = signed(&admin(), 2, "bb");
        for (version, signer, wins) in
            [(3, "aa", true), (2, "cc", true), (2, "aa", false), (1, "cc", false)]
        {
            let names = signed(&admin(), version, signer);
            assert_eq!(names.replace(&current, &topic("den")), wins, "{version} {signer}");
        }
    }

    #[test]
    fn names_count_only_as_the_admin_signed_them_for_this_topic() {
        let names = signed(&admin(), 1, "aa");
        assert!(names.replace(&Names::default(), &topic("den")));
        assert!(!names.replace(&Names::default(), &topic("attic")));
        for forged in [
            signed(&SigningKey::from_bytes(&[2; 32]), 1, "aa"),
            Names { signer: "bb".to_owned(), ..names.clone() },
            Names { names: one_name("01", "bob"), ..names.clone() },
            // The same characters, split at another place.
            Names { names: one_name("01a", "nn"), ..names.clone() },
            Names { signature: String::new(), ..names },
        ] {
            assert!(!forged.replace(&Names::default(), &topic("den")), "{forged:?}");
        }
    }
}

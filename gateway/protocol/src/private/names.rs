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
        Self {
            signature: hex::encode(&admin.sign(&unsigned.canonical(topic)).to_bytes()),
            ..unsigned
        }
    }

    /// Whether these are newer than `other`, and signed by the admin.
    pub fn replace(&self, other: &Self, topic: &Topic) -> bool {
        (self.version, &self.signer) > (other.version, &other.signer)
            && hex::decode(&self.signature).is_some_and(|signature| {
                verify(&topic.admin, &self.canonical(topic), &signature).is_ok()
            })
    }

    fn canonical(&self, topic: &Topic) -> Vec<u8> {
        let mut bytes = [PROTOCOL, b" names\0"].concat();
        topic.write(&mut bytes);
        bytes.extend(self.version.to_be_bytes());
        for text in
            [&self.signer].into_iter().chain(self.names.iter().flat_map(|(id, name)| [id, name]))
        {
            bytes.extend((text.len() as u64).to_be_bytes());
            bytes.extend(text.as_bytes());
        }
        bytes
    }
}

//! The keys that read a private topic through one member's gateway, as that gateway reports them.

use nostr_gateway_pipeline::WayOut;
use nostr_gateway_protocol::PublicKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::PrivateTopic;

/// Further keys of each kind are only counted, because every member saves them.
const MAX_KEYS: usize = 100;

/// Those who read a topic at one gateway, besides its own users.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Readers {
    /// Npubs.
    pub guests: Vec<String>,
    /// The npubs in its configuration.
    pub readers: Vec<String>,
    /// The number of further guests and readers.
    pub unlisted: u32,
    /// Every client of that gateway reads the topic (`replicas`).
    pub is_open: bool,
}

impl Readers {
    /// The listed guests and readers.
    pub fn keys(&self) -> impl Iterator<Item = PublicKey> {
        self.guests.iter().chain(&self.readers).filter_map(|npub| PublicKey::from_text(npub))
    }

    /// Limits the lists, and drops what is no key.
    pub(super) fn checked(mut self) -> Self {
        for keys in [&mut self.guests, &mut self.readers] {
            let reported = keys.len();
            let valid = keys.iter().filter_map(|text| PublicKey::from_text(text));
            *keys = valid.take(MAX_KEYS).map(|key| key.npub()).collect();
            let dropped = u32::try_from(reported - keys.len()).unwrap_or(u32::MAX);
            self.unlisted = self.unlisted.saturating_add(dropped);
        }
        self
    }
}

impl PrivateTopic {
    pub(super) fn own_readers(&self) -> Readers {
        let name = self.name();
        let rights = self.topics.rights().snapshot();
        let readers = Readers {
            guests: rights.guests(name).iter().map(PublicKey::npub).collect(),
            readers: rights.readers(name).iter().map(PublicKey::npub).collect(),
            unlisted: 0,
            is_open: self.topics.way_out(name) == WayOut::Replicas,
        };
        readers.checked()
    }
}

//! `[inbox]` and `[outbox]`.

use serde::{Deserialize, Serialize};

/// `[inbox]`: direct messages between gateways.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InboxConfig {
    /// Use the IP addresses in cards. The other side then learns ours.
    pub direct: bool,
    /// Store a gift wrap and report success, although its recipient is unknown here and has no inbox.
    pub store_undeliverable: bool,
}

/// `[outbox]`: sends the owners' events to the relays in relay lists (NIP-65).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OutboxConfig {
    pub enabled: bool,
    /// Relays to search for relay lists, in addition to the owner's write relays.
    pub discover: Vec<String>,
    /// Also use listed relays with private and loopback addresses.
    pub allow_private_relays: bool,
}

//! The `[access]` section of the configuration.

use nostr_gateway_protocol::PublicKey;
use serde::{Deserialize, Serialize};

use super::Action;
use crate::{section, settings::checks};

section! {
    /// Who may use the relay. This must be set if other machines can connect.
    AccessConfig ["access"] {
        /// Who may subscribe, count and synchronize. `"open"`: all. `"authenticated"`: those who
        /// authenticate with any key (NIP-42). `"list"`: with a key in `pubkeys`, or one that an admin has
        /// allowed. Empty is the same as `"open"`, but only allowed while no other machine can connect.
        read: AccessRule = AccessRule::Unstated, Text(checks::word::<AccessRule>);
        /// Who may publish: `"open"`, `"authenticated"`, `"list"` or empty, as for `read`. Requests to vanish
        /// (NIP-62) are accepted from all.
        write: AccessRule = AccessRule::Unstated, Text(checks::word::<AccessRule>);
        /// The public keys that `"list"` admits, as 64 hex digits or `npub1...`.
        pubkeys: Vec<PublicKey> = Vec::new(), PublicKeys;
        /// Let programs on other machines read all drafts, wallets and app data, as with `read = "list"`.
        /// Otherwise only their authenticated author does. For a container that only you can reach.
        open_drafts: bool = false, Switch;
        /// With `read = "list"`, programs on other machines read only their own drafts, wallets and app data,
        /// after authenticating. Otherwise every listed key reads those of all.
        private_drafts: bool = false, Switch;
        /// With `write = "list"`, anyone may still send direct messages to owners and listed keys, and answer
        /// their stored events. These count in the budgets `messages` and `clients`.
        open_to_replies: bool = false, Switch;
        /// Serve the events of a private topic only at its own URL, and to the gateway's page. Otherwise clients
        /// that may read them also get them at `/`, and a program that copies that URL may publish them.
        isolate_private_topics: bool = false, Switch;
    }
}

/// Which clients may read or write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AccessRule {
    /// Not configured: everyone. Only valid while the relay is reachable from this machine alone.
    #[default]
    #[serde(rename = "")]
    Unstated,
    /// Everyone.
    Open,
    /// Clients that authenticated with any key (NIP-42).
    Authenticated,
    /// Clients that authenticated with a key on the list (NIP-42).
    List,
}

impl AccessRule {
    pub const fn is_open(self) -> bool {
        matches!(self, Self::Unstated | Self::Open)
    }
}

impl AccessConfig {
    pub(super) const fn rule(&self, action: Action) -> AccessRule {
        match action {
            Action::Read => self.read,
            Action::Write => self.write,
        }
    }

    /// Whether clients on other machines may connect.
    pub fn is_set(&self) -> bool {
        ![self.read, self.write].contains(&AccessRule::Unstated)
    }

    /// Whether programs on other machines that `read` lets in get the drafts and wallets of all keys.
    pub fn shares_drafts(&self) -> bool {
        if self.read == AccessRule::List { !self.private_drafts } else { self.open_drafts }
    }

    /// Whether outsiders may write to owners and listed keys.
    pub fn is_open_to_replies(&self) -> bool {
        self.open_to_replies && self.write == AccessRule::List
    }

    /// Whether to send an AUTH challenge as soon as a client connects.
    pub const fn demands_auth(&self) -> bool {
        !self.read.is_open() || !self.write.is_open()
    }

    /// NIP-11 `auth_required`: both reading and writing need authentication.
    pub fn nothing_is_open(&self) -> bool {
        !self.read.is_open() && !self.write.is_open() && !self.is_open_to_replies()
    }
}

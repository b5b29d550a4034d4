//! A right, its holder and its state.

use std::fmt;

use nostr_gateway_protocol::{Network, PublicKey, TopicName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A role with its holder, and the private topic to which it is limited. Snapshots rely on the order of the roles.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    Owner(PublicKey),
    /// `relay.admins`.
    Admin(PublicKey),
    /// `access.pubkeys` and `allow`.
    Listed(PublicKey),
    /// Uses the topic as far as the access rules allow.
    Reader(TopicName, PublicKey),
    /// Uses the topic whatever the access rules say.
    Guest(TopicName, PublicKey),
    /// The origin of a web page on this machine.
    Site(TopicName, String),
    /// `relay.trusted_origins`.
    TrustedSite(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    Key(PublicKey),
    Site(String),
}

/// Only an active right has an effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RightState {
    #[default]
    Active,
    /// A restore has brought it back, and it may have been removed after the backup.
    Unconfirmed,
    /// It applies again after `unban`.
    Banned,
}

/// Where a right comes from. No command ends one of the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "RightSource")]
pub enum Source {
    Config,
    Command,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ban {
    Key(PublicKey),
    Address(Network),
}

impl Right {
    /// The right that `topic allow` gives to a holder.
    pub fn in_topic(topic: TopicName, holder: Holder) -> Self {
        match holder {
            Holder::Key(key) => Self::Guest(topic, key),
            Holder::Site(site) => Self::Site(topic, site),
        }
    }

    pub fn holder(&self) -> Holder {
        match self {
            Self::Owner(key)
            | Self::Admin(key)
            | Self::Listed(key)
            | Self::Reader(_, key)
            | Self::Guest(_, key) => Holder::Key(*key),
            Self::Site(_, site) | Self::TrustedSite(site) => Holder::Site(site.clone()),
        }
    }

    pub fn key(&self) -> Option<PublicKey> {
        match self.holder() {
            Holder::Key(key) => Some(key),
            Holder::Site(_) => None,
        }
    }

    pub const fn topic(&self) -> Option<&TopicName> {
        match self {
            Self::Reader(topic, _) | Self::Guest(topic, _) | Self::Site(topic, _) => Some(topic),
            Self::Owner(_) | Self::Admin(_) | Self::Listed(_) | Self::TrustedSite(_) => None,
        }
    }

    /// Whether it lets its holder use this private topic.
    pub fn opens(&self, private: &TopicName) -> bool {
        matches!(self, Self::Owner(_) | Self::TrustedSite(_)) || self.topic() == Some(private)
    }

    /// Its entry among the unconfirmed rights. A key is confirmed once for a topic, as a guest and as a reader.
    pub(super) fn confirmed_as(&self) -> Self {
        match self {
            Self::Reader(topic, key) => Self::Guest(topic.clone(), *key),
            other => other.clone(),
        }
    }
}

impl Holder {
    /// Reads a public key. Any other text is the origin of a web site.
    pub fn parse(text: &str) -> Self {
        PublicKey::from_text(text).map_or_else(|| Self::Site(text.to_owned()), Self::Key)
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => f.write_str(&key.npub()),
            Self::Site(site) => f.write_str(site),
        }
    }
}

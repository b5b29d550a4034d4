//! The methods of peer discovery, their results, and the labels of the neighbors that they find.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How a neighbor was found.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum FoundBy {
    /// `discovery.peers`.
    Configured,
    /// Saved when it was a neighbor earlier.
    Remembered,
    Mdns,
    Dht,
    /// Named in the invite to the private topic.
    Invite,
    /// A member of the private topic.
    Member,
    /// It connected to us, or another neighbor introduced it.
    Incoming,
}

impl FoundBy {
    /// The name in `status`, in metrics and in the table of saved peers.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Configured => "configured",
            Self::Remembered => "remembered",
            Self::Mdns => "mdns",
            Self::Dht => "dht",
            Self::Invite => "invite",
            Self::Member => "member",
            Self::Incoming => "incoming",
        }
    }
}

/// A method of peer discovery.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum DiscoveryMethod {
    DhtLookup,
    DhtPublish,
    Mdns,
    Remembered,
    Configured,
    /// Peers named in the invite to a private topic.
    Invite,
    /// Members of a private topic.
    Members,
}

impl DiscoveryMethod {
    /// The name in `status` and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::DhtLookup => "dht_lookup",
            Self::DhtPublish => "dht_publish",
            Self::Mdns => "mdns",
            Self::Remembered => "remembered",
            Self::Configured => "configured",
            Self::Invite => "invite",
            Self::Members => "members",
        }
    }

    /// The label of neighbors that it finds.
    pub const fn finds(self) -> Option<FoundBy> {
        match self {
            Self::DhtLookup => Some(FoundBy::Dht),
            Self::DhtPublish => None,
            Self::Mdns => Some(FoundBy::Mdns),
            Self::Remembered => Some(FoundBy::Remembered),
            Self::Configured => Some(FoundBy::Configured),
            Self::Invite => Some(FoundBy::Invite),
            Self::Members => Some(FoundBy::Member),
        }
    }
}

/// Statistics of a method: its last attempt, and totals since the topic was joined. An attempt to join peers
/// ends when one of them is a neighbor, or on timeout.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MethodStatus {
    /// When the last attempt ended, in Unix seconds.
    pub at: u64,
    /// How long it took, in milliseconds.
    pub took_ms: u64,
    pub ok: bool,
    /// The result in a few words.
    pub result: String,
    /// How many attempts have ended, and how many of them failed.
    pub attempts: u64,
    pub failures: u64,
    /// Neighbors that this method found before any other did.
    pub neighbors: u64,
    /// The reason of the last failure, however long ago.
    pub error: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_and_labels_are_serialized_by_name() {
        use FoundBy::{Configured, Dht, Incoming, Invite, Mdns, Member, Remembered};
        for way in [Configured, Remembered, Mdns, Dht, Invite, Member, Incoming] {
            assert_eq!(serde_json::to_string(&way).unwrap(), format!("{:?}", way.name()));
        }
        for step in [
            DiscoveryMethod::DhtLookup,
            DiscoveryMethod::DhtPublish,
            DiscoveryMethod::Mdns,
            DiscoveryMethod::Remembered,
            DiscoveryMethod::Configured,
            DiscoveryMethod::Invite,
            DiscoveryMethod::Members,
        ] {
            assert_eq!(serde_json::to_string(&step).unwrap(), format!("{:?}", step.name()));
        }
    }
}

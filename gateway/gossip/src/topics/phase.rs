//! The phases of a topic, for `status` and metrics.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The phase of a topic. If several apply, the last one in this list is shown; before the subscription, only
/// `Starting` or `Failed`.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum TopicPhase {
    /// The gossip topic is not subscribed yet.
    Starting,
    /// Subscribed, but not all discovery methods have finished a first attempt.
    Discovering,
    /// No peer was found so far. The search continues.
    Alone,
    /// The last neighbor was lost a short while ago. The search continues.
    Disconnected,
    /// There is at least one neighbor.
    Joined,
    /// Joined, and reconciling with at least one neighbor.
    Syncing,
    /// The members are getting a new secret (private topics).
    Rotating,
    /// The subscription failed, or the secret of a private topic cannot be read. Retried, unless only the
    /// operator can fix it.
    Failed,
}

impl TopicPhase {
    pub const ALL: [Self; 8] = [
        Self::Starting,
        Self::Discovering,
        Self::Alone,
        Self::Disconnected,
        Self::Joined,
        Self::Syncing,
        Self::Rotating,
        Self::Failed,
    ];

    /// The name in `status` and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Discovering => "discovering",
            Self::Alone => "alone",
            Self::Disconnected => "disconnected",
            Self::Joined => "joined",
            Self::Syncing => "syncing",
            Self::Rotating => "rotating",
            Self::Failed => "failed",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phases_are_serialized_by_name() {
        for phase in TopicPhase::ALL {
            assert_eq!(serde_json::to_string(&phase).unwrap(), format!("{:?}", phase.name()));
        }
    }
}

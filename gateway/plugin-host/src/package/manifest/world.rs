//! Kinds of plugins.

use serde::Deserialize;

use super::OnFailure;

/// Kind of a plugin: the WIT world that its component implements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum World {
    #[serde(rename = "event-filter")]
    EventFilter,
    #[serde(rename = "topic-policy")]
    TopicPolicy,
    #[serde(rename = "secret-rotation")]
    SecretRotation,
}

impl World {
    /// Returns whether plugins of this world evaluate events.
    pub const fn evaluates_events(self) -> bool {
        matches!(self, Self::EventFilter | Self::TopicPolicy)
    }

    /// What happens while a plugin of this world does not work, for the log.
    pub const fn consequence(self, on_failure: OnFailure) -> &'static str {
        match (self, on_failure) {
            (Self::SecretRotation, _) => "it does not rotate secrets",
            (_, OnFailure::Stop) => "events in its scope are refused",
            (_, OnFailure::Pass) => "events in its scope pass unchecked",
        }
    }

    /// The name, in manifests and in `wit/`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::EventFilter => "event-filter",
            Self::TopicPolicy => "topic-policy",
            Self::SecretRotation => "secret-rotation",
        }
    }
}

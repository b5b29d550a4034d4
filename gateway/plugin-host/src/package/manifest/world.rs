//! Kinds of plugins.

use serde::Deserialize;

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

    /// The name, in manifests and in `wit/`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::EventFilter => "event-filter",
            Self::TopicPolicy => "topic-policy",
            Self::SecretRotation => "secret-rotation",
        }
    }
}

//! Kinds of plugins, and the capabilities that they can use.

use serde::{Deserialize, Serialize};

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

/// A host interface, or another permission that the operator has to grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Capability {
    Log,
    Config,
    Clock,
    Kv,
    Lookup,
    /// Run as a program outside the sandbox, with all permissions of the gateway.
    Program,
}

impl Capability {
    /// All capabilities, in display order.
    pub const ALL: &[Self] =
        &[Self::Log, Self::Config, Self::Clock, Self::Kv, Self::Lookup, Self::Program];

    /// The name, in manifests and of the interface in `wit/`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Config => "config",
            Self::Clock => "clock",
            Self::Kv => "kv",
            Self::Lookup => "lookup",
            Self::Program => "program",
        }
    }

    /// The capability with this name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|known| known.name() == name)
    }
}

//! The questions to the plugins that rotate the secrets of private topics, and their answers.

use nostr_gateway_protocol::TopicName;

/// A private topic whose admin key is on this gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotationQuery {
    pub name: TopicName,
    pub epoch: u64,
    /// When the epoch began; Unix seconds.
    pub since: u64,
    /// Unix seconds.
    pub now: u64,
    pub members: Vec<RotationMember>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotationMember {
    /// Endpoint id, hexadecimal.
    pub id: String,
    /// The name that the admin has given it.
    pub name: Option<String>,
    pub is_self: bool,
    /// When it joined the roster; Unix seconds.
    pub since: Option<u64>,
    /// When it was last in contact; Unix seconds.
    pub last_seen: Option<u64>,
    /// The seconds since then in which this gateway could have heard from it.
    pub absent_s: u64,
}

/// A plugin's decision to rotate a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rotation {
    /// The plugin's id.
    pub plugin: String,
    /// What the plugin has logged while it decided.
    pub reason: String,
    /// For how many seconds events under the old secret are still accepted.
    pub grace: u32,
    /// Members of the query. This gateway is never among them.
    pub excluded: Vec<RotationMember>,
}

/// Decides when the secrets of private topics are rotated. Implemented by plugins.
pub trait RotationPolicy: Send + Sync + 'static {
    /// Whether no plugin decides about rotations.
    fn is_empty(&self) -> bool;

    /// Returns `None` to keep the secret. May block as long as a plugin may run, so do not call it on an async worker
    /// thread.
    fn decide(&self, query: &RotationQuery) -> Option<Rotation>;

    /// Records in the plugin's log that a rotation was made, or why it was not.
    fn record(&self, query: &RotationQuery, rotation: &Rotation, result: Result<(), String>);
}

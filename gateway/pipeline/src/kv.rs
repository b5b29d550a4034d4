//! Persistence of the plugins' key-value data.

use std::sync::Arc;

use super::StoreError;

/// Follows a plugin's id in the name of what it stores while it gets only public events. Its other data may
/// have come from private ones.
pub const PUBLIC_DATA: &str = "@public";

/// A key-value pair of a plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KvPair {
    pub key: String,
    pub value: Vec<u8>,
    /// Unix seconds.
    pub expires_at: Option<u64>,
}

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvChange {
    Set { plugin: Arc<str>, pair: KvPair },
    Removed { plugin: Arc<str>, key: String },
}

/// Persists the plugins' key-value data. Methods block; they are called on a dedicated thread and when a
/// plugin is loaded.
pub trait KvStore: Send + Sync + 'static {
    /// Loads all pairs of a plugin.
    ///
    /// # Errors
    /// When the data cannot be read.
    fn load(&self, plugin: &str) -> Result<Vec<KvPair>, StoreError>;

    /// Commits changes before it returns.
    ///
    /// # Errors
    /// When the changes could not be committed.
    fn save(&self, changes: Vec<KvChange>) -> Result<(), StoreError>;
}

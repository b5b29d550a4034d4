//! Persistence of the plugins' key-value data.

use std::{fmt, sync::Arc};

use crate::StoreError;

/// Follows a plugin's id in the saved name of its public namespace. No id contains `@`.
const PUBLIC_SUFFIX: &str = "@public";

/// Where a plugin's keys and jobs are saved. Its text is the name in the database.
///
/// A plugin has two namespaces. While it may use HTTP, it gets only public events, and must not read what it has
/// saved about private ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Namespace<'p> {
    pub plugin: &'p str,
    pub is_public_only: bool,
}

impl<'p> Namespace<'p> {
    pub const fn public(plugin: &'p str) -> Self {
        Self { plugin, is_public_only: true }
    }

    pub fn parse(name: &'p str) -> Self {
        match name.strip_suffix(PUBLIC_SUFFIX) {
            Some(plugin) => Self::public(plugin),
            None => Self { plugin: name, is_public_only: false },
        }
    }
}

impl fmt::Display for Namespace<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_public_only { PUBLIC_SUFFIX } else { "" };
        write!(f, "{}{suffix}", self.plugin)
    }
}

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

#[test]
fn namespaces_have_their_released_names() {
    for (name, is_public_only) in [("nip05", false), ("nip05@public", true)] {
        let namespace = Namespace { plugin: "nip05", is_public_only };
        assert_eq!(namespace.to_string(), name);
        assert_eq!(Namespace::parse(name), namespace);
    }
}

//! The `[secrets]` section of the configuration: where keys and topic secrets are stored.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// `[secrets]`. It contains no secret itself, because configurations are shown, copied and backed up.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SecretsConfig {
    pub store: StoreChoice,
    /// The file with the key or the passphrase of the encrypted file; empty for the systemd
    /// credential or `secrets.key` in the data directory.
    pub key_file: PathBuf,
    /// Time limit for the keyring or the file to answer, in milliseconds.
    pub timeout_ms: u64,
}

impl Default for SecretsConfig {
    fn default() -> Self {
        Self { store: StoreChoice::default(), key_file: PathBuf::new(), timeout_ms: 10_000 }
    }
}

/// Where secrets are stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreChoice {
    /// Where they were before. On a first start, in the keyring if it works, otherwise in the file.
    #[default]
    Auto,
    /// Only in the keyring of the operating system.
    Keyring,
    /// In an encrypted file in the data directory.
    File,
    /// In memory: each start has a new identity.
    Memory,
}

//! The `[secrets]` section of the configuration: where keys and topic secrets are stored.

use std::path::PathBuf;

use nostr_gateway_pipeline::{
    section,
    settings::{Unit, checks},
};
use serde::{Deserialize, Serialize};

section! {
    /// Where the gateway keeps its own key and the secrets of private topics. The configuration itself
    /// contains no secret.
    SecretsConfig ["secrets"] {
        /// `"auto"`: where they already are; at the first start in the system keyring if it works,
        /// otherwise in the file. `"keyring"`: only in the system keyring. `"file"`: in an encrypted file
        /// in the data directory, `secrets.age`. `"memory"`: nowhere, so each start creates a new endpoint
        /// id.
        store: StoreChoice = StoreChoice::default(), Text(checks::word::<StoreChoice>);
        /// The file with the passphrase or key (as age-keygen creates it) of `secrets.age`. If empty, the
        /// systemd credential `nostr-gateway` is used if there is one, otherwise `secrets.key` in the data
        /// directory, which the gateway creates. Anyone who can read both files can read the secrets.
        key_file: PathBuf = PathBuf::new(), Text(checks::key_file);
        /// Timeout for the keyring or the file in milliseconds. Unless you change it, a start waits up to
        /// 20 minutes for you to unlock a keyring that it needs.
        timeout_ms: u64 = 10_000, Amount(Unit::Milliseconds, 100, 600_000);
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

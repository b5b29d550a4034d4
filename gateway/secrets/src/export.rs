//! Copies the secrets of any store into files for a backup.

use std::collections::BTreeMap;

use nostr_gateway_pipeline::SecretStore;

use super::{SecretsError, file, file_key};

/// Encrypts all secrets with a new key. Returns the names and contents of the two files that a data directory needs.
///
/// # Errors
/// When a secret cannot be read.
pub async fn export(store: &dyn SecretStore) -> Result<[(&'static str, Vec<u8>); 2], SecretsError> {
    let mut secrets = BTreeMap::new();
    for name in store.list("").await? {
        if let Some(secret) = store.get(&name).await? {
            secrets.insert(name, secret);
        }
    }

    let key = file_key::Key::generate();
    let failed = |source| SecretsError::Io { path: file::FILE.into(), action: "encrypt", source };
    let sealed = key.seal(&file::to_text(&secrets)).map_err(failed)?;
    let key = key.to_file().expect("a generated key has a file");
    Ok([(file::FILE, sealed), (file_key::FILE, key.to_vec())])
}

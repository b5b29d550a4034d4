//! Moves secrets between keyring and file when the configuration names another store than before. After a
//! crash at any point, one of the two is complete, and the next start knows which.

use std::path::Path;

use nostr_gateway_sys::plural::pluralize;

use super::{
    SecretsError,
    file::{self, SecretFile},
    file_key::Source,
    keyring::Keyring,
    private_file,
    worker::{Backend, Worker},
};

/// Copies all secrets of the file to the keyring, reads them back, and removes the file.
///
/// Until the last step, the index marks the file as the valid store.
pub(super) async fn to_keyring(
    file: &Worker<SecretFile>,
    keyring: &Worker<Keyring>,
    data_dir: &Path,
    given: Option<&Source>,
) -> Result<(), SecretsError> {
    let all = file.call(|file| Ok(file.all())).await?;
    let count = all.len();
    keyring.call(Keyring::begin_move).await?;
    for (name, secret) in all {
        // One call for each, because the time limit is for one call.
        let put = move |keyring: &mut Keyring| {
            keyring.set(&name, &secret)?;
            match keyring.get(&name)? {
                Some(kept) if kept == secret => Ok(()),
                _ => Err(SecretsError::NotKept(Keyring::called())),
            }
        };
        keyring.call(put).await?;
    }
    keyring.call(Keyring::end_move).await?;
    private_file::remove(&data_dir.join(file::FILE))?;
    file::drop_own_key(&Source::beside(data_dir), given)?;
    let moved = pluralize(count as u64, "secret", "secrets");
    tracing::info!("{moved} moved from {} to the keyring", file::FILE);
    Ok(())
}

/// Copies all secrets of the keyring to the file at once, and clears the keyring.
pub(super) async fn to_file(
    keyring: &Worker<Keyring>,
    file: &Worker<SecretFile>,
) -> Result<(), SecretsError> {
    let mut all = std::collections::BTreeMap::new();
    for name in keyring.call(|keyring| Ok(keyring.names())).await? {
        let get = {
            let name = name.clone();
            move |keyring: &mut Keyring| keyring.get(&name)
        };
        if let Some(secret) = keyring.call(get).await? {
            all.insert(name, secret);
        }
    }
    let count = all.len();
    file.call(move |file| file.put_all(all)).await?;
    clear(keyring).await;
    let moved = pluralize(count as u64, "secret", "secrets");
    tracing::info!("{moved} moved from the keyring to {}", file::FILE);
    tracing::warn!(
        "earlier backups have no secrets now unless they were made --with-key; make a new one, and save the key of {}",
        file::FILE
    );
    Ok(())
}

/// Removes what is left in the keyring. A failure does not prevent the start.
pub(super) async fn clear(keyring: &Worker<Keyring>) {
    if let Err(error) = keyring.call(Keyring::clear).await {
        warn_of_copies(&error);
    }
}

pub(super) fn warn_of_copies(error: &SecretsError) {
    tracing::warn!(
        "the keyring still has copies of the secrets moved to {}: {error}. The next start retries \
         the removal",
        file::FILE
    );
}

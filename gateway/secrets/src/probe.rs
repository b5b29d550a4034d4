//! Checks the secret store for `nostr-gateway doctor`. Uses the same store and timeout as a start, and
//! changes nothing but its own test entry, which it removes again.

use std::path::{Path, PathBuf};

use nostr_gateway_pipeline::{Secret, SecretError, SecretLocation, SecretStore};
use nostr_gateway_sys::tasks;

use super::{
    OpenKeyring, Opening, SecretsError,
    config::{SecretsConfig, StoreChoice},
    credentials,
    file::{self, SecretFile},
    file_key::{self, Source},
    index,
    keyring::Keyring,
    plan::Plan,
    private_file,
};

/// Name of the entry that tests an open store.
const TRIAL: &str = "doctor/trial";

/// State of the store that a start would use.
#[derive(Debug)]
pub enum Probed {
    /// Secrets are kept in memory only.
    Memory,
    /// The keyring returned what was stored.
    Keyring,
    /// The encrypted file is there and opens.
    File,
    /// There is no file yet; a start creates it.
    NoFile,
    /// The keyring cannot be used, and a start would use the file instead.
    FileInstead(SecretsError),
}

/// Checks the store that the next start would use. No gateway may be running.
///
/// Waits at most `secrets.timeout_ms` for each request.
///
/// # Errors
/// When that start would fail.
pub async fn probe(config: &SecretsConfig, data_dir: &Path) -> Result<Probed, SecretsError> {
    Opening::new(config, data_dir, credentials().as_deref()).probe(Keyring::open).await
}

/// Checks that the encrypted file in `folder` will open after the folder has replaced the data directory,
/// with the key in the folder or the present one. Blocks.
///
/// # Errors
/// When the next start would fail.
pub fn probe_backup(
    config: &SecretsConfig,
    folder: &Path,
    data_dir: &Path,
) -> Result<(), SecretsError> {
    if config.store == StoreChoice::Memory {
        return Ok(());
    }
    let brings_key = private_file::exists(&folder.join(file_key::FILE))?;
    let own = Source::beside(if brings_key { folder } else { data_dir });
    SecretFile::check(folder, &own, Source::given(config, credentials().as_deref())).map(drop)
}

/// Checks that the keyring still has the secrets of the backup in `folder`, if that only lists them.
///
/// # Errors
/// When the next start would fail.
pub async fn probe_backup_in_keyring(
    config: &SecretsConfig,
    folder: &Path,
) -> Result<(), SecretsError> {
    let opening = Opening::new(config, folder, credentials().as_deref());
    match opening.plan()? {
        Plan::Keyring | Plan::FromKeyringToFile => match opening.ask_keyring(Keyring::open).await {
            Err(SecretsError::Lost { .. }) => Err(SecretsError::GoneFromKeyring),
            asked => asked,
        },
        _ => Ok(()),
    }
}

/// Checks the files with which the next start finds the secrets that a running gateway has at `location`. Does not
/// ask the keyring, which might ask the user. Blocks.
///
/// # Errors
/// When that start would fail, or create a new identity.
pub fn probe_next_start(
    config: &SecretsConfig,
    data_dir: &Path,
    location: SecretLocation,
) -> Result<(), SecretsError> {
    let (name, exists) = match location {
        SecretLocation::Memory => return Ok(()),
        SecretLocation::File => (file::FILE, private_file::exists(&data_dir.join(file::FILE))?),
        SecretLocation::Keyring => (index::FILE, index::Index::read(data_dir)?.is_some()),
    };
    if !exists {
        return Err(SecretsError::Damaged {
            path: data_dir.join(name),
            reason: "it is gone".to_owned(),
        });
    }
    probe_backup(config, data_dir, data_dir)
}

/// The file with the key of `secrets.age`.
pub fn key_file(config: &SecretsConfig, data_dir: &Path) -> PathBuf {
    let given = Source::given(config, credentials().as_deref());
    given.unwrap_or_else(|| Source::beside(data_dir)).path().to_owned()
}

/// The files on which the result of [`probe_next_start`] depends.
pub fn watched_files(config: &SecretsConfig, data_dir: &Path) -> Vec<PathBuf> {
    let own = [file::FILE, file_key::FILE, index::FILE].map(|name| data_dir.join(name));
    let given = Source::given(config, credentials().as_deref());
    own.into_iter().chain(given.map(|source| source.path().to_owned())).collect()
}

/// Writes, reads and deletes a test secret in the store of the running gateway.
///
/// # Errors
/// When one of these steps fails, or the store returns something else.
pub async fn probe_open(store: &dyn SecretStore) -> Result<(), SecretError> {
    let secret = Secret::new(rand::random::<[u8; 16]>().to_vec());
    store.set(TRIAL, secret.clone()).await?;
    let kept = store.get(TRIAL).await;
    store.delete(TRIAL).await?;
    match kept? {
        Some(kept) if kept == secret => Ok(()),
        _ => Err(SecretsError::NotKept("the secret store").into()),
    }
}

impl Opening {
    pub(super) async fn probe(
        self,
        open_keyring: impl OpenKeyring,
    ) -> Result<Probed, SecretsError> {
        match self.plan()? {
            Plan::Memory => Ok(Probed::Memory),
            // The keyring has only copies, which a start does not need.
            Plan::File | Plan::FileAfterBrokenMove => self.probe_file().await,
            Plan::Keyring => self.try_keyring(open_keyring).await,
            Plan::KeyringElseFile => match self.ask_keyring(open_keyring).await {
                Ok(()) => Ok(Probed::Keyring),
                Err(error) => Ok(Probed::FileInstead(error)),
            },
            Plan::FromFileToKeyring | Plan::FromKeyringToFile => {
                self.probe_file().await?;
                self.try_keyring(open_keyring).await
            }
        }
    }

    async fn probe_file(&self) -> Result<Probed, SecretsError> {
        let (data_dir, given) = (self.data_dir.clone(), self.given.clone());
        let check = move || SecretFile::check(&data_dir, &Source::beside(&data_dir), given);
        let checked = tasks::blocking(check).await;
        let exists = checked.map_err(|_| SecretsError::Ended("the encrypted file"))??;
        Ok(if exists { Probed::File } else { Probed::NoFile })
    }

    async fn try_keyring(&self, open: impl OpenKeyring) -> Result<Probed, SecretsError> {
        match self.ask_keyring(open).await {
            Ok(()) => Ok(Probed::Keyring),
            Err(reason) => Err(self.refusal(reason)?),
        }
    }

    async fn ask_keyring(&self, open: impl OpenKeyring) -> Result<(), SecretsError> {
        self.keyring(self.limit, open).await?.call(|keyring| keyring.self_test()).await
    }
}

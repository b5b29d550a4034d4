//! Stores secrets in the operating system's keyring: the Secret Service, the macOS keychain, or the Windows
//! credential store.
//!
//! Uses keyring-core, and opens the store of the system explicitly. The keyring crate has one global store,
//! which would keep a failed connection for the life of the process.

use std::{collections::HashMap, path::Path, sync::Arc};

use data_encoding::BASE64_NOPAD;
use keyring_core::{CredentialStore, Entry, Error};
use nostr_gateway_pipeline::{Secret, SecretLocation};
use zeroize::{Zeroize, Zeroizing};

use super::{
    SecretsError,
    index::{Index, State},
    worker::Backend,
};

/// Service name of all entries. The user name of an entry is the id of the data
/// directory, a slash and the name of the secret.
const SERVICE: &str = "nostr-gateway";

/// Name of the entry that tests a new keyring.
const TEST_ENTRY: &str = "trial";

/// The entries of one data directory.
pub(super) struct Keyring {
    credentials: Arc<CredentialStore>,
    index: Index,
    /// Label that the user sees in the keyring's own program, before the name. Not every keyring has labels.
    label: Option<String>,
    /// The secrets that were read at the start, and have not changed since.
    preloaded: HashMap<String, Secret>,
}

impl Keyring {
    /// Connects to the keyring of this system and checks that it works: reads an existing secret, or writes,
    /// reads and deletes a test entry. This may ask the user to unlock the keyring, and wait for that.
    pub fn open(data_dir: &Path, index: Index) -> Result<Self, SecretsError> {
        let credentials = of_this_system().map_err(failed)?;
        // The other keyrings reject unknown attributes.
        let label = cfg!(all(unix, not(target_vendor = "apple")))
            .then(|| format!("nostr-gateway {}", data_dir.display()));
        Self::with(credentials, index, label)
    }

    pub fn with(
        credentials: Arc<CredentialStore>,
        index: Index,
        label: Option<String>,
    ) -> Result<Self, SecretsError> {
        let mut keyring = Self { credentials, index, label, preloaded: HashMap::new() };
        match keyring.index.first_stored() {
            // During a move, the index may list entries that are already removed.
            Some(name) if !keyring.index.is_moving() => drop(keyring.get(&name)?),
            _ => keyring.self_test()?,
        }
        Ok(keyring)
    }

    /// Reads all secrets ahead. One that fails is reported to the part that asks for it.
    pub fn preload(&mut self) -> Result<(), SecretsError> {
        for name in self.names() {
            if let Ok(Some(secret)) = self.get(&name) {
                self.preloaded.insert(name, secret);
            }
        }
        Ok(())
    }

    /// Writes, reads and deletes a test entry.
    pub fn self_test(&self) -> Result<(), SecretsError> {
        let secret = Secret::new(rand::random::<[u8; 16]>().to_vec());
        self.put(TEST_ENTRY, &secret)?;
        let entry = self.entry(TEST_ENTRY)?;
        let kept = entry.get_secret().map(decode);
        let deleted = entry.delete_credential();
        match kept.map_err(failed)? {
            Some(kept) if kept == secret => deleted.map_err(failed),
            _ => Err(SecretsError::NotKept(Self::called())),
        }
    }

    fn entry(&self, name: &str) -> Result<Entry, SecretsError> {
        let user = format!("{}/{name}", self.index.id());
        let label = self.label.as_ref().map(|label| format!("{label}: {name}"));
        let modifiers = label.as_ref().map(|label| HashMap::from([("label", label.as_str())]));
        self.credentials.build(SERVICE, &user, modifiers.as_ref()).map_err(failed)
    }

    /// Stores a secret as base64, because some keyrings only hold text.
    fn put(&self, name: &str, secret: &Secret) -> Result<(), SecretsError> {
        let length = BASE64_NOPAD.encode_len(secret.bytes().len());
        let mut text = Zeroizing::new(vec![0; length]);
        BASE64_NOPAD.encode_mut(secret.bytes(), &mut text);
        self.entry(name)?.set_secret(&text).map_err(failed)
    }

    /// Marks the file as the valid store, and removes the entries of an earlier move.
    pub fn begin_move(&mut self) -> Result<(), SecretsError> {
        self.index.note_moving(true)?;
        for name in self.names() {
            self.remove_entry(&name)?;
            self.index.note(&name, None)?;
        }
        Ok(())
    }

    /// Marks the keyring as the valid store again.
    pub fn end_move(&mut self) -> Result<(), SecretsError> {
        self.index.note_moving(false)
    }

    /// Removes all entries and then the index. The file is the valid store from the first moment.
    pub fn clear(&mut self) -> Result<(), SecretsError> {
        self.begin_move()?;
        self.index.remove()
    }

    fn remove_entry(&mut self, name: &str) -> Result<(), SecretsError> {
        self.preloaded.remove(name);
        match self.entry(name)?.delete_credential() {
            Ok(()) | Err(Error::NoEntry) => Ok(()),
            Err(error) => Err(failed(error)),
        }
    }
}

impl Backend for Keyring {
    fn storage_location() -> SecretLocation {
        SecretLocation::Keyring
    }

    fn called() -> &'static str {
        "the keyring"
    }

    fn timeout_hint() -> &'static str {
        "it is probably locked and waits to be unlocked"
    }

    fn get(&mut self, name: &str) -> Result<Option<Secret>, SecretsError> {
        let Some(state) = self.index.state(name) else { return Ok(None) };
        if let Some(secret) = self.preloaded.get(name) {
            return Ok(Some(secret.clone()));
        }
        match (self.entry(name)?.get_secret(), state) {
            (Ok(text), _) => match decode(text) {
                Some(secret) => Ok(Some(secret)),
                None => Err(SecretsError::Keyring(format!(
                    "holds something other than a secret of this gateway under {name:?}"
                ))),
            },
            (Err(Error::NoEntry), State::Pending) => Ok(None),
            (Err(Error::NoEntry), State::Stored) => Err(SecretsError::Lost {
                name: name.to_owned(),
                index: self.index.path().to_owned(),
            }),
            (Err(error), _) => Err(failed(error)),
        }
    }

    fn set(&mut self, name: &str, secret: &Secret) -> Result<(), SecretsError> {
        // Updates the index first, so that it lists everything that the keyring holds. A name that is already
        // listed keeps its state, because its entry exists before and after.
        if self.index.state(name).is_none() {
            self.index.note(name, Some(State::Pending))?;
        }
        self.preloaded.remove(name);
        self.put(name, secret)?;
        if self.index.state(name) == Some(State::Pending) {
            self.index.note(name, Some(State::Stored))?;
        }
        Ok(())
    }

    fn delete(&mut self, name: &str) -> Result<(), SecretsError> {
        if self.index.state(name).is_none() {
            return Ok(());
        }
        self.index.note(name, Some(State::Pending))?;
        self.remove_entry(name)?;
        self.index.note(name, None)
    }

    fn names(&mut self) -> Vec<String> {
        self.index.names().cloned().collect()
    }
}

fn decode(mut text: Vec<u8>) -> Option<Secret> {
    let secret = BASE64_NOPAD.decode(&text).ok().map(Secret::new);
    text.zeroize();
    secret
}

/// Converts an error of the keyring. The text contains nothing that the keyring has returned.
fn failed(error: Error) -> SecretsError {
    SecretsError::Keyring(match error {
        Error::NoStorageAccess(why) => format!("is locked or denies access: {why}"),
        Error::PlatformFailure(why) => format!("cannot be used: {why}"),
        Error::BadEncoding(_) | Error::BadDataFormat(..) => "returned unreadable data".to_owned(),
        Error::Ambiguous(entries) => format!("has {} entries with the same name", entries.len()),
        other => format!("cannot be used: {other}"),
    })
}

#[cfg(all(unix, not(any(target_os = "macos", target_os = "ios", target_os = "android"))))]
fn of_this_system() -> keyring_core::Result<Arc<CredentialStore>> {
    Ok(zbus_secret_service_keyring_store::Store::new()?)
}

#[cfg(target_os = "macos")]
fn of_this_system() -> keyring_core::Result<Arc<CredentialStore>> {
    Ok(apple_native_keyring_store::keychain::Store::new()?)
}

#[cfg(windows)]
fn of_this_system() -> keyring_core::Result<Arc<CredentialStore>> {
    Ok(windows_native_keyring_store::Store::new()?)
}

#[cfg(not(any(
    all(unix, not(any(target_os = "ios", target_os = "android"))),
    target_os = "macos",
    windows
)))]
fn of_this_system() -> keyring_core::Result<Arc<CredentialStore>> {
    Err(Error::NoDefaultStore)
}

#[cfg(test)]
mod tests;

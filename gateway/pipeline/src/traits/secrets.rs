//! Storage of secrets: in the system keyring, an encrypted file, or memory only.

use std::{collections::BTreeMap, fmt};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use zeroize::Zeroizing;

/// Limit on the size of a secret. Windows stores at most 2,560 bytes per credential, and secrets are saved
/// there as base64.
pub const MAX_SECRET_BYTES: usize = 1_920;

/// Limit on the length of a secret's name, in bytes.
pub const MAX_NAME_BYTES: usize = 128;

/// Secret bytes: zeroed when dropped, and not shown by `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Zeroizing<Vec<u8>>);

impl Secret {
    /// Takes ownership of the bytes. Allocate the vector with its full capacity, because reallocations leave
    /// copies in memory.
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(Zeroizing::new(bytes))
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// The bytes as an array, if there are exactly `N`.
    pub fn array<const N: usize>(&self) -> Option<Zeroizing<[u8; N]>> {
        self.0.as_slice().try_into().ok().map(Zeroizing::new)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// An error of the secret store.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{reason}")]
pub struct SecretError {
    /// What to check. Contains no secret.
    pub reason: String,
    /// Whether a retry may succeed without a repair, because the store is locked, unavailable or busy.
    pub may_pass: bool,
}

impl SecretError {
    /// A permanent error.
    pub const fn lasting(reason: String) -> Self {
        Self { reason, may_pass: false }
    }
}

/// Where secrets are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretLocation {
    /// The operating system's keyring.
    Keyring,
    /// An encrypted file in the data directory.
    File,
    /// Only in memory: they are lost when the gateway stops.
    Memory,
}

impl SecretLocation {
    /// The name used in the configuration, `status` and the log.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Keyring => "keyring",
            Self::File => "file",
            Self::Memory => "memory",
        }
    }
}

/// Stores secrets by name. Can be called from any task: the store runs the calls elsewhere, one at a time,
/// and each returns within `secrets.timeout_ms`.
///
/// A name has 1 to [`MAX_NAME_BYTES`] of the characters `a-z`, `0-9`, `.`, `_`, `-` and `/`, for example
/// `endpoint` or `topic/HASH/epoch/7`. **Names are not secret**: a keyring shows them to its user, and a file
/// next to it lists them. A secret has at most [`MAX_SECRET_BYTES`].
pub trait SecretStore: Send + Sync + 'static {
    fn location(&self) -> SecretLocation;

    /// Loads the secret of this name.
    ///
    /// # Errors
    /// When the store does not respond, or has lost a secret that it had before.
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Secret>, SecretError>>;

    /// Saves a secret, replacing another of this name. It is durable when this returns. After a timeout it
    /// may or may not have been saved.
    ///
    /// # Errors
    /// When the name or the secret is too long, or the store rejects it.
    fn set<'a>(&'a self, name: &'a str, secret: Secret) -> BoxFuture<'a, Result<(), SecretError>>;

    /// Deletes a secret. Succeeds if there is none.
    ///
    /// # Errors
    /// When the store fails.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), SecretError>>;

    /// The names with this prefix, in order. After a crash the list may contain one whose secret was being
    /// saved or deleted and does not exist.
    ///
    /// # Errors
    /// When the store does not respond.
    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<String>, SecretError>>;
}

/// Validates name and length. Every store calls this, so that all accept the same secrets.
///
/// # Errors
/// Names the secret, but does not contain it.
pub fn check_secret(name: &str, secret: Option<&Secret>) -> Result<(), SecretError> {
    let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"._-/".contains(&b);
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(allowed) {
        return Err(SecretError::lasting(format!("{name:?} is not a valid name of a secret")));
    }
    match secret.map(|secret| secret.bytes().len()) {
        Some(length) if length > MAX_SECRET_BYTES => Err(SecretError::lasting(format!(
            "the secret {name:?} has {length} bytes; at most {MAX_SECRET_BYTES} are allowed"
        ))),
        _ => Ok(()),
    }
}

/// Stores secrets in memory until the process ends.
#[derive(Debug, Default)]
pub struct MemorySecrets(Mutex<BTreeMap<String, Secret>>);

impl MemorySecrets {
    fn with<T>(&self, work: impl FnOnce(&mut BTreeMap<String, Secret>) -> T) -> T {
        // The map stays consistent if a closure panics.
        work(&mut self.0.lock())
    }
}

impl SecretStore for MemorySecrets {
    fn location(&self) -> SecretLocation {
        SecretLocation::Memory
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Secret>, SecretError>> {
        Box::pin(async move {
            check_secret(name, None)?;
            Ok(self.with(|all| all.get(name).cloned()))
        })
    }

    fn set<'a>(&'a self, name: &'a str, secret: Secret) -> BoxFuture<'a, Result<(), SecretError>> {
        Box::pin(async move {
            check_secret(name, Some(&secret))?;
            self.with(|all| all.insert(name.to_owned(), secret));
            Ok(())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), SecretError>> {
        Box::pin(async move {
            check_secret(name, None)?;
            self.with(|all| all.remove(name));
            Ok(())
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<String>, SecretError>> {
        Box::pin(async move {
            Ok(self.with(|all| all.keys().filter(|n| n.starts_with(prefix)).cloned().collect()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checked by the compiler.
    #[test]
    fn a_secret_is_zeroed_when_dropped() {
        fn zeroed<T: zeroize::ZeroizeOnDrop>(_: &T) {}
        let secret = Secret::new(vec![1; 32]);
        zeroed(&secret.0);
        zeroed(&secret.array::<32>().unwrap());
    }

    #[test]
    fn debug_output_hides_the_secret() {
        let secret = Secret::new(b"correct horse".to_vec());
        assert_eq!(format!("{secret:?} {:?}", Some(&secret)), "Secret(…) Some(Secret(…))");
        assert_eq!(secret.array::<13>().as_deref(), Some(b"correct horse"));
        assert!(secret.array::<12>().is_none() && secret.array::<14>().is_none());
    }

    #[test]
    fn validation_errors_do_not_contain_the_secret() {
        let longest = Secret::new(vec![b'x'; MAX_SECRET_BYTES]);
        assert!(check_secret("topic/00ff/epoch/7", Some(&longest)).is_ok());
        assert!(check_secret(&"n".repeat(MAX_NAME_BYTES), None).is_ok());
        for bad in ["", "UPPER", "a b", "a\n", "ü", &"n".repeat(MAX_NAME_BYTES + 1)] {
            assert!(check_secret(bad, None).is_err(), "{bad:?}");
        }
        let error = check_secret("n", Some(&Secret::new(vec![b'x'; MAX_SECRET_BYTES + 1])));
        let error = error.unwrap_err().to_string();
        assert!(error.contains("\"n\"") && !error.contains("xxxx"), "{error}");
    }
}

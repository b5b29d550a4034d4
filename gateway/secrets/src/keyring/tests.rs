//! Tests of the keyring store, with a keyring in memory.

use std::{
    any::Any,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use keyring_core::{
    Credential,
    api::{CredentialApi, CredentialStoreApi},
    mock,
};

use super::*;
use crate::{Opening, SecretsConfig, UNLOCK_TIMEOUT};

/// A keyring in memory, which outlives the stores that use it.
fn credentials() -> Arc<CredentialStore> {
    mock::Store::new().unwrap()
}

fn open(credentials: &Arc<CredentialStore>, dir: &Path) -> Result<Keyring, SecretsError> {
    let index = Index::read(dir).unwrap().unwrap_or_else(|| Index::new(dir));
    Keyring::with(credentials.clone(), index, None)
}

fn secret(text: &str) -> Secret {
    Secret::new(text.as_bytes().to_vec())
}

#[test]
fn secrets_are_stored_and_deleted() {
    let (dir, credentials) = (tempfile::tempdir().unwrap(), credentials());
    let mut keyring = open(&credentials, dir.path()).unwrap();
    assert!(
        Index::read(dir.path()).unwrap().is_none(),
        "there is no index before the first secret"
    );
    assert_eq!(keyring.get("a").unwrap(), None);
    keyring.set("a", &secret("one")).unwrap();
    keyring.set("b", &secret("\0\u{ff}binary")).unwrap();
    keyring.set("a", &secret("two")).unwrap();
    drop(keyring);
    let mut keyring = open(&credentials, dir.path()).unwrap();
    assert_eq!(keyring.get("a").unwrap(), Some(secret("two")));
    assert_eq!(keyring.get("b").unwrap(), Some(secret("\0\u{ff}binary")));
    assert_eq!(keyring.names(), ["a", "b"]);
    keyring.delete("a").unwrap();
    keyring.delete("a").unwrap();
    assert_eq!(keyring.get("a").unwrap(), None);
    assert_eq!(keyring.names(), ["b"]);
}

#[test]
fn data_directories_have_separate_entries() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let credentials = credentials();
    let mut first = open(&credentials, one.path()).unwrap();
    let mut second = open(&credentials, other.path()).unwrap();
    first.set("endpoint", &secret("first")).unwrap();
    second.set("endpoint", &secret("second")).unwrap();
    assert_eq!(first.get("endpoint").unwrap(), Some(secret("first")));
    second.delete("endpoint").unwrap();
    assert_eq!(first.get("endpoint").unwrap(), Some(secret("first")));
}

#[test]
fn a_lost_secret_is_an_error() {
    let (dir, credentials) = (tempfile::tempdir().unwrap(), credentials());
    open(&credentials, dir.path()).unwrap().set("endpoint", &secret("key")).unwrap();
    let emptied: Arc<CredentialStore> = mock::Store::new().unwrap();
    let error = open(&emptied, dir.path()).err().unwrap();
    assert!(matches!(error, SecretsError::Lost { .. }), "{error}");
    assert!(error.to_string().contains("keyring.json"), "{error}");
}

#[test]
fn a_failed_write_leaves_no_secret() {
    let (dir, credentials) = (tempfile::tempdir().unwrap(), credentials());
    let mut keyring = open(&credentials, dir.path()).unwrap();
    let entry = keyring.entry("a").unwrap();
    let cred: &mock::Cred = entry.as_any().downcast_ref().unwrap();
    cred.set_error(Error::NoStorageAccess("locked meanwhile".into()));
    let error = keyring.set("a", &secret("hidden")).unwrap_err().to_string();
    assert!(error.contains("locked meanwhile") && !error.contains("hidden"), "{error}");
    drop(keyring);
    let mut keyring = open(&credentials, dir.path()).unwrap();
    assert_eq!(keyring.get("a").unwrap(), None);
    keyring.set("a", &secret("at last")).unwrap();
    assert_eq!(keyring.get("a").unwrap(), Some(secret("at last")));
}

/// A keyring that stores a secret, but does not return it. Contains whether it has one.
#[derive(Clone, Default)]
struct Unreadable(Arc<AtomicBool>);

impl CredentialApi for Unreadable {
    fn set_secret(&self, _: &[u8]) -> keyring_core::Result<()> {
        self.0.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn get_secret(&self) -> keyring_core::Result<Vec<u8>> {
        Err(Error::NoStorageAccess("locked meanwhile".into()))
    }

    fn delete_credential(&self) -> keyring_core::Result<()> {
        self.0.store(false, Ordering::Relaxed);
        Ok(())
    }

    fn get_credential(&self) -> keyring_core::Result<Option<Arc<Credential>>> {
        Ok(None)
    }

    fn get_specifiers(&self) -> Option<(String, String)> {
        None
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

impl CredentialStoreApi for Unreadable {
    fn vendor(&self) -> String {
        String::new()
    }

    fn id(&self) -> String {
        String::new()
    }

    fn build(
        &self,
        _: &str,
        _: &str,
        _: Option<&HashMap<&str, &str>>,
    ) -> keyring_core::Result<Entry> {
        Ok(Entry::new_with_credential(Arc::new(self.clone())))
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

#[test]
fn an_unreadable_test_entry_is_deleted() {
    let (dir, keyring) = (tempfile::tempdir().unwrap(), Unreadable::default());
    let credentials: Arc<CredentialStore> = Arc::new(keyring.clone());
    let error = open(&credentials, dir.path()).err().unwrap().to_string();
    assert!(error.contains("locked meanwhile"), "{error}");
    assert!(!keyring.0.load(Ordering::Relaxed), "it is still there");
}

/// A keychain that asks its user at every access, as that of macOS does after an update.
struct Prompting(Arc<CredentialStore>);

const CALL_TIMEOUT_MS: u64 = 1_000;

impl CredentialStoreApi for Prompting {
    fn vendor(&self) -> String {
        String::new()
    }

    fn id(&self) -> String {
        String::new()
    }

    fn build(
        &self,
        service: &str,
        user: &str,
        _: Option<&HashMap<&str, &str>>,
    ) -> keyring_core::Result<Entry> {
        std::thread::sleep(Duration::from_millis(2 * CALL_TIMEOUT_MS));
        self.0.build(service, user, None)
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

#[tokio::test]
async fn a_start_waits_for_a_keychain_that_asks_for_each_entry() {
    let (dir, credentials) = (tempfile::tempdir().unwrap(), credentials());
    for name in ["a", "b"] {
        open(&credentials, dir.path()).unwrap().set(name, &secret(name)).unwrap();
    }
    let config = SecretsConfig { timeout_ms: CALL_TIMEOUT_MS, ..SecretsConfig::default() };
    let start = |unlock_limit| {
        let keychain = Arc::new(Prompting(credentials.clone()));
        let opening = Opening { unlock_limit, ..Opening::new(&config, dir.path(), None) };
        opening.open(move |_: &Path, index| Keyring::with(keychain, index, None))
    };

    assert!(start(Duration::from_millis(CALL_TIMEOUT_MS)).await.is_err());
    let store = start(UNLOCK_TIMEOUT).await.unwrap();
    assert_eq!(store.get("b").await.unwrap(), Some(secret("b")));
    assert!(store.set("c", secret("c")).await.is_err(), "later calls have their usual timeout");
}

#[test]
fn the_longest_secret_fits_into_the_windows_store() {
    let longest = nostr_gateway_pipeline::traits::secrets::MAX_SECRET_BYTES;
    assert!(BASE64_NOPAD.encode_len(longest) <= 2_560);
}

#[test]
fn a_damaged_index_is_an_error_and_not_changed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(super::super::index::FILE);
    for bad in ["", "{}", r#"{"id":"x","moving":false,"names":{}}"#, "null"] {
        std::fs::write(&path, bad).unwrap();
        let error = Index::read(dir.path()).unwrap_err().to_string();
        assert!(error.contains("keyring.json"), "{error}");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), bad);
    }
}

//! Stores secrets in the operating system's keyring, in an encrypted file, or in memory.
//!
//! The rest of the gateway only uses the trait [`SecretStore`]. The store is chosen here, once at startup: if
//! the keyring is locked, the gateway must not continue with an empty file and a new identity.
//!
//! A new secret, such as the gateway's key, is saved like this:
//!
//! 1. [`open`] makes a [`Plan`] from the [`StoreChoice`] and what it has [`Found`] in the data directory. If the
//!    choice has changed, [`migrate`] moves the existing secrets first.
//! 2. The returned store is a [`Worker`], unless it is in memory. It passes the secret to its own thread and waits
//!    with a timeout, because a locked keyring may never answer.
//! 3. There, a [`Keyring`] lists the name in its [`Index`] and then saves the secret, so that an emptied keyring
//!    is not mistaken for a first start. A [`SecretFile`] encrypts all secrets, and replaces its file atomically.

pub mod config;
mod error;
mod export;
mod file;
mod file_key;
mod index;
mod keyring;
mod migrate;
mod plan;
mod private_file;
mod probe;
#[cfg(test)]
mod tests;
mod worker;

use std::{
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::{MemorySecrets, SecretStore};
use tokio::time::timeout;

use config::{SecretsConfig, StoreChoice};
pub use error::SecretsError;
pub use export::export;
use file::SecretFile;
use file_key::Source;
use index::Index;
use keyring::Keyring;
use plan::{Found, Plan};
pub use probe::{
    Probed, key_file, probe, probe_backup, probe_backup_in_keyring, probe_next_start, probe_open,
    watched_files,
};
use worker::Worker;

/// Environment variable with the directory of the systemd credentials.
const CREDENTIALS_VARIABLE: &str = "CREDENTIALS_DIRECTORY";

/// Less than the time that the systemd units allow for a start.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// A keyring that takes longer is probably asking for a password.
const UNLOCK_NOTICE_DELAY: Duration = Duration::from_secs(5);

/// Opens the secret store, and moves existing secrets there if the
/// configuration now names another store than before.
///
/// Waits at most `secrets.timeout_ms` for each store.
///
/// # Errors
/// When the chosen store cannot be used, or the secrets of this data directory cannot be reached. Starting
/// without them would lose the gateway's identity.
pub async fn open(
    config: &SecretsConfig,
    data_dir: &Path,
) -> Result<Arc<dyn SecretStore>, SecretsError> {
    open_logged(Opening::new(config, data_dir, credentials().as_deref())).await
}

/// Like [`open`], for a gateway that starts. Unless `secrets.timeout_ms` was changed, its user has time to
/// unlock the keyring.
///
/// # Errors
/// Those of [`open`].
pub async fn open_to_run(
    config: &SecretsConfig,
    data_dir: &Path,
) -> Result<Arc<dyn SecretStore>, SecretsError> {
    let mut opening = Opening::new(config, data_dir, credentials().as_deref());
    if config.timeout_ms == SecretsConfig::default().timeout_ms {
        opening.unlock_limit = UNLOCK_TIMEOUT;
    }
    open_logged(opening).await
}

async fn open_logged(opening: Opening) -> Result<Arc<dyn SecretStore>, SecretsError> {
    let store = opening.open(Keyring::open).await?;
    tracing::info!("secrets are stored in: {}", store.location().as_str());
    Ok(store)
}

fn credentials() -> Option<PathBuf> {
    std::env::var_os(CREDENTIALS_VARIABLE).map(PathBuf::from)
}

/// Opens the keyring of this system, or another one in tests.
trait OpenKeyring: FnOnce(&Path, Index) -> Result<Keyring, SecretsError> + Send + 'static {}
impl<F> OpenKeyring for F where
    F: FnOnce(&Path, Index) -> Result<Keyring, SecretsError> + Send + 'static
{
}

/// Settings with which a start opens the store.
struct Opening {
    choice: StoreChoice,
    data_dir: PathBuf,
    given: Option<Source>,
    limit: Duration,
    /// Replaces `limit` while a keyring is opened that the gateway cannot do without.
    unlock_limit: Duration,
}

impl Opening {
    fn new(config: &SecretsConfig, data_dir: &Path, credentials: Option<&Path>) -> Self {
        Self {
            choice: config.store,
            data_dir: data_dir.to_owned(),
            given: Source::given(config, credentials),
            limit: Duration::from_millis(config.timeout_ms),
            unlock_limit: Duration::from_millis(config.timeout_ms),
        }
    }

    /// Decides what this start must do.
    fn plan(&self) -> Result<Plan, SecretsError> {
        Ok(match self.choice {
            // Ignores what is on disk, damaged or not.
            StoreChoice::Memory => Plan::Memory,
            choice => {
                let index = Index::read(&self.data_dir)?;
                let found = Found {
                    file: private_file::exists(&self.data_dir.join(file::FILE))?,
                    keyring: index.as_ref().is_some_and(|index| !index.is_empty()),
                    moving: index.as_ref().is_some_and(Index::is_moving),
                    key_given: self.given.is_some(),
                };
                plan::plan(choice, found)
            }
        })
    }

    async fn open(
        self,
        open_keyring: impl OpenKeyring,
    ) -> Result<Arc<dyn SecretStore>, SecretsError> {
        match self.plan()? {
            Plan::Memory => {
                tracing::info!("secrets are kept in memory only and are lost at exit");
                Ok(Arc::new(MemorySecrets::default()))
            }
            Plan::File => Ok(Arc::new(self.file().await?)),
            Plan::FileAfterBrokenMove => {
                let file = self.file().await?;
                match self.keyring(self.limit, open_keyring).await {
                    Ok(keyring) => migrate::clear(&keyring).await,
                    Err(error) => migrate::warn_of_copies(&error),
                }
                Ok(Arc::new(file))
            }
            Plan::Keyring => Ok(Arc::new(self.required_keyring(open_keyring).await?)),
            Plan::KeyringElseFile => match self.keyring(self.limit, open_keyring).await {
                Ok(keyring) => Ok(Arc::new(keyring)),
                Err(error) => {
                    tracing::warn!("{error}; storing secrets in an encrypted file");
                    Ok(Arc::new(self.file().await?))
                }
            },
            Plan::FromFileToKeyring => {
                let keyring = self.required_keyring(open_keyring).await?;
                let file = self.file().await?;
                let given = self.given.as_ref();
                migrate::to_keyring(&file, &keyring, &self.data_dir, given).await?;
                Ok(Arc::new(keyring))
            }
            Plan::FromKeyringToFile => {
                let keyring = self.required_keyring(open_keyring).await?;
                let file = self.file().await?;
                migrate::to_file(&keyring, &file).await?;
                Ok(Arc::new(file))
            }
        }
    }

    async fn file(&self) -> Result<Worker<SecretFile>, SecretsError> {
        let (data_dir, given) = (self.data_dir.clone(), self.given.clone());
        Worker::start(self.limit, move || SecretFile::open(&data_dir, given)).await
    }

    async fn keyring(
        &self,
        limit: Duration,
        open: impl OpenKeyring,
    ) -> Result<Worker<Keyring>, SecretsError> {
        let data_dir = self.data_dir.clone();
        let index = Index::read(&data_dir)?.unwrap_or_else(|| Index::new(&data_dir));
        Worker::start(limit, move || open(&data_dir, index)).await
    }

    /// Opens the keyring, and waits while it asks for a password.
    async fn required_keyring(
        &self,
        open: impl OpenKeyring,
    ) -> Result<Worker<Keyring>, SecretsError> {
        let mut unlocking = pin!(async {
            let mut keyring = self.keyring(self.unlock_limit, open).await?;
            // The macOS keychain asks for each entry after an update, and later calls do not wait for that.
            if self.unlock_limit > self.limit {
                keyring.call(Keyring::preload).await?;
            }
            keyring.limit = self.limit;
            Ok(keyring)
        });

        let unlocked = match timeout(UNLOCK_NOTICE_DELAY, &mut unlocking).await {
            Ok(unlocked) => unlocked,
            Err(_) => {
                tracing::warn!(
                    "waiting for the keyring; unlock it, or allow nostr-gateway to use it"
                );
                unlocking.await
            }
        };
        unlocked.or_else(|reason| Err(self.refusal(reason)?))
    }

    /// Returns the error for a start that needs the keyring.
    fn refusal(&self, reason: SecretsError) -> Result<SecretsError, SecretsError> {
        // A lost secret needs no further explanation.
        if matches!(reason, SecretsError::Lost { .. }) {
            return Ok(reason);
        }
        let reason = Box::new(reason);
        let index = Index::read(&self.data_dir)?.filter(|index| !index.is_empty());
        Ok(match index {
            Some(index) => SecretsError::KeyringNeeded { index: index.path().to_owned(), reason },
            None => SecretsError::KeyringChosen { reason },
        })
    }
}

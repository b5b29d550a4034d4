//! Adds to a backup what a new machine needs besides the data directory: the configuration, and secrets that open
//! without this machine's keyring or key.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use tokio::runtime::Handle;

use super::files::{self, KEY};
use crate::{
    config::{self, Sources, portable},
    pipeline::{SecretLocation, SecretStore},
    secrets::{
        self,
        config::{SecretsConfig, StoreChoice},
    },
    store::backup::{BackupFile, CONFIGURATION},
};

/// Where the secrets are, or which entries of a keyring they are.
const SECRETS: [&str; 2] = ["secrets.age", "keyring.json"];

pub(super) struct Origin {
    pub data_dir: PathBuf,
    pub sources: Sources,
    /// Those of a running gateway.
    pub secrets: Option<Arc<dyn SecretStore>>,
    /// Their files do not open, so only the running gateway still has them.
    pub has_secrets_fault: bool,
}

/// The backup is written even if a part is missing.
#[derive(Default)]
pub(super) struct Added {
    pub has_exported_secrets: bool,
    /// Each part that is missing, with the reason.
    pub left_out: Vec<String>,
}

impl Origin {
    /// Blocks, and must be called in a runtime.
    pub fn add_to(&self, all: &mut Vec<BackupFile>) -> Added {
        let mut added = Added::default();

        let has = |name: &str| all.iter().any(|file| file.name == name);
        let opens_elsewhere = has(KEY) && !has("keyring.json");
        if self.has_secrets_fault || SECRETS.into_iter().any(has) && !opens_elsewhere {
            match Handle::current().block_on(self.export_secrets()) {
                Ok(exported) => {
                    all.retain(|file| file.name != KEY && !SECRETS.contains(&file.name.as_str()));
                    all.splice(..0, exported);
                    added.has_exported_secrets = true;
                }
                Err(why) => added.left_out.push(format!("a key for the secrets: {why:#}")),
            }
        }

        match portable::pack(&self.sources) {
            Ok(portable::Portable { text, named }) => {
                all.push(private_file(
                    &format!("{CONFIGURATION}/{}", portable::FILE),
                    text.into_bytes(),
                ));
                for (key, path) in named {
                    match files::copy_of(&self.data_dir, &path, &Path::new(CONFIGURATION).join(key))
                    {
                        Ok(copies) => all.extend(copies),
                        Err(why) => {
                            added.left_out.push(format!("{} ({key}): {why}", path.display()))
                        }
                    }
                }
            }
            Err(why) => added.left_out.push(format!("the configuration: {why:#}")),
        }
        added
    }

    async fn export_secrets(&self) -> anyhow::Result<[BackupFile; 2]> {
        let store =
            match self.secrets.clone().filter(|store| store.location() != SecretLocation::Memory) {
                Some(store) => store,
                None => {
                    // Any other choice could move them.
                    let config = SecretsConfig {
                        store: StoreChoice::Auto,
                        ..config::load(&self.sources)?.config.secrets
                    };
                    secrets::open(&config, &self.data_dir).await?
                }
            };
        Ok(secrets::export(&*store).await?.map(|(name, content)| private_file(name, content)))
    }
}

fn private_file(name: &str, content: Vec<u8>) -> BackupFile {
    BackupFile { name: name.to_owned(), mode: 0o600, content }
}

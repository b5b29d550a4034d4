//! Keeps the files of private topics by their hash. `docs/spec/files.md` has the rules.
//!
//! 1. A client uploads a picture with Blossom ([`blossom`]), and it is streamed to the [`Disk`].
//! 2. Its note names the hash. The store records that, and the file enters the note's topic.
//! 3. [`maintenance`] applies the [`rule`] to each file whose facts have changed, and saves the verdict in the
//!    [`catalog`]. At other members, the file is now [`wanted`].
//! 4. There, [`fetch`] asks for its size, and starts a [`transfer`] if it will be kept. It enters the topic there, too.
//! 5. When the rule finds no reason for the file any more, [`maintenance`] deletes it.
//!
//! The store has the facts about files, and the disk has their bytes. That a file is on the disk gives no client or
//! member the right to read it.

pub mod blossom;
mod catalog;
pub mod config;
mod disk;
mod fetch;
mod lost;
mod maintenance;
mod problems;
mod rule;
mod serve;
mod status;
#[cfg(test)]
mod tests;
mod transfer;
mod wanted;

use std::{io, path::Path, sync::Arc};

use nostr_gateway_pipeline::{
    Owners, PrivateTopics, StoreError,
    traits::files::{FOLDER, FilePeers, FileStore},
};
use nostr_gateway_sys::tasks;
use tokio::sync::{Mutex, Notify};

pub use lost::count_lost;
pub use status::{Copies, MissingFiles, TopicFiles, Usage};
pub use wanted::Obstacle;

use crate::{
    blossom::Uploads, catalog::Catalog, config::FilesConfig, disk::Disk, fetch::Fetcher,
    maintenance::Maintenance, transfer::Transfers,
};

pub struct FileServices {
    pub store: Arc<dyn FileStore>,
    pub peers: Arc<dyn FilePeers>,
    pub private: PrivateTopics,
    pub owners: Owners,
}

pub struct Files {
    config: FilesConfig,
    services: FileServices,
    disk: Disk,
    catalog: parking_lot::Mutex<Catalog>,
    maintenance: Mutex<Maintenance>,
    transfers: Transfers,
    uploads: Uploads,
    /// Wakes the [`Fetcher`].
    has_wanted: Notify,
}

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("the file is larger than {0} bytes (files.max_file_bytes)")]
    TooLarge(u64),
    #[error("the space for uploads is used up (files.uploads_bytes)")]
    Quota,
    #[error("the disk is nearly full")]
    DiskFull,
    #[error("the file does not have the announced hash")]
    WrongHash,
    #[error("the transfer broke off: {0}")]
    Transfer(io::Error),
    #[error(transparent)]
    Disk(io::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<io::Error> for FileError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::StorageFull { Self::DiskFull } else { Self::Disk(error) }
    }
}

impl From<FileError> for StoreError {
    fn from(error: FileError) -> Self {
        match error {
            FileError::Store(error) => error,
            other => Self::Other(format!("the folder `{FOLDER}`: {other}")),
        }
    }
}

impl Files {
    /// # Errors
    /// When the folder cannot be read.
    pub async fn load(
        data_dir: &Path,
        config: FilesConfig,
        services: FileServices,
    ) -> Result<Arc<Self>, FileError> {
        let folder = data_dir.join(FOLDER);
        Ok(Arc::new(Self {
            disk: tasks::blocking(|| Disk::load(folder)).await??,
            catalog: Catalog::new(config.clone()).into(),
            maintenance: Mutex::default(),
            transfers: Transfers::default(),
            uploads: Uploads::new(),
            has_wanted: Notify::new(),
            config,
            services,
        }))
    }

    /// Fetches and deletes files until it is dropped.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(self.maintain(), Fetcher::new(self.clone()).run());
    }
}

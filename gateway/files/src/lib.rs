//! Keeps the files of private topics by their hash. `docs/spec/files.md` has the rules.
//!
//! 1. A client uploads a picture with Blossom ([`blossom`]), and it is streamed to the [`Disk`].
//! 2. Its note names the hash. [`maintenance`] finds that in the event log, and the file enters the note's topic.
//! 3. Other members get the note, and [`fetch`] the file. A verified copy enters the topic there, too.
//! 4. When the last such note is gone, [`maintenance`] deletes the file.
//!
//! The store has the rights to files, and the disk has their bytes. Having the bytes gives no right.

pub mod blossom;
pub mod config;
mod disk;
mod fetch;
mod maintenance;

use std::{
    collections::{HashMap, HashSet},
    io,
    path::Path,
    sync::{Arc, Weak},
};

use futures_util::{FutureExt, future::BoxFuture};
use nostr_gateway_pipeline::{
    EventReader, PeerId, PrivateTopics, Seq, StoreError,
    files::{FOLDER, FileHash, FilePeers, FileSource, FileStore, TopicFile},
};
use nostr_gateway_sys::tasks;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Notify, Semaphore};

use crate::{config::FilesConfig, disk::Disk};

/// Of guests, and of all others.
const MAX_UPLOADS: usize = 8;

pub struct FileServices {
    pub store: Arc<dyn FileStore>,
    pub reader: Arc<dyn EventReader>,
    pub peers: Arc<dyn FilePeers>,
    pub private: PrivateTopics,
}

pub struct Files {
    config: FilesConfig,
    services: FileServices,
    disk: Disk,
    /// Up to where the log is read, and up to where that is saved.
    position: Mutex<(Seq, Seq)>,
    /// Held while files and their rights are added or removed.
    changing: Mutex<()>,
    fetching: parking_lot::Mutex<HashMap<TopicFile, Weak<Mutex<()>>>>,
    wrong_files: parking_lot::Mutex<Vec<(PeerId, FileHash)>>,
    /// By whether the uploader is a guest.
    upload_permits: [Semaphore; 2],
    has_new_notes: Notify,
    has_removals: Notify,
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
    Disk(#[from] io::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The files on the disk, and their limits.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    pub uploads: u64,
    pub upload_bytes: u64,
    pub max_upload_bytes: u64,
    pub fetched: u64,
    pub fetched_bytes: u64,
    pub max_fetched_bytes: u64,
    pub max_file_bytes: u64,
}

impl Files {
    /// # Errors
    /// When the folder or the store cannot be read.
    pub async fn load(
        data_dir: &Path,
        config: FilesConfig,
        services: FileServices,
    ) -> Result<Arc<Self>, FileError> {
        let (folder, position) = (data_dir.join(FOLDER), services.store.position().await?);
        Ok(Arc::new(Self {
            disk: tasks::blocking(|| Disk::load(folder)).await??,
            position: Mutex::new((position, position)),
            changing: Mutex::default(),
            fetching: Default::default(),
            wrong_files: Default::default(),
            upload_permits: [MAX_UPLOADS; 2].map(Semaphore::new),
            has_new_notes: Notify::new(),
            has_removals: Notify::new(),
            config,
            services,
        }))
    }

    /// Fetches and deletes files until it is dropped.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(self.follow_log(), self.clean_up_often(), self.fetch_wanted());
    }

    /// # Errors
    /// When the store cannot be read.
    pub async fn usage(&self) -> Result<Usage, StoreError> {
        let (stored, config) = (self.disk.oldest_first(), &self.config);
        let uploaded =
            if stored.is_empty() { HashSet::new() } else { self.uploaded(false).await? };
        let [(uploads, upload_bytes), (fetched, fetched_bytes)] = [true, false].map(|is_upload| {
            let own = stored.iter().filter(|(hash, _)| uploaded.contains(hash) == is_upload);
            own.fold((0, 0), |(count, bytes), (_, size)| (count + 1, bytes + size))
        });
        Ok(Usage {
            uploads,
            upload_bytes,
            fetched,
            fetched_bytes,
            max_upload_bytes: config.uploads_bytes,
            max_fetched_bytes: config.others_bytes,
            max_file_bytes: config.max_file_bytes,
        })
    }

    async fn uploaded(&self, only_guests: bool) -> Result<HashSet<FileHash>, StoreError> {
        let uploads = self.services.store.uploads(None).await?.into_iter();
        Ok(uploads
            .filter(|upload| upload.is_guest || !only_guests)
            .map(|upload| upload.hash)
            .collect())
    }
}

impl FileSource for Files {
    fn open<'a>(&'a self, file: &'a TopicFile) -> BoxFuture<'a, Option<tokio::fs::File>> {
        async {
            self.topics_of(file.hash, false)
                .await
                .ok()?
                .contains(&(file.topic.clone(), true))
                .then_some(())?;
            self.disk.open(&file.hash).await
        }
        .boxed()
    }
}

//! The folder with the files. A file gets its hash as its name only when it is whole, verified and synced.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use nostr_gateway_pipeline::files::{FileHash, FileStore, TopicFile};
use nostr_gateway_protocol::hex;
use nostr_gateway_sys::{files, tasks};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use crate::FileError;

/// A transfer must bring a chunk in this time.
pub const CHUNK_BYTES: usize = 64 << 10;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// Broken-off downloads that are kept to resume them, and for how long.
const MAX_PARTIAL: usize = 8;
const MAX_PARTIAL_AGE: Duration = Duration::from_secs(86_400);

pub struct Disk {
    folder: PathBuf,
    partial: PathBuf,
    /// The time and size of each file.
    stored: Mutex<HashMap<FileHash, (SystemTime, u64)>>,
}

/// What a file counts towards a limit, so that tiny ones cannot be endless.
pub fn cost(size: u64) -> u64 {
    size.max(4_096)
}

fn list(folder: &Path) -> io::Result<Vec<(SystemTime, u64, String)>> {
    let describe = |entry: fs::DirEntry| {
        let found = entry.metadata().ok().filter(fs::Metadata::is_file)?;
        Some((found.modified().ok()?, found.len(), entry.file_name().into_string().ok()?))
    };
    match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => Ok(entries?.flatten().filter_map(describe).collect()),
    }
}

impl Disk {
    /// Also deletes the uploads that a crash has cut. Blocks.
    pub fn load(folder: PathBuf) -> io::Result<Self> {
        let partial = folder.join("partial");
        for (.., name) in list(&partial)?.iter().filter(|(.., name)| name.starts_with('.')) {
            fs::remove_file(partial.join(name))?;
        }
        let stored = list(&folder)?
            .into_iter()
            .filter_map(|(at, size, name)| Some((hex::decode(&name)?, (at, size))));
        Ok(Self { stored: Mutex::new(stored.collect()), folder, partial })
    }

    /// Each file with its size.
    pub fn oldest_first(&self) -> Vec<(FileHash, u64)> {
        let mut stored = Vec::from_iter(self.stored.lock().clone());
        stored.sort_by_key(|(_, (at, _))| *at);
        stored.into_iter().map(|(hash, (_, size))| (hash, size)).collect()
    }

    pub async fn open(&self, hash: &FileHash) -> Option<tokio::fs::File> {
        tokio::fs::File::open(self.folder.join(hex::encode(hash))).await.ok()
    }

    pub async fn new_upload(&self) -> io::Result<tempfile::TempPath> {
        let folder = self.partial.clone();
        let create = move || {
            fs::create_dir_all(&folder).and_then(|()| tempfile::NamedTempFile::new_in(folder))
        };
        Ok(tasks::blocking(create).await??.into_temp_path())
    }

    /// Each topic has its own, because bytes from one topic must not complete a delivery in another.
    pub fn partial_path(&self, TopicFile { topic, hash }: &TopicFile) -> PathBuf {
        self.partial.join(format!(
            "{}-{}",
            hex::encode(hash),
            hex::encode(&Sha256::digest(topic.as_str())[..16])
        ))
    }

    /// Appends up to `max` bytes to a partial file, and returns their number.
    pub async fn append(
        &self,
        path: &Path,
        source: impl AsyncRead + Unpin,
        max: u64,
        store: &dyn FileStore,
    ) -> Result<u64, FileError> {
        tokio::fs::create_dir_all(&self.partial).await?;
        let mut file = tokio::fs::File::options().create(true).append(true).open(path).await?;
        let (mut source, mut chunk) = (source.take(max), Vec::with_capacity(CHUNK_BYTES));
        loop {
            chunk.clear();
            let read = timeout(
                CHUNK_TIMEOUT,
                (&mut source).take(CHUNK_BYTES as u64).read_to_end(&mut chunk),
            )
            .await;
            file.flush().await?;
            if read.unwrap_or_else(|late| Err(late.into())).map_err(FileError::Transfer)? == 0 {
                return Ok(max - source.limit());
            }
            if store.room() < CHUNK_BYTES as u64 {
                return Err(FileError::DiskFull);
            }
            file.write_all(&chunk).await?;
        }
    }

    /// Syncs a partial file, and returns the hash of what is on the disk.
    pub async fn finish(path: PathBuf) -> io::Result<FileHash> {
        tasks::blocking(|| {
            let (file, mut hash) =
                (fs::File::options().read(true).write(true).open(path)?, Sha256::new());
            io::copy(&mut io::BufReader::with_capacity(CHUNK_BYTES, &file), &mut hash)?;
            files::flush(&file).map(|()| hash.finalize().into())
        })
        .await?
    }

    /// Gives a finished file its name.
    pub async fn keep(&self, partial: PathBuf, hash: FileHash, size: u64) -> io::Result<()> {
        let (path, folder) = (self.folder.join(hex::encode(&hash)), self.folder.clone());
        // First, so that the file is cleaned up even if the caller is cancelled.
        self.stored.lock().insert(hash, (SystemTime::now(), size));
        tasks::blocking(move || {
            files::rename(partial, path)?;
            files::flush_folder(&folder).and_then(|()| files::flush_name(&folder))
        })
        .await?
    }

    pub async fn remove(&self, hash: &FileHash) -> io::Result<()> {
        match tokio::fs::remove_file(self.folder.join(hex::encode(hash))).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => self.stored.lock().remove(hash),
        };
        Ok(())
    }

    /// Deletes the partial downloads of these hashes, and idle ones that are too old or too many.
    pub async fn remove_partial(&self, hashes: Vec<FileHash>) -> io::Result<()> {
        let folder = self.partial.clone();
        tasks::blocking(move || {
            let mut found = list(&folder)?;
            found.sort();
            for (newer, (at, _, name)) in found.iter().rev().enumerate() {
                let Some(hash) = name.get(..64).and_then(hex::decode) else { continue };
                let max_age = if newer < MAX_PARTIAL { MAX_PARTIAL_AGE } else { CHUNK_TIMEOUT };
                if hashes.contains(&hash) || at.elapsed().is_ok_and(|age| age > max_age) {
                    fs::remove_file(folder.join(name))?;
                }
            }
            Ok(())
        })
        .await?
    }
}

//! The folder with the files. A file gets its hash as its name only when it is whole, verified and synced.
//!
//! A client may ask for a file for which the limits have no room. That file is fetched as a loan: it stays readable
//! until later loans replace it, or the gateway restarts.

use std::{
    collections::VecDeque,
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use nostr_gateway_pipeline::traits::files::{FileHash, FileStore, TopicFile};
use nostr_gateway_protocol::hex;
use nostr_gateway_sys::{filesystem, tasks};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use crate::FileError;

pub const CHUNK_BYTES: usize = 64 << 10;
/// A transfer must bring a chunk in this time.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// Broken-off downloads that are kept to resume them, and for how long.
const MAX_PARTIAL: usize = 8;
const MAX_PARTIAL_AGE: Duration = Duration::from_secs(86_400);
/// Several loans are kept, because a video is read in many requests.
const MAX_LOANS: usize = 8;
/// A long flush would hold up the commits of events on the same disk.
const FLUSH_BYTES: u64 = 2 << 20;

#[derive(Clone)]
struct Folders {
    files: PathBuf,
    /// Transfers and loans. Names that begin with a dot do not outlast a restart.
    partial: PathBuf,
    /// Damaged files until they are replaced, because a picture with a flaw is better than none.
    damaged: PathBuf,
}

impl Folders {
    fn file(&self, hash: &FileHash) -> PathBuf {
        self.files.join(hex::encode(hash))
    }

    fn loan(&self, hash: &FileHash) -> PathBuf {
        self.partial.join(format!(".{}", hex::encode(hash)))
    }

    fn damaged_file(&self, hash: &FileHash) -> PathBuf {
        self.damaged.join(hex::encode(hash))
    }

    /// Deletes the partial downloads of these hashes, and idle ones that are too old or too many.
    fn remove_partial(&self, hashes: &[FileHash]) -> io::Result<()> {
        let mut found = list(&self.partial)?;
        found.retain(|(_, name)| !name.starts_with('.'));
        found.sort();
        for (newer, (at, name)) in found.iter().rev().enumerate() {
            let Some(hash) = name.get(..64).and_then(hex::decode) else { continue };
            let max_age = if newer < MAX_PARTIAL { MAX_PARTIAL_AGE } else { CHUNK_TIMEOUT };
            if hashes.contains(&hash) || at.elapsed().is_ok_and(|age| age > max_age) {
                remove_if_present(self.partial.join(name))?;
            }
        }
        Ok(())
    }
}

pub struct Disk {
    folders: Folders,
    /// Oldest first.
    loans: Mutex<VecDeque<FileHash>>,
}

fn remove_if_present(path: PathBuf) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn hash_of(mut file: &fs::File) -> io::Result<FileHash> {
    let mut hash = Sha256::new();
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match io::Read::read(&mut file, &mut chunk) {
            Ok(0) => return Ok(hash.finalize().into()),
            Ok(length) => hash.update(&chunk[..length]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// The files in a folder, each with the time of its last change.
fn list(folder: &Path) -> io::Result<Vec<(SystemTime, String)>> {
    let describe = |entry: fs::DirEntry| {
        let found = entry.metadata().ok().filter(fs::Metadata::is_file)?;
        Some((found.modified().ok()?, entry.file_name().into_string().ok()?))
    };
    match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => Ok(entries?.flatten().filter_map(describe).collect()),
    }
}

impl Disk {
    /// Also deletes loans, and the uploads that a crash has cut. Blocks.
    pub fn load(folder: PathBuf) -> io::Result<Self> {
        let folders = Folders {
            partial: folder.join("partial"),
            damaged: folder.join("damaged"),
            files: folder,
        };
        for (_, name) in list(&folders.partial)?.iter().filter(|(_, name)| name.starts_with('.')) {
            fs::remove_file(folders.partial.join(name))?;
        }
        Ok(Self { folders, loans: Mutex::default() })
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(Folders) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let folders = self.folders.clone();
        tasks::blocking(move || work(folders)).await?
    }

    pub async fn list(&self) -> io::Result<Vec<FileHash>> {
        self.blocking(|folders| {
            Ok(list(&folders.files)?.iter().filter_map(|(_, name)| hex::decode(name)).collect())
        })
        .await
    }

    /// `None` for a file that is missing, or only lent.
    pub async fn sizes(&self, hashes: Vec<FileHash>) -> io::Result<Vec<Option<u64>>> {
        self.blocking(move |folders| {
            let size = |hash| {
                Some(fs::metadata(folders.file(hash)).ok().filter(fs::Metadata::is_file)?.len())
            };
            Ok(hashes.iter().map(size).collect())
        })
        .await
    }

    /// Where a file is, if it is lent.
    pub fn loan(&self, hash: &FileHash) -> Option<PathBuf> {
        self.loans.lock().iter().find(|lent| *lent == hash).map(|hash| self.folders.loan(hash))
    }

    fn end_loan(&self, hash: &FileHash) {
        self.loans.lock().retain(|lent| lent != hash);
    }

    fn path(&self, hash: &FileHash) -> PathBuf {
        self.loan(hash).unwrap_or_else(|| self.folders.file(hash))
    }

    pub async fn open(&self, hash: &FileHash) -> io::Result<tokio::fs::File> {
        let opened = tokio::fs::File::open(self.path(hash)).await;
        if opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            self.end_loan(hash);
        }
        opened
    }

    /// Whether a file has another hash, or cannot be read to its end. Fails if it cannot be opened.
    pub async fn is_damaged(&self, &hash: &FileHash) -> io::Result<bool> {
        let path = self.path(&hash);
        tasks::blocking(move || Ok(hash_of(&fs::File::open(path)?).ok() != Some(hash))).await?
    }

    pub async fn move_aside(&self, &hash: &FileHash) -> io::Result<()> {
        let path = self.path(&hash);
        self.end_loan(&hash);
        self.blocking(move |folders| {
            fs::create_dir_all(&folders.damaged)?;
            filesystem::rename(path, folders.damaged_file(&hash))
        })
        .await
    }

    pub async fn new_upload(&self) -> io::Result<tempfile::TempPath> {
        let folder = self.folders.partial.clone();
        let create = move || {
            fs::create_dir_all(&folder).and_then(|()| tempfile::NamedTempFile::new_in(folder))
        };
        Ok(tasks::blocking(create).await??.into_temp_path())
    }

    /// Where a download is written. Each topic has its own file, because bytes from one topic must not complete a
    /// delivery in another.
    pub fn partial_path(&self, TopicFile { topic, hash }: &TopicFile) -> PathBuf {
        self.folders.partial.join(format!(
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
        tokio::fs::create_dir_all(&self.folders.partial).await?;
        let mut file = tokio::fs::File::options().create(true).append(true).open(path).await?;
        let mut source = source.take(max);
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        loop {
            chunk.clear();
            let mut next = (&mut source).take(CHUNK_BYTES as u64);
            let read = timeout(CHUNK_TIMEOUT, next.read_to_end(&mut chunk)).await;
            // Also after a failure, so that a later attempt can resume at the file's end.
            file.flush().await?;
            let read = read.unwrap_or_else(|late| Err(late.into()));
            let length = read.map_err(FileError::Transfer)?;
            if length == 0 {
                return Ok(max - source.limit());
            }
            if store.room() < CHUNK_BYTES as u64 {
                return Err(FileError::DiskFull);
            }
            file.write_all(&chunk).await?;
            if (max - source.limit()).is_multiple_of(FLUSH_BYTES) {
                file.sync_data().await?;
            }
        }
    }

    /// Syncs a partial file, and returns the hash of what is on the disk.
    pub async fn finish(path: PathBuf) -> io::Result<FileHash> {
        tasks::blocking(|| {
            let file = fs::File::options().read(true).write(true).open(path)?;
            filesystem::flush(&file)?;
            hash_of(&file)
        })
        .await?
    }

    /// Gives a finished file its name.
    pub async fn keep(&self, finished: PathBuf, hash: FileHash) -> io::Result<()> {
        self.end_loan(&hash);
        self.blocking(move |folders| {
            filesystem::rename(finished, folders.file(&hash))?;
            filesystem::flush_folder(&folders.files)?;
            filesystem::flush_name(&folders.files)?;
            remove_if_present(folders.loan(&hash))?;
            remove_if_present(folders.damaged_file(&hash))
        })
        .await
    }

    /// Makes a finished file readable until later loans replace it.
    pub async fn lend(&self, finished: PathBuf, hash: FileHash) -> io::Result<()> {
        self.blocking(move |folders| filesystem::rename(finished, folders.loan(&hash))).await?;
        let ended = {
            let mut loans = self.loans.lock();
            loans.retain(|lent| *lent != hash);
            loans.push_back(hash);
            if loans.len() > MAX_LOANS { loans.pop_front() } else { None }
        };
        match ended {
            Some(ended) => {
                self.blocking(move |folders| remove_if_present(folders.loan(&ended))).await
            }
            None => Ok(()),
        }
    }

    /// Deletes all bytes of these files. It goes on after a failure, and returns the first one.
    pub async fn remove(&self, hashes: Vec<FileHash>) -> io::Result<()> {
        self.loans.lock().retain(|lent| !hashes.contains(lent));
        self.blocking(move |folders| {
            let mut result = folders.remove_partial(&hashes);
            for hash in &hashes {
                for path in [folders.file(hash), folders.loan(hash), folders.damaged_file(hash)] {
                    result = result.and(remove_if_present(path));
                }
            }
            result
        })
        .await
    }

    pub async fn remove_old_partial(&self) -> io::Result<()> {
        self.blocking(|folders| folders.remove_partial(&[])).await
    }
}

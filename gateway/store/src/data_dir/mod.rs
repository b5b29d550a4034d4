//! The data directory: creates it, checks its permissions, and locks it for one process at a time.

pub mod network;
pub mod replace;

use std::{
    fs::{self, File, TryLockError},
    io, iter,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use nostr_gateway_sys::permissions::{self, Insecure, Trust};

/// How long to wait for the lock. Commands hold it briefly to find out whether a gateway is running.
const LOCK_TIMEOUT: Duration = Duration::from_millis(300);
/// Delay between attempts to get the lock.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The locked directory; unlocked when dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    _lock: File,
}

/// Why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("cannot use the data directory {}: {error}; {}", path.display(), advice(path, error))]
    Unusable { path: PathBuf, error: io::Error },
    #[error(
        "the data directory {} is in use by another gateway, or by a command that works on its files; \
         stop it or choose another one with --data-dir",
        .0.display()
    )]
    InUse(PathBuf),
    #[error(
        "cannot finish the interrupted restore in {}: {error}; fix this and try again",
        path.display()
    )]
    Restore { path: PathBuf, error: io::Error },
    #[error("the data directory {} is not safe to use: {insecure}", path.display())]
    Insecure { path: PathBuf, insecure: Insecure },
}

/// What to do about a directory that cannot be created or written.
fn advice(path: &Path, error: &io::Error) -> String {
    let fix = match error.kind() {
        io::ErrorKind::PermissionDenied => permissions::advice_on_owner(path),
        io::ErrorKind::ReadOnlyFilesystem => Some("mount a writable volume there".to_owned()),
        _ => None,
    };
    let fix = fix.map(|fix| format!("{fix}; or ")).unwrap_or_default();
    format!("{fix}choose another one with --data-dir")
}

/// Checks that no other user can replace a data directory or change the files in it.
///
/// # Errors
/// With the first path that another user can change, and the command that fixes it.
pub fn check(path: &Path) -> Result<(), Insecure> {
    check_with(path, &Trust::in_directory(path))
}

fn check_with(path: &Path, trust: &Trust) -> Result<(), Insecure> {
    files(path).try_for_each(|path| trust.check(&path))
}

/// The directory and its direct entries. Plugins are checked when they are loaded.
fn files(path: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    iter::once(path.to_owned()).chain(entries.map(|entry| entry.path()))
}

impl DataDir {
    /// Creates the directory, readable only by its owner, and locks it. Finishes a scheduled restore. For
    /// commands, which root may also run on the directories of other users.
    ///
    /// # Errors
    /// When it cannot be created or written, other users can change it, or another process uses it.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        Self::lock(path, LOCK_TIMEOUT, &Trust::in_directory(path))
    }

    /// Like [`Self::open`], for running a gateway. Waits until a command releases the directory, and blocks
    /// the thread meanwhile. Refuses to run as root in the directory of another user, who could make it run
    /// programs as root.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn open_to_run(path: &Path, timeout: Option<Duration>) -> Result<Self, DataDirError> {
        Self::lock(path, timeout.unwrap_or(LOCK_TIMEOUT), &Trust::of_process())
    }

    fn lock(path: &Path, max_wait: Duration, trust: &Trust) -> Result<Self, DataDirError> {
        let unusable = |error| DataDirError::Unusable { path: path.to_owned(), error };
        let insecure = |insecure| DataDirError::Insecure { path: path.to_owned(), insecure };
        // Checked before writing anything, and again when the directory exists: in a place like /tmp,
        // another user may have created it first.
        check_with(path, trust).map_err(insecure)?;
        make(path).map_err(unusable)?;
        check_with(path, trust).map_err(insecure)?;
        // Files that root copied here. The errors of those who open them would not say what to do.
        for name in ["gateway.db", "search.db"] {
            permissions::check_writable(&path.join(name)).map_err(unusable)?;
        }
        #[allow(clippy::disallowed_methods, reason = "not a database: it is empty")]
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path.join("lock"))
            .map_err(unusable)?;
        let started_at = Instant::now();
        let mut tried = lock.try_lock();
        while matches!(tried, Err(TryLockError::WouldBlock)) && started_at.elapsed() < max_wait {
            thread::sleep(LOCK_RETRY_INTERVAL);
            tried = lock.try_lock();
        }
        match tried {
            Ok(()) => {
                if let Ok(path) = fs::canonicalize(path) {
                    files(&path).for_each(|path| permissions::tighten(&path));
                }
                let finished = replace::finish(path);
                let failed = |error| DataDirError::Restore { path: path.to_owned(), error };
                if finished.map_err(failed)? {
                    tracing::info!("finished restoring a backup");
                }
                Ok(Self { path: path.to_owned(), _lock: lock })
            }
            Err(TryLockError::WouldBlock) => Err(DataDirError::InUse(path.to_owned())),
            Err(TryLockError::Error(error)) => Err(unusable(error)),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

fn make(path: &Path) -> io::Result<()> {
    if fs::metadata(path).is_ok_and(|found| found.is_dir()) {
        return Ok(());
    }
    permissions::create_private_dir(path)
}

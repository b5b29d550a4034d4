//! Writes files so that they survive a power failure, and measures the space for them.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

/// Maximum length of a chain of links, as on Linux.
const MAX_LINKS: usize = 40;
const IN_USE_TIMEOUT: Duration = Duration::from_secs(5);
const IN_USE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The file to which a path leads through links, whether it exists or not.
pub fn real_path(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        let Ok(target) = fs::read_link(&path) else { break };
        path.pop();
        path.push(target);
    }
    path
}

/// Identifies a file independently of its name. On Windows, a hard link counts as another file.
#[cfg(unix)]
pub fn identity(path: &Path) -> Option<(u64, u64)> {
    use std::os::unix::fs::MetadataExt;
    fs::metadata(path).ok().map(|found| (found.dev(), found.ino()))
}

#[cfg(not(unix))]
pub fn identity(path: &Path) -> Option<PathBuf> {
    fs::canonicalize(path).ok()
}

/// Replaces a file atomically. The new content survives a power failure once this returns; before that, the
/// old one does. If the path is a link, it stays one. `create` writes the new file at the given path.
///
/// # Errors
/// When the file cannot be written.
pub fn replace(path: &Path, create: impl FnOnce(&Path) -> io::Result<File>) -> io::Result<()> {
    let path = real_path(path);
    let mut draft = path.clone().into_os_string();
    draft.push(".new");
    let draft = Path::new(&draft);
    flush(&create(draft)?)?;
    rename(draft, &path)?;
    flush_name(&path)
}

/// Like [`fs::rename`]. On Windows it waits some seconds for files that are in use, because virus scanners and
/// the search index open new files.
///
/// # Errors
/// When the file or folder cannot be renamed.
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    // ERROR_ACCESS_DENIED, which a folder with an open file gives, and ERROR_SHARING_VIOLATION.
    let is_in_use =
        |error: &io::Error| cfg!(windows) && matches!(error.raw_os_error(), Some(5 | 32));
    let started_at = Instant::now();
    loop {
        match fs::rename(&from, &to) {
            Err(error) if is_in_use(&error) && started_at.elapsed() < IN_USE_TIMEOUT => {
                thread::sleep(IN_USE_RETRY_INTERVAL);
            }
            renamed => return renamed,
        }
    }
}

/// Like [`fs::write`], and syncs the content to disk.
///
/// # Errors
/// When the file cannot be written.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    flush(&file)
}

/// Syncs the content of a file to disk. On macOS this includes the cache of the drive (`F_FULLFSYNC`), if the
/// file system supports it.
///
/// # Errors
/// When the disk fails.
pub fn flush(file: &File) -> io::Result<()> {
    let flushed = file.sync_data();
    #[cfg(target_vendor = "apple")]
    let flushed = match flushed {
        // Network shares may not support `F_FULLFSYNC`.
        Err(error) if is_unsupported(&error) => Ok(rustix::fs::fsync(file)?),
        flushed => flushed,
    };
    flushed
}

/// Syncs the file names in a folder to disk. Does nothing on Windows and on file systems that do not support
/// it.
///
/// # Errors
/// When the disk fails.
pub fn flush_folder(folder: &Path) -> io::Result<()> {
    #[cfg(unix)]
    match File::open(folder)?.sync_all() {
        Err(error) if !is_unsupported(&error) => return Err(error),
        _ => {}
    }
    #[cfg(not(unix))]
    let _ = folder;
    Ok(())
}

/// Like [`flush_folder`], for all folders in it too.
///
/// # Errors
/// When the disk fails.
pub fn flush_folders(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            flush_folders(&entry.path())?;
        }
    }
    flush_folder(folder)
}

/// Syncs a new, changed or removed file name to disk.
///
/// # Errors
/// When the disk fails.
pub fn flush_name(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(folder) if folder != Path::new("") => flush_folder(folder),
        _ => flush_folder(Path::new(".")),
    }
}

/// Gives what root has written to the owner of the directory, so that a
/// gateway running as that user can read it.
///
/// # Errors
/// When the owner cannot be set.
#[cfg(unix)]
pub fn give_to_owner_of(dir: &Path, path: &Path) -> io::Result<()> {
    use std::os::unix::fs::MetadataExt;
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let owner = fs::metadata(dir)?;
    if owner.uid() == 0 {
        return Ok(());
    }
    std::os::unix::fs::lchown(path, Some(owner.uid()), Some(owner.gid()))
}

#[cfg(not(unix))]
pub fn give_to_owner_of(_: &Path, _: &Path) -> io::Result<()> {
    Ok(())
}

#[cfg(unix)]
fn is_unsupported(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let unsupported = [Errno::INVAL, Errno::NOSYS, Errno::NOTSUP, Errno::NOTTY, Errno::OPNOTSUPP];
    Errno::from_io_error(error).is_some_and(|error| unsupported.contains(&error))
}

/// The space of a file system, in bytes.
pub struct DiskUsage {
    pub size: u64,
    /// What users other than root may still use.
    pub free: u64,
}

/// Measures the file system of a path. Follows links, and does not open the file.
///
/// # Errors
/// When the path does not exist.
#[cfg(unix)]
pub fn disk_usage(path: &Path) -> io::Result<DiskUsage> {
    let disk = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Ok(DiskUsage { size: bytes(disk.f_blocks), free: bytes(disk.f_bavail) })
}

#[cfg(windows)]
pub fn disk_usage(path: &Path) -> io::Result<DiskUsage> {
    let disk = fs4::statvfs(path)?;
    Ok(DiskUsage { size: disk.total_space(), free: disk.available_space() })
}

#[cfg(unix)]
#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_replaced_link_stays_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir(path("disk")).unwrap();
        symlink("disk/second", path("first")).unwrap();
        symlink(path("disk/real"), path("disk/second")).unwrap();
        for text in ["old", "new"] {
            let create = |draft: &Path| {
                let mut file = File::create(draft)?;
                file.write_all(text.as_bytes())?;
                Ok(file)
            };
            replace(&path("first"), create).unwrap();
            assert!(path("first").is_symlink() && path("disk/second").is_symlink());
            assert_eq!(fs::read_to_string(path("disk/real")).unwrap(), text);
        }
        assert_eq!(fs::read_dir(path("disk")).unwrap().count(), 2, "no draft is left over");
    }
}

//! Reads a text file and replaces it atomically, with the same encoding, line ends, permissions and owner. A
//! symbolic link stays one.

use std::{
    fs::{self, File, Metadata, TryLockError},
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use super::EditError;
use crate::{filesystem, permissions, plugins::package::manifest::read_bounded, text_encoding};

const MAX_BYTES: u64 = 4 << 20;
/// Any program that can read the folder can lock it, so the wait is limited.
const LOCK_ATTEMPTS: usize = 500;
const LOCK_INTERVAL: Duration = Duration::from_millis(20);
/// Windows cannot lock folders. Hidden, so that it does not count as a file of a plugin.
const LOCK_FILE: &str = ".nostr-gateway.lock";

pub(super) struct StoredText {
    /// Where links lead.
    path: PathBuf,
    /// `None` if there is no file yet.
    bytes: Option<Vec<u8>>,
    _lock: Option<File>,
}

impl StoredText {
    /// Also returns the text, with `\n` as line ends.
    pub fn read(path: &Path) -> Result<(Self, String), EditError> {
        let unreadable = |error: io::Error| {
            EditError::Access(format!("cannot read {}: {error}", path.display()))
        };
        let real = filesystem::real_path(&std::path::absolute(path).map_err(unreadable)?);
        let lock = real.parent().and_then(lock_folder);
        let bytes = read(&real).map_err(unreadable)?;
        let text = text_encoding::decode(bytes.as_deref().unwrap_or_default())
            .ok_or_else(|| EditError::Invalid(format!("{} is not UTF-8 text", path.display())))?;
        Ok((Self { path: real, bytes, _lock: lock }, text))
    }

    pub fn write(&self, text: &str) -> Result<(), EditError> {
        self.replace(&encode(text, self.bytes.as_deref().unwrap_or_default())).map_err(|error| {
            let advice = match error.kind() {
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                    "; make it writable, or use the command line as a user who may change it"
                }
                io::ErrorKind::ResourceBusy => "; if it is mounted, mount its folder instead",
                _ => "",
            };
            EditError::Access(format!("cannot write {}: {error}{advice}", self.path.display()))
        })
    }

    fn replace(&self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() as u64 > MAX_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let folder = self.path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        let old = fs::metadata(&self.path).ok();
        // Renaming would replace a read-only file, too.
        if old.as_ref().is_some_and(|old| old.permissions().readonly()) {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "it is read-only"));
        }
        permissions::check_writable(&self.path)?;
        fs::create_dir_all(folder)?;
        // Hidden, so that it does not count as a file of a plugin.
        let mut draft = tempfile::Builder::new().prefix(".draft").tempfile_in(folder)?;
        draft.write_all(bytes)?;
        match &old {
            Some(old) => copy_access(old, draft.as_file())?,
            None => inherit_access(folder, draft.as_file(), draft.path())?,
        }
        filesystem::flush(draft.as_file())?;
        // Editors do not take the lock.
        if read(&self.path)? != self.bytes {
            return Err(io::Error::other("another program has just changed it; try again"));
        }
        draft.persist(&self.path).map_err(|failure| failure.error)?;
        filesystem::flush_name(&self.path)
    }
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match read_bounded(path, MAX_BYTES) {
        Ok(None) => Err(io::ErrorKind::FileTooLarge.into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result,
    }
}

/// Locks the folder, because the file is replaced by another one. Not all file systems support it.
fn lock_folder(folder: &Path) -> Option<File> {
    let opened = if cfg!(windows) {
        File::options().create(true).truncate(false).write(true).open(folder.join(LOCK_FILE))
    } else {
        File::open(folder)
    };
    let lock = opened.ok()?;
    for _ in 0..LOCK_ATTEMPTS {
        match lock.try_lock() {
            Ok(()) => return Some(lock),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_INTERVAL),
            Err(TryLockError::Error(_)) => break,
        }
    }
    None
}

/// Encodes the text like the old content.
fn encode(text: &str, old: &[u8]) -> Vec<u8> {
    let marks: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];
    let mark = if marks.iter().any(|mark| old.starts_with(mark)) { "\u{feff}" } else { "" };
    // In UTF-16, there is a zero between the two.
    let has_crlf = old.windows(2).any(|w| w == b"\r\n") || old.windows(3).any(|w| w == b"\r\0\n");
    let text = format!("{mark}{}", text.replace('\n', if has_crlf { "\r\n" } else { "\n" }));
    match text_encoding::utf16(old).map(|encoding| encoding.name()) {
        Some("UTF-16LE") => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        Some(_) => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        None => text.into_bytes(),
    }
}

fn copy_access(old: &Metadata, file: &File) -> io::Result<()> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::{MetadataExt, fchown};
        let new = file.metadata()?;
        if (new.uid(), new.gid()) != (old.uid(), old.gid()) {
            fchown(file, Some(old.uid()), Some(old.gid()))?;
        }
    }
    file.set_permissions(old.permissions())
}

/// Makes a new file as readable as its folder, because a service may have to read what root writes.
#[cfg(unix)]
fn inherit_access(folder: &Path, file: &File, path: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    let readers = fs::metadata(folder)?.permissions().mode() & 0o044;
    file.set_permissions(fs::Permissions::from_mode(0o600 | readers))?;
    filesystem::give_to_owner_of(folder, path)
}

#[cfg(not(unix))]
fn inherit_access(_: &Path, _: &File, _: &Path) -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_locked_while_its_file_is_edited() {
        let dir = tempfile::tempdir().unwrap();
        let stored = StoredText::read(&dir.path().join("a.toml")).unwrap();
        let locked = if cfg!(windows) { dir.path().join(LOCK_FILE) } else { dir.path().to_owned() };
        let other = File::open(locked).unwrap();
        assert!(matches!(other.try_lock(), Err(TryLockError::WouldBlock)));
        drop(stored);
        other.lock().unwrap();
    }
}

//! Reads and writes small private files. Writes are atomic and survive a power failure.

use std::{
    fs::{self, OpenOptions},
    io::{self, Read, Write},
    path::Path,
};

use nostr_gateway_sys::filesystem;
use zeroize::Zeroizing;

use super::SecretsError;

/// Maximum size of a file. Enough for thousands of secrets.
const MAX_BYTES: u64 = 16 << 20;

/// Reads a file, or returns `None` if there is none.
pub(super) fn read(path: &Path) -> Result<Option<Zeroizing<Vec<u8>>>, SecretsError> {
    let failed = |source| SecretsError::Io { path: path.to_owned(), action: "read", source };
    let file = match fs::File::open(path) {
        Ok(file) => file,
        // A dangling link does not mean a first start: the secrets at its target would be lost.
        Err(error) if error.kind() == io::ErrorKind::NotFound && exists(path)? => {
            return Err(SecretsError::Dangling(path.to_owned()));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(error)),
    };
    let length = file.metadata().map_err(failed)?.len().min(MAX_BYTES);
    // Allocated at once, because a growing vector leaves copies in memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(usize::try_from(length).unwrap_or(0) + 1));
    file.take(MAX_BYTES + 1).read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(failed(io::Error::other(format!("it has more than {MAX_BYTES} bytes"))));
    }
    Ok(Some(bytes))
}

/// Returns whether there is anything with this name, even a dangling link.
pub(super) fn exists(path: &Path) -> Result<bool, SecretsError> {
    match fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(source) => Err(SecretsError::Io { path: path.to_owned(), action: "access", source }),
    }
}

/// Replaces a file atomically. The new content survives a power failure once
/// this returns; before that, the old one does. A link stays one.
pub(super) fn replace(path: &Path, bytes: &[u8]) -> Result<(), SecretsError> {
    let create = |draft: &Path| {
        remove_if_exists(draft)?;
        let mut options = OpenOptions::new();
        options.write(true).create_new(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let mut file = options.open(draft)?;
        file.write_all(bytes)?;
        Ok(file)
    };
    filesystem::replace(path, create).map_err(|source| SecretsError::Io {
        path: path.to_owned(),
        action: "write",
        source,
    })
}

/// Removes a file durably, and the link that leads to it. A missing file is not an error.
pub(super) fn remove(path: &Path) -> Result<(), SecretsError> {
    let real = filesystem::real_path(path);
    // The link goes first, because a start refuses a dangling one.
    remove_name(path)?;
    if real == path { Ok(()) } else { remove_name(&real) }
}

/// Like [`remove`], but keeps the file to which a link leads. For keys, which may open other files too.
pub(super) fn remove_name(path: &Path) -> Result<(), SecretsError> {
    remove_if_exists(path)
        .and_then(|()| filesystem::flush_name(path))
        .map_err(|source| SecretsError::Io { path: path.to_owned(), action: "remove", source })
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Warns when other users can read the file.
pub(super) fn warn_if_open(path: &Path) {
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        let Ok(metadata) = fs::metadata(path) else { return };
        let mode = metadata.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            let file = path.display();
            tracing::warn!(
                "{file} can be read by other users (mode {mode:03o}), and with it the secrets of \
                 this gateway. To fix it: chmod 600 {file}"
            );
        }
    }
    #[cfg(windows)]
    if let Some(open) = nostr_gateway_sys::permissions::Trust::of_process().readable_by_others(path)
    {
        tracing::warn!("the secrets of this gateway are not private: {open}");
    }
}

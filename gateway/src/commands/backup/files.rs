//! Collects the secrets, grants and plugins for a backup.

use std::{fs, io, path::Path};

use crate::store::{
    backup::{BackupError, BackupFile},
    database::sqlite,
};

/// Files that are saved with the database. `secrets.age` is encrypted; `keyring.json` lists the entries in
/// the system keyring, but not their values.
const FILES: [&str; 3] = ["secrets.age", "keyring.json", "grants.toml"];
/// The key of `secrets.age`.
pub const KEY: &str = "secrets.key";
pub const PLUGINS: &str = "plugins";
/// Limits for the files of all plugins together.
const MAX_FILES: usize = 10_000;
const MAX_BYTES: u64 = 1 << 30;
/// Maximum depth of folders. It also stops at symbolic links that form a loop.
const MAX_DEPTH: usize = 16;

/// The files that a backup has besides the database.
pub fn others(data_dir: &Path, with_key: bool) -> Result<Vec<BackupFile>, BackupError> {
    let mut files = Vec::new();
    let failed = |name: &str, error| BackupError::Read { path: data_dir.join(name), error };
    for name in FILES.into_iter().chain(with_key.then_some(KEY)) {
        files.extend(
            read(data_dir, &data_dir.join(name), name).map_err(|error| failed(name, error))?,
        );
    }
    collect(data_dir, &data_dir.join(PLUGINS), Path::new(PLUGINS), MAX_DEPTH, &mut files, &mut 0)
        .map_err(|error| failed(PLUGINS, error))?;
    Ok(files)
}

/// Reads a file or folder from anywhere, to be saved under this name.
pub fn copy_of(data_dir: &Path, path: &Path, name: &Path) -> io::Result<Vec<BackupFile>> {
    let mut files = Vec::new();
    if path.is_dir() {
        collect(data_dir, path, name, MAX_DEPTH, &mut files, &mut 0)?;

        // A backup has only files, and an empty folder must come back too.
        if files.is_empty() {
            let name =
                name.join(".folder").to_string_lossy().replace(std::path::MAIN_SEPARATOR, "/");
            files.push(BackupFile { name, mode: 0o600, content: Vec::new() });
        }
    } else if path.is_file() {
        files.extend(read(data_dir, path, &name.to_string_lossy())?);
    }
    Ok(files)
}

/// Reads a file, if it exists.
fn read(data_dir: &Path, path: &Path, name: &str) -> io::Result<Option<BackupFile>> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
        // A symbolic link in the plugins folder may lead anywhere.
        Ok(_) if sqlite::is_live(data_dir, path) => {
            let why = format!("{name} is a link to the database; remove it");
            Err(io::Error::other(why))
        }
        Ok(found) => {
            // Not a live database: this was checked above.
            Ok(Some(BackupFile {
                // A backup from Windows can be restored on other systems.
                name: name.replace(std::path::MAIN_SEPARATOR, "/"),
                mode: mode(&found),
                content: fs::read(path)?,
            }))
        }
    }
}

/// Collects the files of a folder and its subfolders. It follows symbolic links, because the gateway does so
/// when it loads plugins. Broken links and special files are skipped.
fn collect(
    data_dir: &Path,
    path: &Path,
    folder: &Path,
    depth: usize,
    files: &mut Vec<BackupFile>,
    bytes: &mut u64,
) -> io::Result<()> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = folder.join(entry.file_name());
        let found = match fs::metadata(entry.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            found => found?,
        };
        if found.is_dir() {
            let Some(depth) = depth.checked_sub(1) else {
                let why = format!(
                    "{}: too many nested folders, or a link that leads back to its own folder",
                    name.display()
                );
                return Err(io::Error::other(why));
            };
            collect(data_dir, &entry.path(), &name, depth, files, bytes)?;
            continue;
        }
        let Some(text) = name.to_str().filter(|_| found.is_file()) else { continue };
        *bytes += found.len();
        if files.len() >= MAX_FILES || *bytes > MAX_BYTES {
            let why = "the plugins folder has more than 10,000 files or 1 GiB; move large files \
                       elsewhere, or the folder (plugins.dir)";
            return Err(io::Error::other(why));
        }
        files.extend(read(data_dir, &entry.path(), text)?);
    }
    Ok(())
}

#[cfg(unix)]
fn mode(found: &fs::Metadata) -> u32 {
    std::os::unix::fs::PermissionsExt::mode(&found.permissions()) & 0o777
}

#[cfg(not(unix))]
fn mode(_: &fs::Metadata) -> u32 {
    0o600
}

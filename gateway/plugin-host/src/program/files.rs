//! Files of a program, and data of a component: detects changes, and copies them at installation.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use crate::package::{
    folders::{MAX_COPIED_FILES, watched},
    manifest,
};

/// Limits for copied files: their total size, and the depth of folders.
const MAX_BYTES: u64 = 64 * 1024 * 1024;
const MAX_DEPTH: usize = 16;

fn is_dotfile(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
}

/// Feeds a hash with name, size, time and mode of each watched file in `folder/under`, to detect changes. Ignores
/// the manifest and folders.
pub fn hash(folder: &Path, under: &str, mut feed: impl FnMut(&[u8])) {
    for name in watched(folder).into_iter().filter(|name| Path::new(name).starts_with(under)) {
        let Ok(metadata) = fs::metadata(folder.join(&name)) else { continue };
        if !metadata.is_file() || name == manifest::FILE_NAME {
            continue;
        }
        let modified = metadata.modified().ok();
        let age = modified.and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok());
        feed(name.as_encoded_bytes());
        feed(&metadata.len().to_be_bytes());
        feed(&age.unwrap_or_default().as_nanos().to_be_bytes());
        feed(&mode(&metadata).to_be_bytes());
    }
}

fn mode(metadata: &fs::Metadata) -> u32 {
    #[cfg(unix)]
    return std::os::unix::fs::PermissionsExt::mode(&metadata.permissions()) & 0o777;
    #[cfg(not(unix))]
    return u32::from(metadata.permissions().readonly());
}

/// A file to be copied.
pub struct Packed {
    /// Relative to the plugin's folder.
    pub path: PathBuf,
    pub bytes: Vec<u8>,
    pub mode: u32,
}

impl Packed {
    pub(crate) fn read(folder: &Path, path: &Path) -> io::Result<Self> {
        let file = folder.join(path);
        Ok(Self {
            path: path.to_owned(),
            mode: mode(&fs::metadata(&file)?),
            bytes: fs::read(file)?,
        })
    }

    /// Writes the file into the folder of an installed plugin, private to its owner.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn write(&self, folder: &Path) -> io::Result<PathBuf> {
        let path = folder.join(&self.path);
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        nostr_gateway_sys::filesystem::write(&path, &self.bytes)?;
        #[cfg(unix)]
        fs::set_permissions(
            &path,
            std::os::unix::fs::PermissionsExt::from_mode(self.mode & 0o700),
        )?;
        Ok(path)
    }
}

/// Reads all files of `folder/under` and its subfolders, except the manifest and hidden files.
///
/// # Errors
/// When they cannot be read, are too many or too large, or are not regular files.
pub fn pack(folder: &Path, under: &str) -> io::Result<Vec<Packed>> {
    let mut files = Vec::new();
    let mut left = MAX_BYTES;
    pack_into(folder, Path::new(under), MAX_DEPTH, &mut left, &mut files)?;
    Ok(files)
}

fn pack_into(
    folder: &Path,
    under: &Path,
    depth: usize,
    left: &mut u64,
    files: &mut Vec<Packed>,
) -> io::Result<()> {
    let fail = |what: String| Err(io::Error::other(what));
    for entry in fs::read_dir(folder.join(under))? {
        let entry = entry?;
        let path = under.join(entry.file_name());
        if is_dotfile(&path) || path == Path::new(manifest::FILE_NAME) {
            continue;
        }
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            if depth == 0 {
                return fail(format!("{}: too many nested folders", path.display()));
            }
            pack_into(folder, &path, depth - 1, left, files)?;
            continue;
        }
        if !metadata.is_file() {
            return fail(format!("{}: neither a file nor a folder", path.display()));
        }
        let bytes = manifest::read_bounded(&folder.join(&path), *left)?;
        let Some(bytes) = bytes.filter(|_| files.len() < MAX_COPIED_FILES) else {
            return fail(format!(
                "more than {MAX_COPIED_FILES} files or {} MiB; copy the folder into the plugins folder \
                 yourself",
                MAX_BYTES >> 20
            ));
        };
        *left -= bytes.len() as u64;
        files.push(Packed { path, bytes, mode: mode(&metadata) });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_but_hidden_files_are_copied() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("a"), dir.path().join("b"));
        fs::create_dir_all(from.join("lib/.git")).unwrap();
        for (name, text) in [
            ("policy.sh", "1"),
            ("plugin.toml", "2"),
            (".state", "3"),
            ("lib/x.py", "4"),
            ("lib/.git/y", "5"),
        ] {
            fs::write(from.join(name), text).unwrap();
        }
        #[cfg(unix)]
        fs::set_permissions(
            from.join("policy.sh"),
            std::os::unix::fs::PermissionsExt::from_mode(0o755),
        )
        .unwrap();
        let packed = pack(&from, "").unwrap();
        for file in &packed {
            file.write(&to).unwrap();
        }
        assert_eq!(packed.len(), 2);
        assert_eq!(fs::read_to_string(to.join("lib/x.py")).unwrap(), "4");
        #[cfg(unix)]
        {
            assert_eq!(mode(&fs::metadata(to.join("policy.sh")).unwrap()), 0o700);
            std::os::unix::fs::symlink("/etc/passwd", from.join("link")).unwrap();
            let error = pack(&from, "").err().unwrap().to_string();
            assert!(error.starts_with("link: neither"), "{error}");
        }
    }

    #[test]
    fn changes_are_detected_without_reading() {
        let dir = tempfile::tempdir().unwrap();
        let seen = || {
            let mut seen = Vec::new();
            hash(dir.path(), "", |bytes| seen.extend_from_slice(bytes));
            seen
        };
        fs::write(dir.path().join("policy.py"), "one").unwrap();
        let first = seen();
        fs::write(dir.path().join(".state"), "x").unwrap();
        fs::create_dir(dir.path().join("__pycache__")).unwrap();
        assert_eq!(seen(), first);
        fs::write(dir.path().join("policy.py"), "three").unwrap();
        assert_ne!(seen(), first);
    }
}

//! A component with its files as one reproducible `.tar.gz`.

use std::{
    collections::BTreeSet,
    env, fs,
    io::{self, Read},
    path::{MAIN_SEPARATOR, Path},
};

use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use tar::{Archive, Builder, EntryType, Header};

use super::{InstallError, Package, data::temporary_folder};
use crate::{package::manifest, sanitize::one_line};

/// The limit on an archive, before and after decompression. It leaves room for the largest component and data folder.
pub const MAX_BYTES: usize = 140 * 1024 * 1024;
const MAX_ENTRIES: usize = 4_000;
const MAX_DEPTH: usize = 18;

fn too_large() -> io::Error {
    io::Error::other(format!("more than {} MiB or {MAX_ENTRIES} entries", MAX_BYTES >> 20))
}

fn invalid(error: impl ToString) -> InstallError {
    InstallError::Invalid(one_line(&error.to_string(), 512))
}

/// Reads the bytes of an archive.
///
/// # Errors
/// When it is unreadable or too large.
pub fn read(path: &Path) -> Result<Vec<u8>, InstallError> {
    manifest::read_bounded(path, MAX_BYTES as u64)
        .and_then(|bytes| bytes.ok_or_else(too_large))
        .map_err(|error| InstallError::Io { path: path.to_owned(), error })
}

impl Package {
    /// Returns its archive, which depends only on the names and contents of the files.
    ///
    /// # Errors
    /// When it is a program, or its data cannot be copied.
    pub fn pack(&self) -> Result<Vec<u8>, InstallError> {
        self.check_packable()?;
        let main = self.main_files().into_iter().map(|(name, bytes)| (Path::new(name), bytes));
        let data = self.files.iter().map(|file| (file.path.as_path(), file.bytes.as_slice()));
        let mut archive = Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (path, bytes) in BTreeSet::from_iter(main.chain(data)) {
            let mut header = header(EntryType::Regular, bytes.len());
            archive.append_data(&mut header, path, bytes).map_err(invalid)?;
        }
        archive.into_inner().and_then(GzEncoder::finish).map_err(invalid)
    }

    /// Reads a plugin from an archive, which is not trusted.
    ///
    /// # Errors
    /// When it is invalid, too large, or contains a program.
    pub fn unpack(archive: &[u8]) -> Result<Self, InstallError> {
        let path = env::temp_dir();
        let folder = temporary_folder(&path).map_err(|error| InstallError::Io { path, error })?;
        extract(archive, folder.path()).map_err(invalid)?;
        // Errors name files as they are in the archive, without the temporary folder.
        let prefix = format!("{}{MAIN_SEPARATOR}", folder.path().display());
        let package = Self::read(folder.path())
            .map_err(|error| invalid(error.to_string().replace(&prefix, "")))?;
        package.check_packable()?;
        Ok(Self { _temporary: Some(folder), ..package })
    }

    fn check_packable(&self) -> Result<(), InstallError> {
        if self.manifest.is_program() {
            return Err(invalid(
                "programs are not sandboxed, and are installed only from a folder",
            ));
        }
        self.check_data()
    }
}

fn header(kind: EntryType, size: usize) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size as u64);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header
}

/// Whether this part of a path is not hidden, and stays in its folder on all systems.
fn is_plain(name: &str) -> bool {
    !name.is_empty()
        && !name.starts_with('.')
        && !name.ends_with(['.', ' '])
        && !name.contains(|c: char| c.is_control() || c == '\\' || c == ':')
}

/// Writes the regular files of an archive into an empty folder. Fails for any entry that could lead out of it.
fn extract(archive: &[u8], folder: &Path) -> io::Result<()> {
    let mut tar = Vec::new();
    GzDecoder::new(archive).take(MAX_BYTES as u64 + 1).read_to_end(&mut tar)?;
    if tar.len() > MAX_BYTES {
        return Err(too_large());
    }
    let mut names = BTreeSet::new();
    for (number, entry) in Archive::new(tar.as_slice()).entries()?.enumerate() {
        let mut entry = entry?;
        if number >= MAX_ENTRIES {
            return Err(too_large());
        }
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let name = name.trim_start_matches("./");
        let fail = |why: &str| Err(io::Error::other(format!("{}: {why}", one_line(name, 200))));
        match entry.header().entry_type() {
            EntryType::Regular => {}
            EntryType::Directory => continue,
            _ => return fail("links and special files are not allowed"),
        }
        if !name.split('/').all(is_plain) {
            return fail("want a relative path without `..`, hidden files or special characters");
        }
        if name.split('/').count() > MAX_DEPTH {
            return fail("too many nested folders");
        }
        // Some file systems ignore case.
        if !names.insert(name.to_lowercase()) {
            return fail("duplicate name");
        }
        let path = folder.join(name);
        fs::create_dir_all(path.parent().unwrap_or(folder))?;
        io::copy(&mut entry, &mut fs::File::create_new(path)?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(names: &[&str], kind: EntryType, content: &[u8]) -> String {
        let mut archive = Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        for name in names {
            let mut header = header(kind, content.len());
            // `set_path` refuses the bad ones.
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_cksum();
            archive.append(&header, content).unwrap();
        }
        let bytes = archive.into_inner().unwrap().finish().unwrap();
        Package::unpack(&bytes).err().unwrap().to_string()
    }

    #[test]
    fn bad_archives_are_refused_with_the_cause() {
        let program = b"id = 'a'\nversion = '1.0.0'\nworld = 'event-filter'\nprogram = './a'";
        let cases: [(&[&str], EntryType, &str); 9] = [
            (&["data/../a"], EntryType::Regular, "want a relative path"),
            (&["data\\a"], EntryType::Regular, "want a relative path"),
            (&["/"], EntryType::Regular, "want a relative path"),
            (&["data/a"], EntryType::Symlink, "data/a: links"),
            (&["data/a"], EntryType::Link, "data/a: links"),
            (&["a", "./A"], EntryType::Regular, "A: duplicate"),
            (&vec!["a"; MAX_ENTRIES + 1], EntryType::Directory, "4000 entries"),
            (&["a"], EntryType::Regular, "invalid package: plugin.toml: "),
            (&["plugin.toml"], EntryType::Regular, "only from a folder"),
        ];
        for (names, kind, cause) in cases {
            let error = refusal(names, kind, program);
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn a_decompression_bomb_is_refused() {
        use std::io::Write;

        // Repeats a compressed block, because compressing all of it is slow.
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&vec![0; 1 << 20]).unwrap();
        encoder.flush().unwrap();
        let (head, block) = encoder.get_ref().split_at(10);
        let bomb = [head.to_vec(), block.repeat(200)].concat();
        let error = Package::unpack(&bomb).err().unwrap().to_string();
        assert!(error.contains("more than 140 MiB"), "{error}");
    }
}

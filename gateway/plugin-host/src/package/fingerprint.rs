//! Hashes the plugin folders, so that the store can forget earlier refusals when plugins change.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::Path,
};

use super::folders::{DATA, folders, watched};
use crate::program;

/// Hashes the names and contents of the watched files in the plugin folders. Unreadable files count
/// as empty. Other folders are not read: one may be the data directory, and opening its
/// databases here would drop SQLite's locks.
pub fn fingerprint(dir: &Path) -> u64 {
    let mut hash = DefaultHasher::new();
    for path in folders(dir, |_, _| {}).unwrap_or_default() {
        let folder = path.file_name().unwrap_or_default();
        // Data files can have any size, so only their metadata counts.
        program::hash(&path, DATA, |bytes| bytes.hash(&mut hash));
        for name in watched(&path).into_iter().filter(|name| !Path::new(name).starts_with(DATA)) {
            let file = path.join(&name);
            (folder, name, fs::read(file).unwrap_or_default()).hash(&mut hash);
        }
    }
    hash.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_byte_changes_the_fingerprint() {
        let dir = tempfile::tempdir().unwrap();
        let none = fingerprint(dir.path());
        assert_eq!(none, fingerprint(Path::new("/nonexistent")));
        let folder = dir.path().join("one");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("plugin.toml"), "order = 1").unwrap();
        let one = fingerprint(dir.path());
        fs::write(folder.join("plugin.toml"), "order = 2").unwrap();
        let two = fingerprint(dir.path());
        assert!(none != one && one != two);
        fs::write(folder.join("plugin.toml"), "order = 1").unwrap();
        assert_eq!(one, fingerprint(dir.path()));
        let data = dir.path().join("data");
        fs::create_dir(&data).unwrap();
        fs::write(data.join("gateway.db"), "x").unwrap();
        assert_eq!(one, fingerprint(dir.path()), "not a plugin");
    }
}

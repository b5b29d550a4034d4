//! Flushes the database file between checkpoints.
//!
//! SQLite does that only in a checkpoint that reaches the end of the log. While commits keep coming, the only such
//! checkpoint is the one that restarts the log, and it blocks the writer. Without an earlier flush, the writer would
//! wait for the disk to take everything that the checkpoints before have copied.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use crate::database::sqlite;

/// A handle to the database file, which is opened by the first flush. Most gateways never need one.
pub(super) struct DatabaseFlush {
    path: PathBuf,
    file: Option<File>,
}

impl DatabaseFlush {
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), file: None }
    }

    /// Does nothing while the file cannot be opened, because the restart also works without this.
    pub fn flush(&mut self) -> io::Result<()> {
        if self.file.is_none() {
            #[allow(clippy::disallowed_methods, reason = "never closed where that releases locks")]
            match File::options().write(true).open(&self.path) {
                Ok(file) => self.file = Some(file),
                Err(error) => tracing::debug!(%error, "cannot open the database to flush it"),
            }
        }
        self.file.as_ref().map_or(Ok(()), sqlite::flush)
    }
}

impl Drop for DatabaseFlush {
    /// On Unix, the handle stays open until the process ends. Closing it would release the locks of all connections
    /// to this database (see [`sqlite`]), and some may outlive the store.
    fn drop(&mut self) {
        if cfg!(unix) {
            std::mem::forget(self.file.take());
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use rusqlite::Connection;

    use super::*;

    #[test]
    fn the_database_keeps_its_lock() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let connection = Connection::open(&path).unwrap();
        connection.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE t (x)").unwrap();
        let inode = path.metadata().unwrap().ino();
        // Each descriptor lists the locks that were taken through it.
        let is_locked = || {
            let descriptors = std::fs::read_dir("/proc/self/fdinfo").unwrap().flatten();
            #[allow(clippy::disallowed_methods, reason = "not a database")]
            let mut texts = descriptors.flat_map(|entry| std::fs::read_to_string(entry.path()));
            texts.any(|text| text.contains("POSIX") && text.contains(&format!(":{inode} ")))
        };
        let mut handle = DatabaseFlush::new(&path);
        handle.flush().unwrap();
        assert!(handle.file.is_some());
        drop(handle);
        assert!(is_locked());

        #[allow(clippy::disallowed_methods, reason = "shows what an ordinary handle does")]
        drop(File::open(&path).unwrap());
        assert!(!is_locked());
    }

    #[test]
    fn a_file_that_cannot_be_opened_does_not_fail_the_checkpoint() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("moved");
        DatabaseFlush::new(&path).flush().unwrap();
        assert!(!path.exists());
    }
}

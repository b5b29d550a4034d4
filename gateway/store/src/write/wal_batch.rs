//! Writes all frames of a commit to the write-ahead log (WAL) in one system call.
//!
//! SQLite makes two calls per page: one for the 24-byte frame header, one for the page. Here the frames of a commit are
//! buffered, and written together before SQLite makes the commit visible to readers. The resulting file is identical to
//! the byte (<https://sqlite.org/fileformat2.html#the_write_ahead_log>). `wal_file.rs` passes SQLite's writes to this.

use std::{
    ffi::c_int,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use rusqlite::{Transaction, ffi::SQLITE_OK};

/// Size of the header before each page, in bytes.
const HEADER: usize = 24;
/// Size of the header at the start of the log, in bytes.
const LOG_HEADER: i64 = 32;
/// Maximum size of one write, in bytes; SQLite's own file method accepts no more.
const MAX_WRITE: usize = 0x1_ffff;

/// Batches the log writes of one connection. Outside of [`Self::commit()`], SQLite writes as usual.
pub(crate) struct WalBatcher {
    /// The number of the running commit, 0 if there is none.
    commit: Arc<AtomicU64>,
    commits: u64,
}

impl WalBatcher {
    /// For the file that reads this number. With another one, nothing is batched.
    pub fn new(commit: Arc<AtomicU64>) -> Self {
        Self { commit, commits: 0 }
    }

    /// Commits, and writes the new frames together.
    pub fn commit(&mut self, transaction: Transaction<'_>) -> rusqlite::Result<()> {
        self.commits += 1;
        self.commit.store(self.commits, Ordering::Relaxed);
        let done = transaction.commit();
        self.commit.store(0, Ordering::Relaxed);
        done
    }
}

/// Frames of a commit that are not in the file yet.
#[derive(Default)]
pub(super) struct PendingFrames {
    /// Size of a page, in bytes.
    page: usize,
    /// Complete frames, perhaps followed by one header.
    bytes: Vec<u8>,
    /// Their offset in the file.
    at: i64,
    /// The last write was a header; its page comes next.
    in_frame: bool,
    /// That header marks the last frame of the commit.
    is_last: bool,
    /// The current commit has written nothing from this offset on. Writes before it are not buffered, because
    /// they overwrite data: SQLite updates checksums this way when a transaction did not fit into its cache.
    end: i64,
    commit: u64,
}

impl PendingFrames {
    pub fn new(page: usize) -> Self {
        Self { page, ..Self::default() }
    }

    /// Discards frames of a failed commit, because other connections may have written there since.
    pub fn belongs_to(&mut self, commit: u64) {
        if self.commit != commit {
            self.bytes.clear();
            let (page, bytes) = (self.page, std::mem::take(&mut self.bytes));
            *self = Self { page, bytes, commit, ..Self::default() };
        }
    }

    /// Buffers a write, or passes it on to the file if it must not be delayed.
    pub fn write(
        &mut self,
        bytes: &[u8],
        at: i64,
        mut put: impl FnMut(&[u8], i64) -> c_int,
    ) -> c_int {
        let follows = at == self.at + self.bytes.len() as i64;
        // Buffers only complete headers and pages at frame boundaries. SQLite also writes other pieces, for
        // example to pad a commit to the sector size of a disk. These go directly to the file.
        let in_frame = (at - LOG_HEADER).rem_euclid((HEADER + self.page) as i64);
        let is_header = bytes.len() == HEADER && in_frame == 0 && !self.in_frame;
        let is_page = bytes.len() == self.page && in_frame == HEADER as i64 && self.in_frame;
        let is_buffered = if self.bytes.is_empty() {
            is_header && self.commit != 0 && at >= self.end
        } else {
            follows && (is_header || is_page)
        };
        if !is_buffered {
            let code = self.put(&mut put);
            if code != SQLITE_OK {
                return code;
            }
            self.end = self.end.max(at + bytes.len() as i64);
            return put(bytes, at);
        }
        if self.bytes.is_empty() {
            self.at = at;
        }
        self.bytes.extend_from_slice(bytes);
        self.in_frame = is_header;
        if is_header {
            // The size of the database after the commit; 0 if more frames follow.
            self.is_last = bytes.get(4..8).is_some_and(|size| size != [0; 4]);
        } else if self.is_last || self.bytes.len() + HEADER + bytes.len() > MAX_WRITE {
            return self.put(&mut put);
        }
        SQLITE_OK
    }

    pub fn put(&mut self, mut put: impl FnMut(&[u8], i64) -> c_int) -> c_int {
        if self.bytes.is_empty() {
            return SQLITE_OK;
        }
        let code = put(&self.bytes, self.at);
        self.end = self.end.max(self.at + self.bytes.len() as i64);
        self.bytes.clear();
        (self.in_frame, self.is_last) = (false, false);
        code
    }
}

#[cfg(test)]
mod tests {
    use rusqlite::ffi;

    use super::*;

    fn header(pages: u32) -> [u8; HEADER] {
        let mut header = [7; HEADER];
        header[4..8].copy_from_slice(&pages.to_be_bytes());
        header
    }

    #[test]
    fn a_commit_is_one_write_except_for_overwrites() {
        let mut frames = PendingFrames::new(512);
        let mut written = Vec::new();
        let mut write = |commit, bytes: &[u8], at| {
            frames.belongs_to(commit);
            written.clear();
            let put = |bytes: &[u8], at| {
                written.push((at, bytes.len()));
                SQLITE_OK
            };
            assert_eq!(frames.write(bytes, at, put), SQLITE_OK);
            written.clone()
        };
        let page = [1; 512];
        // Outside of a commit.
        assert_eq!(write(0, &header(0), 32), [(32, 24)]);
        assert_eq!(write(0, &page, 56), [(56, 512)]);
        // The log header, two frames, and an update of the first one's checksum.
        assert_eq!(write(1, &[0; 32], 0), [(0, 32)]);
        assert_eq!(write(1, &header(0), 32), []);
        assert_eq!(write(1, &page, 56), []);
        assert_eq!(write(1, &header(9), 568), []);
        assert_eq!(write(1, &page, 592), [(32, 1_072)]);
        assert_eq!(write(1, &header(0), 32), [(32, 24)]);
        assert_eq!(write(1, &header(9), 568), [(568, 24)]);
        // A page at another offset is written after the buffered frames.
        assert_eq!(write(2, &header(0), 1_104), []);
        assert_eq!(write(2, &page, 1_128), []);
        assert_eq!(write(2, &page, 56), [(1_104, 536), (56, 512)]);
        // Frames of a failed commit are discarded.
        assert_eq!(write(3, &header(0), 1_640), []);
        assert_eq!(write(4, &header(9), 1_104), []);
        assert_eq!(write(4, &page, 1_128), [(1_104, 536)]);
        // Parts of a frame, and 24 bytes in the middle of one.
        assert_eq!(write(5, &[0; 10], 1_640), [(1_640, 10)]);
        assert_eq!(write(5, &[0; 24], 1_650), [(1_650, 24)]);
        assert_eq!(write(6, &header(0), 1_640), []);
        assert_eq!(write(6, &[0; 24], 1_664), [(1_640, 24), (1_664, 24)]);
    }

    #[test]
    fn a_large_commit_is_written_in_pieces() {
        let mut frames = PendingFrames::new(4_096);
        frames.belongs_to(1);
        let (mut at, mut max) = (32, 0);
        for _ in 0..1_000 {
            for bytes in [&header(0)[..], &[0; 4_096]] {
                let code = frames.write(bytes, at, |bytes, _| {
                    max = max.max(bytes.len());
                    SQLITE_OK
                });
                assert_eq!(code, SQLITE_OK);
                at += bytes.len() as i64;
            }
        }
        assert!((MAX_WRITE - 4_120..=MAX_WRITE).contains(&max), "{max}");
    }

    #[test]
    fn a_write_error_fails_the_commit() {
        let mut frames = PendingFrames::new(512);
        frames.belongs_to(1);
        assert_eq!(frames.write(&header(3), 32, |_, _| ffi::SQLITE_FULL), SQLITE_OK);
        assert_eq!(frames.write(&[0; 512], 56, |_, _| ffi::SQLITE_FULL), ffi::SQLITE_FULL);
    }
}

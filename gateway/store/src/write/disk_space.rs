//! Keeps the database usable on a full disk.
//!
//! Events are refused shortly before the disk is full, because deletions, the search index and the next start
//! need space, too. A reserve file keeps the same amount away from other programs. It is emptied when
//! deletions or a start need its space, and filled again afterwards.

use std::{
    fs::{File, OpenOptions},
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{Budgets, Removal, StoreError, budget::DiskPressure};
use rusqlite::{Connection, ErrorCode, ffi};

use super::{
    queue::{Answer, WriteCommand},
    wal_sync::DurableSeq,
};
use crate::database::sqlite::page_size;

/// Size of the reserve, and of the space that stays free beside it: a share of the file system, within these
/// limits. Before anything can be deleted, the database may have to grow by the part of the write-ahead log
/// that is not copied yet, usually 8 MB.
const MAX_RESERVE: u64 = 16 << 20;
const MIN_RESERVE: u64 = 1 << 20;
const RESERVE_SHARE: u64 = 32;
/// Peers stop when less than this share of the file system is free, and at the latest at this size.
const PEER_MARGIN_SHARE: u64 = 5;
const MAX_PEER_MARGIN: u64 = 256 << 20;
/// Space that the reserve leaves free when it cannot have its full size.
const SLACK: u64 = 256 << 10;
/// An event temporarily takes this many times the size of its JSON: in the write-ahead log, the database and
/// the search index.
const GROWTH: u64 = 3;
/// Free space is measured this often, because other programs use the disk, too.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// How long the writer waits for locks: for a checkpoint here, and otherwise (as in `connections::open`).
const COPY_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum number of vacuum steps before the writer continues with other work.
const SHRINK_STEPS: usize = 64;
/// Events deleted per commit on a full disk.
const CHUNK: usize = 16;

/// Bytes that optional files may use in a folder. They leave twice the space at which events are refused.
pub(crate) fn spare(folder: &Path) -> u64 {
    let (total, free) = space(folder);
    free.saturating_sub(2 * reserve_of(total))
}

/// Bytes that a backup may use in a folder. It leaves twice the space at which peers are stopped.
pub fn space_for_backup(folder: &Path) -> u64 {
    let (total, free) = space(folder);
    free.saturating_sub(2 * peer_margin_of(total))
}

fn peer_margin_of(total: u64) -> u64 {
    (total / PEER_MARGIN_SHARE).clamp(4 * reserve_of(total), MAX_PEER_MARGIN)
}

/// Size of the file system of a folder, in bytes.
pub(crate) fn disk_size(folder: &Path) -> u64 {
    space(folder).0
}

/// Measures the free space, and stops peers or lets them go on. Returns the bytes until the next of them stop.
pub(crate) fn update_pressure(folder: &Path, budgets: &Budgets) -> u64 {
    let (total, free) = space(folder);
    let margin = peer_margin_of(total);
    let before = budgets.disk_pressure();
    // A level ends a little later than it begins, so that it does not flap.
    let is_below = |level, limit: u64| free < limit + if before >= level { margin / 8 } else { 0 };
    let (pressure, next) = if is_below(DiskPressure::Private, margin / 4 * 3) {
        (DiskPressure::Private, 0)
    } else if is_below(DiskPressure::Public, margin) {
        (DiskPressure::Public, margin / 4 * 3)
    } else {
        (DiskPressure::None, margin)
    };
    match (budgets.set_disk_pressure(pressure), pressure) {
        (DiskPressure::None, DiskPressure::Public | DiskPressure::Private) => tracing::warn!(
            free,
            "the disk is nearly full; events of peers, caches and web pages are refused until there is room"
        ),
        (DiskPressure::Public | DiskPressure::Private, DiskPressure::None) => {
            tracing::info!(free, "the disk has room for the events of peers again");
        }
        _ => {}
    }
    free.saturating_sub(next)
}

/// Free space and reserve on the database's file system.
pub(crate) struct DiskSpace {
    folder: PathBuf,
    file: PathBuf,
    /// The size of the reserve, and of the space that stays free beside it.
    reserve: u64,
    /// Estimated space for events since the last measurement.
    left: u64,
    measured_at: Instant,
    /// Bytes of events since the last checkpoint, counted only on small file systems.
    uncopied: u64,
    /// Estimated space for events until [`update_pressure`] is due.
    until_pressure: u64,
    on_disk: DurableSeq,
}

impl DiskSpace {
    /// Releases the reserve if there is too little space to open the database. Must be called before that.
    pub fn open(database: &Path, on_disk: DurableSeq) -> Self {
        // SQLite follows links and keeps its other files next to the real one.
        let database = nostr_gateway_sys::filesystem::real_path(
            &std::path::absolute(database).unwrap_or(database.into()),
        );
        let mut file = database.clone().into_os_string();
        file.push("-reserve");
        let folder = database.parent().unwrap_or(Path::new("/")).to_owned();
        let (total, free) = space(&folder);
        let reserve = reserve_of(total);
        let (file, measured_at) = (file.into(), Instant::now());
        let space = Self {
            folder,
            file,
            reserve,
            left: 0,
            measured_at,
            uncopied: 0,
            until_pressure: 0,
            on_disk,
        };
        if free < reserve {
            space.release();
        }
        space
    }

    /// Whether events with this many bytes of JSON can be stored. Subtracts them from the estimate.
    pub fn has_room_for(&mut self, bytes: u64, connection: &Connection) -> bool {
        let needed = bytes.saturating_mul(GROWTH);
        if self.left < needed || self.measured_at.elapsed() >= MEASURE_INTERVAL {
            self.measure();
        }
        let has_room = self.left >= needed || self.make_room(needed, connection);
        self.left = self.left.saturating_sub(needed);
        has_room
    }

    /// Counts stored events by the size of their JSON. If the reserve is small, copies the log early, so that
    /// the reserve always suffices for a checkpoint.
    pub fn stored(&mut self, bytes: u64, connection: &Connection, budgets: &Budgets) {
        self.until_pressure = match self.until_pressure.checked_sub(bytes.saturating_mul(GROWTH)) {
            Some(left) => left,
            None => update_pressure(&self.folder, budgets).min(MAX_RESERVE),
        };
        if self.reserve == MAX_RESERVE {
            return;
        }
        self.uncopied += bytes;
        if self.uncopied >= self.reserve / 4 {
            self.uncopied = 0;
            let copy = || connection.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_| Ok(()));
            if let Err(error) = self.on_disk.checkpoint(connection, copy) {
                tracing::debug!(%error, "cannot copy the write-ahead log into the database");
            }
        }
    }

    fn measure(&mut self) {
        self.left = space(&self.folder).1.saturating_sub(self.reserve);
        self.measured_at = Instant::now();
    }

    /// Fills the reserve and frees space for events, without deleting any. Returns whether there is enough
    /// space.
    pub fn recover(&mut self, connection: &Connection) -> bool {
        self.make_room(0, connection)
    }

    fn make_room(&mut self, needed: u64, connection: &Connection) -> bool {
        if !self.copy_log(connection) {
            // The checkpoint may have to enlarge the database.
            self.release();
            self.copy_log(connection);
        }
        let free = free_pages(connection).unwrap_or_default();
        self.reserve = reserve_of(space(&self.folder).0);
        if !free.can_be_given_back && free.bytes >= 4 * self.reserve {
            // New events fit into these pages and need space only in the log.
            self.reserve /= 4;
        }
        for _ in 0..SHRINK_STEPS {
            let is_whole = self.fill();
            self.measure();
            // Requires some extra space, or the disk would be full again at once.
            if is_whole && self.left >= needed.max(self.reserve / 2) {
                return true;
            }
            if !free.can_be_given_back || !self.shrink(connection) {
                break;
            }
        }
        self.fill();
        false
    }

    /// Returns free pages of the database to the file system. Returns whether there are fewer now.
    fn shrink(&self, connection: &Connection) -> bool {
        let before = free_pages(connection).unwrap_or_default().bytes;
        if before == 0 {
            return false;
        }
        self.release();
        // The vacuum moves pages, which takes space in the log.
        let vacuum = || -> rusqlite::Result<()> {
            let pages = self.reserve / 4 / page_size(connection)?;
            let mut steps = connection.prepare(&format!("PRAGMA incremental_vacuum({pages})"))?;
            let mut steps = steps.query([])?;
            while steps.next()?.is_some() {}
            Ok(())
        };
        if let Err(error) = vacuum() {
            tracing::debug!(%error, "incremental vacuum failed");
        }
        self.copy_log(connection);
        free_pages(connection).unwrap_or_default().bytes < before
    }

    /// Copies the write-ahead log into the database and truncates it. Returns false if a reader blocks this
    /// or the disk is too full.
    pub fn copy_log(&self, connection: &Connection) -> bool {
        let copied = connection
            .busy_timeout(COPY_TIMEOUT)
            .and_then(|()| self.on_disk.truncate_log(connection));
        if let Err(error) = connection.busy_timeout(crate::database::sqlite::BUSY_TIMEOUT) {
            tracing::warn!(%error, "cannot reset the lock timeout of the writer");
        }
        copied == Ok(true)
    }

    /// Empties the reserve file, for an operation that frees space.
    pub fn release(&self) {
        #[allow(clippy::disallowed_methods, reason = "not a database: the reserve file")]
        match OpenOptions::new().write(true).open(&self.file).and_then(|file| file.set_len(0)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, "cannot empty the reserve file {}", self.file.display());
            }
            _ => {}
        }
    }

    /// Fills the reserve file as far as possible. Returns whether it has its full size.
    fn fill(&self) -> bool {
        let filled = || -> io::Result<bool> {
            #[allow(clippy::disallowed_methods, reason = "not a database: the reserve file")]
            let file =
                OpenOptions::new().create(true).truncate(false).write(true).open(&self.file)?;
            let reserved = file.metadata()?.len();
            if reserved >= self.reserve {
                file.set_len(self.reserve)?;
                return Ok(true);
            }
            let free = space(&self.folder).1.saturating_sub(SLACK);
            let size = self.reserve.min(reserved.saturating_add(free));
            if size > reserved
                && let Err(error) = allocate(&file, reserved, size)
            {
                file.set_len(reserved)?;
                return Err(error);
            }
            Ok(size == self.reserve)
        };
        match filled() {
            Ok(is_whole) => is_whole,
            Err(error) => {
                tracing::debug!(%error, "cannot reserve disk space");
                // If the file system cannot reserve space at all, events are stored without a reserve.
                !is_full(&error)
            }
        }
    }
}

/// Whether SQLite failed for lack of space.
pub(crate) fn is_out_of_space(error: &rusqlite::Error) -> bool {
    error.sqlite_error().is_some_and(|error| {
        // The second one means that the shared-memory file (`-shm`) cannot grow.
        error.code == ErrorCode::DiskFull || error.extended_code == ffi::SQLITE_IOERR_SHMSIZE
    })
}

/// The same for an error of the operating system.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn reserve_of(total: u64) -> u64 {
    (total / RESERVE_SHARE).clamp(MIN_RESERVE, MAX_RESERVE)
}

/// Total and free bytes of a file system. Both are unlimited if the system does not report them.
fn space(folder: &Path) -> (u64, u64) {
    match nostr_gateway_sys::filesystem::disk_usage(folder) {
        Ok(disk) if disk.size > 0 => (disk.size, disk.free),
        _ => (u64::MAX, u64::MAX),
    }
}

/// Extends a file with allocated blocks, not with a hole.
fn allocate(file: &File, from: u64, to: u64) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        use rustix::{fs::FallocateFlags, io::Errno};
        match rustix::fs::fallocate(file, FallocateFlags::empty(), from, to - from) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => {}
            allocated => return Ok(allocated?),
        }
    }
    write_blocks(file, from, to)
}

/// The same without `fallocate`. Does not write zeros, because some file systems do not store them.
fn write_blocks(mut file: &File, from: u64, to: u64) -> io::Result<()> {
    use io::{Seek, Write};
    const BLOCK: [u8; 4_096] = [0x5a; 4_096];
    file.seek(io::SeekFrom::Start(from))?;
    for at in (from..to).step_by(BLOCK.len()) {
        let length = usize::try_from(to - at).unwrap_or(BLOCK.len()).min(BLOCK.len());
        file.write_all(BLOCK.get(..length).unwrap_or(&BLOCK))?;
    }
    nostr_gateway_sys::filesystem::flush(file)
}

#[derive(Default)]
struct FreePages {
    bytes: u64,
    /// False for files of older versions, which have no incremental vacuum.
    can_be_given_back: bool,
}

fn free_pages(connection: &Connection) -> rusqlite::Result<FreePages> {
    const INCREMENTAL: i64 = 2;
    let ask = |pragma: &str| connection.query_row(pragma, [], |row| row.get::<_, i64>(0));
    Ok(FreePages {
        bytes: ask("PRAGMA freelist_count")?.unsigned_abs() * page_size(connection)?,
        can_be_given_back: ask("PRAGMA auto_vacuum")? == INCREMENTAL,
    })
}

/// Splits a removal into parts that need little space each, and returns the callback for the total. Other
/// commands stay whole and keep their callback.
pub(crate) fn divide(command: WriteCommand) -> (Vec<WriteCommand>, Answer) {
    let ignored = || Box::new(|_: Result<u64, StoreError>| {});
    match command {
        WriteCommand::Remove(Removal::Events(ids), answer) => {
            let part = |ids: &[_]| WriteCommand::Remove(Removal::Events(ids.to_vec()), ignored());
            (ids.chunks(CHUNK).map(part).collect(), answer)
        }
        WriteCommand::Evict(rows, answer) => (
            rows.chunks(CHUNK).map(|rows| WriteCommand::Evict(rows.to_vec(), ignored())).collect(),
            answer,
        ),
        whole => (vec![whole], ignored()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn database(path: &Path) -> Connection {
        let connection = Connection::open(path).unwrap();
        connection
            .execute_batch("PRAGMA auto_vacuum = INCREMENTAL; PRAGMA journal_mode = WAL")
            .unwrap();
        connection.execute_batch("CREATE TABLE t (x)").unwrap();
        connection
    }

    #[test]
    fn the_reserve_is_next_to_the_real_database() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let connection = database(&path);
        let mut space = DiskSpace::open(&path, DurableSeq::default());
        assert!(space.recover(&connection));
        let size = || std::fs::metadata(dir.path().join("db-reserve")).unwrap().len();
        assert_eq!(size(), space.reserve);
        assert!((MIN_RESERVE..=MAX_RESERVE).contains(&size()));
        space.release();
        assert_eq!(size(), 0);
        assert!(space.fill() && size() == space.reserve);
        space.reserve /= 4;
        assert!(space.fill() && size() == space.reserve);
        assert!(space.has_room_for(1, &connection) && !space.has_room_for(1 << 60, &connection));
        #[cfg(unix)]
        {
            let elsewhere = tempfile::tempdir().unwrap();
            let link = elsewhere.path().join("link");
            std::os::unix::fs::symlink(&path, &link).unwrap();
            assert_eq!(DiskSpace::open(&link, DurableSeq::default()).file, space.file);
        }
    }

    #[test]
    fn blocks_are_written_if_they_cannot_be_allocated() {
        let file = tempfile::tempfile().unwrap();
        write_blocks(&file, 0, 10_000).unwrap();
        write_blocks(&file, 10_000, 20_001).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 20_001);
    }

    #[test]
    fn free_pages_become_free_space() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let connection = database(&path);
        let fill = "INSERT INTO t VALUES (zeroblob(20000000)); DELETE FROM t";
        connection.execute_batch(fill).unwrap();
        let space = DiskSpace::open(&path, DurableSeq::default());
        assert!(space.copy_log(&connection));
        let size = || std::fs::metadata(&path).unwrap().len();
        assert!(size() > 20_000_000);
        while space.shrink(&connection) {}
        assert!(size() < 100_000, "{}", size());
        let free = free_pages(&connection).unwrap();
        assert!(free.bytes == 0 && free.can_be_given_back);
    }

    #[test]
    fn only_removals_are_split() {
        let ids = vec![nostr_gateway_protocol::EventId([7; 32]); 40];
        let (parts, _) = divide(WriteCommand::Remove(Removal::Events(ids), Box::new(drop)));
        let sizes = parts.iter().map(|part| match part {
            WriteCommand::Remove(Removal::Events(ids), _) => ids.len(),
            _ => 0,
        });
        assert_eq!(sizes.collect::<Vec<_>>(), [16, 16, 8]);
        assert_eq!(divide(WriteCommand::Evict((0..17).collect(), Box::new(drop))).0.len(), 2);
        assert_eq!(divide(WriteCommand::Run(Box::new(|_, _| Ok(0)), Box::new(drop))).0.len(), 1);
    }
}

//! Notices damage of the database, and looks for it on request.

use std::{
    fs, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use nostr_gateway_pipeline::StoreError;
use nostr_gateway_protocol::{Event, compute_id};
use nostr_gateway_sys::{filesystem, permissions, tasks};
use rusqlite::{Connection, ErrorCode, InterruptHandle};

use super::{open, sqlite};
use crate::{Store, data_dir::replace::unused_name, repair::pages::Pages};

/// How long [`check`] may read. The write-ahead log cannot restart during that time.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
const DAMAGED_LOG: &str = "damaged-log-";
pub(crate) const EMPTY: &str = "the file is empty";

/// Whether damage was found since the store was opened. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Damage(Arc<AtomicBool>);

impl Damage {
    /// Records a failure if damage has caused it.
    pub fn note(&self, error: &StoreError) {
        if error.is_damage() && !self.0.swap(true, Ordering::Relaxed) {
            tracing::error!("{error}");
        }
    }

    pub fn is_found(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

pub(crate) fn is_corruption(error: &rusqlite::Error) -> bool {
    is_corruption_code(error.sqlite_error_code())
}

/// SQLite's result code in an error of sqlx.
pub(crate) fn result_code(error: &sqlx::Error) -> Option<ErrorCode> {
    let code = error.as_database_error()?.code()?.parse().ok()?;
    Some(rusqlite::ffi::Error::new(code).code)
}

pub(crate) fn is_corruption_code(code: Option<ErrorCode>) -> bool {
    matches!(code, Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase))
}

/// Whether the database is an empty file although the store has been in use. SQLite would take it for a new
/// one, and delete its write-ahead log. Only a first start that is killed leaves an empty file, too.
pub(crate) fn was_emptied(database: &Path) -> bool {
    let length = |path: &Path| path.metadata().ok().map(|found| found.len());
    let [log, ..] = sqlite::files(database);
    let others = ["search.db", sqlite::REFUSALS].map(|name| database.with_file_name(name));
    length(database) == Some(0)
        && others.iter().chain([&log]).any(|path| length(path).is_some_and(|length| length > 0))
}

/// Reports the commits that SQLite is about to drop, and keeps a copy for `repair`. The start goes on, because
/// after a power failure, commits that were never acknowledged look the same.
#[allow(clippy::disallowed_methods, reason = "not live: the store is not open yet")]
pub(crate) fn preserve_log(database: &Path) -> Option<()> {
    let ([log, ..], data_dir) = (sqlite::files(database), database.parent()?);
    let commits = log.exists().then(|| Pages::open(database))?.ok()?.commits;
    if commits.behind_damage == 0 {
        return commits.is_incomplete.then(|| {
            tracing::warn!(
                "the last commit in the write-ahead log is unfinished or damaged, and is dropped"
            )
        });
    }
    let folder = data_dir.join(unused_name(data_dir, DAMAGED_LOG));
    let copy = || {
        if filesystem::disk_usage(data_dir)?.free < 2 * sqlite::sizes(data_dir) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        permissions::create_private_dir(&folder)?;
        fs::copy(database, folder.join("gateway.db"))?;
        fs::copy(&log, folder.join("gateway.db-wal"))
    };
    let advice = match copy() {
        Ok(_) => recovery_advice(&folder),
        Err(error) => {
            let _ = fs::remove_dir_all(&folder);
            format!("cannot keep a copy: {error}")
        }
    };
    tracing::error!(
        commits = commits.behind_damage,
        "the write-ahead log is damaged, so the last events, deletions and bans are missing; {advice}"
    );
    Some(())
}

fn recovery_advice(folder: &Path) -> String {
    format!(
        "to recover the events, run `repair` and `export` with --data-dir {}, `import --budget` the file \
         here, and delete that folder; repeat your last commands, which audit.jsonl lists",
        folder.display()
    )
}

/// What `doctor` says while there is a copy of a damaged log.
pub fn log_finding(data_dir: &Path) -> Option<String> {
    let copy = fs::read_dir(data_dir)
        .ok()?
        .flatten()
        .find(|entry| entry.file_name().to_string_lossy().starts_with(DAMAGED_LOG))?;
    Some(format!(
        "changes were lost behind damage in the write-ahead log; {}",
        recovery_advice(&copy.path())
    ))
}

/// Runs `integrity_check` or `quick_check`, and returns its first finding.
pub(crate) fn first_finding(
    connection: &Connection,
    pragma: &str,
) -> rusqlite::Result<Option<String>> {
    match connection.query_row(&format!("PRAGMA {pragma}(1)"), [], |row| row.get::<_, String>(0)) {
        // The first line names the database.
        Ok(found) => Ok(found.lines().next_back().filter(|line| *line != "ok").map(str::to_owned)),
        Err(error) if is_corruption(&error) => Ok(Some(error.to_string())),
        Err(error) => Err(error),
    }
}

/// Ends a check whose result is no longer awaited.
struct Interrupt(InterruptHandle);

impl Drop for Interrupt {
    fn drop(&mut self) {
        self.0.interrupt();
    }
}

/// Reads the database of a data directory, in use or not, for a limited time. Returns whether it has read all.
///
/// # Errors
/// When it is damaged, or cannot be read.
pub async fn check(data_dir: &Path) -> Result<bool, StoreError> {
    let path = data_dir.join("gateway.db");
    if was_emptied(&path) {
        return Err(StoreError::damaged(EMPTY));
    }
    let connection = open::reader(&path)?;
    let _interrupt = Interrupt(connection.get_interrupt_handle());
    match tokio::time::timeout(CHECK_TIMEOUT, tasks::blocking(move || read_all(&connection))).await
    {
        Ok(read) => read.map_err(|error| StoreError::Other(error.to_string()))?.map(|()| true),
        Err(_) => Ok(false),
    }
}

fn read_all(connection: &Connection) -> Result<(), StoreError> {
    if let Some(finding) = first_finding(connection, "quick_check")? {
        return Err(StoreError::damaged(finding));
    }
    check_events(connection)
}

/// Finds changed events, which SQLite's checks miss: it has no checksums, but the id of an event is one.
pub(crate) fn check_events(connection: &Connection) -> Result<(), StoreError> {
    if !connection.table_exists(None::<&str>, "events")? {
        return Ok(());
    }
    let mut events = connection.prepare("SELECT row, json FROM events")?;
    let mut rows = events.query([])?;
    while let Some(row) = rows.next()? {
        let event = row.get_ref(1)?.as_str().ok().and_then(|json| Event::parse(json).ok());
        if event.is_none_or(|event| compute_id(&event) != event.id) {
            let row: i64 = row.get(0)?;
            return Err(StoreError::damaged(format!("the event in row {row} has changed")));
        }
    }
    Ok(())
}

impl Store {
    /// Records a failure outside the store's own queries. If it is damage, the list of problems shows it.
    pub fn note_failure(&self, error: &StoreError) {
        self.memory.damage.note(error);
    }
}

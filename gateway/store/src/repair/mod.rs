//! Builds a new database from what can be read of a damaged one.
//!
//! The bundled SQLite has neither its recovery extension nor `sqlite_dbpage`, and that extension would not
//! tell current rows from stale ones. So `pages` and `btree` read the file, `survey` finds the pages in use,
//! `salvage` copies their rows, and `reconcile` makes these consistent.
//!
//! Events do not pass the pipeline again: it would decide their audience by today's rules. Their signatures
//! are verified. The damaged file is only read, and [`replace`] moves it aside when the new one is on disk.

mod btree;
mod bytes;
mod files;
mod log;
pub(crate) mod pages;
mod reconcile;
mod salvage;
mod survey;

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use nostr_gateway_sys::tasks;
use rusqlite::{Connection, types::Value};
use serde::Serialize;

use crate::{
    OpenError,
    data_dir::{DataDir, replace},
    database::{open, sqlite},
};
use pages::Pages;
use survey::Survey;

/// The result of a repair.
#[derive(Debug, Serialize)]
pub struct Repaired {
    /// The events in the new database.
    pub events: u64,
    /// `None` if the number of stored events is lost, too.
    pub lost_events: Option<u64>,
    /// Events whose audience was in doubt. Only local programs can read them.
    pub made_private: u64,
    /// The tables that have lost rows, or may have.
    pub damaged_tables: Vec<String>,
    /// Private topics whose members are no longer known. They count as left.
    pub lost_private_topics: Vec<String>,
    /// Bans or similar decisions may be lost, so streams send no earlier event before the operator says so.
    pub is_sending_in_doubt: bool,
    /// The files of private topics that were verified, and stay.
    pub topic_files: u64,
    /// Those that are in `before`, because they are damaged or have lost their rows.
    pub moved_files: u64,
    /// The folder with the damaged database.
    pub before: PathBuf,
}

/// Why a repair failed.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error("nothing was changed: cannot read {}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error(
        "nothing was changed: the database is from a newer version of nostr-gateway (migration {0}); \
         repair it with that version"
    )]
    NewerVersion(i64),
    #[error(
        "nothing was changed: cannot write the new database: {0}; it needs as much free space as the \
         old one"
    )]
    Write(String),
    #[error("cannot put the new database in place: {0}; fix this and try again")]
    Replace(io::Error),
    #[error("the database was not changed: cannot check the folder `files`: {0}")]
    Files(io::Error),
}

impl From<io::Error> for RepairError {
    fn from(error: io::Error) -> Self {
        Self::Write(error.to_string())
    }
}

impl From<rusqlite::Error> for RepairError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Write(error.to_string())
    }
}

impl From<OpenError> for RepairError {
    fn from(error: OpenError) -> Self {
        Self::Write(error.to_string())
    }
}

/// Replaces the database of a data directory whose store is not open. `progress` gets numbers of bytes.
///
/// # Errors
/// When the old database cannot be opened as a file, or the new one cannot be written.
pub async fn repair(
    data_dir: &DataDir,
    progress: impl FnMut(u64, u64) + Send + 'static,
) -> Result<Repaired, RepairError> {
    let data_dir = data_dir.path();
    let path = data_dir.join("gateway.db");
    let pages = Pages::open(&path).map_err(|error| RepairError::Read { path, error })?;
    let folder = replace::begin(data_dir)?;
    let aside = replace::unused_name(data_dir, replace::BEFORE_REPAIR);
    let built = build(
        pages,
        data_dir.to_owned(),
        folder.join("gateway.db"),
        data_dir.join(&aside),
        progress,
    )
    .await;
    if built.is_ok() {
        replace::commit(data_dir, &aside).map_err(RepairError::Replace)?;
    } else {
        // Otherwise the next use of the data directory deletes it.
        let _ = replace::discard(&folder);
    }
    built
}

async fn build(
    pages: Pages,
    data_dir: PathBuf,
    path: PathBuf,
    before: PathBuf,
    progress: impl FnMut(u64, u64) + Send + 'static,
) -> Result<Repaired, RepairError> {
    let is_log_whole = !pages.commits.is_incomplete;
    let mut survey = tasks::blocking(move || Survey::new(pages)).await?;
    let (version, stored) = (version(&mut survey), stored_events(&mut survey));
    let current = open::migrations().iter().map(|migration| migration.version).max().unwrap_or(0);
    if let Some(newer) = version.filter(|version| *version > current) {
        return Err(RepairError::NewerVersion(newer));
    }
    // Damage may have stopped an upgrade, so the rows are copied in their own schema, and then migrated.
    open::migrate_to(&path, version.unwrap_or(current)).await?;
    let damaged = edit(&path, move |database| {
        let transaction = database.transaction()?;
        let damaged = salvage::copy(&mut survey, &transaction, version.is_some(), progress)?;
        transaction.commit().map(|()| damaged)
    });
    let damaged_tables = Vec::from_iter(damaged.await?);
    open::migrate_to(&path, current).await?;
    let was_migrated = version.is_some_and(|version| version < current);
    let reconcile::RepairSummary { events, made_private, lost_private_topics, is_sending_in_doubt } =
        edit(&path, move |database| reconcile::run(database, was_migrated)).await?;
    let lost_events =
        stored.map(|stored| stored.saturating_sub(events)).filter(|lost| *lost > 0 || is_log_whole);
    let (kept, aside) = (edit(&path, files::kept).await?, before.clone());
    let checked = tasks::blocking(move || files::move_aside(&data_dir, &aside, &kept)).await?;
    let files::CheckedFiles { intact: topic_files, moved: moved_files } =
        checked.map_err(RepairError::Files)?;
    Ok(Repaired {
        events,
        lost_events,
        made_private,
        damaged_tables,
        lost_private_topics,
        is_sending_in_doubt,
        topic_files,
        moved_files,
        before,
    })
}

/// Changes the new database, and syncs it to disk.
async fn edit<T: Send + 'static>(
    path: &Path,
    change: impl FnOnce(&mut Connection) -> rusqlite::Result<T> + Send + 'static,
) -> Result<T, RepairError> {
    let path = path.to_owned();
    let edited = tasks::blocking(move || -> Result<T, RepairError> {
        let mut database = sqlite::open_draft(&path)?;
        // Rows arrive in the order of their pages.
        database.pragma_update(None, "foreign_keys", false)?;
        sqlite::reuse_statements(&database)?;
        let result = change(&mut database)?;
        database.close().map_err(|(_, error)| error)?;
        #[allow(clippy::disallowed_methods, reason = "not live: its only connection is closed")]
        let file = File::options().write(true).open(&path)?;
        sqlite::flush(&file)?;
        Ok(result)
    });
    edited.await?
}

/// The last migration of the damaged database. They are numbered from 1, so a wrong number stands out.
fn version(survey: &mut Survey) -> Option<i64> {
    let rows = survey.rows("_sqlx_migrations")?;
    let last = i64::try_from(rows.len()).ok()?;
    rows.iter().any(|row| row.values.first() == Some(&Value::Integer(last))).then_some(last)
}

/// The number of events before the damage.
fn stored_events(survey: &mut Survey) -> Option<u64> {
    let rows = survey.rows("totals")?;
    let events = rows.iter().filter_map(|row| match row.values.as_slice() {
        [Value::Integer(0), Value::Integer(0..), Value::Integer(events), ..] => {
            u64::try_from(*events).ok()
        }
        _ => None,
    });
    Some(events.fold(0, u64::saturating_add))
}

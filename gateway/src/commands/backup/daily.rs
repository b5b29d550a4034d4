//! Writes a backup each day, and deletes the oldest of these (`storage.daily_backups`).
//!
//! The files are the whole state: a backup is due while the folder has none with today's date, in UTC. An incomplete one
//! gets another name, so it is tried again, and its problem returns after a restart.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{sync::watch, time::timeout};

use super::{Backup, Written, create_folder};
use crate::{
    audit::Actor,
    clock::unix_now,
    commands::{AnyCommand, CommandError, Gateway, format::size},
    config::Config,
    pipeline::{
        StoreError,
        problems::{self, Problem, ProblemCode, ProblemSource},
    },
    protocol::input::date_text,
    store::backup::{has_all_pages, space_for_backup},
    tasks,
};

/// Timers stand still while a laptop sleeps, so the date is checked often.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// An attempt that fails may have copied the whole database.
const RETRY_INTERVAL: Duration = Duration::from_secs(3_600);
/// The name of a daily backup, with a zero for each digit of the date.
const NAME_PATTERN: &str = "daily-0000-00-00.backup";
/// In a linked folder, it has the endpoint id of the gateway that writes there.
const OWNER_FILE: &str = "daily.owner";
const ENDING: &str = ".backup";
const INCOMPLETE_ENDING: &str = ".incomplete.backup";

#[derive(Default)]
pub struct DailyBackups {
    /// What went wrong with the last one.
    fault: Mutex<Option<Report>>,
}

struct Report {
    why: String,
    /// Today's backup does not end it: an old one could not be deleted.
    outlasts_backup: bool,
}

/// Why a day has no good backup.
enum Fault {
    NoSpace { needed: u64, available: u64 },
    Failed(CommandError),
    NotPruned(io::Error),
}

impl<E: Into<CommandError>> From<E> for Fault {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl DailyBackups {
    /// Runs until it is dropped, which also cancels a backup in flight.
    pub async fn run(
        self: Arc<Self>,
        gateway: Arc<Gateway>,
        mut config: watch::Receiver<Arc<Config>>,
    ) {
        loop {
            let max_files = config.borrow_and_update().storage.daily_backups;
            let delay = self.check(&gateway, max_files).await;
            if let Ok(Err(_)) = timeout(delay, config.changed()).await {
                return;
            }
        }
    }

    /// Writes today's backup if it is due. Returns the time until the next check.
    async fn check(&self, gateway: &Arc<Gateway>, max_files: u64) -> Duration {
        if max_files == 0 {
            *self.fault.lock() = None;
            return RETRY_INTERVAL;
        }

        let fault = match back_up(gateway, max_files).await {
            Ok(was_due) => {
                self.fault.lock().take_if(|report| was_due || !report.outlasts_backup);
                return CHECK_INTERVAL;
            }
            Err(fault) => fault,
        };

        let outlasts_backup = matches!(fault, Fault::NotPruned(_));
        let (why, delay) = match fault {
            Fault::NoSpace { needed, available } => {
                let (needed, available) = (size(needed), size(available));
                let why = format!(
                    "it was skipped: it needs {needed}, and the disk can spare {available}"
                );
                (why, CHECK_INTERVAL)
            }
            Fault::Failed(error) => (error.error, RETRY_INTERVAL),
            Fault::NotPruned(error) => {
                (format!("cannot delete an old one: {error}"), RETRY_INTERVAL)
            }
        };
        *self.fault.lock() = Some(Report { why, outlasts_backup });
        delay
    }
}

/// Returns whether a backup was due.
async fn back_up(gateway: &Arc<Gateway>, max_files: u64) -> Result<bool, Fault> {
    let folder = create_folder(&gateway.data_dir).await?;
    claim(&folder, &gateway.running()?.gossip.endpoint_id().to_string()).await?;

    let name = name_at(unix_now());
    let file = folder.join(&name);
    if tokio::fs::try_exists(&file).await? {
        return require_all_pages(file).await.map(|()| false);
    }

    let files = gateway.running()?.files.usage().await;
    let needed = gateway.store.bytes() + files.upload_bytes + files.fetched_bytes;
    let available = space_for_backup(&folder);
    if needed > available {
        return Err(Fault::NoSpace { needed, available });
    }

    // The command verifies the file before that gets its name. What it lacks may be in the earlier ones.
    let backup = Backup { if_incomplete: Some(folder.join(incomplete(&name))), ..Backup::to(file) };
    let written = write(gateway, backup).await?;
    if let Some(flaw) = flaw_of(&written) {
        tasks::blocking(move || prune_incomplete(&folder, &name, max_files)).await??;
        let why = format!("it is incomplete, so the earlier ones are kept: {flaw}");
        return Err(CommandError::failed(why).into());
    }

    tracing::info!(file = written.file, "wrote the daily backup");
    let pruned = tasks::blocking(move || prune(&folder, &name, max_files)).await?;
    pruned.map_err(Fault::NotPruned)?;
    Ok(true)
}

/// Another program may have left a placeholder or a part of a copy under today's name.
async fn require_all_pages(file: PathBuf) -> Result<(), Fault> {
    let why = format!("{} is empty, cut off or no backup; delete it", file.display());
    let has_all = tasks::blocking(move || has_all_pages(&file)).await??;
    if has_all { Ok(()) } else { Err(CommandError::failed(why).into()) }
}

/// Two gateways that link to one folder would take each other's backups for their own, and delete them.
async fn claim(folder: &Path, endpoint: &str) -> Result<(), Fault> {
    if !tokio::fs::symlink_metadata(folder).await?.is_symlink() {
        return Ok(());
    }

    let file = folder.join(OWNER_FILE);
    match tokio::fs::read_to_string(&file).await {
        Ok(owner) if owner.trim() == endpoint => Ok(()),
        Ok(owner) if !owner.trim().is_empty() => Err(CommandError::failed(format!(
            "another gateway has its daily backups in the linked folder; use another one, or delete {}",
            file.display()
        ))
        .into()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(tokio::fs::write(&file, endpoint).await?),
    }
}

async fn write(gateway: &Arc<Gateway>, backup: Backup) -> Result<Written, CommandError> {
    let done =
        Box::new(backup).execute(gateway.clone(), Actor::Schedule).await.finish(drop).await?;
    serde_json::from_value(done).map_err(CommandError::failed)
}

fn flaw_of(written: &Written) -> Option<String> {
    if let Some(fault) = &written.secrets_fault {
        return Some(format!("its secrets cannot be opened: {fault}"));
    }
    if written.lost_files > 0 {
        return Some(
            "files of this gateway's users are gone from the disk; `doctor` counts them".to_owned(),
        );
    }
    written.damaged_files.first().map(|name| format!("files/{name} is damaged"))
}

fn name_at(unix_seconds: u64) -> String {
    let time = date_text(unix_seconds);
    format!("daily-{}.backup", time.split(' ').next().unwrap_or_default())
}

/// The name of a day's backup if that is incomplete.
fn incomplete(name: &str) -> String {
    name.replace(ENDING, INCOMPLETE_ENDING)
}

fn is_daily(name: &str) -> bool {
    let name = name.replace(INCOMPLETE_ENDING, ENDING);
    let fits = |(found, wanted): (u8, u8)| match wanted {
        b'0' => found.is_ascii_digit(),
        _ => found == wanted,
    };
    name.len() == NAME_PATTERN.len() && name.bytes().zip(NAME_PATTERN.bytes()).all(fits)
}

/// The names of the daily backups in a folder, newest first. A file that lacks pages is none, so it displaces no
/// good one. Blocks.
///
/// # Errors
/// When the folder cannot be read.
pub fn daily_files(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_file = is_daily(&name) && entry.file_type()?.is_file();
        if is_file && has_all_pages(&entry.path()).unwrap_or(false) {
            names.push(name);
        }
    }
    names.sort_by(|a, b| b.cmp(a));
    Ok(names)
}

/// Later dates show a wrong clock, then or now, so such files are neither counted nor deleted. Blocks.
fn files_until(folder: &Path, today: &str) -> io::Result<Vec<String>> {
    let mut names = daily_files(folder)?;
    names.retain(|name| name.as_str() <= today);
    Ok(names)
}

/// How many daily backups count for the limit now. Blocks.
///
/// # Errors
/// When the folder cannot be read.
pub fn count_daily_files(folder: &Path) -> io::Result<u64> {
    Ok(files_until(folder, &name_at(unix_now()))?.len() as u64)
}

/// Keeps so many daily backups up to today's, which is complete. Blocks.
fn prune(folder: &Path, today: &str, max_files: u64) -> io::Result<()> {
    let earlier_attempt = folder.join(incomplete(today));
    if earlier_attempt.is_file() {
        fs::remove_file(earlier_attempt)?;
    }

    let mut excess = files_until(folder, today)?
        .into_iter()
        .skip(usize::try_from(max_files).unwrap_or(usize::MAX));
    excess.try_for_each(|name| fs::remove_file(folder.join(name)))
}

/// A file that is lost for good makes each day's backup incomplete, so these have a limit of their own. Blocks.
fn prune_incomplete(folder: &Path, today: &str, max_files: u64) -> io::Result<()> {
    let mut names = files_until(folder, &incomplete(today))?;
    names.retain(|name| name.ends_with(INCOMPLETE_ENDING));
    let mut excess = names.into_iter().skip(usize::try_from(max_files).unwrap_or(usize::MAX));
    excess.try_for_each(|name| fs::remove_file(folder.join(name)))
}

impl ProblemSource for DailyBackups {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        let problem = |report: &Report| {
            let effect = format!("today has no good daily backup; {}", report.why);
            Problem::new(ProblemCode::BackupFailed, "", effect).remedy(
                "put that right, and the gateway tries again; or back up to another disk",
                "backup FILE",
            )
        };
        problems::known(Vec::from_iter(self.fault.lock().as_ref().map(problem)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two pages of 512 bytes.
    fn database() -> Vec<u8> {
        let mut bytes = b"SQLite format 3\0\x02\0".to_vec();
        bytes.resize(1_024, 0);
        bytes[31] = 2;
        bytes
    }

    #[test]
    fn files_that_lack_pages_displace_no_backup() {
        let whole = database();
        for content in [&whole[..0], &whole[..20], &whole[..1_023], &[b'x'; 1_024]] {
            let folder = tempfile::tempdir().unwrap();
            let names = [15, 14, 13].map(|day| format!("daily-2027-01-{day}.backup"));
            for (name, content) in names.iter().zip([&whole, content, &whole]) {
                fs::write(folder.path().join(name), content).unwrap();
            }

            prune(folder.path(), &names[0], 2).unwrap();
            assert_eq!(daily_files(folder.path()).unwrap(), [&*names[0], &*names[2]]);
        }
    }

    #[test]
    fn only_daily_backups_before_the_newest_ones_are_pruned() {
        let today = name_at(1_800_000_000);
        let cases = [
            (today.as_str(), true),
            ("daily-2027-01-14.incomplete.backup", true),
            ("daily-2027-01-13.backup", true),
            ("daily-2027-01-02.backup", false),
            ("daily-2025-12-31.backup", false),
            ("daily-2031-01-01.backup", true),
            ("gateway-1700000000.backup", true),
            ("daily-2020-01-01.backup.keep", true),
            ("daily-2020-01-01 copy.backup", true),
            ("daily-last-go-od.backup", true),
            ("daily-2027-01-15.incomplete.backup", false),
            ("daily-2027-01-01.incomplete.backup", false),
        ];
        let folder = tempfile::tempdir().unwrap();
        for (name, _) in cases {
            fs::write(folder.path().join(name), database()).unwrap();
        }
        fs::create_dir(folder.path().join("daily-2020-02-02.backup")).unwrap();

        prune(folder.path(), &today, 3).unwrap();
        assert_eq!(today, "daily-2027-01-15.backup");
        for (name, stays) in cases {
            assert_eq!(folder.path().join(name).exists(), stays, "{name}");
        }
    }

    #[test]
    fn incomplete_backups_displace_only_each_other() {
        let cases = [
            ("daily-2027-01-15.incomplete.backup", true),
            ("daily-2027-01-14.incomplete.backup", true),
            ("daily-2027-01-13.incomplete.backup", false),
            ("daily-2027-01-12.backup", true),
        ];
        let folder = tempfile::tempdir().unwrap();
        for (name, _) in cases {
            fs::write(folder.path().join(name), database()).unwrap();
        }

        prune_incomplete(folder.path(), "daily-2027-01-15.backup", 2).unwrap();
        for (name, stays) in cases {
            assert_eq!(folder.path().join(name).exists(), stays, "{name}");
        }
    }
}

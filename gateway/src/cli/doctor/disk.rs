//! Checks free space, write access and speed of the disk with the data directory.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
    time::{Duration, Instant},
};

use crate::{
    commands::format::size,
    data_dir::{self, network},
    gossip::doctor::{CheckResult, CheckStatus},
    permissions::{Insecure, Trust},
    store::database::sqlite,
};

const SPACE: &str = "disk space";
const WRITE: &str = "data directory";
const FILE_SYSTEM: &str = "file system";

/// Limits for a warning and for a failure. Below the second, the next events may not be stored.
const WARN_FREE_BYTES: u64 = 1_000_000_000;
const FAIL_FREE_BYTES: u64 = 100_000_000;

/// Every commit waits for such a write, so a slower disk slows down publishing.
const SLOW_SYNC_TIME: Duration = Duration::from_millis(100);

pub(super) fn check(data_dir: &Path) -> Vec<CheckResult> {
    // A data directory that does not exist yet is created in the nearest existing folder above it.
    let existing = data_dir.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("/"));
    let mut checks = vec![space(existing), write(data_dir), file_system(data_dir)];
    let database = data_dir.join("gateway.db");
    if database.is_symlink()
        && let Some(folder) = sqlite::real_path(&database).parent()
    {
        checks.extend([space(folder), write(folder)]);
    }
    checks
}

fn file_system(data_dir: &Path) -> CheckResult {
    match network::find(data_dir) {
        Some(found) => {
            CheckResult::new(FILE_SYSTEM, CheckStatus::Warning, found).advise(network::ADVICE)
        }
        None if cfg!(any(target_os = "linux", target_os = "android")) => CheckResult::new(
            FILE_SYSTEM,
            CheckStatus::Ok,
            "the database is not on a network file system",
        ),
        None => CheckResult::new(
            FILE_SYSTEM,
            CheckStatus::NotChecked,
            "cannot be detected on this system",
        ),
    }
}

fn free(path: &Path) -> io::Result<u64> {
    crate::filesystem::disk_usage(path).map(|disk| disk.free)
}

fn space(path: &Path) -> CheckResult {
    let advice = "free disk space, or limit storage with storage.max_bytes and [[retention]]";
    match free(path) {
        Ok(free) => {
            let found = format!("{} free in {}", size(free), path.display());
            match free {
                ..FAIL_FREE_BYTES => {
                    CheckResult::new(SPACE, CheckStatus::Failed, found).advise(advice)
                }
                FAIL_FREE_BYTES..WARN_FREE_BYTES => {
                    CheckResult::new(SPACE, CheckStatus::Warning, found).advise(advice)
                }
                _ => CheckResult::new(SPACE, CheckStatus::Ok, found),
            }
        }
        Err(error) => CheckResult::new(SPACE, CheckStatus::NotChecked, error.to_string()),
    }
}

fn write(data_dir: &Path) -> CheckResult {
    if let Err(Insecure { found, advice }) = data_dir::check(data_dir) {
        // Nothing is written there either: another user may have placed a symbolic link to some other file.
        return CheckResult::new(WRITE, CheckStatus::Failed, found).advise(advice);
    }
    if !data_dir.exists() {
        let found = format!("{} is created at the first start", data_dir.display());
        return CheckResult::new(WRITE, CheckStatus::NotChecked, found);
    }
    match try_write(data_dir) {
        Ok(elapsed) if elapsed < SLOW_SYNC_TIME => {
            match Trust::of_process().foreign_parent(data_dir) {
                Some(Insecure { found, advice }) => {
                    CheckResult::new(WRITE, CheckStatus::Warning, found).advise(advice)
                }
                None => {
                    let found =
                        format!("written and synced in {:.1} ms", elapsed.as_secs_f64() * 1_000.0);
                    CheckResult::new(WRITE, CheckStatus::Ok, found)
                }
            }
        }
        Ok(elapsed) => {
            let advice = "publishing waits for the disk: use a faster one for the data directory, or \
                          storage.durability = \"normal\"";
            let found = format!("a write takes {} ms to reach the disk", elapsed.as_millis());
            CheckResult::new(WRITE, CheckStatus::Warning, found).advise(advice)
        }
        Err(error) => {
            let advice = "the data directory must be writable for the user who runs the gateway; or \
                          choose another one with --data-dir";
            let found = format!("cannot write in {}: {error}", data_dir.display());
            CheckResult::new(WRITE, CheckStatus::Failed, found).advise(advice)
        }
    }
}

fn try_write(data_dir: &Path) -> io::Result<Duration> {
    let path = data_dir.join("doctor.tmp");
    let written = (|| {
        let mut file = File::create(&path)?;
        let started_at = Instant::now();
        file.write_all(&[0x5a; 4_096])?;
        crate::filesystem::flush(&file)?;
        Ok(started_at.elapsed())
    })();
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => written,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn the_disk_of_a_linked_database_is_checked_too() {
        let (data, disk) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let link = data.path().join("gateway.db");
        std::os::unix::fs::symlink(disk.path().join("events.db"), link).unwrap();
        let checks = check(data.path());
        assert_eq!(checks.len(), 5);
        assert!(checks[3].found.contains(disk.path().to_str().unwrap()), "{checks:?}");
    }

    #[test]
    fn the_check_leaves_the_directory_unchanged() {
        let data = tempfile::tempdir().unwrap();
        let checks = check(data.path());
        let is_checked = |check: &CheckResult| check.verdict != CheckStatus::NotChecked;
        assert!(checks.iter().take(2).all(is_checked), "{checks:?}");
        assert_eq!(fs::read_dir(data.path()).unwrap().count(), 0);
        let absent = check(&data.path().join("a/b"));
        assert_eq!(absent[1].verdict, CheckStatus::NotChecked);
        assert!(!data.path().join("a").exists());
        let file = data.path().join("file");
        fs::write(&file, "").unwrap();
        assert_eq!(check(&file)[1].verdict, CheckStatus::Failed);
    }
}

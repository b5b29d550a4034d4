//! Replaces the files of a data directory with those of a backup, or its database with a repaired one. A crash
//! at any time leaves the old files or the new ones, but never a mixture.
//!
//! This uses only renames within the data directory. The folder `restore.new` collects the new files, and
//! is discarded after a crash. Renaming it to `restore.ready` schedules the restore. Then all old files are
//! moved aside, the folder becomes `restore.placing`, and the new files are moved into place. Opening the
//! data directory finishes an interrupted restore.
//!
//! If `gateway.db` is a link, it stays one, because the data directory may not have enough space for the
//! database. The new database is written beside the old one, and the restore's folder links to it. The old
//! database is renamed there, and the folder with the old files links to it.

use std::{
    ffi::OsString,
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use nostr_gateway_pipeline::traits::files::FOLDER;
use nostr_gateway_sys::{clock::unix_now, filesystem::rename};

use crate::database::sqlite;

/// Prefixes for the name of the folder with the old files. With the second, secrets and plugins stay in place.
pub const BEFORE_RESTORE: &str = "before-restore-";
pub const BEFORE_REPAIR: &str = "before-repair-";

const NEW: &str = "restore.new";
const READY: &str = "restore.ready";
const PLACING: &str = "restore.placing";
/// A file in the restore's folder. It contains the name of the folder for the old files.
const ASIDE: &str = "aside";
const DATABASE: &str = "gateway.db";
/// Suffix for the name of a new database at a link's target, until it replaces the old one.
const INCOMING: &str = ".restore";
/// The files that belong to one database.
const OF_DATABASE: [&str; 5] =
    [DATABASE, "gateway.db-wal", "gateway.db-shm", "gateway.db-journal", "import.json"];
/// The sessions of the web page. No backup contains them, so a restore signs all browsers out.
pub const SESSIONS: &str = "page-sessions";
/// Other files that a restored data directory has only if the backup contains them.
const OF_BACKUP: [&str; 6] =
    ["secrets.age", "keyring.json", "grants.toml", "plugins", FOLDER, SESSIONS];
/// Deleted, because it can be rebuilt.
const INDEX: &str = "search.db";

/// A name for the folder with the old files. What was set aside earlier is never overwritten.
pub fn unused_name(data_dir: &Path, prefix: &str) -> String {
    let mut names = (0..).map(|n: u32| match n {
        0 => format!("{prefix}{}", unix_now()),
        n => format!("{prefix}{}-{n}", unix_now()),
    });
    names.find(|name| !data_dir.join(name).exists()).unwrap_or_default()
}

/// Creates an empty folder for the new files. If the database is a link, the folder has a link to the place
/// for the new one.
///
/// # Errors
/// When it cannot be created.
pub fn begin(data_dir: &Path) -> io::Result<PathBuf> {
    let new = data_dir.join(NEW);
    discard(&new)?;
    fs::create_dir(&new)?;
    #[cfg(unix)]
    if data_dir.join(DATABASE).is_symlink() {
        let real = sqlite::real_path(&data_dir.join(DATABASE));
        let folder = real.parent().unwrap_or(Path::new("."));
        // Absolute, because the data directory may be moved later.
        let folder = fs::canonicalize(folder).map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", folder.display()))
        })?;
        let name = real.file_name().unwrap_or_default();
        let incoming = sqlite::with_ending(&folder.join(name), INCOMING);
        sqlite::remove(sqlite::names(&incoming))?;
        std::os::unix::fs::symlink(incoming, new.join(DATABASE))?;
    }
    Ok(new)
}

/// Deletes such a folder if it exists, and a new database at a link's target.
///
/// # Errors
/// When something cannot be deleted.
pub fn discard(new: &Path) -> io::Result<()> {
    if let Some(incoming) = incoming(new) {
        sqlite::remove(sqlite::names(&incoming))?;
    }
    remove(new)
}

/// The new database at a link's target, if it does not have its final name yet.
fn incoming(folder: &Path) -> Option<PathBuf> {
    let incoming = fs::read_link(folder.join(DATABASE)).ok()?;
    incoming.to_str()?.ends_with(INCOMING).then_some(incoming)
}

/// Puts the complete new files in place. Returns the folder with the old ones, if there were any.
///
/// # Errors
/// When a file cannot be moved. Opening the data directory tries again.
pub fn commit(data_dir: &Path, aside: &str) -> io::Result<Option<PathBuf>> {
    schedule(data_dir, aside)?;
    finish(data_dir)?;
    let aside = data_dir.join(aside);
    Ok(aside.exists().then_some(aside))
}

/// Schedules the complete new files to be put in place when the data directory is opened next.
///
/// # Errors
/// When this fails. The old files then stay in place.
pub fn schedule(data_dir: &Path, aside: &str) -> io::Result<()> {
    let new = data_dir.join(NEW);
    #[allow(clippy::disallowed_methods, reason = "not a database: a new file with one line")]
    let mut file = fs::File::create_new(new.join(ASIDE))?;
    file.write_all(aside.as_bytes())?;
    sqlite::flush(&file)?;
    // Windows cannot rename a folder with an open file in it.
    drop(file);
    sqlite::flush_folder(&new)?;
    rename(new, data_dir.join(READY))?;
    sqlite::flush_folder(data_dir)
}

/// Whether a restore is scheduled or interrupted. Until it is finished, its files may be in any folder.
pub fn is_begun(data_dir: &Path) -> bool {
    [READY, PLACING].iter().any(|name| data_dir.join(name).exists())
}

/// Whether there are files of any restore. Opening the data directory finishes or discards it.
pub fn is_in_progress(data_dir: &Path) -> bool {
    data_dir.join(NEW).exists() || is_begun(data_dir)
}

/// Finishes a scheduled restore, and discards one that was not scheduled. Returns whether there was one to
/// finish. The caller must hold the directory's lock.
///
/// # Errors
/// When a file cannot be moved.
pub fn finish(data_dir: &Path) -> io::Result<bool> {
    discard(&data_dir.join(NEW))?;
    let (ready, placing) = (data_dir.join(READY), data_dir.join(PLACING));
    if ready.exists() {
        #[allow(
            clippy::disallowed_methods,
            reason = "not a database: the line that `schedule` wrote"
        )]
        let aside = fs::read_to_string(ready.join(ASIDE))?;
        let is_backup = !aside.starts_with(BEFORE_REPAIR);
        let aside = data_dir.join(Path::new(aside.trim()).file_name().unwrap_or_default());
        let incoming = incoming(&ready);
        if let Some(incoming) = &incoming {
            put_aside_elsewhere(incoming, &aside)?;
        }
        for name in OF_DATABASE.into_iter().chain(OF_BACKUP.into_iter().filter(|_| is_backup)) {
            let path = data_dir.join(name);
            let stays = name == DATABASE && incoming.is_some() && path.is_symlink();
            if !stays && fs::symlink_metadata(&path).is_ok() {
                fs::create_dir_all(&aside)?;
                rename(&path, aside.join(name))?;
            }
        }
        let key = data_dir.join("secrets.key");
        if is_backup && key.exists() && !aside.join("secrets.key").exists() {
            if ready.join("secrets.key").exists() {
                // Also if there are no other old files, because what it encrypts may be elsewhere.
                fs::create_dir_all(&aside)?;
                rename(&key, aside.join("secrets.key"))?;
            } else if aside.exists() {
                // It decrypts the old secrets, and perhaps the new ones too, so the old files get a copy.
                copy_key(&key, &aside)?;
            }
        }
        sqlite::remove(sqlite::files(&data_dir.join(INDEX)))?;
        if aside.exists() {
            sqlite::flush_folder(&aside)?;
        }
        sqlite::flush_folder(data_dir)?;
        rename(&ready, &placing)?;
        sqlite::flush_folder(data_dir)?;
    }
    if !placing.exists() {
        return Ok(false);
    }
    for entry in fs::read_dir(&placing)? {
        let entry = entry?;
        if entry.file_name() == DATABASE
            && let Some(incoming) = incoming(&placing)
        {
            put_in_place_elsewhere(&incoming)?;
        } else if entry.file_name() != ASIDE {
            rename(entry.path(), data_dir.join(entry.file_name()))?;
        }
    }
    sqlite::flush_folder(data_dir)?;
    remove(&placing)?;
    Ok(true)
}

/// The final name of a new database at a link's target, which is that of the old one.
fn name_of(incoming: &Path) -> PathBuf {
    incoming.with_extension("")
}

/// Renames the old database at a link's target, and links to it from the folder with the old files.
fn put_aside_elsewhere(incoming: &Path, aside: &Path) -> io::Result<()> {
    if !incoming.exists() {
        // Its disk is not mounted, so the old database is missing too.
        let why = format!("{} does not exist", incoming.display());
        return Err(io::Error::new(io::ErrorKind::NotFound, why));
    }
    let real = name_of(incoming);
    let mut ending = OsString::from(".");
    ending.push(aside.file_name().unwrap_or_default());
    let old = sqlite::with_ending(&real, &ending);
    for (from, to) in sqlite::names(&real).iter().zip(sqlite::names(&old)) {
        if fs::symlink_metadata(from).is_ok() {
            rename(from, to)?;
        }
    }
    let link = aside.join(DATABASE);
    if old.exists() && !link.is_symlink() {
        fs::create_dir_all(aside)?;
        #[cfg(unix)]
        std::os::unix::fs::symlink(&old, link)?;
    }
    sqlite::flush_folder(real.parent().unwrap_or(Path::new("/")))
}

/// Gives a new database at a link's target its final name.
fn put_in_place_elsewhere(incoming: &Path) -> io::Result<()> {
    let real = name_of(incoming);
    // It may have received this name before a crash.
    if incoming.exists() || !real.exists() {
        rename(incoming, &real)?;
    }
    sqlite::flush_folder(real.parent().unwrap_or(Path::new("/")))
}

/// Copies the key to the folder with the old files. A crash leaves a complete copy or none.
fn copy_key(key: &Path, aside: &Path) -> io::Result<()> {
    let copy = aside.join("secrets.key");
    match fs::hard_link(key, &copy) {
        Ok(()) => Ok(()),
        // Not all file systems support hard links.
        Err(_) => copy_contents(key, &copy),
    }
}

fn copy_contents(key: &Path, copy: &Path) -> io::Result<()> {
    let draft = copy.with_extension("key.new");
    remove(&draft)?;
    #[allow(clippy::disallowed_methods, reason = "not a database: `secrets.key`")]
    let content = fs::read(key)?;
    #[allow(clippy::disallowed_methods, reason = "not a database: the copy of the key")]
    let mut options = fs::OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.open(&draft)?;
    file.write_all(&content)?;
    sqlite::flush(&file)?;
    rename(draft, copy)
}

fn remove(path: &Path) -> io::Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn old_directory() -> TempDir {
        let data = TempDir::new().unwrap();
        for name in [
            "gateway.db",
            "gateway.db-wal",
            "gateway.db-journal",
            "secrets.age",
            "secrets.key",
            "search.db",
            "search.db-journal",
            "lock",
        ] {
            fs::write(data.path().join(name), format!("old {name}")).unwrap();
        }
        fs::create_dir(data.path().join("plugins")).unwrap();
        fs::write(data.path().join("plugins/a"), "old a").unwrap();
        data
    }

    fn fill(new: &Path) {
        fs::write(new.join("gateway.db"), "new gateway.db").unwrap();
        fs::write(new.join("secrets.age"), "new secrets.age").unwrap();
        fs::create_dir(new.join("plugins")).unwrap();
        fs::write(new.join("plugins/b"), "new b").unwrap();
    }

    fn read(path: PathBuf) -> String {
        fs::read_to_string(path).unwrap_or_default()
    }

    fn check(data: &Path) {
        assert_eq!(read(data.join("gateway.db")), "new gateway.db");
        assert_eq!(read(data.join("secrets.age")), "new secrets.age");
        assert_eq!(read(data.join("secrets.key")), "old secrets.key", "it may decrypt them");
        assert_eq!(read(data.join("plugins/b")), "new b");
        let gone = [
            "gateway.db-wal",
            "gateway.db-journal",
            "search.db",
            "search.db-journal",
            "plugins/a",
            NEW,
            READY,
            PLACING,
        ];
        assert!(gone.iter().all(|name| !data.join(name).exists()));
        let aside = data.join("before");
        for name in ["gateway.db", "gateway.db-wal", "secrets.age", "secrets.key"] {
            assert_eq!(read(aside.join(name)), format!("old {name}"));
        }
        assert_eq!(read(aside.join("plugins/a")), "old a");
    }

    #[test]
    fn new_files_replace_old_ones_which_are_moved_aside() {
        let data = old_directory();
        fill(&begin(data.path()).unwrap());
        let aside = commit(data.path(), "before").unwrap();
        assert_eq!(aside, Some(data.path().join("before")));
        check(data.path());
        assert!(!finish(data.path()).unwrap());
        check(data.path());
    }

    #[test]
    fn nothing_is_moved_aside_in_an_empty_directory() {
        let data = TempDir::new().unwrap();
        fill(&begin(data.path()).unwrap());
        assert_eq!(commit(data.path(), "before").unwrap(), None);
        assert_eq!(read(data.path().join("gateway.db")), "new gateway.db");
    }

    #[test]
    fn an_existing_key_is_moved_aside() {
        let data = TempDir::new().unwrap();
        fs::write(data.path().join("secrets.key"), "old secrets.key").unwrap();
        let new = begin(data.path()).unwrap();
        fill(&new);
        fs::write(new.join("secrets.key"), "new secrets.key").unwrap();
        let aside = commit(data.path(), "before").unwrap().unwrap();
        assert_eq!(read(aside.join("secrets.key")), "old secrets.key");
        assert_eq!(read(data.path().join("secrets.key")), "new secrets.key");
    }

    #[test]
    fn a_key_is_copied_without_hard_links() {
        let data = old_directory();
        let (key, copy) = (data.path().join("secrets.key"), data.path().join("copied.key"));
        // Left by a crash.
        fs::write(copy.with_extension("key.new"), "half").unwrap();
        copy_contents(&key, &copy).unwrap();
        assert_eq!(read(copy.clone()), "old secrets.key");
        assert!(!copy.with_extension("key.new").exists());
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            assert_eq!(fs::metadata(&copy).unwrap().permissions().mode() & 0o777, 0o600);
        }
    }

    /// `gateway.db` is a relative link to `disk/events.db`.
    #[cfg(unix)]
    fn linked_directory() -> (TempDir, PathBuf) {
        let dir = TempDir::new().unwrap();
        let (data, disk) = (dir.path().join("data"), dir.path().join("disk"));
        fs::create_dir(&data).unwrap();
        fs::create_dir(&disk).unwrap();
        std::os::unix::fs::symlink("../disk/events.db", data.join(DATABASE)).unwrap();
        for name in ["events.db", "events.db-wal"] {
            fs::write(disk.join(name), format!("old {name}")).unwrap();
        }
        fs::write(data.join("secrets.age"), "old secrets.age").unwrap();
        (dir, data)
    }

    #[cfg(unix)]
    fn check_linked(data: &Path) {
        let disk = data.join("../disk");
        assert!(data.join(DATABASE).is_symlink());
        assert_eq!(read(data.join(DATABASE)), "new gateway.db");
        assert_eq!(read(disk.join("events.db")), "new gateway.db");
        assert_eq!(read(data.join("secrets.age")), "new secrets.age");
        let aside = data.join("before");
        assert_eq!(read(aside.join("secrets.age")), "old secrets.age");
        assert_eq!(read(aside.join(DATABASE)), "old events.db");
        let [log, ..] = sqlite::files(&aside.join(DATABASE));
        assert_eq!(read(log), "old events.db-wal", "it is beside the link's target");
        assert_eq!(fs::read_dir(disk).unwrap().count(), 3);
    }

    #[cfg(unix)]
    #[test]
    fn a_linked_database_is_replaced_at_its_target() {
        let (_dir, data) = linked_directory();
        let disk = data.join("../disk");
        // A discarded restore leaves nothing on the other disk.
        fill(&begin(&data).unwrap());
        assert_eq!(read(disk.join("events.db.restore")), "new gateway.db");
        assert!(!finish(&data).unwrap());
        assert_eq!(fs::read_dir(&disk).unwrap().count(), 2);
        assert_eq!(read(data.join(DATABASE)), "old events.db");

        fill(&begin(&data).unwrap());
        assert_eq!(commit(&data, "before").unwrap(), Some(data.join("before")));
        check_linked(&data);
        assert!(!finish(&data).unwrap());
        check_linked(&data);
    }

    #[cfg(unix)]
    #[test]
    fn a_linked_database_is_replaced_after_a_crash_or_when_its_disk_returns() {
        // The number of renames before the crash.
        for done in 0..4 {
            let (_dir, data) = linked_directory();
            let disk = data.join("../disk");
            fill(&begin(&data).unwrap());
            schedule(&data, "before").unwrap();
            let old = |name: &str| disk.join(name.replacen(".db", ".db.before", 1));
            for name in ["events.db-wal", "events.db"].iter().take(done) {
                fs::rename(disk.join(name), old(name)).unwrap();
            }
            if done == 3 {
                let away = data.join("../away");
                fs::rename(&disk, &away).unwrap();
                assert!(finish(&data).unwrap_err().to_string().contains("events.db.restore"));
                fs::rename(&away, &disk).unwrap();
            }
            assert!(finish(&data).unwrap());
            check_linked(&data);
        }
        // The database already had its final name, but other files were not in place yet.
        let (_dir, data) = linked_directory();
        fill(&begin(&data).unwrap());
        commit(&data, "before").unwrap();
        let placing = data.join(PLACING);
        fs::create_dir(&placing).unwrap();
        let incoming = data.join("../disk/events.db.restore");
        std::os::unix::fs::symlink(incoming, placing.join(DATABASE)).unwrap();
        fs::rename(data.join("secrets.age"), placing.join("secrets.age")).unwrap();
        assert!(finish(&data).unwrap());
        check_linked(&data);
    }

    /// Simulates crashes before, between and after the renames.
    #[test]
    fn interrupted_restores_are_finished_or_discarded() {
        let data = old_directory();
        assert!(!is_in_progress(data.path()));
        fill(&begin(data.path()).unwrap());
        assert!(is_in_progress(data.path()) && !is_begun(data.path()));
        assert!(!finish(data.path()).unwrap(), "it was not scheduled");
        assert!(!is_in_progress(data.path()), "it was discarded");
        assert_eq!(read(data.path().join("gateway.db")), "old gateway.db");

        fill(&begin(data.path()).unwrap());
        schedule(data.path(), "before").unwrap();
        assert_eq!(read(data.path().join("gateway.db")), "old gateway.db", "nothing moves yet");
        assert!(is_in_progress(data.path()) && is_begun(data.path()));
        assert!(finish(data.path()).unwrap());
        assert!(!is_in_progress(data.path()));
        check(data.path());

        let moved = ["gateway.db", "gateway.db-wal", "secrets.age"];
        for count in 0..=moved.len() {
            let data = old_directory();
            let new = begin(data.path()).unwrap();
            fill(&new);
            fs::write(new.join(ASIDE), "before").unwrap();
            fs::rename(new, data.path().join(READY)).unwrap();
            fs::create_dir(data.path().join("before")).unwrap();
            for name in &moved[..count] {
                fs::rename(data.path().join(name), data.path().join("before").join(name)).unwrap();
            }
            assert!(is_begun(data.path()));
            assert!(finish(data.path()).unwrap());
            assert!(!is_begun(data.path()));
            check(data.path());
        }

        for placed in [vec![], vec!["gateway.db"], vec!["gateway.db", "plugins", "secrets.age"]] {
            let data = old_directory();
            let new = begin(data.path()).unwrap();
            fill(&new);
            commit(data.path(), "before").unwrap();
            let placing = data.path().join(PLACING);
            fs::create_dir(&placing).unwrap();
            fs::write(placing.join(ASIDE), "before").unwrap();
            for name in ["gateway.db", "plugins", "secrets.age"] {
                if !placed.contains(&name) {
                    fs::rename(data.path().join(name), placing.join(name)).unwrap();
                }
            }
            assert!(is_begun(data.path()));
            assert!(finish(data.path()).unwrap());
            assert!(!is_begun(data.path()));
            check(data.path());
        }
    }
}

//! Finds plugin folders, and detects when changed files are completely written.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use nostr_gateway_sys::permissions::Trust;

use super::manifest::{self, Manifest};

/// A file counts as completely written when it has not changed for this long.
pub const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The subfolder that a component can read.
pub const DATA: &str = "data";
/// Maximum number of files that are installed with a program or as data, and of watched data files.
pub const MAX_COPIED_FILES: usize = 2_000;

/// Maximum number of files watched in one folder.
const MAX_FILES: usize = 256;
/// Extensions of source code. Programs write other files themselves, such as logs and state.
const SOURCE_EXTENSIONS: [&str; 18] = [
    "awk", "bash", "bat", "cjs", "cmd", "jar", "jq", "js", "lua", "mjs", "php", "pl", "pm", "ps1",
    "py", "rb", "sh", "ts",
];
/// Extensions of files that are not the program, even if its command line names them first.
const DATA_EXTENSIONS: [&str; 13] = [
    "csv", "dat", "db", "err", "json", "jsonl", "log", "out", "pid", "sqlite", "sqlite3", "state",
    "txt",
];

/// Returns the folders that contain a plugin. An unreadable folder counts too, so that its plugin is not
/// skipped silently. `misplaced` is called for everything else that is not hidden, to report plugins in the
/// wrong place: a policy that does not run is worse than one that rejects too much.
///
/// # Errors
/// When the directory cannot be read.
pub fn folders(dir: &Path, mut misplaced: impl FnMut(&Path, bool)) -> io::Result<Vec<PathBuf>> {
    let mut folders = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if is_dotfile(&entry.file_name()) {
            continue;
        }
        let path = entry.path();
        // Follows symbolic links. A dangling one was meant for a plugin.
        let is_folder = fs::metadata(&path).map_or(true, |metadata| metadata.is_dir());
        let has_manifest = || match fs::symlink_metadata(path.join(manifest::FILE_NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => !path.exists(),
            _ => true,
        };
        if is_folder && has_manifest() {
            folders.push(path);
        } else {
            misplaced(&path, is_folder);
        }
    }
    folders.sort();
    Ok(folders)
}

/// Logs a warning if this looks like a plugin in the wrong place.
pub fn warn_of_misplaced(path: &Path, is_folder: bool) {
    let is_component = |path: &Path| path.extension().is_some_and(|extension| extension == "wasm");
    if !is_folder {
        if is_component(path) || path.file_name().is_some_and(|name| name == manifest::FILE_NAME) {
            tracing::warn!(
                file = %path.display(),
                "ignored: each plugin needs its own folder with a {}",
                manifest::FILE_NAME
            );
        }
        return;
    }
    let Ok(entries) = fs::read_dir(path) else { return };
    if entries.flatten().any(|entry| is_component(&entry.path())) {
        tracing::warn!(
            folder = %path.display(),
            "ignored: the folder has a component, but no {}",
            manifest::FILE_NAME
        );
    }
}

/// Returns the paths of the watched files in a plugin's folder. Hidden ones are drafts and ignored. If there
/// are too many, those that the manifest names come first.
pub fn watched(folder: &Path) -> Vec<OsString> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.map(|entry| entry.file_name()).collect();
    names.retain(|name| !is_dotfile(name));
    names.sort();
    // Saves parsing the manifest of a component, which can be large.
    let is_usual = |name: &OsString| {
        [manifest::FILE_NAME, ".wasm", ".schema.json"]
            .iter()
            .any(|end| name.as_encoded_bytes().ends_with(end.as_bytes()))
    };
    if names.len() <= MAX_FILES && names.iter().all(is_usual) {
        return names;
    }
    let manifest = Manifest::read(&folder.join(manifest::FILE_NAME)).ok();
    if let Some(program) = manifest.as_ref().filter(|manifest| manifest.is_program()) {
        names.retain(|name| restarts_program(program, name));
    }
    if names.len() > MAX_FILES {
        let is_named = |name: &OsString| {
            name == manifest::FILE_NAME
                || manifest.as_ref().is_some_and(|manifest| manifest.names(name))
        };
        names.sort_by_key(|name| !is_named(name));
        names.truncate(MAX_FILES);
    }
    if manifest.is_some_and(|manifest| !manifest.is_program()) {
        add_data_files(folder, Path::new(DATA), names.len() + MAX_COPIED_FILES, &mut names);
    }
    names
}

fn add_data_files(folder: &Path, under: &Path, max: usize, paths: &mut Vec<OsString>) {
    let entries = fs::read_dir(folder.join(under)).into_iter().flatten().flatten();
    let mut entries: Vec<_> = entries.filter(|entry| !is_dotfile(&entry.file_name())).collect();
    entries.sort_by_cached_key(fs::DirEntry::file_name);
    for entry in entries {
        if paths.len() >= max {
            return;
        }
        let path = under.join(entry.file_name());
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            add_data_files(folder, &path, max, paths);
        } else {
            paths.push(path.into());
        }
    }
}

/// Whether a change of this file is a new version of the program.
pub(super) fn restarts_program(manifest: &Manifest, name: &OsStr) -> bool {
    let is_command = |word: &str| name == word.trim_start_matches("./").trim_start_matches(".\\");
    let has_extension = |extensions: &[&str]| {
        Path::new(name).extension().is_some_and(|own| extensions.iter().any(|other| own == *other))
    };
    // Later words may be output files. Those with `=` are variables or options.
    let command = manifest
        .program
        .iter()
        .flat_map(|word| word.split_whitespace())
        .filter(|word| !word.contains('='))
        .find(|word| is_command(word) || !word.starts_with('/') && word.contains(['.', '/', '>']));
    name == manifest::FILE_NAME
        || manifest.watch.iter().any(|watched| name == watched.as_str())
        || command.is_some_and(is_command) && !has_extension(&DATA_EXTENSIONS)
        || has_extension(&SOURCE_EXTENSIONS)
}

fn is_dotfile(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".")
}

/// Metadata of some files, to detect changes without reading them.
#[derive(Debug, Clone, Default)]
pub struct Stamp {
    files: BTreeMap<OsString, FileStamp>,
    /// Metadata of the folder itself, if there is one. Not compared,
    /// because even a temporary file changes it.
    folder: Option<FileStamp>,
    /// Whether only trusted users can replace the folder. That also depends on its parent folders. When it
    /// changes, the plugin must be loaded again.
    is_safe: bool,
}

impl PartialEq for Stamp {
    fn eq(&self, other: &Self) -> bool {
        self.files == other.files && self.is_safe == other.is_safe
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct FileStamp {
    bytes: u64,
    modified: Option<SystemTime>,
    /// Inode number and `ctime`, which any change to the file updates, even a rename.
    #[cfg(unix)]
    inode: (u64, i64, i64),
}

impl FileStamp {
    fn of(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok()?;
        #[cfg(unix)]
        use std::os::unix::fs::MetadataExt;
        Some(Self {
            bytes: metadata.len(),
            modified: metadata.modified().ok(),
            #[cfg(unix)]
            inode: (metadata.ino(), metadata.ctime(), metadata.ctime_nsec()),
        })
    }

    /// Returns the time of the last change if it did not affect the content: the file was moved, or the
    /// program that copied it has finished and set its times.
    fn settled_at(&self) -> Option<SystemTime> {
        self.changed().filter(|changed| self.modified.is_some_and(|modified| *changed > modified))
    }

    #[cfg(unix)]
    fn changed(&self) -> Option<SystemTime> {
        let (_, seconds, nanoseconds) = self.inode;
        let since = Duration::new(u64::try_from(seconds).ok()?, u32::try_from(nanoseconds).ok()?);
        Some(SystemTime::UNIX_EPOCH + since)
    }

    #[cfg(not(unix))]
    fn changed(&self) -> Option<SystemTime> {
        None
    }
}

impl Stamp {
    /// Reads the metadata of the watched files in a folder.
    pub fn of_folder(folder: &Path) -> Self {
        let stamps = watched(folder).into_iter().filter_map(|name| {
            let stamp = FileStamp::of(&folder.join(&name))?;
            Some((name, stamp))
        });
        let is_safe = Trust::of_process().check(folder).is_ok();
        Self { files: stamps.collect(), folder: FileStamp::of(folder), is_safe }
    }

    /// Reads the metadata of one file.
    pub fn of_file(path: &Path) -> Self {
        let stamp = FileStamp::of(path).map(|stamp| (OsString::new(), stamp));
        Self { files: stamp.into_iter().collect(), folder: None, is_safe: true }
    }

    /// Returns whether all new files are complete: moved there, or
    /// copied by a program that has set their times.
    fn is_whole(&self, before: Option<&Self>) -> bool {
        // A moved folder has brought its files along.
        let moved = self.folder.as_ref().and_then(FileStamp::settled_at);
        let came_along = |file: &FileStamp| match (moved, file.changed()) {
            (Some(moved), Some(changed)) => changed <= moved,
            _ => false,
        };
        let Some(before) = before else {
            // More files may follow in a new folder.
            return !self.files.is_empty()
                && match self.folder {
                    Some(_) => self.files.values().all(came_along),
                    None => self.files.values().all(|file| file.settled_at().is_some()),
                };
        };
        let mut new = self
            .files
            .iter()
            .filter(|(name, file)| before.files.get(*name) != Some(*file))
            .peekable();
        new.peek().is_some() && new.all(|(_, file)| file.settled_at().is_some() || came_along(file))
    }
}

/// Detects complete changes of some files: the accepted state, and a changed one that may be incomplete.
#[derive(Debug, Default)]
pub struct ChangeDetector {
    taken: Option<Stamp>,
    pending: Option<(Stamp, Instant)>,
}

impl ChangeDetector {
    pub const fn taken(stamp: Stamp) -> Self {
        Self { taken: Some(stamp), pending: None }
    }

    /// Returns whether there is a complete change: the files were moved there, `at_once` is set, or nothing
    /// has changed for [`SETTLE_TIME`]. The caller accepts the change with [`Self::take`].
    pub fn is_ready(&mut self, stamp: &Stamp, at_once: bool, now: Instant) -> bool {
        if self.taken.as_ref() == Some(stamp) {
            self.pending = None;
            return false;
        }
        if at_once || stamp.is_whole(self.taken.as_ref()) {
            return true;
        }
        match &self.pending {
            Some((pending, since)) if pending == stamp => now.duration_since(*since) >= SETTLE_TIME,
            _ => {
                self.pending = Some((stamp.clone(), now));
                false
            }
        }
    }

    /// Returns whether this is the accepted state.
    pub fn is_taken(&self, stamp: &Stamp) -> bool {
        self.taken.as_ref() == Some(stamp)
    }

    pub fn take(&mut self, stamp: Stamp) {
        *self = Self::taken(stamp);
    }
}

/// Where the version is kept that the plugin in this folder has replaced.
pub(super) fn previous_folder(folder: &Path, id: &str) -> PathBuf {
    folder.with_file_name(format!(".{id}.previous"))
}

pub(super) fn previous_version(folder: &Path, id: &str) -> Option<String> {
    Some(Manifest::read(&previous_folder(folder, id).join(manifest::FILE_NAME)).ok()?.version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_ready_when_they_stop_changing() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("plugin.toml");
        fs::write(&file, "a").unwrap();
        let (mut settling, now) = (ChangeDetector::default(), Instant::now());
        let first = Stamp::of_folder(dir.path());
        assert!(!settling.is_ready(&first, false, now));
        assert!(!settling.is_ready(&first, false, now + SETTLE_TIME / 2));
        fs::write(&file, "abc").unwrap();
        let second = Stamp::of_folder(dir.path());
        assert!(!settling.is_ready(&second, false, now + SETTLE_TIME));
        assert!(settling.is_ready(&second, true, now + SETTLE_TIME));
        assert!(settling.is_ready(&second, false, now + 2 * SETTLE_TIME));
        settling.take(second.clone());
        assert!(!settling.is_ready(&second, true, now + 9 * SETTLE_TIME));
        // Drafts are ignored.
        fs::write(dir.path().join(".plugin.toml.swp"), "x").unwrap();
        assert!(Stamp::of_folder(dir.path()) == second);
        fs::remove_file(&file).unwrap();
        let gone = Stamp::of_folder(dir.path());
        assert!(!settling.is_ready(&gone, false, now));
        assert!(settling.is_ready(&gone, false, now + SETTLE_TIME));
    }

    #[test]
    fn a_program_is_watched_but_not_the_files_that_it_writes() {
        for (program, name, restarts) in [
            ("'/opt/policy.py state.db'", "state.db", false),
            ("['/opt/policy', '--log', 'policy.log']", "policy.log", false),
            ("'./policy state'", "state", false),
            ("'./policy'", "state.toml", false),
            ("'./policy'", "plugin.toml", true),
            ("'LOG=policy.log ./policy'", "policy", true),
            ("['/usr/bin/tclsh', 'policy.tcl']", "policy.tcl", true),
        ] {
            let text =
                format!("id = 'a'\nversion = '1.0.0'\nworld = 'event-filter'\nprogram = {program}");
            let manifest = Manifest::parse(&text).unwrap();
            assert_eq!(restarts_program(&manifest, OsStr::new(name)), restarts, "{program}");
        }
    }

    #[test]
    fn the_files_of_a_plugin_are_watched_among_many_others() {
        let dir = tempfile::tempdir().unwrap();
        let manifest =
            "id = \"a\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\nfile = \"z.wasm\"";
        fs::write(dir.path().join("plugin.toml"), manifest).unwrap();
        fs::write(dir.path().join("z.wasm"), "a").unwrap();
        for n in 0..4 * MAX_FILES {
            fs::write(dir.path().join(n.to_string()), "").unwrap();
        }
        let before = Stamp::of_folder(dir.path());
        assert_eq!(before.files.len(), MAX_FILES);
        fs::write(dir.path().join("z.wasm"), "abc").unwrap();
        let changed = Stamp::of_folder(dir.path());
        assert!(changed != before);
        fs::write(dir.path().join("plugin.toml"), "").unwrap();
        assert!(Stamp::of_folder(dir.path()) != changed);
    }

    #[cfg(unix)]
    #[test]
    fn moved_files_are_ready_at_once() {
        use std::thread;
        /// Longer than the resolution of file times.
        const MOMENT: Duration = Duration::from_millis(30);

        let dir = tempfile::tempdir().unwrap();
        let (draft, folder) = (dir.path().join(".draft"), dir.path().join("a"));
        fs::create_dir(&draft).unwrap();
        fs::write(draft.join("plugin.toml"), "a").unwrap();
        thread::sleep(MOMENT);
        fs::rename(&draft, &folder).unwrap();
        let (mut settling, now) = (ChangeDetector::default(), Instant::now());
        let whole = Stamp::of_folder(&folder);
        assert!(settling.is_ready(&whole, false, now));
        settling.take(whole);
        // A single file.
        fs::write(dir.path().join("new"), "ab").unwrap();
        thread::sleep(MOMENT);
        fs::rename(dir.path().join("new"), folder.join("plugin.toml")).unwrap();
        let moved = Stamp::of_folder(&folder);
        assert!(settling.is_ready(&moved, false, now));
        settling.take(moved);
        // A file written in place may be incomplete.
        thread::sleep(MOMENT);
        fs::write(folder.join("plugin.toml"), "abc").unwrap();
        assert!(!settling.is_ready(&Stamp::of_folder(&folder), false, now));
        // So may a folder that files are being copied into.
        let copied = dir.path().join("b");
        fs::create_dir(&copied).unwrap();
        fs::copy(folder.join("plugin.toml"), copied.join("plugin.toml")).unwrap();
        assert!(!ChangeDetector::default().is_ready(&Stamp::of_folder(&copied), false, now));
    }
}

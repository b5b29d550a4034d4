//! Watches the plugins directory while the gateway runs, and reloads changed plugins.
//!
//! Polls names, sizes and times twice a second, which costs a few system calls. The system's file
//! notifications would be slightly faster, but do not cover network file systems or replaced links and
//! mounts. And the watcher must wait anyway until a file is completely written.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use nostr_gateway_sys::tasks;

use super::{entry::ChainEntry, shared::Shared, version::ChainVersion};
use crate::package::{
    folders::{ChangeDetector, SETTLE_TIME, Stamp, folders, warn_of_misplaced},
    grant_changes,
    grants::{self, Grants},
    loader::{PluginFiles, is_allowed},
};

/// Interval between scans.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);

/// A request to scan the directory now.
pub struct RescanRequest {
    /// Name of a folder whose files are completely written.
    pub folder: Option<String>,
    /// Notified after the scan.
    pub done: Sender<()>,
}

/// State of the watcher thread.
pub struct Watcher {
    shared: Arc<Shared>,
    changed: Box<dyn Fn() + Send>,
    granted: Grants,
    grants: ChangeDetector,
    folders: BTreeMap<PathBuf, ChangeDetector>,
    /// Folders whose plugins must be checked again because the grants have changed.
    affected: BTreeSet<PathBuf>,
    /// Plugin folders that are missing, and since when.
    missing: BTreeMap<PathBuf, Instant>,
    /// Files and folders that are not plugins, and since when; `None` after they were reported.
    misplaced: BTreeMap<PathBuf, Option<Instant>>,
    /// The last error when reading the directory.
    last_error: Option<String>,
    /// Earlier versions of the chain, kept until no worker uses them, so that this thread frees their memory.
    former: Vec<Arc<ChainVersion>>,
}

impl Watcher {
    pub fn new(shared: Arc<Shared>, changed: Box<dyn Fn() + Send>) -> Self {
        let seen = std::mem::take(&mut *shared.seen.lock());
        let folders =
            seen.folders.into_iter().map(|(path, stamp)| (path, ChangeDetector::taken(stamp)));
        Self {
            folders: folders.collect(),
            granted: seen.granted,
            grants: ChangeDetector::taken(seen.grants),
            affected: BTreeSet::new(),
            missing: BTreeMap::new(),
            misplaced: BTreeMap::new(),
            last_error: None,
            former: Vec::new(),
            changed,
            shared,
        }
    }

    /// Runs until the last handle of the chain is dropped.
    pub fn run(&mut self, requests: &Receiver<RescanRequest>) {
        // Existing files were reported at startup.
        let misplaced = &mut self.misplaced;
        let _ = folders(&self.shared.setup.dir, |path, _| {
            misplaced.insert(path.to_owned(), None);
        });
        loop {
            let request = match requests.recv_timeout(SCAN_INTERVAL) {
                Ok(request) => Some(request),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let name = request.as_ref().and_then(|request| request.folder.clone());
            self.scan(request.is_some(), name.as_deref());
            self.shared.update_hiding();
            self.shared.report_recoveries();
            if let Some(request) = request {
                // The requester may have gone.
                let _ = request.done.try_send(());
            }
            self.shared.drop_retired();
            self.former.retain(|generation| Arc::strong_count(generation) > 1);
        }
    }

    /// Loads what has changed. `is_requested` is set for requests by a command, which has completely
    /// written the grants and the folder with this name.
    fn scan(&mut self, is_requested: bool, name: Option<&str>) {
        let now = Instant::now();
        let Some(found) = self.list_folders(now, name) else { return };
        let before = self.shared.generation();
        if self.read_grants(is_requested, now) {
            self.affected.extend(before.entries.iter().map(|entry| entry.folder.clone()));
        }
        self.affected.retain(|folder| found.contains(folder));
        let mut ready = Vec::new();
        for folder in &found {
            let stamp = Stamp::of_folder(folder);
            let is_named = name.is_some_and(|name| is_called(folder, name));
            let settling = self.folders.entry(folder.clone()).or_default();
            if settling.is_ready(&stamp, is_named, now) {
                ready.push((folder.clone(), stamp));
            }
        }
        let gone = self.folders.keys().any(|folder| !found.contains(folder));
        if ready.is_empty() && !gone && self.affected.is_empty() {
            return;
        }
        self.folders.retain(|folder, _| found.contains(folder));
        let mut entries = Vec::with_capacity(found.len());
        for folder in &found {
            let earlier = before.entries.iter().find(|entry| entry.folder == *folder);
            let stamp = ready.iter().find(|(path, _)| path == folder).map(|(_, stamp)| stamp);
            entries.extend(self.entry(folder, stamp, earlier));
        }
        let next = ChainVersion::new(entries);
        let is_same = next.entries.len() == before.entries.len()
            && next.entries.iter().zip(&before.entries).all(|(a, b)| Arc::ptr_eq(a, b));
        if !is_same {
            self.shared.swap(next);
            self.former.push(before);
            (self.changed)();
        }
    }

    /// Returns the chain entry for a folder, or `None` while a new plugin is incomplete.
    fn entry(
        &mut self,
        folder: &Path,
        ready: Option<&Stamp>,
        earlier: Option<&Arc<ChainEntry>>,
    ) -> Option<Arc<ChainEntry>> {
        let waits_for_another = earlier.is_some_and(|entry| entry.is_duplicate());
        let is_affected = self.affected.contains(folder);
        if ready.is_none() && !is_affected && !waits_for_another {
            return earlier.cloned();
        }
        let stamp = Stamp::of_folder(folder);
        let found = PluginFiles::read(folder);
        let settling = self.folders.entry(folder.to_owned()).or_default();
        // Without a complete change, the files must be the accepted ones. Otherwise they are being written,
        // and the next scan checks them again. A plugin that has lost its grants is replaced in any case.
        let is_whole = ready.map_or(settling.is_taken(&stamp), |ready| *ready == stamp)
            && stamp == Stamp::of_folder(folder);
        let must_go = earlier
            .is_some_and(|entry| entry.manifest().is_some() && !is_allowed(entry, &self.granted));
        if !is_whole && !must_go {
            return earlier.cloned();
        }
        self.affected.remove(folder);
        if ready.is_some() {
            settling.take(stamp);
        }
        self.load(found, earlier.cloned())
    }

    /// Loads a plugin on a new thread with low priority. A thread cannot raise its priority again, so this
    /// one keeps its own. The engine's clock is started here for the same reason.
    fn load(
        &self,
        found: PluginFiles,
        earlier: Option<Arc<ChainEntry>>,
    ) -> Option<Arc<ChainEntry>> {
        // Loading the plugin reports the error.
        let _ = self.shared.loader.start_engine();
        let (done, loaded) = crossbeam_channel::bounded(1);
        let (shared, granted, before) =
            (Arc::clone(&self.shared), self.granted.clone(), earlier.clone());
        let started = tasks::thread("plugin-load", move || {
            // A program would inherit the low priority for good.
            if !found.is_program() {
                tasks::lower_priority();
            }
            let workers = shared.workers();
            let _ = done.send(shared.loader.load(found, &granted, before.as_ref(), workers));
        });
        if let Err(error) = started {
            tracing::error!("cannot start a thread to load a plugin: {error}");
        }
        // Without an answer, the thread has panicked or was not started.
        loaded.recv().ok().or(earlier)
    }

    /// Returns the plugin folders. A missing folder still counts for a moment, because it may be about to be
    /// replaced. Returns `None` if the directory cannot be read, so that nothing changes.
    fn list_folders(&mut self, now: Instant, name: Option<&str>) -> Option<Vec<PathBuf>> {
        let dir = &self.shared.setup.dir;
        let mut misplaced = Vec::new();
        let found = folders(dir, |path, is_folder| misplaced.push((path.to_owned(), is_folder)));
        let mut found = match found {
            Ok(found) => found,
            Err(error) => {
                let error = error.to_string();
                if !self.folders.is_empty() && self.last_error.as_ref() != Some(&error) {
                    tracing::error!(
                        "the plugins folder {} cannot be read: {error}; loaded plugins keep \
                         running",
                        dir.display()
                    );
                }
                self.last_error = Some(error);
                return None;
            }
        };
        self.last_error = None;
        self.warn_of(&misplaced, now);
        self.missing.retain(|folder, _| !found.contains(folder));
        let absent: Vec<_> =
            self.folders.keys().filter(|folder| !found.contains(folder)).cloned().collect();
        for folder in absent {
            let since = *self.missing.entry(folder.clone()).or_insert(now);
            let is_meant = name.is_some_and(|name| is_called(&folder, name));
            if now.duration_since(since) < SETTLE_TIME && !is_meant {
                found.push(folder);
            } else {
                self.missing.remove(&folder);
            }
        }
        found.sort();
        Some(found)
    }

    /// Warns once about plugins in the wrong place, with a delay, because a folder may still be incomplete.
    fn warn_of(&mut self, misplaced: &[(PathBuf, bool)], now: Instant) {
        self.misplaced.retain(|path, _| misplaced.iter().any(|(known, _)| known == path));
        for (path, is_folder) in misplaced {
            let since = self.misplaced.entry(path.clone()).or_insert(Some(now));
            if since.is_some_and(|since| now.duration_since(since) >= 2 * SETTLE_TIME) {
                *since = None;
                warn_of_misplaced(path, *is_folder);
            }
        }
    }

    /// Reads changed grants. Returns whether they differ from the previous ones.
    fn read_grants(&mut self, is_requested: bool, now: Instant) -> bool {
        let Some(data_dir) = &self.shared.setup.data_dir else { return false };
        let stamp = Stamp::of_file(&data_dir.join(grants::FILE_NAME));
        if !self.grants.is_ready(&stamp, is_requested, now) {
            return false;
        }
        self.grants.take(stamp);
        grant_changes::record_edits(data_dir);
        match Grants::read(data_dir) {
            Ok(granted) if granted != self.granted => {
                self.granted = granted;
                true
            }
            Ok(_) => false,
            Err(error) => {
                tracing::error!("{error}; the previous grants stay in effect");
                false
            }
        }
    }
}

fn is_called(folder: &Path, name: &str) -> bool {
    folder.file_name().is_some_and(|file_name| file_name == name)
}

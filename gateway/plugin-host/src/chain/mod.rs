//! The chain of plugins that evaluates events, in their configured order. Implements the pipeline's policy.

pub(super) mod call_metrics;
pub(super) mod circuit_breaker;
pub(super) mod entry;
pub(super) mod health;
pub(super) mod hiding;
pub(super) mod one_shot;
pub(super) mod progress;
pub(super) mod rotation_policy;
pub(super) mod time_budget;
pub(super) mod verdict;
pub(super) mod visit_policy;
mod watcher;
pub(super) mod worker;

use std::{
    io, mem,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
};

use arc_swap::ArcSwap;
use nostr_gateway_pipeline::{
    Direction, Policy, PolicyWorker, StoreError, StreamScopes,
    metrics::{Metrics, PluginIdLabels, PluginLabels, PluginStateLabels},
};
use nostr_gateway_sys::tasks;
use parking_lot::Mutex;

use super::{
    host_services::HostServices,
    package::{
        folders::{Stamp, folders, warn_of_misplaced},
        grant_changes,
        grants::{self, Grants},
        loader::{Loader, PluginFiles},
        manifest::{self, Manifest, World},
    },
    summary::{ManifestSummary, PluginDetails, PluginState, PluginSummary},
    wasm::{compile_cache::CompileCache, engine::EngineError, instance::Instance},
};
use entry::ChainEntry;
use hiding::{Hider, Requests};
use watcher::{RescanRequest, Watcher};
use worker::ChainWorker;

/// Why the chain cannot be loaded. A plugin that fails to load does not cause this.
#[derive(Debug, thiserror::Error)]
pub enum PluginsError {
    #[error("the plugins folder {} cannot be read: {source}", dir.display())]
    Directory { dir: PathBuf, source: io::Error },
    #[error(transparent)]
    Engine(#[from] EngineError),
}

/// Settings of the chain.
#[derive(Debug, Clone)]
pub struct ChainConfig {
    /// The directory with one folder per plugin.
    pub dir: PathBuf,
    /// Whether a missing directory is an error.
    pub must_exist: bool,
    /// Contains the grants and the cache of compiled components.
    pub data_dir: Option<PathBuf>,
    /// Consecutive failures that put a plugin in quarantine; 0 disables quarantine.
    pub quarantine_after: u32,
    /// The gateway's own executable, which starts programs so that they
    /// end with the gateway, even after a crash.
    pub launcher: Option<PathBuf>,
}

/// Handle to the chain of plugins. Cheap to clone; all clones share one chain.
#[derive(Clone)]
pub struct PluginChain {
    shared: Arc<Shared>,
    /// Sends rescan requests to the watcher. Not part of [`Shared`], which the workers hold too: the watcher
    /// must end when the last handle is dropped.
    rescans: Arc<OnceLock<crossbeam_channel::Sender<RescanRequest>>>,
}

/// State shared by the chain, its workers and the watcher.
pub(super) struct Shared {
    pub setup: ChainConfig,
    pub loader: Loader,
    pub services: HostServices,
    current: ArcSwap<ChainVersion>,
    /// Number of workers.
    workers: AtomicUsize,
    /// Instances that are no longer used. The watcher drops them, because unmapping their
    /// memory would delay events on the workers.
    retired: Mutex<Vec<Instance>>,
    /// File metadata from before loading, from which the watcher continues.
    pub seen: Mutex<SourceStamps>,
    /// Requests to evaluate stored events again.
    requests: Arc<Requests>,
    /// Set by [`PluginChain::start_hiding`].
    hider: OnceLock<Hider>,
}

/// The files and grants from which the chain was loaded.
#[derive(Default)]
pub(super) struct SourceStamps {
    pub folders: Vec<(PathBuf, Stamp)>,
    pub grants: Stamp,
    pub granted: Grants,
}

/// One version of the chain: its plugins in evaluation order. Immutable; a change replaces it as a whole.
#[derive(Default)]
pub(super) struct ChainVersion {
    pub entries: Vec<Arc<ChainEntry>>,
}

impl ChainVersion {
    /// Returns the enabled plugins of one world.
    pub fn of(&self, world: World) -> impl Iterator<Item = &Arc<ChainEntry>> {
        self.entries.iter().filter(move |entry| entry.world == world && entry.is_on())
    }

    /// Returns the enabled plugins that evaluate events.
    pub fn evaluates(&self) -> impl Iterator<Item = &Arc<ChainEntry>> {
        self.entries.iter().filter(|entry| entry.world.evaluates_events() && entry.is_on())
    }

    /// Returns the first of these ids for which no enabled plugin evaluates events.
    pub fn missing_plugin<'a>(&self, plugins: &'a [String]) -> Option<&'a String> {
        plugins.iter().find(|id| !self.evaluates().any(|entry| entry.id == **id))
    }

    /// Sorts the plugins into evaluation order. Of several with the same id, only the first one runs.
    pub fn new(mut entries: Vec<Arc<ChainEntry>>) -> Self {
        // Plugins with an unreadable manifest come first, because they reject all events anyway.
        fn place(entry: &ChainEntry) -> (Option<i32>, &str, &Path) {
            (entry.order, &entry.id, &entry.folder)
        }
        entries.sort_by(|a, b| place(a).cmp(&place(b)));
        let mut ordered: Vec<Arc<ChainEntry>> = Vec::with_capacity(entries.len());
        for entry in entries {
            let taken = entry.is_on() && ordered.iter().any(|other| other.id == entry.id);
            ordered.push(if taken && !entry.is_duplicate() { entry.duplicate() } else { entry });
        }
        Self { entries: ordered }
    }
}

impl PluginChain {
    /// Like [`Self::open`], but grants everything that manifests list and caches nothing.
    ///
    /// # Errors
    /// See [`Self::open`].
    pub fn load(
        dir: &Path,
        must_exist: bool,
        services: HostServices,
    ) -> Result<Self, PluginsError> {
        let dir = dir.to_owned();
        let (data_dir, quarantine_after, launcher) = (None, 0, None);
        Self::open(ChainConfig { dir, must_exist, data_dir, quarantine_after, launcher }, services)
    }

    /// Loads, compiles and starts the plugins in a directory: each folder in it, or symbolic link to one,
    /// that contains a `plugin.toml`. Names that begin with a dot are ignored. Blocks while compiling, and
    /// runs guest code: never call it on an async worker.
    ///
    /// A plugin that fails to load is logged once and stays in the chain: it rejects the events in its scope,
    /// or lets them pass if its manifest says so. One with an unreadable manifest rejects all events.
    ///
    /// # Errors
    /// When the directory is unreadable, or required and missing, or when WebAssembly does not run here.
    pub fn open(setup: ChainConfig, services: HostServices) -> Result<Self, PluginsError> {
        let dir = &setup.dir;
        let folders = match folders(dir, warn_of_misplaced) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !setup.must_exist => {
                Vec::new()
            }
            result => {
                result.map_err(|source| PluginsError::Directory { dir: dir.clone(), source })?
            }
        };
        let cache = setup.data_dir.as_deref().map(CompileCache::open).transpose();
        let cache = cache.unwrap_or_else(|error| {
            tracing::warn!("cannot cache compiled plugins: {error}; every start compiles them");
            None
        });
        let file = setup.data_dir.as_ref().map(|data_dir| data_dir.join(grants::FILE_NAME));
        let grants = file.as_deref().map(Stamp::of_file).unwrap_or_default();
        if let Some(data_dir) = &setup.data_dir {
            grant_changes::record_edits(data_dir);
        }
        let granted = match setup.data_dir.as_deref().map(Grants::read) {
            Some(Ok(granted)) => granted,
            Some(Err(error)) => {
                tracing::error!("{error}; no capabilities are granted to any plugin");
                Grants::default()
            }
            None => Grants::everything(),
        };
        let loader = Loader::new(cache, setup.quarantine_after, services.clone())
            .with_launcher(setup.launcher.clone());
        if !folders.is_empty() {
            loader.start_engine()?;
        }
        let folders: Vec<_> =
            folders.into_iter().map(|path| (path.clone(), Stamp::of_folder(&path))).collect();
        let load =
            |(folder, _): &(PathBuf, _)| loader.load(PluginFiles::read(folder), &granted, None, 1);
        let generation = ChainVersion::new(folders.iter().map(load).collect());
        let seen = SourceStamps { folders, grants, granted };
        let shared = Shared {
            setup,
            loader,
            services,
            current: ArcSwap::from_pointee(generation),
            workers: AtomicUsize::new(0),
            retired: Mutex::default(),
            seen: Mutex::new(seen),
            requests: Arc::default(),
            hider: OnceLock::new(),
        };
        Ok(Self { shared: Arc::new(shared), rescans: Arc::default() })
    }

    /// Starts a thread that watches the directory until the last handle is dropped. It loads changed plugins,
    /// and workers switch to them between two events. It calls `changed` after each change of the chain.
    ///
    /// # Errors
    /// When the operating system has no thread left.
    pub fn watch(&self, changed: impl Fn() + Send + 'static) -> io::Result<()> {
        let (sender, receiver) = crossbeam_channel::bounded(16);
        if self.rescans.set(sender).is_ok() {
            let mut watcher = Watcher::new(Arc::clone(&self.shared), Box::new(changed));
            self.shared.loader.set_live();
            tasks::thread("plugin-watch", move || watcher.run(&receiver))?;
        }
        Ok(())
    }

    /// Rescans the directory now, and treats the files in the folder with this name as completely written.
    /// Blocks until changes are loaded or have failed to load. Returns false if the directory is not watched.
    pub fn rescan(&self, folder: Option<String>) -> bool {
        let Some(rescans) = self.rescans.get() else { return false };
        let (done, wait) = crossbeam_channel::bounded(1);
        rescans.send(RescanRequest { folder, done }).is_ok() && wait.recv().is_ok()
    }

    /// Deletes the stored data of a plugin that is no longer in the chain.
    ///
    /// # Errors
    /// When the plugin is still in the chain, or the store cannot be changed.
    pub fn forget(&self, id: &str) -> Result<(), StoreError> {
        if self.shared.current.load().entries.iter().any(|entry| entry.id == id) {
            return Err(StoreError::Other(format!("plugin {id} is still installed")));
        }
        self.shared.services.kv.forget(id)
    }

    /// Announces the shutdown: programs have two seconds left for the
    /// events in their queues. The rest is rejected.
    pub fn close(&self) {
        self.shared.loader.programs.close();
    }

    /// Stops the programs and the evaluation of stored events, and waits for them. Blocks.
    pub fn end(&self) {
        self.shared.requests.stop();
        self.shared.loader.programs.end();
        if let Some(hider) = self.shared.hider.get() {
            hider.join();
        }
    }

    /// Returns the streams that use only some of the plugins.
    pub fn scopes(&self) -> &StreamScopes {
        &self.shared.services.scopes
    }

    pub fn dir(&self) -> &Path {
        &self.shared.setup.dir
    }

    /// Returns the status of all plugins, in evaluation order.
    pub fn summary(&self) -> Vec<PluginSummary> {
        self.shared.current.load().entries.iter().map(|entry| entry.summary()).collect()
    }

    /// Returns details of one plugin, or `None` if there is none with this id. Reads files.
    pub fn describe(&self, id: &str, data_dir: &Path) -> Option<PluginDetails> {
        let generation = self.shared.current.load();
        let entry = generation.entries.iter().find(|entry| entry.id == id)?;
        let granted = Grants::read(data_dir).unwrap_or_default();
        // The manifest of the running version, because the file may have changed.
        let read = || Manifest::read(&entry.folder.join(manifest::FILE_NAME)).ok();
        let manifest = entry.manifest().cloned().or_else(read);
        entry.measure();
        let metrics = self.metrics();
        let calls = |verdict| {
            let labels = PluginLabels { plugin: id.to_owned(), verdict };
            metrics.plugin_calls.get(&labels).map_or(0, |calls| calls.get())
        };
        let verdicts = match entry.world {
            World::SecretRotation => ["keep", "rotate", "failed"].as_slice(),
            _ if entry.is_program => {
                &["accept", "reject", "shadow-reject", "hold", "busy", "failed"]
            }
            _ => &["accept", "reject", "shadow-reject", "hold", "route", "failed"],
        };
        let (times, busy_ns) = entry.health.busy();
        Some(PluginDetails {
            manifest: manifest.map(|manifest| ManifestSummary::new(&manifest, &granted)),
            summary: entry.summary(),
            folder: entry.folder.clone(),
            memory_bytes: self.shared.memory(id).and_then(|bytes| bytes.try_into().ok()),
            calls: verdicts.iter().map(|verdict| ((*verdict).to_owned(), calls(verdict))).collect(),
            mean_call_us: (times > 0).then(|| busy_ns as f64 / 1e3 / times as f64),
        })
    }

    /// Ends the quarantine of a plugin. Returns whether it was in one, or `None` if there is no such plugin.
    pub fn end_quarantine(&self, id: &str) -> Option<bool> {
        let generation = self.shared.current.load();
        let entry = generation.entries.iter().find(|entry| entry.id == id)?;
        let was = entry.health.breaker.lift();
        if was {
            tracing::info!(plugin = %id, "plugin quarantine ended by the operator");
        }
        Some(was)
    }

    /// Updates the metrics that are not counted as they change.
    pub fn measure(&self) {
        for entry in &self.shared.current.load().entries {
            self.metrics().add_plugin(&entry.id);
            entry.measure();
            let now = entry.summary().state.name();
            for state in PluginState::NAMES {
                let labels = PluginStateLabels { plugin: entry.id.clone(), state };
                self.metrics().plugin_state.get_or_create(&labels).set((state == now).into());
            }
        }
    }

    pub(super) fn generation(&self) -> Arc<ChainVersion> {
        self.shared.current.load_full()
    }

    pub(super) fn metrics(&self) -> &Metrics {
        &self.shared.services.metrics
    }

    pub fn is_empty(&self) -> bool {
        self.shared.current.load().entries.is_empty()
    }
}

impl Shared {
    /// Returns the current version of the chain.
    pub fn generation(&self) -> Arc<ChainVersion> {
        self.current.load_full()
    }

    /// Returns whether the chain has changed since this version. Cheap enough to call for each event.
    pub fn has_changed(&self, since: &Arc<ChainVersion>) -> bool {
        !Arc::ptr_eq(&self.current.load(), since)
    }

    /// Replaces the current version. Each worker switches to the new one between two events.
    pub fn swap(&self, next: ChainVersion) {
        let before = self.current.swap(Arc::new(next));
        let after = self.current.load();
        for entry in &before.entries {
            if !after.entries.iter().any(|other| other.id == entry.id) {
                self.services.metrics.forget_plugin(&entry.id, &PluginState::NAMES);
                tracing::info!(plugin = %entry.id, "plugin removed");
            }
        }
    }

    /// Returns whether events in this direction must be evaluated. Always true for a stream with its own list
    /// of plugins, because these must all be available.
    pub fn evaluates(&self, direction: Direction<'_>) -> bool {
        let has_scope = matches!(direction, Direction::ToUpstream(stream)
            if self.services.scopes.of(stream).is_some());
        let way = direction.into();
        let generation = self.current.load();
        has_scope || generation.evaluates().any(|entry| entry.applies_to.directions.contains(&way))
    }

    pub fn workers(&self) -> usize {
        self.workers.load(Ordering::Relaxed)
    }

    pub fn register_worker(&self) {
        self.workers.fetch_add(1, Ordering::Relaxed);
    }

    pub fn unregister_worker(&self) {
        self.workers.fetch_sub(1, Ordering::Relaxed);
    }

    /// Collects instances that are no longer used, for [`Self::drop_retired`].
    pub fn retire(&self, instances: impl Iterator<Item = Instance>) {
        self.retired.lock().extend(instances);
    }

    pub fn drop_retired(&self) {
        drop(mem::take(&mut *self.retired.lock()));
    }

    /// Returns the memory of all instances of a plugin in bytes, if known.
    pub fn memory(&self, id: &str) -> Option<i64> {
        let labels = PluginIdLabels { plugin: id.to_owned() };
        self.services.metrics.plugin_memory.get(&labels).map(|bytes| bytes.get())
    }
}

impl Policy for PluginChain {
    fn worker(&self) -> Box<dyn PolicyWorker> {
        Box::new(ChainWorker::new(Arc::clone(&self.shared)))
    }

    fn has_plugins_for(&self, direction: Direction<'_>) -> bool {
        self.shared.evaluates(direction)
    }

    fn missing_plugin(&self, plugins: &[String]) -> Option<String> {
        self.shared.current.load().missing_plugin(plugins).cloned()
    }
}

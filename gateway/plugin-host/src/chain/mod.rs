//! The chain of plugins that evaluates events, in their configured order. Implements the pipeline's policy.

pub(super) mod background;
pub(super) mod call_metrics;
pub(super) mod circuit_breaker;
pub(super) mod entry;
pub(super) mod health;
mod hider;
pub(super) mod hiding;
mod hiding_requests;
pub(super) mod one_shot;
mod problems;
pub(super) mod progress;
mod query_policy;
pub(super) mod rotation_policy;
mod shared;
pub(super) mod slot;
pub(super) mod time_budget;
pub(super) mod verdict;
pub(super) mod version;
pub(super) mod visit_policy;
mod watcher;
pub(super) mod worker;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use nostr_gateway_pipeline::{
    Direction, Namespace, Policy, PolicyWorker, StoreError, StreamScopes,
    metrics::{Metrics, PluginLabels, PluginStateLabels},
    sending::PluginScopes,
};
use nostr_gateway_sys::tasks;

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
    wasm::{compile_cache::CompileCache, engine::EngineError},
};
use crate::{LogPage, LogSelection};
use entry::ChainEntry;
pub use shared::ChainConfig;
use shared::{Shared, SourceStamps};
use version::ChainVersion;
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

/// Handle to the chain of plugins. Cheap to clone; all clones share one chain.
#[derive(Clone)]
pub struct PluginChain {
    shared: Arc<Shared>,
    /// Sends rescan requests to the watcher. Not part of [`Shared`], which the workers hold too: the watcher
    /// must end when the last handle is dropped.
    rescans: Arc<OnceLock<crossbeam_channel::Sender<RescanRequest>>>,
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
    /// runs plugin code: never call it on an async worker.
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
        let cache = cache.map(Option::unwrap_or_default).unwrap_or_else(|error| {
            tracing::warn!("cannot cache compiled plugins: {error}; every start compiles them");
            CompileCache::default()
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
        let shared = Shared::new(setup, loader, services, generation, seen);
        Ok(Self { shared: Arc::new(shared), rescans: Arc::default() })
    }

    /// A chain that loads nothing, and so accepts everything. It is for work that submits no event.
    pub fn unloaded(setup: ChainConfig, services: HostServices) -> Self {
        let loader = Loader::new(CompileCache::default(), setup.quarantine_after, services.clone());
        Self::of_entries(setup, loader, services, Vec::new())
    }

    /// A chain that has only this plugin, and no directory.
    pub(super) fn alone(loader: Loader, services: HostServices, entry: Arc<ChainEntry>) -> Self {
        Self::of_entries(ChainConfig::default(), loader, services, vec![entry])
    }

    fn of_entries(
        setup: ChainConfig,
        loader: Loader,
        services: HostServices,
        entries: Vec<Arc<ChainEntry>>,
    ) -> Self {
        let generation = ChainVersion::new(entries);
        let shared = Shared::new(setup, loader, services, generation, SourceStamps::default());
        Self { shared: Arc::new(shared), rescans: Arc::default() }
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
        if self.shared.generation().entries.iter().any(|entry| entry.id == id) {
            return Err(StoreError::Other(format!("plugin {id} is still installed")));
        }
        self.shared.services.kv.forget(&Namespace::public(id).to_string())?;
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
        self.shared.generation().entries.iter().map(|entry| entry.summary()).collect()
    }

    /// The plugins whose decisions count: all that are neither disabled nor in a dry run.
    pub fn enforced(&self) -> PluginScopes {
        let scope = |entry: &ChainEntry, earlier: &[&str]| {
            // Its settings say whose objections it applies.
            let manifest = if entry.has_moderators() { entry.manifest() } else { None };
            let settings = manifest.map(|manifest| &manifest.config);
            let mut scope = vec![serde_json::json!(entry.applies_to), serde_json::json!(settings)];

            // An earlier plugin may route events into its topics.
            if !entry.applies_to.topics.is_empty() {
                scope.push(earlier.into());
            }
            serde_json::json!(scope).to_string()
        };

        let generation = self.shared.generation();
        let entries =
            generation.entries.iter().filter(|entry| entry.is_on() && !entry.is_dry_run());

        let (mut scopes, mut earlier) = (PluginScopes::new(), Vec::new());
        for entry in entries {
            scopes.insert(entry.id.clone(), scope(entry, &earlier));
            earlier.push(entry.id.as_str());
        }
        scopes
    }

    /// The id, version, scope and settings of each plugin whose decisions count, in their order. They are the same on
    /// two machines that decide alike.
    pub fn effective_settings(&self) -> Vec<serde_json::Value> {
        let generation = self.shared.generation();
        let entries =
            generation.entries.iter().filter(|entry| entry.is_on() && !entry.is_dry_run());
        let settings = entries.map(|entry| {
            let manifest = entry.manifest().map(|manifest| (&manifest.version, &manifest.config));
            serde_json::json!([entry.id, entry.applies_to, manifest])
        });
        settings.collect()
    }

    /// Returns details of one plugin, or `None` if there is none with this id. Reads files.
    pub fn describe(&self, id: &str, data_dir: &Path) -> Option<PluginDetails> {
        let generation = self.shared.generation();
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

    /// The newest entries of a plugin's log; `None` for an unknown plugin.
    pub fn log(&self, id: &str, selection: LogSelection) -> Option<LogPage> {
        if self.shared.generation().entries.iter().all(|entry| entry.id != id) {
            return None;
        }
        Some(self.shared.loader.log(id).recent.read(selection))
    }

    /// Ends the quarantine of a plugin. Returns whether it was in one, or `None` if there is no such plugin.
    pub fn end_quarantine(&self, id: &str) -> Option<bool> {
        let generation = self.shared.generation();
        let entry = generation.entries.iter().find(|entry| entry.id == id)?;
        let was = entry.health.breaker.lift();
        if was {
            tracing::info!(plugin = %id, "plugin quarantine ended by the operator");
            entry.health.mark_recovered();
        }
        Some(was)
    }

    /// Updates the metrics that are not counted as they change.
    pub fn measure(&self) {
        for entry in &self.shared.generation().entries {
            self.metrics().add_plugin(&entry.id);
            entry.measure();
            let now = entry.summary().state.name();
            for state in PluginState::NAMES {
                let labels = PluginStateLabels { plugin: entry.id.clone(), state };
                self.metrics().plugin_state.get_or_create(&labels).set((state == now).into());
            }
        }
    }

    pub(super) fn new_worker(&self) -> ChainWorker {
        ChainWorker::new(Arc::clone(&self.shared))
    }

    pub(super) fn generation(&self) -> Arc<ChainVersion> {
        self.shared.generation()
    }

    pub(super) fn metrics(&self) -> &Metrics {
        &self.shared.services.metrics
    }

    pub fn is_empty(&self) -> bool {
        self.shared.generation().entries.is_empty()
    }
}

impl Policy for PluginChain {
    fn worker(&self) -> Box<dyn PolicyWorker> {
        Box::new(self.new_worker())
    }

    fn has_plugins_for(&self, direction: Direction<'_>) -> bool {
        self.shared.evaluates(direction)
    }

    fn missing_plugin(&self, plugins: &[String]) -> Option<String> {
        self.shared.generation().missing_plugin(plugins).cloned()
    }
}

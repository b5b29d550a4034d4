//! Loads plugins: turns the files in a plugin folder into an entry of the chain.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use nostr_gateway_pipeline::metrics::SwapLabels;
use nostr_gateway_sys::permissions::Trust;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use wasmtime::{Engine, component::Component};

use super::{
    grants::Grants,
    manifest::{self, AppliesTo, Capability, Manifest, ManifestError, OnFailure, World},
    schema, sources,
};
use crate::{
    chain::{
        entry::{ChainEntry, Loaded},
        health::PluginHealth,
    },
    host_services::HostServices,
    program::{self, Program, Programs},
    sanitize::one_line,
    wasm::{
        call_error::CallError,
        capabilities::PluginLog,
        compile_cache::CompileCache,
        engine::{self, Cores, EngineError},
        instance::Instance,
        plugin::{self, Plugin, PluginError},
    },
};

/// Loads plugins, and owns what they share.
pub struct Loader {
    engine: OnceLock<Engine>,
    /// Whether events are evaluated meanwhile. Compiling then leaves them the other cores.
    is_live: AtomicBool,
    cache: CompileCache,
    /// Consecutive failures that put a plugin in quarantine.
    quarantine_after: u32,
    services: HostServices,
    pub programs: Programs,
    /// By plugin id. Kept for as long as the gateway runs.
    logs: Mutex<BTreeMap<String, Arc<PluginLog>>>,
}

impl Loader {
    pub fn new(cache: CompileCache, quarantine_after: u32, services: HostServices) -> Self {
        let is_live = AtomicBool::new(false);
        Self {
            engine: OnceLock::new(),
            is_live,
            cache,
            quarantine_after,
            services,
            programs: Programs::new(None, false),
            logs: Mutex::default(),
        }
    }

    /// Makes this the loader of installed plugins, with the executable that starts programs.
    pub fn with_launcher(mut self, launcher: Option<PathBuf>) -> Self {
        self.programs = Programs::new(launcher, true);
        self
    }

    /// Records that events are evaluated from now on while plugins are loaded.
    pub fn set_live(&self) {
        self.is_live.store(true, Ordering::Relaxed);
    }

    /// Starts the engine, if it is not running yet. Not done before it is
    /// needed, because its clock wakes the machine.
    ///
    /// # Errors
    /// When WebAssembly does not run here.
    pub fn start_engine(&self) -> Result<(), EngineError> {
        if self.engine.get().is_none() {
            let engine = engine::start()?;
            // Plugins are loaded by one thread at a time.
            let _ = self.engine.set(engine);
        }
        Ok(())
    }

    /// Loads the plugin found in a folder, for `workers` threads.
    /// Blocks while compiling, and runs plugin code.
    ///
    /// If it does not run, an earlier version keeps running, so that a broken update does no harm, unless the
    /// operator revoked its grants. Unchanged plugins are not loaded again.
    pub fn load(
        &self,
        found: PluginFiles,
        granted: &Grants,
        earlier: Option<&Arc<ChainEntry>>,
        workers: usize,
    ) -> Arc<ChainEntry> {
        let id = found.id();
        // Version 0.1.0 disabled a plugin with an invalid manifest by the name of its folder.
        let by_folder = found.manifest.is_err().then(|| folder_name(&found.folder));
        if [Some(&id), by_folder.as_ref()].into_iter().flatten().any(|id| !granted.is_enabled(id)) {
            let is_off = |entry: &&Arc<ChainEntry>| !entry.is_on() && entry.digest == found.digest;
            if let Some(same) = earlier.filter(is_off) {
                return Arc::clone(same);
            }
            tracing::info!(plugin = %id, "plugin disabled");
            return Arc::new(found.entry(id, Loaded::Disabled, self.quarantine_after, granted));
        }
        let earlier = earlier.filter(|entry| is_allowed(entry, granted));
        if let Some(same) = earlier.filter(|entry| entry.digest == found.digest) {
            same.note_update(None);
            return Arc::clone(same);
        }
        let result = self.run(&found, &id, granted);
        let swap = |result| {
            let labels = SwapLabels { plugin: id.clone(), result };
            self.services.metrics.plugin_swaps.get_or_create(&labels).inc();
        };
        match (result, earlier) {
            (Ok(running), _) => {
                let (loaded, spares) = running.for_workers(workers);
                let mut entry = found.entry(id.clone(), loaded, self.quarantine_after, granted);
                entry.spares = Mutex::new(spares);
                let component = entry.plugin().map(|_| found.file());
                if let Some(warning) = component.as_deref().and_then(sources::stale_build) {
                    tracing::warn!(plugin = %id, "{warning}");
                }
                if self.is_live.load(Ordering::Relaxed) {
                    tracing::info!(plugin = %id, version = %entry.version, "plugin loaded");
                    swap("taken");
                }
                Arc::new(entry)
            }
            (Err(cause), Some(earlier)) => {
                tracing::error!(
                    plugin = %earlier.id, running = %earlier.version,
                    "new plugin version failed to load; the previous one keeps running: {cause}"
                );
                swap("refused");
                earlier.note_update(Some(cause));
                Arc::clone(earlier)
            }
            (Err(cause), None) => {
                let entry = found.entry(id, Loaded::Broken(cause), self.quarantine_after, granted);
                entry.log_broken(&found.file());
                Arc::new(entry)
            }
        }
    }

    /// Loads a plugin that is not installed, with all capabilities granted, for one worker.
    ///
    /// # Errors
    /// Returns why it does not run.
    pub fn load_alone(&self, found: &PluginFiles) -> Result<Arc<ChainEntry>, String> {
        let (id, granted) = (found.id(), Grants::everything());
        let (loaded, spares) = self.run(found, &id, &granted)?.for_workers(1);

        let mut entry = found.entry(id, loaded, self.quarantine_after, &granted);
        entry.spares = Mutex::new(spares);
        Ok(Arc::new(entry))
    }

    /// Loads a plugin and checks that it starts. Returns why it does not.
    fn run(&self, found: &PluginFiles, id: &str, granted: &Grants) -> Result<LoadedPlugin, String> {
        let in_manifest =
            |error: &dyn std::fmt::Display| format!("{}: {error}", manifest::FILE_NAME);
        let manifest = found.manifest.as_ref().map_err(|error| in_manifest(error))?;
        let missing = granted.missing(id, &manifest.capabilities);
        if !missing.is_empty() {
            let error = PluginError::NotGranted { id: id.to_owned(), missing };
            return Err(in_manifest(&error));
        }
        if manifest.is_program() {
            let (log, metrics) = (self.log(id), &self.services.metrics);
            let program = self.programs.start(manifest.clone(), &found.folder, log, metrics);
            return program.map(LoadedPlugin::Program).map_err(|error| error.to_string());
        }
        let mut manifest = manifest.clone();
        if let Some((name, text)) = &found.schema {
            let text = text.as_ref().map_err(|error| format!("{name}: {error}"))?;
            let schema = schema::Schema::parse(text).map_err(|error| format!("{name}: {error}"))?;
            schema.check(&manifest.config_values()).map_err(|error| in_manifest(&error))?;
            schema.decode_keys(&mut manifest.config);
        }
        let in_component = |error: PluginError| format!("{}: {error}", manifest.file);
        let component = self.component(found).map_err(in_component)?;
        Plugin::load(
            &component,
            manifest.clone(),
            granted.effective(&manifest),
            &found.folder,
            self.log(id),
            &self.services,
        )
        .and_then(|plugin| Ok(LoadedPlugin::start(plugin)?))
        .map_err(in_component)
    }

    /// Returns the log of a plugin, which all its versions share.
    pub fn log(&self, id: &str) -> Arc<PluginLog> {
        let mut logs = self.logs.lock();
        let log = logs.entry(id.to_owned()).or_insert_with(|| Arc::new(PluginLog::new(id)));
        Arc::clone(log)
    }

    fn component(&self, found: &PluginFiles) -> Result<Component, PluginError> {
        self.start_engine().map_err(|error| PluginError::Compile(error.to_string()))?;
        let engine = self.engine.get().expect("it was started one line above");
        let bytes = found.component.as_ref().map_err(|error| error.repeated())?;
        if bytes.starts_with(plugin::CORE_MODULE) {
            return Err(PluginError::CoreModule);
        }
        let is_live = self.is_live.load(Ordering::Relaxed);
        let cores = if is_live { Cores::One } else { Cores::All };
        let compiled = self.cache.component(engine, cores, &found.id(), bytes);
        compiled.map_err(|error| PluginError::Compile(plugin::brief(&error)))
    }
}

/// A plugin that has started.
enum LoadedPlugin {
    /// With the instance that was created to check it.
    Component(Arc<Plugin>, Option<Instance>),
    Program(Arc<Program>),
}

impl LoadedPlugin {
    /// Checks that a component starts, by creating an instance and calling its `init`. Runs plugin code.
    fn start(plugin: Arc<Plugin>) -> Result<Self, CallError> {
        let instance = Instance::new(&plugin)?;
        let first = plugin.manifest.world.evaluates_events().then_some(instance);
        Ok(Self::Component(plugin, first))
    }

    /// Creates one instance per worker.
    fn for_workers(self, workers: usize) -> (Loaded, Vec<Instance>) {
        let (plugin, first) = match self {
            Self::Program(program) => return (Loaded::Program(program), Vec::new()),
            Self::Component(plugin, first) => (plugin, first),
        };
        let mut spares: Vec<_> = first.into_iter().collect();
        while !spares.is_empty() && spares.len() < workers {
            // The worker tries again when it needs one.
            let Ok(spare) = Instance::new(&plugin) else { break };
            spares.push(spare);
        }
        (Loaded::Ready(plugin), spares)
    }
}

/// Returns whether a running plugin may continue, with exactly the capabilities that it has.
pub fn is_allowed(entry: &ChainEntry, granted: &Grants) -> bool {
    entry.manifest().is_some_and(|manifest| {
        granted.is_enabled(&entry.id)
            && granted.missing(&entry.id, &manifest.capabilities).is_empty()
            && entry
                .plugin()
                .is_none_or(|plugin| plugin.shared.granted == granted.effective(manifest))
    })
}

/// The files of a plugin folder. Read only once, so that the checked files are those that run.
pub struct PluginFiles {
    folder: PathBuf,
    /// The plugin's id if the manifest is invalid.
    fallback_id: String,
    manifest: Result<Manifest, ManifestError>,
    component: Result<Vec<u8>, PluginError>,
    /// The name and text of the schema, if the manifest names one.
    schema: Option<(String, Result<Vec<u8>, ManifestError>)>,
    digest: [u8; 32],
}

impl PluginFiles {
    pub fn is_program(&self) -> bool {
        self.manifest.as_ref().is_ok_and(Manifest::is_program)
    }

    pub fn read(folder: &Path) -> Self {
        let mut digest = Sha256::new();
        let mut hash = |bytes: &[u8]| {
            digest.update((bytes.len() as u64).to_be_bytes());
            digest.update(bytes);
        };
        let safe = Trust::of_process().check_tree(folder).map_err(ManifestError::from);
        let text = Manifest::read_text(&folder.join(manifest::FILE_NAME));
        hash(text.as_deref().unwrap_or_default().as_bytes());
        // A manifest that another user may have written is ignored, even its scope.
        let text = safe.and(text);
        let fallback_id = fallback_id(folder, text.as_deref().unwrap_or_default());
        let manifest = text.and_then(|text| Manifest::parse(&text));
        let (mut component, mut schema) = (Err(PluginError::TooLarge), None);
        if let Ok(manifest) = &manifest
            && manifest.is_program()
        {
            program::hash(folder, "", hash);
        } else if let Ok(manifest) = &manifest {
            component = plugin::read(&folder.join(&manifest.file));
            hash(component.as_deref().unwrap_or_default());
            schema = manifest.config_schema.as_ref().map(|name| {
                let read = manifest::read_bounded(&folder.join(name), manifest::MAX_BYTES);
                let bytes = read.map_err(ManifestError::Read);
                (name.clone(), bytes.and_then(|bytes| bytes.ok_or(ManifestError::TooLarge)))
            });
            if let Some((_, Ok(text))) = &schema {
                hash(text);
            }
            program::hash(folder, super::folders::DATA, hash);
        }
        Self {
            folder: folder.to_owned(),
            fallback_id,
            manifest,
            component,
            schema,
            digest: digest.finalize().into(),
        }
    }

    /// Creates the files of a plugin that is not installed yet.
    pub fn of(
        manifest: &Manifest,
        component: &[u8],
        schema: Option<(String, Vec<u8>)>,
        folder: &Path,
    ) -> Self {
        Self {
            folder: folder.to_owned(),
            fallback_id: String::new(),
            manifest: Ok(manifest.clone()),
            component: Ok(component.to_vec()),
            schema: schema.map(|(name, text)| (name, Ok(text))),
            digest: [0; 32],
        }
    }

    /// Returns the plugin's id.
    pub fn id(&self) -> String {
        self.manifest.as_ref().map_or(&self.fallback_id, |manifest| &manifest.id).clone()
    }

    /// Returns the file that most likely caused a failure.
    fn file(&self) -> PathBuf {
        let component = self.manifest.as_ref().ok().map(|manifest| manifest.file.as_str());
        let component = component.filter(|name| !name.is_empty());
        self.folder.join(component.unwrap_or(manifest::FILE_NAME))
    }

    fn entry(
        &self,
        id: String,
        loaded: Loaded,
        quarantine_after: u32,
        granted: &Grants,
    ) -> ChainEntry {
        let manifest = self.manifest.as_ref().ok();
        // One that lacks a grant fails in the scope that it would have.
        let capabilities = manifest
            .map(|m| [granted.effective(m), m.capabilities.clone()].concat())
            .unwrap_or_default();
        let on_failure = manifest.map_or(OnFailure::Stop, |m| m.on_failure);
        let world = manifest.map_or(World::EventFilter, |m| m.world);
        ChainEntry {
            previous: super::folders::previous_version(&self.folder, &id),
            health: PluginHealth::new(&id, world.consequence(on_failure), quarantine_after),
            id,
            version: manifest.map(|m| m.version.clone()).unwrap_or_default(),
            folder: self.folder.clone(),
            order: manifest.map(|m| m.order),
            is_program: manifest.is_some_and(Manifest::is_program),
            world,
            applies_to: manifest.map_or_else(AppliesTo::default, |m| m.applies_to.clone()),
            on_failure,
            loaded,
            digest: self.digest,
            update: Mutex::default(),
            spares: Mutex::default(),
            is_public_only: Capability::are_public_only(&capabilities),
            checks_queries: capabilities.contains(&Capability::QUERIES),
            query_instances: Mutex::default(),
            logged_decisions: Mutex::default(),
        }
    }
}

/// Returns the id of a plugin with an invalid manifest: the one in its text, or else the folder's name. It
/// must be the right one, because a disabled plugin would otherwise count as a broken one.
pub fn fallback_id(folder: &Path, text: &str) -> String {
    Manifest::id_in(text).unwrap_or_else(|| folder_name(folder))
}

/// Returns the folder's name, which identifies a plugin whose manifest has no id.
pub fn folder_name(folder: &Path) -> String {
    one_line(&folder.file_name().unwrap_or_default().to_string_lossy(), 64)
}

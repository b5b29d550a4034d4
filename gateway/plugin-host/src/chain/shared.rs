//! The settings and the state that all threads of the chain share.

use std::{
    mem,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
};

use arc_swap::ArcSwap;
use nostr_gateway_pipeline::{Direction, metrics::PluginIdLabels, refetch::retry::RetryRequest};
use nostr_gateway_protocol::Filter;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use super::{hider::Hider, hiding_requests::Requests, version::ChainVersion};
use crate::{
    host_services::HostServices,
    package::{folders::Stamp, grants::Grants, loader::Loader},
    summary::PluginState,
    wasm::instance::Instance,
};

/// Settings of the chain.
#[derive(Debug, Clone, Default)]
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

/// State shared by the chain, its workers and the watcher.
pub struct Shared {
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
    pub requests: Arc<Requests>,
    /// Set by [`crate::PluginChain::start_hiding`].
    pub hider: OnceLock<Hider>,
    /// Wakes the background work after a change of the chain.
    pub swapped: Notify,
    /// Limits the threads, and so the instances, of read hooks.
    pub query_permits: Arc<Semaphore>,
}

/// The files and grants from which the chain was loaded.
#[derive(Default)]
pub struct SourceStamps {
    pub folders: Vec<(PathBuf, Stamp)>,
    /// The metadata of the grants file.
    pub grants: Stamp,
    /// The content of that file.
    pub granted: Grants,
}

impl Shared {
    pub fn new(
        setup: ChainConfig,
        loader: Loader,
        services: HostServices,
        generation: ChainVersion,
        seen: SourceStamps,
    ) -> Self {
        Self {
            setup,
            loader,
            services,
            current: ArcSwap::from_pointee(generation),
            workers: AtomicUsize::new(0),
            retired: Mutex::default(),
            seen: Mutex::new(seen),
            requests: Arc::default(),
            hider: OnceLock::new(),
            swapped: Notify::new(),
            query_permits: Arc::new(Semaphore::new(
                std::thread::available_parallelism().map_or(1, usize::from),
            )),
        }
    }

    /// Updates which events are hidden, if the chain or the owners have changed. Cheap if they have not.
    pub fn update_hiding(&self) {
        if let Some(hider) = self.hider.get()
            && !self.requests.is_stopped()
        {
            hider.update(&self.generation(), &self.services, &self.requests);
        }
    }

    /// Requests a retry of the events on which a plugin has failed, once that plugin works again.
    pub fn report_recoveries(&self) {
        for entry in &self.generation().entries {
            if entry.health.take_recovered() {
                self.request_retry(&entry.id, None);
            }
        }
    }

    /// See [`RetryRequest`].
    pub fn request_retry(&self, plugin: &str, filter: Option<Filter>) {
        self.services.retries.request(RetryRequest { plugin: plugin.to_owned(), filter });
    }

    /// Returns the current version of the chain.
    pub fn generation(&self) -> Arc<ChainVersion> {
        self.current.load_full()
    }

    pub fn checks_queries(&self) -> bool {
        self.current.load().evaluators().any(|entry| entry.checks_queries)
    }

    /// Returns whether the chain has changed since this version. Cheap enough to call for each event.
    pub fn has_changed(&self, since: &Arc<ChainVersion>) -> bool {
        !Arc::ptr_eq(&self.current.load(), since)
    }

    /// Replaces the current version. Each worker switches to the new one between two events.
    pub fn swap(&self, next: ChainVersion) {
        let before = self.current.swap(Arc::new(next));
        let after = self.current.load();
        self.swapped.notify_one();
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
        let lists_plugins = matches!(direction, Direction::ToUpstream(stream)
            if self.services.scopes.of(stream).is_some());
        let way = direction.into();
        let generation = self.current.load();
        lists_plugins
            || generation.evaluators().any(|entry| entry.applies_to.directions.contains(&way))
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

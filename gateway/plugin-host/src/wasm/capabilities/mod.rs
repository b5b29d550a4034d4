//! What the host offers to plugins. Each capability has a file with its [`Capability`] and its functions; the
//! checks of manifests, the grants and the linker follow from the list.

mod clock;
mod config;
pub mod downloads;
mod facts;
mod hiding;
pub mod http;
pub mod jobs;
mod known_authors;
mod kv;
mod log;
mod lookup;
pub mod public_lookup;
pub mod wasi;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use arc_swap::ArcSwap;
use nostr_gateway_pipeline::{
    Budgets, Lookup, Namespace, Owners, PrivateTopics, StoreError,
    traits::plugins::http::HttpClient,
};
use nostr_gateway_protocol::PublicKey;
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use wasmtime::component::LinkerInstance;

pub use facts::Facts;
pub use hiding::{HidingCalls, HidingState};
pub use log::PluginLog;
pub use lookup::{LookupQuota, Lookups};

use super::{call_error::CallError, deadline::Deadline, memory::InstanceMemory};
use crate::{
    HostServices,
    job_queue::{AwaitedJob, JobQueue},
    kv::KvTable,
    package::manifest::Manifest,
};
use wasi::Wasi;

type Link = fn(&mut LinkerInstance<'_, Host>) -> wasmtime::Result<()>;

/// A host interface, or another permission that a manifest can ask for.
#[derive(Clone)]
pub struct Capability {
    /// In manifests, and of the interface in `wit/`.
    pub name: &'static str,
    pub needs_grant: bool,
    /// It gives the same results on every gateway, so rotation policies may have it.
    pub is_pure: bool,
    /// Of `http:HOST` and `private-address:HOST`, perhaps with a port.
    pub host: Option<String>,
    /// Adds its functions to its interface.
    pub(super) link: Option<Link>,
}

impl Capability {
    /// In display order.
    pub const ALL: &[Self] = &[
        Self::LOG,
        Self::CONFIG,
        Self::CLOCK,
        Self::KV,
        Self::LOOKUP,
        Self::FACTS,
        Self::HIDING,
        Self::KNOWN_AUTHORS,
        Self::QUERIES,
        Self::DOWNLOADS,
        Self::JOBS,
        Self::HTTP,
        Self::PRIVATE_DATA,
        Self::PROGRAM,
    ];

    /// Run as a program outside the sandbox, with all permissions of the gateway.
    pub const PROGRAM: Self = Self::permission("program");
    /// Have a read hook.
    pub const QUERIES: Self = Self::permission("queries");
    /// Get private and local data in spite of `http`.
    pub const PRIVATE_DATA: Self = Self::permission("private-data");
    /// Let one host have a private address. It exists only with that host.
    pub const PRIVATE_ADDRESS: Self = Self::permission("private-address");

    const fn permission(name: &'static str) -> Self {
        Self { name, needs_grant: true, is_pure: false, host: None, link: None }
    }

    /// Whether the list has it. `http:HOST` counts as `http`, for that host.
    pub fn is_among(&self, list: &[Self]) -> bool {
        list.iter().any(|other| self == other || self.name == other.name && self.host.is_none())
    }

    /// Whether a plugin with these capabilities gets only public events.
    pub fn are_public_only(granted: &[Self]) -> bool {
        Self::HTTP.is_among(granted) && !granted.contains(&Self::PRIVATE_DATA)
    }

    pub fn parse(name: &str) -> Option<Self> {
        let Some((name, host)) = name.split_once(':') else {
            return Self::ALL.iter().find(|known| known.name == name).cloned();
        };
        let known =
            [Self::HTTP, Self::PRIVATE_ADDRESS].into_iter().find(|known| known.name == name)?;
        Some(Self { host: Some(http::normal_host(host)?), ..known })
    }
}

/// The state of the capabilities that all instances of a plugin share.
#[derive(Clone)]
pub struct Shared {
    pub granted: Vec<Capability>,
    /// See [`Capability::are_public_only`].
    pub is_public_only: bool,
    pub data_folder: Option<PathBuf>,
    pub jobs: Option<Arc<JobQueue>>,
    pub downloads: Option<Arc<ArcSwap<downloads::Files>>>,
    pub http: Arc<dyn HttpClient>,
    http_rates: Arc<http::DomainRates>,
    pub log: Arc<PluginLog>,
    /// The values of `[config]` as JSON.
    config: BTreeMap<String, String>,
    pub kv: Arc<KvTable>,
    /// `None` if it is not granted.
    pub lookup: Option<Arc<dyn Lookup>>,
    pub hiding: Option<Arc<HidingState>>,
    /// The authors that it names as known.
    pub named: Option<Arc<Mutex<Vec<PublicKey>>>>,
    pub owners: Owners,
    budgets: Budgets,
    pub private: PrivateTopics,
    /// What the last `init` has reported.
    pub problem: Arc<Mutex<Option<String>>>,
    /// Hosts that the operator has named, and whose last request was denied for a private address.
    pub private_hosts: Arc<Mutex<BTreeSet<String>>>,
}

impl Shared {
    pub fn new(
        manifest: &Manifest,
        granted: Vec<Capability>,
        folder: &Path,
        log: Arc<PluginLog>,
        services: &HostServices,
    ) -> Result<Self, StoreError> {
        let has = |capability| granted.contains(&capability);
        let is_public_only = Capability::are_public_only(&granted);
        let name = Namespace { plugin: &manifest.id, is_public_only }.to_string();
        let mut services = services.clone();
        if is_public_only {
            services.lookup = Arc::new(public_lookup::PublicLookup(services.lookup));
            services.owners = Owners::default();
        }
        // A link could lead anywhere.
        let is_folder = |data: &PathBuf| {
            !folder.is_empty() && data.symlink_metadata().is_ok_and(|found| found.is_dir())
        };
        Ok(Self {
            log,
            config: manifest.config_json(),
            kv: if has(Capability::KV) {
                kv::open(&name, manifest, &services)?
            } else {
                Arc::new(KvTable::none())
            },
            lookup: has(Capability::LOOKUP).then(|| services.lookup.clone()),
            hiding: has(Capability::HIDING).then(Arc::default),
            named: has(Capability::KNOWN_AUTHORS).then(Arc::default),
            jobs: has(Capability::JOBS).then(|| JobQueue::new(name)),
            downloads: has(Capability::DOWNLOADS)
                .then(|| Arc::new(ArcSwap::from_pointee(downloads::saved(manifest, &services)))),
            data_folder: Some(folder.join("data")).filter(is_folder),
            owners: services.owners,
            budgets: services.budgets,
            private: services.private,
            problem: Arc::default(),
            private_hosts: Arc::default(),
            http: services.http,
            http_rates: services.http_rates,
            is_public_only,
            granted,
        })
    }

    /// Creates the state for an instance whose changes must not reach the running plugin.
    pub fn detached(&self) -> Self {
        let named = self.named.as_ref().map(|_| Arc::default());
        Self { kv: Arc::new(self.kv.copy()), named, ..self.clone() }
    }
}

/// Host state of one instance.
pub struct Host {
    pub limits: InstanceMemory,
    /// Deadline of the current call.
    pub deadline: Deadline,
    pub shared: Arc<Shared>,
    pub lookups: Lookups,
    pub facts: Facts,
    pub hiding: HidingCalls,
    /// An exception that an interpreter has logged in this call. Its trap does not say what went wrong.
    pub uncaught: Option<CallError>,
    /// What the plugin has reported. It counts only in `init`.
    pub problem: Option<String>,
    /// Created at its first use.
    pub wasi: Option<Box<Wasi>>,
    /// The downloads with which the instance has started.
    pub files: Arc<downloads::Files>,
    /// Set while a job or the timer runs.
    pub job: Option<jobs::JobCall>,
    pub awaited: Option<AwaitedJob>,
    /// `None` if the current call cannot queue jobs.
    pub jobs_left: Option<usize>,
}

impl PartialEq for Capability {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && self.host == other.host
    }
}

impl Eq for Capability {}

impl fmt::Debug for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)?;
        self.host.iter().try_for_each(|host| write!(f, ":{host}"))
    }
}

impl Serialize for Capability {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Capability {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        Self::parse(&name).ok_or_else(|| {
            let known = Vec::from_iter(Self::ALL.iter().map(|known| format!("`{}`", known.name)));
            de::Error::custom(format!(
                "unknown variant `{name}`, expected one of {}",
                known.join(", ")
            ))
        })
    }
}

//! A loaded plugin: its manifest, its compiled component, and what its instances share.

use std::{io, path::Path, sync::Arc};

use nostr_gateway_pipeline::{StoreError, metrics::PluginIdLabels};
use prometheus_client::metrics::gauge::Gauge;
use wasmtime::component::Component;

use super::{
    call_error::CallError,
    capabilities::{PluginLog, Shared},
    exports::LinkedComponent,
    linker::{self, LinkerError},
    version_check::{self, WrongVersion},
};
use crate::{
    host_services::HostServices,
    package::{
        grants::listed,
        manifest::{self, Capability, Manifest},
    },
    sanitize::one_line,
};

/// Maximum size of a component. Interpreters are the largest: Python takes 18 MB.
const MAX_COMPONENT_BYTES: u64 = 64 * 1024 * 1024;

/// First bytes of a core module, which differ from those of a component.
pub const CORE_MODULE: &[u8] = b"\0asm\x01\0\0\0";

/// Why a plugin does not run. The texts follow the name of the component's file.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    #[error("it cannot be read: {0}")]
    Read(#[from] io::Error),
    #[error("it is larger than {MAX_COMPONENT_BYTES} bytes")]
    TooLarge,
    #[error("it is a core module, not a component; see docs/guide/plugin.md")]
    CoreModule,
    #[error("it does not compile as a component: {0}")]
    Compile(String),
    #[error(transparent)]
    Grant(#[from] LinkerError),
    #[error(transparent)]
    Version(#[from] WrongVersion),
    #[error("its stored data cannot be read: {0}")]
    Kv(StoreError),
    #[error("it does not implement the world {0}: {1}")]
    World(&'static str, String),
    #[error("{0}")]
    Program(String),
    #[error("it did not start: {0}")]
    Start(#[from] CallError),
    #[error(
        "it needs {0}, which is not granted; allow it with: nostr-gateway plugin enable {id} \
         --grant {0}",
        listed(missing)
    )]
    NotGranted { id: String, missing: Vec<Capability> },
}

impl PluginError {
    /// Returns a copy of the error, for a component that cannot be read.
    pub fn repeated(&self) -> Self {
        match self {
            Self::Read(error) => Self::Read(io::Error::new(error.kind(), error.to_string())),
            _ => Self::TooLarge,
        }
    }
}

/// Reads a component.
///
/// # Errors
/// When it cannot be read or is too large.
pub fn read(file: &Path) -> Result<Vec<u8>, PluginError> {
    manifest::read_bounded(file, MAX_COMPONENT_BYTES)?.ok_or(PluginError::TooLarge)
}

/// A plugin that can be instantiated.
pub struct Plugin {
    pub manifest: Manifest,

    pub component: LinkedComponent,
    pub shared: Arc<Shared>,
    /// Bytes of all instances.
    pub memory: Gauge,
}

impl Plugin {
    /// Links a component with the capabilities in its manifest. Optional capabilities that are not granted
    /// are linked too, but unavailable, because a component cannot start with a missing import.
    ///
    /// # Errors
    /// When it cannot be linked, or its stored data cannot be read.
    pub fn load(
        component: &Component,
        manifest: Manifest,
        granted: Vec<Capability>,
        folder: &Path,
        log: Arc<PluginLog>,
        services: &HostServices,
    ) -> Result<Arc<Self>, PluginError> {
        version_check::check(component.engine(), component)?;

        let linker = linker::linker(component.engine(), component, &manifest.linked())?;
        let component = linker
            .instantiate_pre(component)
            .and_then(|component| LinkedComponent::new(component, manifest.world))
            .map_err(|error| PluginError::World(manifest.world.name(), brief(&error)))?;
        let shared =
            Shared::new(&manifest, granted, folder, log, services).map_err(PluginError::Kv)?;
        let labels = PluginIdLabels { plugin: manifest.id.clone() };
        let memory = services.metrics.plugin_memory.get_or_create_owned(&labels);
        let shared = Arc::new(shared);
        Ok(Arc::new(Self { manifest, component, shared, memory }))
    }
}

pub fn brief(error: &wasmtime::Error) -> String {
    one_line(&format!("{error:#}"), 400)
}

//! Memory usage of programs, as reported by Linux.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU32, Ordering},
    },
};

use nostr_gateway_pipeline::metrics::{Metrics, PluginIdLabels};
use prometheus_client::metrics::gauge::Gauge;

/// The id of a program's current process, if there is one.
#[derive(Clone, Default)]
pub struct ProcessId(Arc<AtomicU32>);

impl ProcessId {
    pub fn set(&self, id: Option<u32>) {
        self.0.store(id.unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns the resident memory of the process in bytes, without its child processes.
    fn resident(&self) -> Option<i64> {
        // No process has the id 0.
        let id = self.0.load(Ordering::Relaxed);
        let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
        let kib: i64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
        Some(kib * 1_024)
    }
}

/// A program's share of its plugin's memory metric. Subtracted when dropped.
pub struct ProgramMemory {
    process: ProcessId,
    all: Gauge,
    own: AtomicI64,
}

impl ProgramMemory {
    /// Returns `None` where the system does not report it.
    pub fn new(process: ProcessId, plugin: &str, metrics: &Metrics) -> Option<Self> {
        let labels = PluginIdLabels { plugin: plugin.to_owned() };
        cfg!(target_os = "linux").then(|| {
            let all = metrics.plugin_memory.get_or_create_owned(&labels);
            Self { process, all, own: AtomicI64::new(0) }
        })
    }

    /// Updates the metric.
    pub fn measure(&self) {
        let now = self.process.resident().unwrap_or(0);
        self.all.inc_by(now - self.own.swap(now, Ordering::Relaxed));
    }
}

impl Drop for ProgramMemory {
    fn drop(&mut self) {
        self.all.dec_by(*self.own.get_mut());
    }
}

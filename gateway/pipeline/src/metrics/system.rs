//! What the operating system reports: memory, processor time and disk space. A metric that a system does not
//! offer is missing there, because 0 would be a wrong value.

use std::{path::Path, sync::atomic::AtomicU64};

use nostr_gateway_sys::filesystem;
use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

use super::register;

/// The metrics of the process and its disk.
pub struct SystemMetrics {
    memory: Gauge,
    mapped: Gauge,
    cpu_seconds: Counter<f64, AtomicU64>,
    disk_free: Gauge,
    disk_size: Gauge,
}

impl SystemMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let mut unused = Registry::default();
        let linux = if cfg!(target_os = "linux") { &mut *registry } else { &mut unused };
        let memory = register(
            linux,
            "memory_bytes",
            "Resident memory that the process allocated, without plugins that are programs. Only on Linux",
        );
        let help = "Resident memory of mapped files, like the program and the database, which the kernel \
                    can reclaim. Only on Linux";
        let mapped = register(linux, "memory_mapped_bytes", help);
        let cpu_seconds =
            register(linux, "cpu_seconds", "Processor time of the process. Only on Linux");
        Self {
            memory,
            mapped,
            cpu_seconds,
            disk_free: register(registry, "disk_free_bytes", "Free space on the database's disk"),
            disk_size: register(registry, "disk_size_bytes", "Size of the database's disk"),
        }
    }

    /// Updates memory and processor time.
    pub fn measure_process(&self) {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        for (gauge, field) in [(&self.memory, "RssAnon:"), (&self.mapped, "RssFile:")] {
            if let Some(bytes) = status_bytes(&status, field) {
                gauge.set(bytes);
            }
        }
        // The counter's interface only adds, and concurrent requests would add twice.
        let seconds = cpu_seconds().to_bits();
        self.cpu_seconds.inner().store(seconds, std::sync::atomic::Ordering::Relaxed);
    }

    /// Updates the space of the file system that holds the database.
    pub fn measure_disk(&self, database: &Path) {
        if let Ok(disk) = filesystem::disk_usage(database) {
            self.disk_free.set(i64::try_from(disk.free).unwrap_or(i64::MAX));
            self.disk_size.set(i64::try_from(disk.size).unwrap_or(i64::MAX));
        }
    }
}

/// Reads a size from the text of `/proc/PID/status`.
fn status_bytes(status: &str, field: &str) -> Option<i64> {
    let value = status.lines().find_map(|line| line.strip_prefix(field))?;
    value.trim().strip_suffix(" kB")?.parse::<i64>().ok()?.checked_mul(1_024)
}

#[cfg(target_os = "linux")]
fn cpu_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

#[cfg(not(target_os = "linux"))]
fn cpu_seconds() -> f64 {
    0.0
}

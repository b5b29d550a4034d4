//! Memory limits of plugin instances, and the memory metric of a plugin.

use prometheus_client::metrics::gauge::Gauge;
use wasmtime::{ResourceLimiter, StoreLimits};

/// Limits of one instance. When it is dropped with its store, its bytes are subtracted from the metric.
pub struct InstanceMemory {
    limits: StoreLimits,
    /// Bytes of all instances of the plugin.
    all: Gauge,
    /// Bytes of this instance.
    own: i64,
    /// Bytes of the growth that was just allowed, to undo it if it fails.
    growth: i64,
}

impl InstanceMemory {
    pub const fn new(limits: StoreLimits, all: Gauge) -> Self {
        Self { limits, all, own: 0, growth: 0 }
    }

    fn grow(&mut self, bytes: i64) {
        self.own += bytes;
        self.all.inc_by(bytes);
    }
}

impl Drop for InstanceMemory {
    fn drop(&mut self) {
        self.all.dec_by(self.own);
    }
}

impl ResourceLimiter for InstanceMemory {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        _maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        let growth = desired.saturating_sub(current);
        // The limit applies to all memories of the instance together. wasmtime enforces the maximum that each
        // of them declares for itself.
        let held = usize::try_from(self.own).unwrap_or(0);
        let allowed = self.limits.memory_growing(held, held.saturating_add(growth), None)?;
        self.growth = if allowed { i64::try_from(growth).unwrap_or(0) } else { 0 };
        self.grow(self.growth);
        Ok(allowed)
    }

    fn memory_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        let growth = std::mem::take(&mut self.growth);
        self.grow(-growth);
        self.limits.memory_grow_failed(error)
    }

    fn table_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        self.limits.table_growing(current, desired, maximum)
    }

    fn table_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        self.limits.table_grow_failed(error)
    }

    fn instances(&self) -> usize {
        self.limits.instances()
    }

    fn tables(&self) -> usize {
        self.limits.tables()
    }

    fn memories(&self) -> usize {
        self.limits.memories()
    }
}

#[cfg(test)]
mod tests {
    use wasmtime::StoreLimitsBuilder;

    use super::*;

    #[test]
    fn memory_is_counted_and_released() {
        let all = Gauge::default();
        let limits = || StoreLimitsBuilder::new().memory_size(100).build();
        let mut one = InstanceMemory::new(limits(), all.clone());
        let mut two = InstanceMemory::new(limits(), all.clone());
        assert!(one.memory_growing(0, 60, None).unwrap());
        assert!(two.memory_growing(0, 10, None).unwrap());
        assert!(one.memory_growing(60, 90, None).unwrap());
        assert!(!one.memory_growing(90, 101, None).unwrap());
        assert_eq!(all.get(), 100);
        // The allocation fails.
        assert!(two.memory_growing(10, 100, None).unwrap());
        let _ = two.memory_grow_failed(wasmtime::Error::msg("none left"));
        assert_eq!(all.get(), 100);
        drop(one);
        assert_eq!(all.get(), 10);
        drop(two);
        assert_eq!(all.get(), 0);
    }

    #[test]
    fn several_memories_share_one_limit() {
        let all = Gauge::default();
        let limits = StoreLimitsBuilder::new().memory_size(100).build();
        let mut memory = InstanceMemory::new(limits, all.clone());
        assert!(memory.memory_growing(0, 60, None).unwrap());
        assert!(!memory.memory_growing(0, 41, None).unwrap());
        assert!(memory.memory_growing(0, 40, None).unwrap());
        assert!(!memory.memory_growing(60, 61, None).unwrap());
        assert_eq!(all.get(), 100);
    }
}

//! Key-value table of one plugin, with its quota and its unsaved changes.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use crossbeam_channel::Sender;
use nostr_gateway_pipeline::{KvChange, KvPair};
use parking_lot::{Mutex, MutexGuard};

use super::Wake;

const MAX_KEY_BYTES: usize = 256;
const MAX_VALUE_BYTES: usize = 64 * 1024;

/// Bytes that the quota counts for a key in addition to its name and value: about its overhead in memory.
const BYTES_OF_A_KEY: u64 = 64;

/// Limits for one batch of saved changes, so that events do not wait for it: changes, and bytes.
pub const MAX_CHANGES: usize = 256;
const MAX_BYTES: usize = 64 * 1024;

/// Threads read the clock before they get the lock. A larger step back means that it was set, in seconds.
const CLOCK_TOLERANCE_S: u64 = 60;

/// Maximum data of one plugin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota {
    pub bytes: u64,
    pub keys: u64,
}

/// Why a change was not made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KvError {
    Quota,
    Size,
    NotACounter,
}

/// Stored data of one plugin, shared by all its instances. Times are Unix seconds.
pub struct KvTable {
    plugin: Arc<str>,
    inner: Mutex<Inner>,
    wake: Option<Sender<Wake>>,
}

struct Inner {
    quota: Quota,
    entries: HashMap<Arc<str>, Entry>,
    expiries: BTreeSet<(u64, Arc<str>)>,
    /// The time of the last access.
    now: u64,
    /// Size as counted by the quota.
    bytes: u64,
    /// Keys whose present value is not saved.
    changed: HashSet<Arc<str>>,
    /// Deleted keys that are still on disk. `changed` and this never have more keys than there were entries
    /// since the last save, and none that was never saved, so a flood of changes cannot make them grow.
    removed: HashSet<Arc<str>>,
}

struct Entry {
    value: Vec<u8>,
    expires_at: Option<u64>,
    /// Some value of this key is on disk.
    on_disk: bool,
}

impl KvTable {
    pub(super) fn new(
        plugin: &str,
        quota: Quota,
        pairs: Vec<KvPair>,
        now: u64,
        wake: Option<Sender<Wake>>,
    ) -> Self {
        let mut inner = Inner {
            quota,
            entries: HashMap::new(),
            expiries: BTreeSet::new(),
            bytes: 0,
            changed: HashSet::new(),
            removed: HashSet::new(),
            now,
        };
        for KvPair { key, value, expires_at } in pairs {
            inner.insert(key.into(), Entry { value, expires_at, on_disk: true });
        }
        inner.expire(now);
        Self { plugin: plugin.into(), inner: Mutex::new(inner), wake }
    }

    /// Creates a table with a quota of zero, for a plugin without the capability.
    pub fn none() -> Self {
        Self::new("", Quota { bytes: 0, keys: 0 }, Vec::new(), 0, None)
    }

    /// Creates a copy whose changes are not saved.
    pub fn copy(&self) -> Self {
        let inner = self.inner();
        let pairs = inner.entries.iter().map(|(key, entry)| KvPair {
            key: key.to_string(),
            value: entry.value.clone(),
            expires_at: entry.expires_at,
        });
        Self::new(&self.plugin, inner.quota, pairs.collect(), 0, None)
    }

    pub fn get(&self, key: &str, now: u64) -> Option<Vec<u8>> {
        self.at(now).entries.get(key).map(|entry| entry.value.clone())
    }

    /// # Errors
    /// When key or value are too long or the quota is exceeded. Nothing is changed then.
    pub fn set(
        &self,
        key: &str,
        value: Vec<u8>,
        ttl: Option<u64>,
        now: u64,
    ) -> Result<(), KvError> {
        self.set_if(|_| true, key, value, ttl, now).map(|_| ())
    }

    /// Sets the value if the present one is `expected`. Returns whether it was.
    ///
    /// # Errors
    /// As [`Self::set`].
    pub fn compare_and_set(
        &self,
        key: &str,
        expected: Option<&[u8]>,
        value: Vec<u8>,
        ttl: Option<u64>,
        now: u64,
    ) -> Result<bool, KvError> {
        self.set_if(|current| current == expected, key, value, ttl, now)
    }

    fn set_if(
        &self,
        may: impl FnOnce(Option<&[u8]>) -> bool,
        key: &str,
        value: Vec<u8>,
        ttl: Option<u64>,
        now: u64,
    ) -> Result<bool, KvError> {
        if key.is_empty() || key.len() > MAX_KEY_BYTES || value.len() > MAX_VALUE_BYTES {
            return Err(KvError::Size);
        }
        let mut inner = self.at(now);
        if !may(inner.entries.get(key).map(|entry| entry.value.as_slice())) {
            return Ok(false);
        }
        inner.put(key, value, ttl.map(|ttl| now.saturating_add(ttl)))?;
        self.notify_if_changed(&inner);
        Ok(true)
    }

    /// Deletes a key. Returns whether it existed.
    pub fn delete(&self, key: &str, now: u64) -> bool {
        let mut inner = self.at(now);
        let existed = inner.remove(key);
        self.notify_if_changed(&inner);
        existed
    }

    /// # Errors
    /// When the value is not a counter, the key is too long, or the quota is exceeded.
    pub fn increment(
        &self,
        key: &str,
        by: i64,
        ttl: Option<u64>,
        now: u64,
    ) -> Result<i64, KvError> {
        if key.is_empty() || key.len() > MAX_KEY_BYTES {
            return Err(KvError::Size);
        }
        let mut inner = self.at(now);
        let (count, expires_at) = match inner.entries.get(key) {
            None => (0, ttl.map(|ttl| now.saturating_add(ttl))),
            Some(entry) => {
                let text = std::str::from_utf8(&entry.value).ok();
                let count: Option<i64> = text.and_then(|text| text.parse().ok());
                (count.ok_or(KvError::NotACounter)?, entry.expires_at)
            }
        };
        let sum = count.saturating_add(by);
        inner.put(key, sum.to_string().into_bytes(), expires_at)?;
        self.notify_if_changed(&inner);
        Ok(sum)
    }

    pub fn plugin(&self) -> &str {
        &self.plugin
    }

    pub fn set_quota(&self, quota: Quota) {
        self.inner().quota = quota;
    }

    /// Size as counted by the quota.
    pub fn bytes(&self) -> u64 {
        self.inner().bytes
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.inner().entries.len()
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Locks the table after removing expired keys.
    fn at(&self, now: u64) -> MutexGuard<'_, Inner> {
        let mut inner = self.inner();
        inner.expire(now);
        inner
    }

    fn notify_if_changed(&self, inner: &Inner) {
        if let Some(wake) = &self.wake
            && !(inner.changed.is_empty() && inner.removed.is_empty())
        {
            // If the channel is full, a wake-up is already pending.
            let _ = wake.try_send(Wake::Changed);
        }
    }

    /// The number of changes that are not saved.
    pub fn unsaved(&self) -> usize {
        let inner = self.inner();
        inner.changed.len() + inner.removed.len()
    }

    /// Returns some unsaved changes. They count as saved from now on.
    pub fn take_changes(&self) -> Vec<KvChange> {
        let inner = &mut *self.inner();
        let mut changes = Vec::new();
        let mut bytes = 0;
        while changes.len() < MAX_CHANGES
            && let Some(key) = inner.removed.iter().next().cloned()
        {
            inner.removed.remove(&key);
            let (plugin, key) = (self.plugin.clone(), key.to_string());
            changes.push(KvChange::Removed { plugin, key });
        }
        while changes.len() < MAX_CHANGES
            && bytes < MAX_BYTES
            && let Some(key) = inner.changed.iter().next().cloned()
        {
            inner.changed.remove(&key);
            let Some(entry) = inner.entries.get_mut(&key) else { continue };
            entry.on_disk = true;
            bytes += entry.value.len();
            let (value, expires_at) = (entry.value.clone(), entry.expires_at);
            let pair = KvPair { key: key.to_string(), value, expires_at };
            changes.push(KvChange::Set { plugin: self.plugin.clone(), pair });
        }
        changes
    }

    /// Marks changes as unsaved again after a failure.
    pub fn mark_unsaved(&self, changes: &[KvChange]) {
        let inner = &mut *self.inner();
        for change in changes {
            let (KvChange::Set { pair: KvPair { key, .. }, .. } | KvChange::Removed { key, .. }) =
                change;
            let key: Arc<str> = key.as_str().into();
            match inner.entries.get_mut(&key) {
                Some(entry) => {
                    entry.on_disk = true;
                    inner.changed.insert(key);
                }
                // It may be on disk.
                None => drop(inner.removed.insert(key)),
            }
        }
    }
}

impl Inner {
    fn cost(key: &str, value: &[u8]) -> u64 {
        (key.len() + value.len()) as u64 + BYTES_OF_A_KEY
    }

    fn put(&mut self, key: &str, value: Vec<u8>, expires_at: Option<u64>) -> Result<(), KvError> {
        let old = self.entries.get(key);
        let freed = old.map_or(0, |old| Self::cost(key, &old.value));
        let bytes = self.bytes - freed + Self::cost(key, &value);
        let is_new = old.is_none();
        // Existing values may shrink, even if a smaller quota is exceeded.
        let grows = is_new || bytes > self.bytes;
        if grows
            && (bytes > self.quota.bytes || is_new && self.entries.len() as u64 >= self.quota.keys)
        {
            return Err(KvError::Quota);
        }
        let key: Arc<str> = key.into();
        let on_disk = old.is_some_and(|old| old.on_disk) || self.removed.remove(&key);
        self.take(&key);
        self.insert(key.clone(), Entry { value, expires_at, on_disk });
        self.changed.insert(key);
        Ok(())
    }

    fn insert(&mut self, key: Arc<str>, entry: Entry) {
        self.bytes += Self::cost(&key, &entry.value);
        if let Some(at) = entry.expires_at {
            self.expiries.insert((at, key.clone()));
        }
        self.entries.insert(key, entry);
    }

    fn take(&mut self, key: &str) -> Option<Entry> {
        let (key, entry) = self.entries.remove_entry(key)?;
        self.bytes -= Self::cost(&key, &entry.value);
        if let Some(at) = entry.expires_at {
            self.expiries.remove(&(at, key));
        }
        Some(entry)
    }

    fn remove(&mut self, key: &str) -> bool {
        let Some(entry) = self.take(key) else { return false };
        self.changed.remove(key);
        if entry.on_disk {
            self.removed.insert(key.into());
        }
        true
    }

    /// Removes expired keys. If the clock was set back, keys keep the time that they had left.
    fn expire(&mut self, now: u64) {
        let step_back = std::mem::replace(&mut self.now, now).saturating_sub(now);
        if step_back > CLOCK_TOLERANCE_S {
            for (at, key) in std::mem::take(&mut self.expiries) {
                let at = at.saturating_sub(step_back);
                if let Some(entry) = self.entries.get_mut(&key) {
                    entry.expires_at = Some(at);
                }
                self.expiries.insert((at, key));
            }
        }
        while let Some((at, key)) = self.expiries.first()
            && *at <= now
        {
            let key = key.clone();
            self.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(bytes: u64, keys: u64) -> KvTable {
        KvTable::new("p", Quota { bytes, keys }, Vec::new(), 0, None)
    }

    #[test]
    fn values_expire() {
        let table = table(10_000, 10);
        table.set("a", b"1".into(), Some(10), 100).unwrap();
        table.set("b", b"2".into(), None, 100).unwrap();
        assert_eq!(table.get("a", 109), Some(b"1".into()));
        assert_eq!(table.get("a", 110), None);
        // A new value has a new expiry time.
        table.set("a", b"3".into(), Some(10), 110).unwrap();
        table.set("a", b"4".into(), Some(50), 115).unwrap();
        assert_eq!(table.get("a", 164), Some(b"4".into()));
        table.set("a", b"5".into(), None, 164).unwrap();
        assert_eq!(table.get("a", u64::MAX), Some(b"5".into()));
        assert!(table.delete("b", 200) && !table.delete("b", 200));
    }

    #[test]
    fn a_clock_that_is_set_back_extends_no_ttl() {
        let table = table(10_000, 10);
        table.set("a", b"1".into(), Some(60), 86_500).unwrap();
        assert_eq!(table.get("a", 100), Some(b"1".into()));
        assert_eq!(table.get("a", 159), Some(b"1".into()));
        assert_eq!(table.get("a", 160), None);
    }

    #[test]
    fn a_counter_restarts_after_its_ttl() {
        let table = table(10_000, 10);
        assert_eq!(table.increment("n", 2, Some(60), 100), Ok(2));
        assert_eq!(table.increment("n", 3, Some(60), 159), Ok(5));
        assert_eq!(table.increment("n", 1, Some(60), 160), Ok(1));
        assert_eq!(table.get("n", 160), Some(b"1".into()));
        assert_eq!(table.increment("n", i64::MAX, None, 160), Ok(i64::MAX));
        table.set("text", b"x".into(), None, 160).unwrap();
        assert_eq!(table.increment("text", 1, None, 160), Err(KvError::NotACounter));
    }

    #[test]
    fn compare_and_set_loses_no_update() {
        let table = table(10_000, 10);
        assert_eq!(table.compare_and_set("a", Some(b"1"), b"2".into(), None, 0), Ok(false));
        assert_eq!(table.compare_and_set("a", None, b"1".into(), Some(10), 0), Ok(true));
        assert_eq!(table.compare_and_set("a", None, b"2".into(), None, 9), Ok(false));
        assert_eq!(table.get("a", 9), Some(b"1".into()));
        assert_eq!(table.compare_and_set("a", None, b"2".into(), None, 10), Ok(true), "it expired");
        assert_eq!(table.compare_and_set("", None, vec![], None, 10), Err(KvError::Size));

        let count = || {
            for _ in 0..2_000 {
                loop {
                    let current = table.get("n", 0);
                    let next = current.as_deref().map_or(0, |current| {
                        u64::from_be_bytes(current.try_into().expect("eight bytes"))
                    }) + 1;
                    let next = next.to_be_bytes().to_vec();
                    if table.compare_and_set("n", current.as_deref(), next, None, 0).unwrap() {
                        break;
                    }
                }
            }
        };
        std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(count))));
        assert_eq!(table.get("n", 0), Some(8_000_u64.to_be_bytes().into()));
    }

    #[test]
    fn the_quota_limits_growth_and_allows_shrinking() {
        let table = table(1_000, 3);
        for key in ["a", "b", "c"] {
            table.set(key, vec![0; 100], None, 0).unwrap();
        }
        assert_eq!(table.set("d", vec![], None, 0), Err(KvError::Quota), "three keys");
        assert_eq!(table.set("a", vec![0; 700], None, 0), Err(KvError::Quota), "1000 bytes");
        assert_eq!(table.get("a", 0), Some(vec![0; 100]), "it stayed as it was");
        table.delete("b", 0);
        table.set("a", vec![0; 600], Some(1), 0).unwrap();
        assert_eq!(table.set("d", vec![0; 200], None, 0), Err(KvError::Quota));
        // Expired keys free space.
        table.set("d", vec![0; 200], None, 1).unwrap();
        table.inner().quota.bytes = 10;
        assert_eq!(table.set("d", vec![0; 199], None, 1), Ok(()));
        assert_eq!(table.set("d", vec![0; 200], None, 1), Err(KvError::Quota));
        let long = "k".repeat(MAX_KEY_BYTES + 1);
        assert_eq!(table.set(&long, vec![], None, 1), Err(KvError::Size));
        assert_eq!(table.set("", vec![], None, 1), Err(KvError::Size));
        assert_eq!(table.set("e", vec![0; MAX_VALUE_BYTES + 1], None, 1), Err(KvError::Size));
    }

    #[test]
    fn short_lived_keys_leave_nothing_behind() {
        let table = table(10_000, 10);
        for n in 0..10_000 {
            let key = n.to_string();
            table.set(&key, vec![1; 10], Some(5), n / 1_000).unwrap();
            table.delete(&key, n / 1_000);
        }
        let inner = table.inner();
        assert_eq!((inner.entries.len(), inner.expiries.len(), inner.bytes), (0, 0, 0));
        assert_eq!((inner.changed.len(), inner.removed.len()), (0, 0));
    }
}

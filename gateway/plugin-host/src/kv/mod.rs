//! Key-value storage of plugins: one table per plugin in memory, and a thread that saves changes.

mod table;

use std::{
    collections::BTreeMap,
    io,
    sync::Arc,
    thread::JoinHandle,
    time::{Duration, Instant},
};

use crossbeam_channel::{Receiver, Sender};
use nostr_gateway_pipeline::{
    KvChange, KvPair, KvStore, StoreError,
    metrics::{Metrics, PluginIdLabels},
};
use nostr_gateway_sys::tasks;
use parking_lot::Mutex;

pub use table::{KvError, KvTable, Quota};

/// Maximum time for which a change is only in memory.
const SAVE_AFTER: Duration = Duration::from_secs(1);

/// The stored data of all plugins.
pub struct Kv {
    store: Arc<dyn KvStore>,
    tables: Mutex<BTreeMap<String, Arc<KvTable>>>,
    wake: Sender<Wake>,
    saver: Mutex<Option<JoinHandle<()>>>,
    metrics: Arc<Metrics>,
    /// Locked while writing to the store, so that deleted data is not saved again.
    writing: Mutex<()>,
}

/// Messages to the saving thread.
enum Wake {
    Changed,
    Stop,
}

impl Kv {
    /// Starts the thread that saves.
    ///
    /// # Errors
    /// When the operating system has no thread left.
    pub fn start(store: Arc<dyn KvStore>, metrics: Arc<Metrics>) -> io::Result<Arc<Self>> {
        // One pending wake-up is enough.
        let (wake, woken) = crossbeam_channel::bounded(1);
        let saver = Mutex::default();
        let kv = Arc::new(Self {
            store,
            tables: Mutex::default(),
            wake,
            saver,
            metrics,
            writing: Mutex::default(),
        });
        let saved = Arc::downgrade(&kv);
        let thread = tasks::thread("plugin-kv", move || {
            while wait(&woken) {
                let Some(kv) = saved.upgrade() else { return };
                if !kv.save() {
                    // Retries until it can be saved.
                    let _ = kv.wake.try_send(Wake::Changed);
                }
            }
        })?;
        *kv.saver.lock() = Some(thread);
        Ok(kv)
    }

    /// Returns the table of a plugin. Loads it from the store the first time; later only updates its quota.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn open(&self, plugin: &str, quota: Quota, now: u64) -> Result<Arc<KvTable>, StoreError> {
        let mut tables = self.tables.lock();
        if let Some(table) = tables.get(plugin) {
            table.set_quota(quota);
            return Ok(Arc::clone(table));
        }
        let pairs = self.store.load(plugin)?;
        let table = Arc::new(KvTable::new(plugin, quota, pairs, now, Some(self.wake.clone())));
        tables.insert(plugin.to_owned(), Arc::clone(&table));
        Ok(table)
    }

    /// Deletes the stored data of a plugin. Running instances keep their
    /// table, but it is no longer saved. Blocks.
    ///
    /// # Errors
    /// When the store cannot be changed. The table is removed from memory in any case.
    pub fn forget(&self, plugin: &str) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        self.tables.lock().remove(plugin);
        self.metrics.plugin_kv_bytes.remove(&PluginIdLabels { plugin: plugin.to_owned() });
        let name: Arc<str> = plugin.into();
        let pairs = self.store.load(plugin)?;
        for pairs in pairs.chunks(table::MAX_CHANGES) {
            let removed =
                |pair: &KvPair| KvChange::Removed { plugin: name.clone(), key: pair.key.clone() };
            self.store.save(pairs.iter().map(removed).collect())?;
        }
        Ok(())
    }

    /// Saves as many changes as there are now, so that a plugin that never stops changing its data cannot keep the
    /// store's writer busy. The plugins take turns. Returns false if some could not be saved; they are kept.
    fn save(&self) -> bool {
        let tables = Vec::from_iter(self.tables.lock().values().cloned());
        let mut pending = Vec::from_iter(tables.iter().map(|table| (table, table.unsaved())));
        let mut is_saved = true;
        while !pending.is_empty() {
            pending.retain_mut(|(table, left)| match self.save_batch(table) {
                Ok(count) => {
                    *left = left.saturating_sub(count);
                    count > 0 && *left > 0
                }
                Err(error) => {
                    tracing::warn!(plugin = %table.plugin(), %error, "cannot save a plugin's data");
                    is_saved = false;
                    false
                }
            });
        }
        is_saved
    }

    /// Saves some changes of one plugin. Returns their number.
    fn save_batch(&self, table: &Arc<KvTable>) -> Result<usize, StoreError> {
        let _writing = self.writing.lock();
        // Its data may have been deleted since the tables were listed.
        if !self.is_open(table) {
            return Ok(0);
        }
        let labels = PluginIdLabels { plugin: table.plugin().to_owned() };
        let bytes = i64::try_from(table.bytes()).unwrap_or(i64::MAX);
        self.metrics.plugin_kv_bytes.get_or_create_owned(&labels).set(bytes);
        let changes = table.take_changes();
        if !changes.is_empty() {
            self.store.save(changes.clone()).inspect_err(|_| table.mark_unsaved(&changes))?;
        }
        Ok(changes.len())
    }

    fn is_open(&self, table: &Arc<KvTable>) -> bool {
        let tables = self.tables.lock();
        tables.get(table.plugin()).is_some_and(|open| Arc::ptr_eq(open, table))
    }

    /// Saves the remaining changes and stops the thread. Never call it on an async worker.
    pub fn stop(&self) {
        let saver = self.saver.lock().take();
        if let Some(saver) = saver {
            let _ = self.wake.send(Wake::Stop);
            let _ = saver.join();
        }
        self.save();
    }
}

/// Waits for a change, and then for further ones. Returns false when the thread must stop.
fn wait(woken: &Receiver<Wake>) -> bool {
    let Ok(Wake::Changed) = woken.recv() else { return false };
    let until = Instant::now() + SAVE_AFTER;
    loop {
        match woken.recv_deadline(until) {
            Ok(Wake::Changed) => {}
            Ok(Wake::Stop) => return false,
            Err(_) => return true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{table::MAX_CHANGES, *};

    /// A store in memory, which fails as often as told.
    #[derive(Default)]
    struct Disk {
        rows: Mutex<BTreeMap<String, KvPair>>,
        failures: Mutex<u32>,
    }

    impl KvStore for Disk {
        fn load(&self, plugin: &str) -> Result<Vec<KvPair>, StoreError> {
            assert_eq!(plugin, "p");
            Ok(self.rows.lock().values().cloned().collect())
        }

        fn save(&self, changes: Vec<KvChange>) -> Result<(), StoreError> {
            assert!(changes.len() <= MAX_CHANGES);
            let mut failures = self.failures.lock();
            if let Some(left) = failures.checked_sub(1) {
                *failures = left;
                return Err(StoreError::Other("told to fail".to_owned()));
            }
            let mut rows = self.rows.lock();
            for change in changes {
                match change {
                    KvChange::Set { pair, .. } => drop(rows.insert(pair.key.clone(), pair)),
                    KvChange::Removed { key, .. } => {
                        rows.remove(&key).expect("only what is on disk is removed from it");
                    }
                }
            }
            Ok(())
        }
    }

    fn open(disk: &Arc<Disk>, now: u64) -> (Arc<Kv>, Arc<KvTable>) {
        let kv = Kv::start(disk.clone(), Arc::default()).unwrap();
        let table = kv.open("p", Quota { bytes: 100_000, keys: 1_000 }, now).unwrap();
        (kv, table)
    }

    #[test]
    fn changes_are_saved_and_loaded_again() {
        let disk = Arc::new(Disk::default());
        let (kv, table) = open(&disk, 0);
        for n in 0..600 {
            table.set(&n.to_string(), vec![2], (n < 300).then_some(50), 0).unwrap();
        }
        assert!(Arc::ptr_eq(
            &table,
            &kv.open("p", Quota { bytes: 100_000, keys: 1_000 }, 0).unwrap()
        ));
        let started_at = Instant::now();
        while disk.rows.lock().len() < 600 {
            assert!(started_at.elapsed() < Duration::from_secs(20), "it is saved by itself");
            std::thread::sleep(Duration::from_millis(20));
        }
        table.delete("599", 1);
        table.set("598", vec![3], None, 1).unwrap();
        kv.stop();
        assert_eq!(disk.rows.lock().len(), 599);

        // A later start: half of it has expired.
        let (kv, table) = open(&disk, 60);
        assert_eq!((table.get("1", 60), table.get("599", 60)), (None, None));
        assert_eq!(table.get("598", 60), Some(vec![3]));
        assert_eq!(table.len(), 299);
        kv.stop();
        assert_eq!(disk.rows.lock().len(), 299);
    }

    /// Each save records its plugin, and lets the plugin `flood` change more than a batch again.
    #[derive(Default)]
    struct FloodedDisk {
        flood: std::sync::OnceLock<Arc<KvTable>>,
        saves: Mutex<Vec<String>>,
    }

    impl FloodedDisk {
        fn change_all(&self) {
            for n in 0..2 * MAX_CHANGES + 1 {
                self.flood.get().unwrap().set(&n.to_string(), vec![1], None, 0).unwrap();
            }
        }
    }

    impl KvStore for FloodedDisk {
        fn load(&self, _: &str) -> Result<Vec<KvPair>, StoreError> {
            Ok(Vec::new())
        }

        fn save(&self, changes: Vec<KvChange>) -> Result<(), StoreError> {
            let (KvChange::Set { plugin, .. } | KvChange::Removed { plugin, .. }) = &changes[0];
            self.saves.lock().push(plugin.to_string());
            self.change_all();
            Ok(())
        }
    }

    #[test]
    fn a_flood_of_changes_neither_prolongs_a_save_nor_starves_other_plugins() {
        let disk = Arc::new(FloodedDisk::default());
        let kv = Kv::start(disk.clone(), Arc::default()).unwrap();
        // Only this thread saves.
        kv.stop();
        let quota = Quota { bytes: 100_000, keys: 1_000 };
        assert!(disk.flood.set(kv.open("flood", quota, 0).unwrap()).is_ok());
        disk.change_all();
        kv.open("quiet", quota, 0).unwrap().set("key", vec![1], None, 0).unwrap();
        assert!(kv.save());
        assert_eq!(*disk.saves.lock(), ["flood", "quiet", "flood", "flood"]);
    }

    #[test]
    fn deleted_data_stays_deleted() {
        let disk = Arc::new(Disk::default());
        let (kv, table) = open(&disk, 0);
        for n in 0..600 {
            table.set(&n.to_string(), vec![2], None, 0).unwrap();
        }
        assert!(kv.save());
        table.set("late", vec![2], None, 0).unwrap();
        kv.forget("p").unwrap();
        assert!(disk.rows.lock().is_empty());
        // An instance that still runs.
        table.set("later", vec![2], None, 0).unwrap();
        assert!(kv.save() && disk.rows.lock().is_empty());
        let again = kv.open("p", Quota { bytes: 100_000, keys: 1_000 }, 0).unwrap();
        assert_eq!(again.get("later", 0), None);
    }

    #[test]
    fn failed_saves_are_repeated() {
        let disk = Arc::new(Disk::default());
        let (kv, table) = open(&disk, 0);
        table.set("a", vec![1], None, 0).unwrap();
        table.set("b", vec![1], None, 0).unwrap();
        assert!(kv.save());
        *disk.failures.lock() = 1;
        table.set("a", vec![2], None, 0).unwrap();
        table.delete("b", 0);
        assert!(!kv.save());
        assert_eq!(disk.rows.lock().len(), 2);
        assert!(kv.save());
        let rows = disk.rows.lock();
        assert_eq!(rows.len(), 1);
        assert_eq!(rows["a"].value, [2]);
    }
}

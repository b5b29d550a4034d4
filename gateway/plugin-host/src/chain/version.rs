//! The plugins of the chain at one time.

use std::{path::Path, sync::Arc};

use super::entry::ChainEntry;
use crate::package::manifest::World;

/// One version of the chain: its plugins in evaluation order. Immutable; a change replaces it as a whole.
#[derive(Default)]
pub struct ChainVersion {
    pub entries: Vec<Arc<ChainEntry>>,
}

impl ChainVersion {
    /// Returns the enabled plugins of one world.
    pub fn of(&self, world: World) -> impl Iterator<Item = &Arc<ChainEntry>> {
        self.entries.iter().filter(move |entry| entry.world == world && entry.is_on())
    }

    /// Returns the enabled plugins that evaluate events.
    pub fn evaluates(&self) -> impl Iterator<Item = &Arc<ChainEntry>> {
        self.entries.iter().filter(|entry| entry.world.evaluates_events() && entry.is_on())
    }

    /// Returns the first of these ids for which no enabled plugin evaluates events.
    pub fn missing_plugin<'a>(&self, plugins: &'a [String]) -> Option<&'a String> {
        plugins.iter().find(|id| !self.evaluates().any(|entry| entry.id == **id))
    }

    /// Sorts the plugins into evaluation order. Of several with the same id, only the first one runs.
    pub fn new(mut entries: Vec<Arc<ChainEntry>>) -> Self {
        // Plugins with an unreadable manifest come first, because they reject all events anyway.
        fn place(entry: &ChainEntry) -> (bool, Option<i32>, &str, bool, &Path) {
            // A shadow must also get what the old version rejects.
            (
                entry.is_public_only,
                entry.order,
                entry.main_id(),
                *entry.main_id() == entry.id,
                &entry.folder,
            )
        }
        entries.sort_by(|a, b| place(a).cmp(&place(b)));
        let mut ordered: Vec<Arc<ChainEntry>> = Vec::with_capacity(entries.len());
        for entry in entries {
            let taken = entry.is_on() && ordered.iter().any(|other| other.id == entry.id);
            ordered.push(if taken && !entry.is_duplicate() { entry.duplicate() } else { entry });
        }
        Self { entries: ordered }
    }
}

//! The plugins of the chain at one time.

use std::{collections::HashMap, sync::Arc};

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
        let orders: HashMap<_, _> =
            entries.iter().map(|entry| (entry.id.clone(), entry.order)).collect();
        // Plugins with an unreadable manifest come first, because they reject all events anyway.
        entries.sort_by_cached_key(|entry| {
            // A shadow must also get what the old version rejects.
            let (id, is_live) = (entry.main_id().clone(), *entry.main_id() == entry.id);
            let order = orders
                .get(&id)
                .filter(|_| !is_live)
                .map_or(entry.order, |live| entry.order.min(*live));
            (entry.is_public_only, order, id, is_live, entry.folder.clone())
        });
        let mut ordered: Vec<Arc<ChainEntry>> = Vec::with_capacity(entries.len());
        for entry in entries {
            let taken = entry.is_on() && ordered.iter().any(|other| other.id == entry.id);
            ordered.push(if taken && !entry.is_duplicate() { entry.duplicate() } else { entry });
        }
        Self { entries: ordered }
    }
}

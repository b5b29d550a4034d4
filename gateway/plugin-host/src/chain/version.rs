//! The plugins of the chain at one time.

use std::{collections::HashMap, path::PathBuf, sync::Arc};

use super::entry::ChainEntry;
use crate::package::manifest::World;

/// One version of the chain: its plugins in evaluation order. Immutable; a change replaces it as a whole.
#[derive(Default)]
pub struct ChainVersion {
    pub entries: Vec<Arc<ChainEntry>>,
}

/// The place of a plugin in the chain. The first field that differs decides.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SortKey {
    /// Plugins with HTTP may see only public events. They come last, because the others decide what is public.
    is_public_only: bool,
    /// Plugins with an unreadable manifest come first, because they reject all events anyway.
    order: Option<i32>,
    main_id: String,
    /// A shadow comes before its live version, so that it also gets what that one rejects.
    is_live: bool,
    folder: PathBuf,
}

impl ChainVersion {
    /// Returns the enabled plugins of one world.
    pub fn of(&self, world: World) -> impl Iterator<Item = &Arc<ChainEntry>> {
        self.entries.iter().filter(move |entry| entry.world == world && entry.is_on())
    }

    /// Returns the enabled plugins that evaluate events.
    pub fn evaluators(&self) -> impl Iterator<Item = &Arc<ChainEntry>> {
        self.entries.iter().filter(|entry| entry.world.evaluates_events() && entry.is_on())
    }

    /// Returns the first of these ids for which no enabled plugin evaluates events.
    pub fn missing_plugin<'a>(&self, plugins: &'a [String]) -> Option<&'a String> {
        plugins.iter().find(|id| !self.evaluators().any(|entry| entry.id == **id))
    }

    /// Sorts the plugins into evaluation order. Of several with the same id, only the first one runs.
    pub fn new(mut entries: Vec<Arc<ChainEntry>>) -> Self {
        let orders: HashMap<_, _> =
            entries.iter().map(|entry| (entry.id.clone(), entry.order)).collect();
        entries.sort_by_cached_key(|entry| {
            let main_id = entry.main_id().clone();
            let is_live = main_id == entry.id;
            let order = match orders.get(&main_id) {
                Some(live_order) if !is_live => entry.order.min(*live_order),
                _ => entry.order,
            };
            SortKey {
                is_public_only: entry.is_public_only,
                order,
                main_id,
                is_live,
                folder: entry.folder.clone(),
            }
        });
        let mut ordered: Vec<Arc<ChainEntry>> = Vec::with_capacity(entries.len());
        for entry in entries {
            let taken = entry.is_on() && ordered.iter().any(|other| other.id == entry.id);
            ordered.push(if taken && !entry.is_duplicate() { entry.duplicate() } else { entry });
        }
        Self { entries: ordered }
    }
}

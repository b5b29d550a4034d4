//! Evaluates stored events again, on request of a plugin or the operator.

mod evaluator;
mod pass;
mod runner;

use std::{io, ops::ControlFlow, sync::Arc};

use nostr_gateway_pipeline::event::hiding::{HidingStore, Selection};
use nostr_gateway_sys::tasks;

pub use pass::{Applied, ApplyError, Example};
pub use runner::ManualHiding;

use super::{PluginChain, hider::Hider};
use crate::package::manifest::{Capability, Way, World};
use evaluator::Evaluator;
use pass::Pass;

impl PluginChain {
    /// Shows what plugins have hidden that were disabled or removed since the last run, and starts the thread
    /// for the requests of plugins. Blocks.
    ///
    /// # Errors
    /// When the operating system has no thread left.
    pub fn start_hiding(&self, store: Arc<dyn HidingStore>) -> io::Result<()> {
        let hider = self.shared.hider.get_or_init(|| Hider::new(store, &self.shared.services));
        self.shared.update_hiding();
        let (shared, requests) = (Arc::downgrade(&self.shared), Arc::clone(&self.shared.requests));
        *hider.thread.lock() =
            Some(tasks::thread("plugin-hiding", move || runner::run(&shared, &requests))?);
        Ok(())
    }

    /// Evaluates all stored events with a plugin: hides what it refuses or hides, and shows the others. Calls
    /// `progress` after each page. Blocks, and runs plugin code.
    ///
    /// # Errors
    /// When the plugin does not run or keeps failing, the store fails, or `progress` breaks. Earlier pages stay
    /// applied.
    pub fn apply(
        &self,
        id: &str,
        is_dry_run: bool,
        mut progress: impl FnMut(&Applied) -> ControlFlow<()>,
    ) -> Result<Applied, ApplyError> {
        let hider = self.shared.hider.get().ok_or(ApplyError::Stopped)?;
        let mut evaluator = self.evaluator(id, is_dry_run)?;
        // Such a plugin judges an event by later ones, too, so it first sees them all.
        let learns = evaluator.entry.hiding().is_some()
            && evaluator
                .entry
                .manifest()
                .is_some_and(|manifest| manifest.linked().contains(&Capability::KV));
        if learns {
            let mut first = Pass::new(&self.shared, hider, id.to_owned(), Selection::default())?;
            first.is_dry_run = true;
            while !first.is_done()
                && progress(&Applied { total: first.applied.total, ..Applied::default() })
                    .is_continue()
            {
                first.step(&self.shared, hider, &mut evaluator)?;
            }
        }
        let mut pass = Pass::new(&self.shared, hider, id.to_owned(), Selection::default())?;
        pass.is_dry_run = is_dry_run;
        while !pass.is_done() {
            pass.step(&self.shared, hider, &mut evaluator)?;
            if progress(&pass.applied).is_break() {
                return Err(ApplyError::Stopped);
            }
        }
        pass.finish();
        Ok(pass.applied)
    }

    /// Removes the pending requests. Returns whether there were any.
    #[cfg(test)]
    pub(crate) fn take_requests(&self) -> bool {
        !self.shared.requests.take(std::time::Duration::ZERO).is_empty()
    }

    fn evaluator(&self, id: &str, is_dry_run: bool) -> Result<Evaluator, ApplyError> {
        let chain = self.generation();
        let entry = chain.entries.iter().find(|entry| entry.id == id);
        let entry = entry.ok_or_else(|| ApplyError::Unknown(id.to_owned()))?;
        let why = if !entry.is_on() {
            "it is disabled"
        } else if entry.manifest().is_none() {
            "it does not run; see `nostr-gateway plugin list`"
        } else if entry.world != World::EventFilter
            || !entry.applies_to.directions.contains(&Way::In)
        {
            "it does not filter incoming events"
        } else if entry.is_dry_run() && !is_dry_run {
            "it is in shadow mode; use --dry-run"
        } else {
            return Ok(Evaluator::detached(entry));
        };
        Err(ApplyError::Unfit(id.to_owned(), why))
    }
}

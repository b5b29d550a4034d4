//! Enforces the retention rules, and allows removed events again when there is space for them.

use std::sync::atomic::Ordering;

use nostr_gateway_pipeline::StoreError;
use rusqlite::Connection;

use super::{
    Maintenance,
    rule::Rule,
    selection::{self, AppliedRule, CUTOFF_MARGIN_S, Evictor},
};
use crate::{events::discarded, memory::topic_versions::ChangeTracker, write::queue::WriteCommand};

impl Maintenance {
    pub(super) fn retain(&mut self) -> Result<(), StoreError> {
        self.limit_cutoffs();
        for rule in &self.rules {
            if self.is_stopped() {
                return Ok(());
            }
            self.apply(rule)?;
        }
        self.keep_size()
    }

    /// Lowers cutoffs that were set while the clock was ahead, because they would refuse every new event.
    fn limit_cutoffs(&mut self) {
        let now = self.now();
        for rule in &self.rules {
            rule.entry.limit_to(now);
        }
        if let Some(size_limit) = &mut self.size_limit {
            size_limit.limit_to(now);
        }
        for horizon in self.horizons.write().values_mut() {
            *horizon = (*horizon).min(now.saturating_sub(CUTOFF_MARGIN_S));
        }
    }

    fn apply(&self, rule: &Rule) -> Result<(), StoreError> {
        let AppliedRule { removed, has_room } = selection::apply(self, rule)?;
        let lift =
            || rule.entry.lift_lower() | (rule.entry.removed_before.swap(0, Ordering::AcqRel) > 0);
        if has_room && lift() {
            let topic = Some(&*rule.config.topic).filter(|topic| !topic.is_empty());
            self.readmit(topic, rule.cause)?;
        }
        if removed > 0 {
            tracing::info!(events = removed, cause = rule.cause, "removed by retention");
        }
        Ok(())
    }

    /// Allows events again that retention removed from a topic, or from all, because there is space for them.
    pub(super) fn readmit(
        &self,
        topic: Option<&str>,
        cause: &'static str,
    ) -> Result<(), StoreError> {
        self.horizons.write().retain(|name, _| topic.is_some_and(|topic| topic != name.as_str()));
        let events = discarded::forget_evicted(&self.database, &self.writes, topic)?;
        // Older events are now requested again, also in topics without evicted ones.
        let widened = Box::new(|_: &Connection, changed: &ChangeTracker| {
            changed.all();
            Ok(0)
        });
        self.writes.send_and_wait(|answer| WriteCommand::Run(widened, answer))?;
        tracing::info!(
            events,
            cause,
            "below the retention limit again; removed events may be fetched again"
        );
        Ok(())
    }
}

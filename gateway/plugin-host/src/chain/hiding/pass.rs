//! One pass of a plugin over selected events, page by page.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{
    Seq, StoreError,
    event::hiding::{Hide, Selection, StoredEvent},
};
use nostr_gateway_protocol::{EventId, PublicKey};
use parking_lot::MutexGuard;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::evaluator::{Evaluator, context_of};
use crate::{
    chain::{hider::Hider, shared::Shared},
    recent::LogAction,
    trace::{Answer, Subject},
    wasm::capabilities::HidingState,
};

/// Limits of a page, which other passes wait for.
const PAGE_ROWS: usize = 1_000;
const PAGE_TIME: Duration = Duration::from_millis(50);
/// Consecutive failures that end a pass. Each costs a new instance.
const MAX_FAILURES: u32 = 20;
const MAX_REASONS: usize = 100;
const MAX_EXAMPLES: usize = 10;

/// Why a plugin was not applied to all events.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("there is no plugin {0}")]
    Unknown(String),
    #[error("plugin {0} cannot be applied: {1}")]
    Unfit(String, &'static str),
    #[error("the plugin failed {MAX_FAILURES} times in a row: {0}")]
    Failing(String),
    #[error("the plugin was changed or disabled during the run")]
    Changed,
    #[error("it was stopped")]
    Stopped,
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// What a pass has done so far, or would do, in events.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Applied {
    pub total: u64,
    pub checked: u64,
    /// Newly hidden, or in other places or for other reasons than before.
    pub hidden: u64,
    pub already_hidden: u64,
    /// No longer hidden by this plugin.
    pub shown: u64,
    /// Left as they were, because the plugin gave no verdict.
    pub failed: u64,
    /// The first reasons of the newly hidden ones, with their counts.
    pub reasons: BTreeMap<String, u64>,
    pub examples: Vec<Example>,
}

/// A newly hidden event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Example {
    pub id: EventId,
    pub pubkey: PublicKey,
    pub kind: u16,
    pub reason: String,
}

impl Applied {
    /// Counts the result for an event. Returns whether it is a change.
    fn count(&mut self, StoredEvent { event, hides: old, .. }: &StoredEvent, new: &[Hide]) -> bool {
        if old.len() == new.len() && new.iter().all(|hide| old.contains(hide)) {
            self.already_hidden += u64::from(!new.is_empty());
            return false;
        }
        let Some(Hide { reason, .. }) = new.first() else {
            self.shown += 1;
            return true;
        };
        self.hidden += 1;
        if self.reasons.len() < MAX_REASONS || self.reasons.contains_key(reason) {
            *self.reasons.entry(reason.clone()).or_default() += 1;
        }
        if self.examples.len() < MAX_EXAMPLES {
            let (id, pubkey, kind) = (event.id, event.pubkey, event.kind);
            self.examples.push(Example { id, pubkey, kind, reason: reason.clone() });
        }
        true
    }
}

pub struct Pass {
    pub plugin: String,
    pub selection: Selection,
    pub is_dry_run: bool,
    pub applied: Applied,
    rows: Vec<Seq>,
    /// The index of the next row.
    next: usize,
    failures: u32,
    /// The plugin's state when the pass began, and its disruptions until then.
    began_with: Option<(Arc<HidingState>, u64)>,
}

impl Pass {
    pub fn new(
        shared: &Shared,
        hider: &Hider,
        plugin: String,
        selection: Selection,
    ) -> Result<Self, StoreError> {
        let chain = shared.generation();
        let state =
            chain.evaluators().find(|entry| entry.id == plugin).and_then(|entry| entry.hiding());
        let began_with = state.map(|state| (Arc::clone(state), state.disruptions()));

        let rows = hider.store.select_rows(&plugin, &selection)?;
        let applied = Applied { total: rows.len() as u64, ..Applied::default() };
        Ok(Self {
            plugin,
            selection,
            is_dry_run: false,
            applied,
            rows,
            next: 0,
            failures: 0,
            began_with,
        })
    }

    /// Once all hidden events are evaluated, no later change is due to an earlier disruption.
    pub fn finish(&self) {
        let is_complete = self.is_done() && !self.is_dry_run && self.applied.failed == 0;
        if is_complete
            && self.selection.has_all_hidden()
            && let Some((state, disruptions)) = &self.began_with
        {
            state.record_covered(*disruptions);
        }
    }

    pub fn is_done(&self) -> bool {
        self.next == self.rows.len()
    }

    /// Evaluates the next page, and commits its changes.
    pub fn step(
        &mut self,
        shared: &Shared,
        hider: &Hider,
        evaluator: &mut Evaluator,
    ) -> Result<(), ApplyError> {
        let permit = (!self.is_dry_run).then(|| hider.changing.lock());
        if shared.requests.is_stopped() {
            return Err(ApplyError::Stopped);
        }
        if !shared.generation().entries.iter().any(|entry| Arc::ptr_eq(entry, &evaluator.entry)) {
            return Err(ApplyError::Changed);
        }
        let rest = &self.rows[self.next..];
        let rows = &rest[..rest.len().min(PAGE_ROWS)];
        let page = hider.store.read_rows(&self.plugin, rows)?;
        let (mut changes, mut done, mut failure) = (Vec::new(), rows.len(), None);
        let started_at = Instant::now();
        for stored in page {
            done = rows.partition_point(|row| *row <= stored.row);
            if !self.selection.contains(&stored) {
                continue;
            }
            match evaluator.evaluate(&stored, &shared.services) {
                Ok(answer) => {
                    self.failures = 0;
                    let new = answer.as_deref().unwrap_or_default();
                    if self.applied.count(&stored, new) {
                        if let Some(hide) = new.first().filter(|_| {
                            stored.hides.is_empty()
                                && self.is_dry_run == evaluator.entry.is_dry_run()
                        }) {
                            evaluator.entry.record(
                                LogAction::Hide,
                                hide.reason.clone(),
                                &stored.event,
                                &context_of(&stored),
                            );
                        }
                        evaluator
                            .entry
                            .trace(Subject::Hiding(stored.event.id), || Answer::of_hides(new));
                        changes.push(evaluator.change(stored, answer, hider, &shared.services));
                    }
                }
                Err(cause) => {
                    evaluator.entry.record(
                        LogAction::Failed,
                        cause.clone(),
                        &stored.event,
                        &context_of(&stored),
                    );
                    self.applied.failed += 1;
                    self.failures += 1;
                    failure = (self.failures >= MAX_FAILURES).then_some(cause);
                }
            }
            if failure.is_some() || started_at.elapsed() >= PAGE_TIME {
                break;
            }
        }
        if !self.is_dry_run && !changes.is_empty() {
            hider.store.change_hiding(changes)?;
        }
        self.next += done;
        self.applied.checked = self.next as u64;
        if let Some(permit) = permit {
            MutexGuard::unlock_fair(permit);
        }
        failure.map_or(Ok(()), |cause| Err(ApplyError::Failing(cause)))
    }
}

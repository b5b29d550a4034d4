//! Calls one component on one thread, and records the result.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{Context, Direction, metrics::Metrics};
use nostr_gateway_protocol::{TopicName, VerifiedEvent};

use super::{call_metrics::Calls, entry::ChainEntry, time_budget::Budget, verdict::Verdict};
use crate::{
    recent::{JOB_TIME, LogAction},
    wasm::{
        call_error::CallError,
        capabilities::Facts,
        convert::{self, LoweredEvent},
        deadline::MAX_WALL_FACTOR,
        instance::Instance,
        plugin::Plugin,
    },
};

/// One plugin on this thread.
pub struct PluginSlot {
    pub entry: Arc<ChainEntry>,
    pub instance: Option<Instance>,
    pub calls: Calls,
}

impl PluginSlot {
    pub fn new(entry: &Arc<ChainEntry>, metrics: &Metrics) -> Self {
        Self {
            entry: Arc::clone(entry),
            instance: entry.spare(),
            calls: Calls::new(&entry.id, metrics),
        }
    }

    /// Returns whether the plugin is in this list, or there is no list.
    pub fn is_among(&self, only: Option<&[String]>) -> bool {
        only.is_none_or(|only| only.contains(self.entry.main_id()))
    }

    /// Returns whether the event is in the plugin's scope.
    pub fn covers(
        &self,
        event: &VerifiedEvent,
        context: &Context<'_>,
        topics: &[TopicName],
    ) -> bool {
        self.entry.applies_to.covers(context.direction, event.kind, context.origin, topics)
    }

    /// Calls the plugin. Returns `None` if it failed, or may not run at the moment.
    pub fn ask(
        &mut self,
        event: &VerifiedEvent,
        lowered: &LoweredEvent<'_>,
        context: &Context<'_>,
        topics: &[TopicName],
        budget: &mut Budget,
    ) -> Option<Verdict> {
        let started_at = Instant::now();
        let permit = self.entry.health.breaker.may_run(started_at);
        let Some((plugin, permit)) = self.entry.plugin().zip(permit) else {
            self.calls.failed.inc();
            return None;
        };
        let _span = tracing::debug_span!("plugin", name = %self.entry.id).entered();
        // The plugin's output may quote the event during this call, and during a job that it queues.
        let call_time = Duration::from_millis(budget.whole_ms()) * MAX_WALL_FACTOR;
        let job_time = if plugin.shared.jobs.is_some() { JOB_TIME } else { Duration::ZERO };
        plugin.shared.log.recent.begin_call(event, call_time + job_time);
        if self.instance.as_ref().is_some_and(Instance::is_outdated) {
            self.instance = self.entry.spare();
        }
        let mut run = |budget: &mut Budget| {
            call(&mut self.instance, plugin, lowered, context, topics, budget, started_at)
        };
        // A shadow must not use up the time of the plugins after it.
        let called = if plugin.manifest.dry_run { budget.apart(run) } else { run(budget) };
        let elapsed = started_at.elapsed();
        self.entry.health.record_duration(elapsed);
        self.calls.seconds.observe(elapsed.as_secs_f64());
        match called {
            Ok(verdict) => {
                self.entry.health.succeeded();
                self.calls.count(&verdict);
                Some(verdict)
            }
            Err(failure) => {
                self.instance.take_if(|instance| !instance.is_alive());
                self.calls.failed.inc();
                self.calls.traps.inc();
                self.entry.record(LogAction::Failed, failure.to_string(), event, context);
                self.entry.health.failed(&plugin.shared.log, &failure, permit);
                None
            }
        }
    }
}

/// Evaluates an event in the present instance, or in a new one. The call begins `now`.
///
/// # Errors
/// Returns why there is no verdict. An instance that can no longer be used is left in place.
pub fn call(
    instance: &mut Option<Instance>,
    plugin: &Arc<Plugin>,
    event: &LoweredEvent<'_>,
    context: &Context<'_>,
    topics: &[TopicName],
    budget: &mut Budget,
    now: Instant,
) -> Result<Verdict, CallError> {
    let whole_ms = budget.whole_ms();
    let spent = || CallError::Budget(whole_ms);
    // Avoids creating an instance that has no time left.
    let mut left = budget.left_at(now).ok_or_else(spent)?;
    let instance = match instance {
        Some(living) => living,
        None => {
            let new = instance.insert(Instance::new(plugin)?);
            left = budget.left().ok_or_else(spent)?;
            new
        }
    };
    let tags = event.tags();
    let names = convert::names(topics);
    let keys = event.keys();
    let facts = Facts {
        is_outgoing: context.direction != Direction::In,
        is_written_inside: plugin.shared.private.is_written_inside(topics, context.origin),
        ..event.facts.clone()
    };
    let mut context = convert::context(context, &names, &keys, event.address());
    // A plugin with HTTP can send what it learns to a server. So a public-only plugin gets nothing about the client,
    // and gets the origin's detail only if that is the name of a topic that it sees anyway.
    if plugin.shared.is_public_only {
        context.authenticated = &[];
        context.address = None;
        if !names.contains(&context.origin.detail) {
            context.origin.detail = "";
        }
    }
    instance.evaluate(event.record(&tags), context, facts, left, whole_ms)
}

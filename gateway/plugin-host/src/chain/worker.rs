//! Runs the chain on one thread, with an instance of each plugin that is reused for all events.

use std::{mem, sync::Arc, time::Instant};

use nostr_gateway_pipeline::{
    Context, Decision, Direction, ExternalAnswer, PolicyStep, PolicyWorker, Withheld,
    event::hiding::Effects, wait_for_decision,
};
use nostr_gateway_protocol::{Reason, TopicName, VerifiedEvent};

use super::{
    hiding_requests::Arriving,
    progress::{self, Answered, ChainProgress, ProgramQuery},
    shared::Shared,
    slot::PluginSlot,
    time_budget::Budget,
    verdict::Verdict,
    version::ChainVersion,
};
use crate::{
    package::manifest::OnFailure, program::ProgramAnswer, recent::LogAction,
    wasm::convert::LoweredEvent,
};

/// Evaluates events on the thread that created it.
pub struct ChainWorker {
    shared: Arc<Shared>,
    /// The version of the chain that `slots` belongs to.
    generation: Arc<ChainVersion>,
    slots: Vec<PluginSlot>,
    /// The plugin that rejected or withheld the event in the last call.
    rejecting: Option<String>,
    /// What plugins have added to the last decision.
    effects: Effects,
}

impl ChainWorker {
    pub fn new(shared: Arc<Shared>) -> Self {
        shared.register_worker();
        let mut worker = Self {
            generation: Arc::default(),
            slots: Vec::new(),
            rejecting: None,
            effects: Effects::default(),
            shared,
        };
        worker.update_chain();
        worker
    }

    /// Switches to the current version of the chain. Called only between two events, so that one version
    /// evaluates the whole event. Unchanged plugins keep their instances.
    fn update_chain(&mut self) {
        if !self.shared.has_changed(&self.generation) {
            return;
        }
        let mut before = mem::take(&mut self.slots);
        self.generation = self.shared.generation();
        let filters = self.generation.evaluators();
        self.slots = filters
            .map(|entry| match before.iter().position(|slot| Arc::ptr_eq(&slot.entry, entry)) {
                Some(at) => before.swap_remove(at),
                None => PluginSlot::new(entry, &self.shared.services.metrics),
            })
            .collect();
        self.shared.retire(before.into_iter().filter_map(|slot| slot.instance));
    }
}

impl ChainWorker {
    /// Calls the remaining plugins. The first rejection ends the chain. A route does not: later plugins get
    /// the new topics, and the last route counts.
    fn run_next_plugins(
        &mut self,
        event: &VerifiedEvent,
        context: &Context<'_>,
        mut progress: ChainProgress,
    ) -> PolicyStep {
        let only = self.shared.services.scopes.of_event(context);
        let deciding = progress.former.as_ref().unwrap_or(&self.generation);
        if let Some(missing) = only.as_deref().and_then(|only| deciding.missing_plugin(only)) {
            self.rejecting = Some(missing.clone());
            return PolicyStep::Decided(Decision::Reject(progress::absent(missing)));
        }

        let mut lowered: Option<LoweredEvent<'_>> = None;
        let mut budget = Budget::resume(self.shared.services.budget, progress.left);
        // Slots of plugins that have changed since this event was suspended.
        let mut gone = Vec::new();

        let evaluated = loop {
            let Some(slot) = next_slot(&mut self.slots, &mut gone, &mut progress, &self.shared)
            else {
                break PolicyStep::Decided(self.conclude(progress, context));
            };
            if !is_consulted(slot, event, context, only.as_deref(), &mut progress) {
                continue;
            }

            let verdict = if slot.entry.program().is_none() {
                let lowered =
                    lowered.get_or_insert_with(|| LoweredEvent::new(event, context.origin));
                let topics = progress.routed.as_deref().unwrap_or(context.topics);
                progress.hiding.begin(&slot.entry, &self.shared.requests);
                let verdict = slot.ask(event, lowered, context, topics, &mut budget);

                // What a failed call has asked to hide does not count.
                if verdict.is_some()
                    && let Some(instance) = &mut slot.instance
                {
                    let calls = instance.take_hiding_calls();
                    progress.hiding.add(&slot.entry, calls, event, context, progress.is_owner);
                }
                verdict
            } else if slot.entry.health.breaker.is_open(Instant::now()) {
                // A program in quarantine fails without being asked.
                slot.calls.failed.inc();
                None
            } else {
                // The event waits for the program without a thread, and goes on with this version of the chain.
                let entry = Arc::clone(&slot.entry);
                if let Some(log) = entry.log() {
                    log.recent.begin_call(event, crate::program::MAX_ANSWER_TIME);
                }
                progress.left = budget.left().unwrap_or_default();
                progress.former.get_or_insert_with(|| Arc::clone(&self.generation));
                break PolicyStep::Asks(Box::new(ProgramQuery::new(
                    entry, event, context, progress,
                )));
            };

            let verdict = slot.entry.enforced(verdict, event, context, progress.is_owner);
            if let Some(decision) = progress.take(&slot.entry, verdict, context) {
                self.rejecting = Some(slot.entry.id.clone());
                break PolicyStep::Decided(decision);
            }
        };

        if !gone.is_empty() {
            self.shared.retire(gone.into_iter().filter_map(|slot| slot.instance));
        }
        evaluated
    }

    /// The decision about an event that no plugin has rejected.
    fn conclude(&mut self, mut progress: ChainProgress, context: &Context<'_>) -> Decision {
        if self.shared.services.scopes.drops_hidden(context.origin)
            && let Some(hide) = progress.leave_hiding_topics(context)
        {
            // The plugin's requests still count, because it may have recognized earlier events, too.
            progress.hiding.finish().on_stored.into_iter().for_each(|request| request());
            self.rejecting = hide.plugin;
            let text = format!("hidden, and the stream has drop_hidden: {}", hide.reason);
            return Decision::Reject(Reason::blocked(text));
        }

        let (decision, effects) = progress.finish();
        self.effects = effects;
        decision
    }
}

impl Drop for ChainWorker {
    fn drop(&mut self) {
        self.shared.unregister_worker();
    }
}

impl PolicyWorker for ChainWorker {
    fn evaluate(&mut self, event: &VerifiedEvent, context: &Context<'_>) -> Decision {
        wait_for_decision(self, event, context)
    }

    fn begin_evaluation(&mut self, event: &VerifiedEvent, context: &Context<'_>) -> PolicyStep {
        self.update_chain();
        self.rejecting = None;
        let services = &self.shared.services;
        let progress =
            ChainProgress::begin(services.budget, services.owners.contains(&event.pubkey));
        self.run_next_plugins(event, context, progress)
    }

    /// Continues with the version of the chain that began with the event.
    fn resume(
        &mut self,
        event: &VerifiedEvent,
        context: &Context<'_>,
        answer: ExternalAnswer,
    ) -> PolicyStep {
        self.update_chain();
        self.rejecting = None;
        let Ok(answered) = answer.0.downcast::<Answered>() else {
            return PolicyStep::Decided(Decision::Reject(Reason::error(
                "unexpected answer from a plugin",
            )));
        };
        let Answered { entry, reply, mut progress } = *answered;
        progress.former.take_if(|former| Arc::ptr_eq(former, &self.generation));
        let verdict = match reply {
            ProgramAnswer::Verdict(verdict) => Some(verdict),
            ProgramAnswer::Failed(cause) => {
                cause.inspect(|cause| {
                    entry.record(LogAction::Failed, cause.to_string(), event, context)
                });
                None
            }
            ProgramAnswer::Busy if entry.is_dry_run() => None,
            // Rejected whatever the manifest says, because filling the
            // queue must not be a way around the plugin.
            ProgramAnswer::Busy => {
                let reason = Reason::error(format!("plugin {} is busy", entry.id));
                self.rejecting = Some(entry.id.clone());
                return PolicyStep::Decided(Decision::Reject(reason));
            }
            ProgramAnswer::Stopping => {
                let reason = Reason::error("the gateway is shutting down");
                return PolicyStep::Decided(Decision::Reject(reason));
            }
        };
        match progress.take(
            &entry,
            entry.enforced(verdict, event, context, progress.is_owner),
            context,
        ) {
            Some(decision) => {
                self.rejecting = Some(entry.id.clone());
                PolicyStep::Decided(decision)
            }
            None => self.run_next_plugins(event, context, progress),
        }
    }

    fn has_public_only_plugins(&self) -> bool {
        self.slots.last().is_some_and(|slot| slot.entry.is_public_only)
    }

    fn evaluate_public(&mut self, event: &VerifiedEvent, context: &Context<'_>) -> Decision {
        let services = &self.shared.services;
        let mut progress =
            ChainProgress::begin(services.budget, services.owners.contains(&event.pubkey));
        progress.is_public_only = true;
        match self.run_next_plugins(event, context, progress) {
            PolicyStep::Decided(decision) => decision,
            PolicyStep::Asks(_) => unreachable!("programs cannot have the capability http"),
        }
    }

    fn take_rejecting_plugin(&mut self) -> Option<String> {
        self.rejecting.take()
    }

    /// Calls the plugins that can hide, and ignores their verdicts.
    fn collect_effects(&mut self, event: &VerifiedEvent, context: &Context<'_>) {
        self.update_chain();
        let services = &self.shared.services;
        let (only, mut budget) = (services.scopes.of_event(context), Budget::new(services.budget));
        let (is_owner, mut hiding) = (services.owners.contains(&event.pubkey), Arriving::default());
        for slot in self
            .slots
            .iter_mut()
            .filter(|slot| slot.entry.hiding().is_some() && !slot.entry.is_public_only)
        {
            if !slot.is_among(only.as_deref()) || !slot.covers(event, context, context.topics) {
                continue;
            }
            hiding.begin(&slot.entry, &self.shared.requests);
            let lowered = LoweredEvent::new(event, context.origin);
            let verdict = slot.ask(event, &lowered, context, context.topics, &mut budget);
            if let Some(instance) = slot.instance.as_mut().filter(|_| verdict.is_some()) {
                hiding.add(&slot.entry, instance.take_hiding_calls(), event, context, is_owner);
            }
        }
        self.effects = hiding.finish();
    }

    fn take_effects(&mut self) -> Effects {
        mem::take(&mut self.effects)
    }

    fn refresh(&mut self) {
        self.update_chain();
    }

    fn has_plugins_for(&self, direction: Direction<'_>) -> bool {
        // Uses the current version, because a worker that is not called does not update its own.
        self.shared.evaluates(direction)
    }

    /// Calls each plugin once, with those remaining topics that are in its scope, and removes the topics that
    /// it refuses. Stops when none is left.
    fn check_outbound(
        &mut self,
        event: &VerifiedEvent,
        context: &Context<'_>,
    ) -> Result<Vec<TopicName>, Withheld> {
        self.update_chain();
        self.rejecting = None;
        let only = self.shared.services.scopes.of_event(context);
        if let Some(missing) = only.as_deref().and_then(|only| self.generation.missing_plugin(only))
        {
            self.rejecting = Some(missing.clone());
            return Err(Withheld::Because(progress::absent(missing)));
        }
        let mut lowered: Option<LoweredEvent<'_>> = None;
        let mut budget = Budget::new(self.shared.services.budget);
        let mut left = context.topics.to_vec();
        let to_topics = context.direction == Direction::ToTopics;
        for slot in &mut self.slots {
            if !slot.is_among(only.as_deref()) || !slot.covers(event, context, &left) {
                continue;
            }
            let scope = &slot.entry.applies_to.topics;
            let in_scope = |topic: &&TopicName| scope.is_empty() || scope.contains(topic);
            let scoped_topics: Vec<_> = left.iter().filter(in_scope).cloned().collect();
            let lowered = lowered.get_or_insert_with(|| LoweredEvent::new(event, context.origin));
            let verdict = slot.ask(event, lowered, context, &scoped_topics, &mut budget);
            let stays = match slot.entry.enforced(verdict, event, context, false) {
                Some(Verdict::Accept) => continue,
                Some(Verdict::Route(to)) if to_topics => {
                    left.retain(|topic| !scoped_topics.contains(topic) || to.contains(topic));
                    if !left.is_empty() {
                        continue;
                    }
                    let text = format!("plugin {} routes it to other topics", slot.entry.id);
                    self.rejecting = Some(slot.entry.id.clone());
                    return Err(Withheld::Because(Reason::restricted(text)));
                }
                // Other relays have no topics to choose.
                Some(Verdict::Route(_)) => continue,
                Some(Verdict::Reject(reason)) => Withheld::Because(reason),
                Some(Verdict::Hold(_) | Verdict::Wait(_)) => {
                    Withheld::Because(Reason::blocked("withheld by a plugin"))
                }
                Some(Verdict::ShadowReject) => Withheld::Silently,
                None if slot.entry.on_failure == OnFailure::Pass => continue,
                None => Withheld::Because(progress::failed(&slot.entry)),
            };
            left.retain(|topic| !scoped_topics.contains(topic));
            if left.is_empty() || !to_topics {
                self.rejecting = Some(slot.entry.id.clone());
                return Err(stays);
            }
        }
        Ok(left)
    }
}

/// Advances to the next plugin. A suspended event keeps the chain that it began with, so a plugin that has changed
/// since gets a slot in `gone`.
fn next_slot<'s>(
    slots: &'s mut [PluginSlot],
    gone: &'s mut Vec<PluginSlot>,
    progress: &mut ChainProgress,
    shared: &Shared,
) -> Option<&'s mut PluginSlot> {
    let at = progress.next;
    progress.next += 1;
    let Some(former) = &progress.former else { return slots.get_mut(at) };

    let entry = former.evaluators().nth(at)?;
    if let Some(slot) = slots.iter_mut().find(|slot| Arc::ptr_eq(&slot.entry, entry)) {
        return Some(slot);
    }
    gone.push(PluginSlot::new(entry, &shared.services.metrics));
    gone.last_mut()
}

/// Whether a plugin gets this event. One that is only for other topics counts as passed.
fn is_consulted(
    slot: &PluginSlot,
    event: &VerifiedEvent,
    context: &Context<'_>,
    only: Option<&[String]>,
    progress: &mut ChainProgress,
) -> bool {
    let topics = progress.routed.as_deref().unwrap_or(context.topics);
    if slot.entry.is_public_only == progress.is_public_only
        && slot.is_among(only)
        && slot.covers(event, context, topics)
    {
        return true;
    }

    let own = &slot.entry.applies_to.topics;
    if !own.is_empty() && !topics.iter().any(|topic| own.contains(topic)) {
        progress.passed.push(slot.entry.id.clone());
    }
    false
}

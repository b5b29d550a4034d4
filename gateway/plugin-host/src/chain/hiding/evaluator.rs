//! Evaluates stored events with one plugin.

use std::{sync::Arc, time::Instant};

use nostr_gateway_pipeline::{
    Context, Direction, LookupBudget,
    event::hiding::{Hide, HidingChange, StoredEvent},
};
use nostr_gateway_protocol::Prefix;

use crate::{
    HostServices,
    chain::{entry::ChainEntry, hider::Hider, slot, time_budget::Budget, verdict::Verdict},
    program::{self},
    wasm::{
        capabilities::{Shared, public_lookup::PublicLookup},
        convert::LoweredEvent,
        instance::Instance,
    },
};

/// A plugin with an instance of its own. Failures of a component do not count towards a quarantine, which
/// would refuse arriving events.
pub struct Evaluator {
    pub entry: Arc<ChainEntry>,
    state: Option<Arc<Shared>>,
    instance: Option<Instance>,
}

pub fn context_of(StoredEvent { event, origin, topics, .. }: &StoredEvent) -> Context<'_> {
    Context { direction: Direction::In, origin, topics, received_at: event.created_at }
}

impl Evaluator {
    pub fn new(entry: &Arc<ChainEntry>) -> Self {
        let state = entry.plugin().map(|plugin| Arc::clone(&plugin.shared));
        Self { entry: Arc::clone(entry), state, instance: None }
    }

    /// Creates one that works on a copy of the plugin's stored data, so that it uses up no one's rate limit.
    pub fn detached(entry: &Arc<ChainEntry>) -> Self {
        let state = entry.plugin().map(|plugin| Arc::new(plugin.shared.detached()));
        Self { entry: Arc::clone(entry), state, instance: None }
    }

    /// Returns how the plugin hides an event, or `None` if it is not asked about that event.
    ///
    /// # Errors
    /// Returns why there is no verdict.
    pub fn evaluate(
        &mut self,
        stored: &StoredEvent,
        services: &HostServices,
    ) -> Result<Option<Vec<Hide>>, String> {
        let event = &stored.event;
        let mut context = context_of(stored);
        let public;
        if self.entry.is_public_only {
            let cost = &mut LookupBudget::new(u64::MAX, Instant::now() + program::MAX_ANSWER_TIME);
            public = PublicLookup(services.lookup.clone())
                .by_id(event.id, cost)
                .map_err(|error| error.to_string())?;
            let Some((_, placement)) = &public else { return Ok(None) };
            context.topics = &placement.topics;
        }

        if stored.is_exempt
            || services.owners.contains(&event.pubkey)
            || !self.covers(event.kind, &context, services)
        {
            return Ok(None);
        }
        self.ask(stored, &context, services).map(Some)
    }

    /// Calls the plugin, and returns how its verdict hides the event.
    fn ask(
        &mut self,
        stored: &StoredEvent,
        context: &Context<'_>,
        services: &HostServices,
    ) -> Result<Vec<Hide>, String> {
        let reason = match self.call(stored, context, services)? {
            Verdict::Accept | Verdict::Route(_) => {
                let calls = self.instance.as_mut().map(Instance::take_hiding_calls);
                return Ok(calls.unwrap_or_default().hides);
            }
            Verdict::Reject(reason) => match reason.prefix {
                // These are about how an event arrives, which is not known any more.
                Prefix::RateLimited | Prefix::AuthRequired => return Ok(Vec::new()),
                Prefix::Error => return Err(reason.to_string()),
                _ => reason.to_string(),
            },
            Verdict::ShadowReject => "shadow-rejected".to_owned(),
            Verdict::Hold(reason) => reason,
            Verdict::Wait(_) => return Ok(Vec::new()),
        };
        let hide = |topic| Hide {
            topic,
            plugin: Some(self.entry.id.clone()),
            reason: reason.clone(),
            by: None,
        };
        let scope = &self.entry.applies_to.topics;
        if scope.is_empty() {
            return Ok(vec![hide(None)]);
        }
        Ok(context
            .topics
            .iter()
            .filter(|topic| scope.contains(topic))
            .cloned()
            .map(Some)
            .map(hide)
            .collect())
    }

    fn covers(&self, kind: u16, context: &Context<'_>, services: &HostServices) -> bool {
        let only = services.scopes.of_event(context);
        self.entry.applies_to.covers(Direction::In, kind, context.origin, context.topics)
            && only.is_none_or(|only| only.contains(self.entry.main_id()))
    }

    /// The change from what the plugin has decided about an event to the answer of [`Self::evaluate`].
    pub fn change(
        &self,
        StoredEvent { row, hides: old, .. }: StoredEvent,
        answer: Option<Vec<Hide>>,
        hider: &Hider,
        services: &HostServices,
    ) -> HidingChange {
        // A plugin that is not asked has taken nothing back, as if it were off.
        let Some(new) = answer else {
            return HidingChange { row, undecided: old.clone(), old, new: Vec::new() };
        };

        // Its answer says nothing about the topics outside its scope.
        let scope = &self.entry.applies_to.topics;
        let is_in_scope = |hide: &Hide| match &hide.topic {
            _ if scope.is_empty() => true,
            Some(topic) => scope.contains(topic),
            None => new.is_empty(),
        };

        // To a plugin, a dropped moderator, a report that was removed here and a new owner look like a withdrawal.
        let is_disrupted = services.budgets.authors().has_named_removal()
            || hider.has_unhandled_owner_change(services)
            || self.entry.hiding().is_some_and(|state| state.is_disrupted());

        let mut undecided = old.clone();
        undecided.retain(|hide| !is_in_scope(hide) || hide.by.is_some() && is_disrupted);
        HidingChange { row, old, new, undecided }
    }

    fn call(
        &mut self,
        stored: &StoredEvent,
        context: &Context<'_>,
        services: &HostServices,
    ) -> Result<Verdict, String> {
        let event = &stored.event;
        self.entry.log().inspect(|log| log.recent.begin_call(event, program::MAX_ANSWER_TIME));
        if let Some(running) = self.entry.program() {
            return running
                .evaluate(&self.entry.health, event, context)
                .map_err(|error| error.to_string());
        }
        let (plugin, state) =
            self.entry.plugin().zip(self.state.as_ref()).ok_or("it does not run")?;
        if self.instance.as_ref().is_none_or(Instance::is_outdated) {
            self.instance =
                Some(Instance::with_state(plugin, state).map_err(|error| error.to_string())?);
        }
        let mut lowered = LoweredEvent::new(event, context.origin);
        lowered.facts.is_stored = true;
        let (budget, now) = (&mut Budget::new(services.budget), Instant::now());
        let called =
            slot::call(&mut self.instance, plugin, &lowered, context, context.topics, budget, now);
        self.instance.take_if(|instance| !instance.is_alive());
        called.map_err(|error| error.to_string())
    }
}

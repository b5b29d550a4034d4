//! A running plugin instance and the methods that call it.

use std::{mem, path::Path};

use super::{Gateway, Hidden, events, host::ask, work::Call};
use crate::{
    Background, Context, Event, EventFilter, QueryFilter, Verdict,
    queries::{Query, QueryVerdict},
    rotation::{Decision, SecretRotation, Topic},
    topics::TopicPolicy,
};

/// A plugin instance, like the one in a gateway's worker thread. Instances of the same [`Gateway`]
/// model separate threads: they share its configuration, clock, `kv` and store.
pub struct Running<P> {
    gateway: Gateway,
    plugin: P,
    init: fn() -> Result<P, String>,
    /// The context passed with subsequent events. Defaults to an unauthenticated client and no topics.
    /// `received_at` is always taken from the clock.
    pub context: Context,
}

impl<P> Running<P> {
    pub(super) fn start(
        gateway: &Gateway,
        init: fn() -> Result<P, String>,
    ) -> Result<Self, String> {
        gateway.0.borrow_mut().moderation.begin(None, false);
        let plugin = gateway.run(init)?;
        Ok(Self { gateway: gateway.clone(), plugin, init, context: events::context() })
    }

    /// Replaces the instance with a new one, as the host may do at any time. In-memory state is lost;
    /// `kv` is kept.
    ///
    /// # Errors
    /// Returns the error from the plugin's `init`.
    pub fn restart(&mut self) -> Result<(), String> {
        self.gateway.0.borrow_mut().moderation.begin(None, false);
        self.plugin = self.gateway.run(self.init)?;
        Ok(())
    }

    /// Returns the plugin instance.
    pub fn plugin(&mut self) -> &mut P {
        &mut self.plugin
    }

    fn context_now(&self) -> Context {
        Context { received_at: self.gateway.now(), ..self.context.clone() }
    }
}

impl<F: EventFilter> Running<F> {
    /// Returns the filter's verdict for an event.
    pub fn evaluate(&mut self, event: &Event) -> Verdict {
        self.call(event, self.context_now(), false)
    }

    /// Evaluates an event in these topics. If it is accepted, stores it, applies it if it is a deletion
    /// request, and evaluates the stored events that the plugin requests. [`Gateway::hidden`] has the result.
    pub fn publish(&mut self, event: &Event, topics: &[&str]) -> Verdict {
        let topics: Vec<String> = topics.iter().map(|topic| (*topic).to_owned()).collect();
        let context = Context { topics: topics.clone(), ..self.context_now() };
        let verdict = self.call(event, context, false);
        if matches!(verdict, Verdict::Accept | Verdict::Route(_)) {
            let mut state = self.gateway.0.borrow_mut();
            let now = state.now;
            state.store.publish(event, &topics, now);
            let hides = mem::take(&mut state.moderation.hides);
            let hidden = state.moderation.hidden.entry(event.id.clone()).or_default();
            hidden.retain(|old| hides.iter().all(|new| new.topic != old.topic));
            hidden.extend(hides);
            drop(state);
            self.run_requests();
        }
        verdict
    }

    /// Evaluates the stored events that the last call has requested.
    pub(super) fn run_requests(&mut self) {
        let gateway = self.gateway.clone();
        let requests = mem::take(&mut gateway.0.borrow_mut().moderation.requests);
        gateway.0.borrow_mut().moderation.revision += u64::from(!requests.is_empty());
        for (filter, only_hidden) in requests {
            let found = gateway.0.borrow().store.find(&filter, u32::MAX).unwrap_or_default();
            for stored in found {
                if !only_hidden || !gateway.hidden(&stored.event.id).is_empty() {
                    self.reevaluate(&stored.event, stored.topics);
                }
            }
        }
    }

    fn reevaluate(&mut self, event: &Event, topics: Vec<String>) {
        let received_at = event.created_at;
        let context = Context { topics, address: None, received_at, ..events::context() };
        let refusal = match self.call(event, context, true) {
            Verdict::Accept | Verdict::Route(_) => None,
            Verdict::Reject(reason) | Verdict::Hold(reason) => Some(reason),
            Verdict::ShadowReject => Some("shadow-rejected".to_owned()),
        };
        let mut state = self.gateway.0.borrow_mut();
        if let Some(reason) = refusal {
            state.moderation.hide(Hidden { topic: None, reason, by: None });
        }
        let hides = mem::take(&mut state.moderation.hides);
        state.moderation.hidden.insert(event.id.clone(), hides);
    }

    fn call(&mut self, event: &Event, context: Context, is_stored: bool) -> Verdict {
        self.gateway.0.borrow_mut().moderation.begin(Some(event), is_stored);
        let is_arriving = !is_stored && context.direction == crate::Direction::In;
        let call = if is_arriving { Call::Evaluate(None) } else { Call::Other };
        let topics = context.topics.clone();
        let (verdict, call) =
            self.gateway.run_as(call, || self.plugin.evaluate(event.clone(), context));
        if let (Verdict::Hold(_), Call::Evaluate(Some(job))) = (&verdict, call) {
            self.gateway.0.borrow_mut().work.hold(job, event, topics);
        }
        verdict
    }

    /// Evaluates each line of an event file with that line's context, and sets the clock to its time.
    /// Accepted events are added to the store.
    ///
    /// # Panics
    /// Panics if the file cannot be read or parsed. The message names the file and line.
    pub fn evaluate_all(&mut self, path: impl AsRef<Path>) -> Vec<Verdict> {
        let one = |line: events::Line| {
            self.gateway.set_now(line.context.received_at);
            let verdict = self.call(&line.event, line.context, false);
            if matches!(verdict, Verdict::Accept | Verdict::Route(_)) {
                self.gateway.hold(&line.event);
            }
            verdict
        };
        events::lines(path).into_iter().map(one).collect()
    }
}

impl<F: Background> Running<F> {
    /// Runs each job once that is queued or has waiting events. Released events are stored;
    /// [`Gateway::decision`] has the results, and [`Gateway::log`] the errors.
    pub fn run_jobs(&mut self) {
        let jobs = self.gateway.0.borrow_mut().work.take_jobs();
        for job in jobs {
            self.run_background(Some(job));
        }
    }

    /// Runs the timer once.
    pub fn run_timer(&mut self) {
        self.run_background(None);
    }

    /// Uses another instance, as the gateway does.
    fn run_background(&mut self, job: Option<String>) {
        let result = self.gateway.run(self.init).and_then(|mut plugin| {
            self.gateway.run(|| ask("jobs", |state| state.moderation.begin(None, false)));
            self.gateway.run_as(Call::Run(job.clone()), || plugin.run(job)).0
        });
        if let Err(error) = result {
            self.gateway.0.borrow_mut().log.push(format!("warn: {error}"));
        }
        self.run_requests();
    }
}

impl<F: QueryFilter> Running<F> {
    /// Returns the filter's verdict for a query; see [`query`](super::query).
    pub fn check(&mut self, query: &Query) -> QueryVerdict {
        self.gateway.run(|| ask("queries", |state| state.moderation.begin(None, false)));
        self.gateway.run_as(Call::Check, || self.plugin.check(query.clone())).0
    }
}

impl<P: TopicPolicy> Running<P> {
    /// Returns the topics that the policy chooses for an event.
    pub fn topics(&mut self, event: &Event) -> Option<Vec<String>> {
        self.gateway.0.borrow_mut().moderation.begin(Some(event), false);
        let context = self.context_now();
        let plugin = &mut self.plugin;
        self.gateway.run(|| plugin.topics(event.clone(), context))
    }

    /// Returns whether the policy allows joining a topic when a client visits it.
    pub fn may_visit(&mut self, topic: &str) -> bool {
        let plugin = &mut self.plugin;
        self.gateway.run(|| plugin.may_visit(topic.to_owned()))
    }
}

impl<P: SecretRotation> Running<P> {
    /// Returns the policy's rotation decision for a private topic.
    pub fn decide(&mut self, topic: Topic) -> Decision {
        let plugin = &mut self.plugin;
        self.gateway.run(|| plugin.decide(topic))
    }
}

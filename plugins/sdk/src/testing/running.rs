//! A running plugin instance and the methods that call it.

use std::path::Path;

use super::{Gateway, events};
use crate::{
    Context, Event, EventFilter, Verdict,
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
        let plugin = gateway.run(init)?;
        Ok(Self { gateway: gateway.clone(), plugin, init, context: events::context() })
    }

    /// Replaces the instance with a new one, as the host may do at any time. In-memory state is lost;
    /// `kv` is kept.
    ///
    /// # Errors
    /// Returns the error from the plugin's `init`.
    pub fn restart(&mut self) -> Result<(), String> {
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
        let context = self.context_now();
        let plugin = &mut self.plugin;
        self.gateway.run(|| plugin.evaluate(event.clone(), context))
    }

    /// Evaluates each line of an event file with that line's context, and sets the clock to its time.
    /// Accepted events are added to the store.
    ///
    /// # Panics
    /// Panics if the file cannot be read or parsed. The message names the file and line.
    pub fn evaluate_all(&mut self, path: impl AsRef<Path>) -> Vec<Verdict> {
        let one = |line: events::Line| {
            self.gateway.set_now(line.context.received_at);
            let plugin = &mut self.plugin;
            let verdict = self.gateway.run(|| plugin.evaluate(line.event.clone(), line.context));
            if matches!(verdict, Verdict::Accept | Verdict::Route(_)) {
                self.gateway.hold(&line.event);
            }
            verdict
        };
        events::lines(path).into_iter().map(one).collect()
    }
}

impl<P: TopicPolicy> Running<P> {
    /// Returns the topics that the policy chooses for an event.
    pub fn topics(&mut self, event: &Event) -> Option<Vec<String>> {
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

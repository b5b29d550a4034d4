//! Lets the pipeline and the test share one worker of the chain, so that one instance of the plugin gets all events.

use std::sync::Arc;

use nostr_gateway_pipeline::{
    Context, Decision, Direction, JoinedTopics, Policy, PolicyWorker, Withheld,
    event::hiding::Effects,
};
use nostr_gateway_protocol::{TopicName, VerifiedEvent};
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

use crate::chain::worker::ChainWorker;

#[derive(Clone)]
pub struct TestPolicy {
    worker: Arc<Mutex<ChainWorker>>,
    /// The gateway of a test has joined every topic that a line or the plugin names.
    joined: JoinedTopics,
    /// Effects hold it for reading until they are carried out, which may be after the pipeline has answered.
    pending_effects: Arc<RwLock<()>>,
}

/// The part of [`Effects`] that follows the commit. Its fields are dropped in this order.
struct PendingEffects {
    on_stored: Option<Box<dyn FnOnce() + Send>>,
    _guard: Option<OwnedRwLockReadGuard<()>>,
}

impl PendingEffects {
    fn run(mut self) {
        if let Some(on_stored) = self.on_stored.take() {
            on_stored();
        }
    }
}

impl TestPolicy {
    pub fn new(worker: ChainWorker, joined: JoinedTopics) -> Self {
        Self { worker: Arc::new(Mutex::new(worker)), joined, pending_effects: Arc::default() }
    }

    pub fn join(&self, topics: &[TopicName]) {
        for topic in topics {
            self.joined.insert(topic.clone());
        }
    }

    /// Waits until the jobs and requests of all evaluated events are queued.
    pub async fn wait_for_effects(&self) {
        drop(self.pending_effects.write().await);
    }

    fn join_route(&self, decision: Decision) -> Decision {
        if let Decision::Route(route) | Decision::Hold { route: Some(route), .. } = &decision {
            self.join(route);
        }
        decision
    }
}

impl Policy for TestPolicy {
    fn worker(&self) -> Box<dyn PolicyWorker> {
        Box::new(self.clone())
    }

    fn has_plugins_for(&self, direction: Direction<'_>) -> bool {
        self.worker.lock().has_plugins_for(direction)
    }

    fn missing_plugin(&self, _: &[String]) -> Option<String> {
        None
    }
}

impl PolicyWorker for TestPolicy {
    fn evaluate(&mut self, event: &VerifiedEvent, context: &Context<'_>) -> Decision {
        self.join_route(self.worker.lock().evaluate(event, context))
    }

    fn has_public_only_plugins(&self) -> bool {
        self.worker.lock().has_public_only_plugins()
    }

    fn evaluate_public(&mut self, event: &VerifiedEvent, context: &Context<'_>) -> Decision {
        self.join_route(self.worker.lock().evaluate_public(event, context))
    }

    fn take_rejecting_plugin(&mut self) -> Option<String> {
        self.worker.lock().take_rejecting_plugin()
    }

    fn collect_effects(&mut self, event: &VerifiedEvent, context: &Context<'_>) {
        self.worker.lock().collect_effects(event, context);
    }

    fn take_effects(&mut self) -> Effects {
        let mut effects = self.worker.lock().take_effects();

        // The lock is free, because the test waits for it only while no event is in the pipeline.
        let guard = Arc::clone(&self.pending_effects).try_read_owned().ok();
        let pending = PendingEffects { on_stored: effects.on_stored.take(), _guard: guard };
        Effects { on_stored: Some(Box::new(move || pending.run())), ..effects }
    }

    fn has_plugins_for(&self, direction: Direction<'_>) -> bool {
        Policy::has_plugins_for(self, direction)
    }

    fn check_outbound(
        &mut self,
        event: &VerifiedEvent,
        context: &Context<'_>,
    ) -> Result<Vec<TopicName>, Withheld> {
        self.worker.lock().check_outbound(event, context)
    }
}

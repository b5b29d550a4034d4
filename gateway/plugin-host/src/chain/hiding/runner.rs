//! The thread that carries out the requests of plugins. It pauses twice as long as it has worked, so plugins
//! can take a third of one core, whatever they request.

use std::{
    sync::{Arc, Weak},
    thread,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::event::hiding::{HidingStore, Selection};

use super::{
    evaluator::Evaluator,
    pass::{ApplyError, Pass},
};
use crate::chain::{
    PluginChain,
    hider::Hider,
    hiding_requests::{Queue, Requests},
    shared::Shared,
};

/// A request for more events takes turns with newer ones, so that it does not delay a moderator's report.
const MAX_SHORT_EVENTS: u64 = 5_000;
const PAUSE_FACTOR: u32 = 2;
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between checks for instances of plugins that have changed.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Runner {
    /// Each pause lasts this many times as long as the work before it.
    pause_factor: u32,
    evaluators: Vec<Evaluator>,
    /// Only one long pass is in flight, because each holds the rows of its events.
    long: Option<Pass>,
    pending_long: Queue,
}

/// Runs until the chain is stopped or dropped.
pub fn run(shared: &Weak<Shared>, requests: &Requests) {
    let mut runner = Runner { pause_factor: PAUSE_FACTOR, ..Runner::default() };
    while !requests.is_stopped() {
        let fresh = requests.take(if runner.is_idle() { IDLE_INTERVAL } else { Duration::ZERO });
        let Some(shared) = shared.upgrade() else { return };
        let Some(hider) = shared.hider.get() else { return };
        runner.round(&shared, hider, fresh);
    }
}

/// Carries out requests when it is told to, and without pauses, for `plugin test`.
pub struct ManualHiding {
    shared: Arc<Shared>,
    runner: Runner,
}

impl ManualHiding {
    pub fn new(chain: &PluginChain, store: Arc<dyn HidingStore>) -> Self {
        chain.shared.hider.get_or_init(|| Hider::new(store, &chain.shared.services));
        Self { shared: Arc::clone(&chain.shared), runner: Runner::default() }
    }

    /// Blocks until no request is left.
    pub fn run_requests(&mut self) {
        let Self { shared, runner } = self;
        let Some(hider) = shared.hider.get() else { return };

        loop {
            shared.update_hiding();
            let fresh = shared.requests.take(Duration::ZERO);
            if fresh.is_empty() && runner.is_idle() {
                return;
            }
            runner.round(shared, hider, fresh);
        }
    }
}

impl Runner {
    fn is_idle(&self) -> bool {
        self.long.is_none() && self.pending_long.is_empty()
    }

    /// Carries out the short ones of the new requests, and one page of a long one.
    fn round(&mut self, shared: &Shared, hider: &Hider, mut fresh: Queue) {
        self.drop_outdated(shared);
        if !fresh.is_empty() {
            shared.requests.wait_for_events_in_flight();
        }
        while let Some(request) = fresh.pop() {
            if let (plugin, Selection { filter, only_hidden: false, .. }) = &request {
                shared.request_retry(plugin, Some(filter.clone()));
            }
            let Some(mut pass) = self.begin(shared, hider, request) else { continue };
            if pass.applied.total <= MAX_SHORT_EVENTS {
                while self.step(shared, hider, &mut pass) {}
                pass.finish();
            } else if self.long.is_none() {
                self.long = Some(pass);
            } else {
                self.pending_long.push(&pass.plugin, pass.selection);
            }
        }
        let long = self.long.take().or_else(|| {
            let request = self.pending_long.pop()?;
            self.begin(shared, hider, request)
        });
        let Some(mut pass) = long else { return };
        if self.step(shared, hider, &mut pass) {
            self.long = Some(pass);
        } else {
            pass.finish();
        }
    }

    fn drop_outdated(&mut self, shared: &Shared) {
        let chain = shared.generation();
        self.evaluators
            .retain(|own| chain.entries.iter().any(|entry| Arc::ptr_eq(entry, &own.entry)));
    }

    /// Evaluates one page with the present version of the plugin. Returns whether the pass continues.
    fn step(&mut self, shared: &Shared, hider: &Hider, pass: &mut Pass) -> bool {
        self.drop_outdated(shared);
        let chain = shared.generation();
        let entry = chain.evaluators().find(|entry| entry.id == pass.plugin);
        let entry = entry.filter(|entry| entry.hiding().is_some());
        let Some(entry) = entry.filter(|_| !pass.is_done()) else { return false };
        pass.is_dry_run |= entry.is_dry_run();
        let found = self.evaluators.iter().position(|own| Arc::ptr_eq(&own.entry, entry));
        let mut evaluator =
            found.map_or_else(|| Evaluator::new(entry), |at| self.evaluators.swap_remove(at));
        let result = self.throttled(shared, || pass.step(shared, hider, &mut evaluator));
        self.evaluators.push(evaluator);
        match result {
            Ok(()) | Err(ApplyError::Changed) if !pass.is_done() => return true,
            Ok(()) if pass.applied.failed > 0 => tracing::warn!(
                plugin = %pass.plugin, events = pass.applied.failed,
                "the plugin failed on stored events; they stay as they were"
            ),
            Ok(()) | Err(ApplyError::Changed | ApplyError::Stopped) => {}
            Err(error) => warn(&pass.plugin, &error),
        }
        false
    }

    fn begin(
        &self,
        shared: &Shared,
        hider: &Hider,
        (plugin, selection): (String, Selection),
    ) -> Option<Pass> {
        if shared.requests.is_stopped() {
            return None;
        }
        let pass = self.throttled(shared, || Pass::new(shared, hider, plugin.clone(), selection));
        pass.map_err(|error| warn(&plugin, &error.into())).ok()
    }

    fn throttled<T>(&self, shared: &Shared, work: impl FnOnce() -> T) -> T {
        let started_at = Instant::now();
        let result = work();
        let until = Instant::now() + started_at.elapsed() * self.pause_factor;
        while Instant::now() < until && !shared.requests.is_stopped() {
            thread::sleep(until.saturating_duration_since(Instant::now()).min(PAUSE_POLL_INTERVAL));
        }
        result
    }
}

fn warn(plugin: &str, error: &ApplyError) {
    tracing::warn!(%plugin, %error, "cannot evaluate stored events; run `nostr-gateway plugin apply {plugin}`");
}

//! Requests to evaluate stored events again, and the barrier that orders them after events in flight.
//!
//! A report and its target may be in the pipeline together: the plugin then finds no report for the target,
//! and the request finds no target. So each event holds a guard from before its evaluation until its commit,
//! and a request runs only when all earlier guards are dropped (as in read-copy-update).

use std::{
    collections::VecDeque,
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{
    Context,
    event::hiding::{Effects, Hide, Selection},
};
use nostr_gateway_protocol::Event;
use parking_lot::{Condvar, Mutex};

use crate::{
    chain::entry::ChainEntry,
    recent::LogAction,
    trace::{Answer, Subject},
    wasm::capabilities::{HidingCalls, HidingState},
};

/// Pending requests per plugin. More are replaced by one for all events, so that none is lost.
const MAX_PENDING: usize = 1_024;
/// Longer than events are in flight, unless a program or the disk hangs.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(30);
const BARRIER_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Requests in their order, with the id of each plugin.
#[derive(Default)]
pub struct Queue(VecDeque<(String, Selection)>);

impl Queue {
    pub fn push(&mut self, plugin: &str, mut selection: Selection) {
        let all = Selection::default();
        let own = self.0.iter().filter(|(id, _)| id == plugin);
        if own.clone().any(|(_, pending)| *pending == selection || *pending == all) {
            return;
        }
        if own.count() >= MAX_PENDING {
            self.0.retain(|(id, _)| id != plugin);
            selection = all;
        }
        self.0.push_back((plugin.to_owned(), selection));
    }

    pub fn pop(&mut self) -> Option<(String, Selection)> {
        self.0.pop_front()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[derive(Default)]
pub struct Requests {
    pending: Mutex<Queue>,
    changed: Condvar,
    /// Events in flight hold a clone.
    guard: Mutex<Arc<()>>,
    /// One barrier at a time, because each waits only for the guard that it has replaced.
    barrier: Mutex<()>,
    is_stopped: AtomicBool,
}

impl Requests {
    pub fn push(&self, plugin: &str, selections: Vec<Selection>) {
        for selection in selections {
            self.pending.lock().push(plugin, selection);
            self.changed.notify_one();
        }
    }

    /// Takes all pending requests. If there is none, waits this long for one.
    pub fn take(&self, timeout: Duration) -> Queue {
        let mut pending = self.pending.lock();
        if pending.is_empty() && !self.is_stopped() {
            self.changed.wait_for(&mut pending, timeout);
        }
        mem::take(&mut *pending)
    }

    /// Blocks until the events that hiding plugins have evaluated so far are committed or refused.
    pub fn wait_for_events_in_flight(&self) {
        let _barrier = self.barrier.lock();
        let (earlier, started_at) = (mem::take(&mut *self.guard.lock()), Instant::now());
        while Arc::strong_count(&earlier) > 1
            && started_at.elapsed() < BARRIER_TIMEOUT
            && !self.is_stopped()
        {
            thread::sleep(BARRIER_POLL_INTERVAL);
        }
    }

    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        let _pending = self.pending.lock();
        self.changed.notify_all();
    }

    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::SeqCst)
    }
}

/// What plugins hide and request for one arriving event.
#[derive(Default)]
pub struct Arriving {
    in_flight: Option<(Arc<Requests>, Arc<()>)>,
    hides: Vec<Hide>,
    requests: Vec<(String, Arc<HidingState>, Vec<Selection>)>,
}

impl Arriving {
    /// Takes the guard before the first plugin that can hide is called.
    pub fn begin(&mut self, entry: &ChainEntry, requests: &Arc<Requests>) {
        if self.in_flight.is_none() && entry.hiding().is_some() {
            self.in_flight = Some((Arc::clone(requests), Arc::clone(&requests.guard.lock())));
        }
    }

    pub fn add(
        &mut self,
        entry: &ChainEntry,
        calls: HidingCalls,
        event: &Event,
        context: &Context<'_>,
        is_owner: bool,
    ) {
        let Some(state) = entry.hiding() else { return };
        if let Some(hide) = calls.hides.first().filter(|_| !is_owner) {
            entry.trace(Subject::Hiding(event.id), || Answer::of_hides(&calls.hides));
            entry.record(LogAction::Hide, hide.reason.clone(), event, context);
            if !entry.is_dry_run() {
                self.hides.extend(calls.hides);
            }
        }
        if !calls.requests.is_empty() {
            self.requests.push((entry.id.clone(), Arc::clone(state), calls.requests));
        }
    }

    pub fn hides(&self) -> &[Hide] {
        &self.hides
    }

    pub fn finish(self) -> Effects {
        let Self { in_flight, hides, requests } = self;
        let Some((queue, guard)) = in_flight else { return Effects::default() };
        let on_stored = move || {
            for (plugin, state, selections) in requests {
                // First, so that every event that the barrier does not wait for sees the new revision.
                state.raise_revision();
                queue.push(&plugin, selections);
            }
            drop(guard);
        };
        Effects { hides, on_stored: Some(Box::new(on_stored)), ..Effects::default() }
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::Filter;
    use nostr_gateway_sys::tasks;

    use super::*;

    #[test]
    fn the_barrier_waits_only_for_earlier_events() {
        let requests = Arc::new(Requests::default());
        let earlier = Arc::clone(&requests.guard.lock());
        let barrier = Arc::clone(&requests);
        let barrier =
            tasks::thread("barrier", move || barrier.wait_for_events_in_flight()).unwrap();
        while Arc::ptr_eq(&earlier, &requests.guard.lock()) {
            thread::yield_now();
        }
        let _later = Arc::clone(&requests.guard.lock());
        assert!(!barrier.is_finished());
        drop(earlier);
        barrier.join().unwrap();
    }

    #[test]
    fn too_many_requests_become_one_for_all_events() {
        let since = |at| Selection {
            filter: Filter { since: Some(at), ..Filter::default() },
            ..Selection::default()
        };
        let mut queue = Queue::default();
        queue.push("other", since(1));
        queue.push("other", since(1));
        (0..2 * MAX_PENDING as u64).for_each(|at| queue.push("flood", since(at)));
        assert_eq!(queue.pop(), Some(("other".to_owned(), since(1))));
        assert_eq!(queue.pop(), Some(("flood".to_owned(), Selection::default())));
        assert!(queue.is_empty());
    }
}

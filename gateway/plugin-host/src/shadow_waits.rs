//! The events that would wait for the jobs of a plugin in shadow mode. They have passed, so only memory has them.

use std::collections::HashMap;

use nostr_gateway_pipeline::PendingReview;
use nostr_gateway_protocol::EventId;
use parking_lot::Mutex;

/// Beyond these, the log shows only that an event would wait.
const MAX_BYTES: usize = 4 << 20;
const MAX_PER_JOB: usize = 100;

#[derive(Debug, Default)]
pub struct ShadowWaits(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    by_job: HashMap<String, Vec<PendingReview>>,
    bytes: usize,
}

impl ShadowWaits {
    pub fn add(&self, job: &str, held: PendingReview) {
        let mut state = self.0.lock();
        let bytes = state.bytes + held.event.json().len();
        if bytes > MAX_BYTES {
            return;
        }
        let events = state.by_job.entry(job.to_owned()).or_default();
        if events.len() < MAX_PER_JOB && events.iter().all(|other| other.event.id != held.event.id)
        {
            events.push(held);
            state.bytes = bytes;
        }
    }

    /// Oldest first.
    pub fn of(&self, job: &str) -> Vec<PendingReview> {
        self.0.lock().by_job.get(job).cloned().unwrap_or_default()
    }

    pub fn remove(&self, job: &str, id: EventId) {
        let State { by_job, bytes } = &mut *self.0.lock();
        let Some(events) = by_job.get_mut(job) else { return };
        for held in events.extract_if(.., |held| held.event.id == id) {
            *bytes -= held.event.json().len();
        }
        if events.is_empty() {
            by_job.remove(job);
        }
    }
}

//! Records the outcome of an event, and sends the answer to its submitter.
//!
//! The step that decides also records, because the submitter may be gone by then. A fetch is dropped when its
//! connection is lost, for example, but the events that it has submitted are still stored or refused.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::{answer::Answer, event_metrics::Arrival};
use crate::{
    Budgets, Outcome,
    budget::Delivery,
    event::refusals::{Refusals, Subject},
    metrics::Metrics,
};

/// A submitter's own statistics. They are complete even if it stops waiting for its events.
pub trait OutcomeCounter: Send + Sync {
    fn count(&self, outcome: &Outcome);
}

/// Records one event's outcome in its peer's budget, the log of refusals, the metrics and its submitter's statistics.
pub(crate) struct Recorder {
    /// `None` unless a peer has delivered the event.
    pub delivery: Option<Delivery>,
    pub subject: Subject,
    pub arrival: Arrival,
    pub budgets: Budgets,
    pub refusals: Refusals,
    pub metrics: Arc<Metrics>,
    pub counter: Option<Arc<dyn OutcomeCounter>>,
}

impl Recorder {
    /// Takes the grounds out of the answer: they are for the operator.
    fn record(self, answer: &mut Answer) {
        if let Some(delivery) = self.delivery {
            self.budgets.settle(delivery, &answer.outcome);
        }
        if let Some(grounds) = answer.grounds.take() {
            self.refusals.record(self.subject, *grounds);
        }
        self.arrival.record(&answer.outcome, &self.metrics);
        if let Some(counter) = self.counter {
            counter.count(&answer.outcome);
        }
    }
}

/// Travels with an event through the pipeline, until a step answers.
pub(crate) struct Reply {
    /// `None` once the answer is sent.
    sender: Option<oneshot::Sender<Answer>>,
    recorder: Option<Recorder>,
}

impl Reply {
    /// Returns a reply, and the future of its answer.
    pub fn channel(recorder: Option<Recorder>) -> (Self, impl Future<Output = Answer>) {
        let (sender, receiver) = oneshot::channel();
        let answer = async { receiver.await.unwrap_or_else(|_| Answer::unprocessed()) };
        (Self { sender: Some(sender), recorder }, answer)
    }

    /// Records the answer, and then sends it. Waits for neither the disk nor the submitter.
    pub fn send(mut self, mut answer: Answer) {
        if let Some(recorder) = self.recorder.take() {
            recorder.record(&mut answer);
        }
        if let Some(sender) = self.sender.take() {
            // A submitter that is gone does not need it.
            let _ = sender.send(answer);
        }
    }
}

impl Drop for Reply {
    /// Records the failure of an event that a panic or a stopped store has left without an answer. A submitter
    /// that gives up while it waits for permits drops the reply too, which is no failure.
    fn drop(&mut self) {
        let is_awaited = self.sender.as_ref().is_some_and(|sender| !sender.is_closed());
        if is_awaited && let Some(recorder) = self.recorder.take() {
            recorder.record(&mut Answer::unprocessed());
        }
    }
}

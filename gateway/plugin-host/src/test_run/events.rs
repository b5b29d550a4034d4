//! Puts the event of a line to the plugin, by way of the pipeline.

use std::{sync::mpsc, time::Duration};

use nostr_gateway_pipeline::{
    Audience, Candidate, Context, Decision, Direction, EventWriter, Outcome, PendingReview,
    Placement, PolicyWorker, Presence, StoreError, Target, Write, event::refusals::Cause,
};
use nostr_gateway_protocol::{Event, Prefix, VerifiedEvent, kinds::Class};

use super::{Answer, Arrival, LaterChange, LineResult, Mode, TestGateway, TestRun};
use crate::{
    package::manifest::Way,
    trace::{Step, Subject},
};

impl TestRun {
    pub(super) fn ask_about_event(
        &mut self,
        event: &VerifiedEvent,
        arrival: &Arrival,
    ) -> Result<LineResult, StoreError> {
        let health = self.plugin.entry.health.clone();
        let (calls_before, busy_ns_before) = health.busy();

        let mut result = match arrival.direction() {
            Direction::In => self.receive(event, arrival)?,
            Direction::ToTopics | Direction::ToUpstream(_) => self.send(event, arrival)?,
        };

        let (calls, busy_ns) = health.busy();
        result.took =
            (busy_ns - busy_ns_before).checked_div(calls - calls_before).map(Duration::from_nanos);
        Ok(result)
    }

    fn receive(&self, event: &VerifiedEvent, arrival: &Arrival) -> Result<LineResult, StoreError> {
        let policy = &self.plugin.policy;
        policy.join(&arrival.topics);
        policy.join(arrival.origin.topic().cloned().as_slice());

        if self.mode == Mode::FirstVerdicts {
            return self.receive_directly(event, arrival);
        }

        let outcome = self.submit(event, arrival)?;
        let mut result = self.result_of(Way::In);
        if result.answer != Answer::NotAsked {
            result.remark = result.remark.or_else(|| overruling(event, &result.answer, &outcome));
            return Ok(result);
        }

        // A test file may repeat a line, or have an event that never reaches a plugin. Its author still wants the verdict.
        self.evaluate_directly(event, arrival)?;
        let direct = self.result_of(Way::In);
        if direct.answer == Answer::NotAsked {
            return Ok(result);
        }
        let remark = format!("a gateway does not ask: {}", why_not_asked(&outcome));
        Ok(LineResult { remark: Some(remark), ..direct })
    }

    fn submit(&self, event: &VerifiedEvent, arrival: &Arrival) -> Result<Outcome, StoreError> {
        let TestGateway { ingest, store, runtime, .. } = &self.gateway;

        // The pipeline would ask about a copy without a public topic, but not let it wait for its job.
        if store.presence(event, &arrival.topics)? == Presence::Known {
            return Ok(Outcome::Duplicate);
        }

        let outcome = runtime.block_on(ingest.submit(Candidate {
            event: Event::clone(event),
            origin: arrival.origin.clone(),
            target: Target::Topics(arrival.topics.clone()),
        }));
        runtime.block_on(self.plugin.policy.wait_for_effects());
        Ok(outcome)
    }

    fn receive_directly(
        &self,
        event: &VerifiedEvent,
        arrival: &Arrival,
    ) -> Result<LineResult, StoreError> {
        self.evaluate_directly(event, arrival)?;
        self.store_if_passed(self.result_of(Way::In), event, arrival)
    }

    fn store_if_passed(
        &self,
        result: LineResult,
        event: &VerifiedEvent,
        arrival: &Arrival,
    ) -> Result<LineResult, StoreError> {
        if let Answer::Accept | Answer::Hide(_) | Answer::Route(_) | Answer::NotAsked =
            result.answer
        {
            store_directly(&*self.gateway.store, event, arrival)?;
        }
        Ok(result)
    }

    /// Calls the plugin without storing the event. One that waits for a job is queued, so that the job finds it.
    fn evaluate_directly(
        &self,
        event: &VerifiedEvent,
        arrival: &Arrival,
    ) -> Result<(), StoreError> {
        let mut policy = self.plugin.policy.clone();
        let context = context_of(arrival);
        let decision = if policy.has_public_only_plugins() {
            policy.evaluate_public(event, &context)
        } else {
            policy.evaluate(event, &context)
        };

        let effects = policy.take_effects();
        let Decision::Hold { reason, .. } = decision else { return Ok(()) };
        if effects.waiting.jobs.is_empty() {
            return Ok(());
        }
        let review = PendingReview {
            event: Event::clone(event),
            reason,
            origin: arrival.origin.log_name(),
            placement: Placement::new(Audience::Public, arrival.topics.clone()),
            received_at: arrival.received_at,
            is_trusted: false,
            waiting: Some(effects.waiting),
        };
        let (done, queued) = mpsc::sync_channel(1);
        self.gateway.store.hold_for_review(review, Box::new(move |result| drop(done.send(result))));
        queued.recv().map_err(|_| stopped())?.map(drop)
    }

    /// An event that leaves has been stored before, so later lookups find it.
    fn send(&self, event: &VerifiedEvent, arrival: &Arrival) -> Result<LineResult, StoreError> {
        drop(self.plugin.policy.clone().check_outbound(event, &context_of(arrival)));
        self.store_if_passed(self.result_of(arrival.direction().into()), event, arrival)
    }

    /// Takes the plugin's answers about an event that has gone this way.
    fn result_of(&self, way: Way) -> LineResult {
        let (mut verdict, mut hidden, mut outbound) = (None, None, None);

        // The first verdict counts, because it has the cause of a failure.
        for Step { subject, answer } in self.plugin.take_steps() {
            let place = match subject {
                Subject::Verdict(_, own) if own == way => &mut verdict,
                Subject::Verdict(..) => &mut outbound,
                Subject::Hiding(_) => &mut hidden,
                Subject::Waiting(_) | Subject::Other => continue,
            };
            place.get_or_insert(answer);
        }

        let mut result = LineResult::untimed(verdict.unwrap_or(Answer::NotAsked));
        match (&result.answer, hidden) {
            (Answer::Accept, Some(hidden)) => result.answer = hidden,
            (Answer::Route(_), Some(answer)) => {
                result.later.push(LaterChange { line: self.line, answer });
            }
            _ => {}
        }

        let outbound = outbound.filter(|answer| *answer != Answer::Accept);
        result.remark = outbound.map(|answer| format!("to-topics: {answer}"));
        result
    }
}

/// Stores an event without asking the plugin. Blocks.
///
/// # Errors
/// When the store fails.
pub fn store_directly(
    store: &dyn EventWriter,
    event: &VerifiedEvent,
    arrival: &Arrival,
) -> Result<(), StoreError> {
    let (done, committed) = mpsc::sync_channel(1);
    store.write(Write::direct(
        event.clone(),
        Placement::new(Audience::Public, arrival.topics.clone()),
        arrival.origin.clone(),
        Box::new(move |result| drop(done.send(result))),
    ))?;
    committed.recv().map_err(|_| stopped())?.map(drop)
}

fn stopped() -> StoreError {
    StoreError::Other("the store has stopped".to_owned())
}

fn context_of(arrival: &Arrival) -> Context<'_> {
    let Arrival { origin, topics, received_at, .. } = arrival;
    Context { direction: arrival.direction(), origin, topics, received_at: *received_at }
}

/// Says what the gateway has done with an event, if that is not what the plugin has said.
fn overruling(event: &Event, answer: &Answer, outcome: &Outcome) -> Option<String> {
    match (answer, outcome) {
        (_, Outcome::Refused(Cause::Plugin, _)) => None,
        (Answer::Hold(_), Outcome::Refused(Cause::Review, reason))
            if reason.prefix != Prefix::RateLimited && event.class() != Class::Ephemeral =>
        {
            None
        }
        (_, Outcome::Refused(_, reason)) => Some(format!("a gateway refuses it: {reason}")),
        (Answer::Hold(_), _) => Some("a gateway does not hold it".to_owned()),
        _ => None,
    }
}

fn why_not_asked(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Duplicate => "it has the event already".to_owned(),
        Outcome::Refused(_, reason) | Outcome::Forged(reason) => reason.to_string(),
        _ => "it is not a current public event".to_owned(),
    }
}

//! State of an event in the chain, and requests to programs while it is suspended.

use std::{sync::Arc, time::Duration};

use nostr_gateway_pipeline::{
    Context, Decision, ExternalAnswer, ExternalQuery,
    event::hiding::{Effects, Hide},
};
use nostr_gateway_protocol::{EventId, Reason, TopicName, VerifiedEvent};

use super::{
    entry::ChainEntry, hiding_requests::Arriving, verdict::Verdict, version::ChainVersion,
};
use crate::{
    job_queue::AwaitedJob,
    package::manifest::OnFailure,
    program::{self, ProgramAnswer, SenderKey},
};

/// State of an incoming event in the chain.
pub struct ChainProgress {
    /// The version of the chain that evaluates the event, if it may no longer be the current one.
    pub former: Option<Arc<ChainVersion>>,
    /// Index of the next plugin.
    pub next: usize,
    /// The topics that a plugin chose.
    pub routed: Option<Vec<TopicName>>,
    /// Why a plugin holds the event for review.
    held: Option<String>,
    /// What is left of the time limit for all plugins together. Time in programs does not count.
    pub left: Duration,
    /// The author is an owner. Failures still count, because the plugin may have routed to a private topic.
    pub is_owner: bool,
    pub hiding: Arriving,
    /// Whether the plugins are called that get only public events, or the others.
    pub is_public_only: bool,
    /// See [`Effects::passed`].
    pub passed: Vec<String>,
    needs_review: bool,
    jobs: Vec<AwaitedJob>,
}

impl ChainProgress {
    pub fn begin(budget: Duration, is_owner: bool) -> Self {
        Self {
            former: None,
            next: 0,
            routed: None,
            held: None,
            left: budget,
            is_owner,
            hiding: Arriving::default(),
            is_public_only: false,
            passed: Vec::new(),
            needs_review: false,
            jobs: Vec::new(),
        }
    }

    /// Takes the event out of the topics in which plugins hide it. Returns one of their decisions if it is hidden
    /// everywhere, or no topic is left.
    pub fn leave_hiding_topics(&mut self, context: &Context<'_>) -> Option<Hide> {
        let hides = self.hiding.hides();
        let topics = self.routed.as_deref().unwrap_or(context.topics);
        let hide_in =
            |topic: &TopicName| hides.iter().find(|hide| hide.topic.as_ref() == Some(topic));
        if let Some(everywhere) = hides.iter().find(|hide| hide.topic.is_none()) {
            return Some(everywhere.clone());
        }
        let hide = topics.iter().find_map(hide_in)?;
        let left = Vec::from_iter(topics.iter().filter(|topic| hide_in(topic).is_none()).cloned());
        if left.is_empty() {
            return Some(hide.clone());
        }
        self.routed = Some(left);
        None
    }

    /// The decision after the last plugin.
    pub fn finish(self) -> (Decision, Effects) {
        let mut effects = self.hiding.finish();
        effects.passed = self.passed;
        effects.waiting.needs_review = self.needs_review;
        if !self.jobs.is_empty() {
            effects.waiting.jobs.extend(
                self.jobs.iter().map(|awaited| (awaited.queue.name.clone(), awaited.job.clone())),
            );
            effects.extend(Effects {
                on_stored: Some(Box::new(|| drop(self.jobs))),
                ..Effects::default()
            });
        }
        let decision = match self.held {
            Some(reason) => Decision::Hold { reason, route: self.routed },
            None => self.routed.map_or(Decision::Accept, Decision::Route),
        };
        (decision, effects)
    }

    /// Applies a plugin's verdict; `None` if it failed. Returns the
    /// decision if no further plugin must be called.
    pub fn take(
        &mut self,
        entry: &ChainEntry,
        verdict: Option<Verdict>,
        context: &Context<'_>,
    ) -> Option<Decision> {
        if verdict.is_some() && !entry.is_dry_run() {
            self.passed.push(entry.id.clone());
        }

        match verdict {
            Some(Verdict::Accept) => None,
            Some(Verdict::Route(mut topics)) => {
                // An event from a swarm stays in the topic that delivered it, so that the plugins for that
                // topic are called even after a route elsewhere.
                if let Some(own) = context.origin.topic()
                    && !topics.contains(own)
                {
                    topics.push(own.clone());
                }
                self.routed = Some(topics);
                None
            }
            Some(_) if self.is_owner => None,
            Some(Verdict::Wait(job)) => {
                self.held.get_or_insert_with(|| format!("{}: {job}", entry.id));
                self.jobs.push(job);
                None
            }
            Some(Verdict::Hold(reason)) => {
                if !std::mem::replace(&mut self.needs_review, true) {
                    self.held = Some(format!("{}: {reason}", entry.id));
                }
                None
            }
            Some(Verdict::Reject(reason)) => Some(Decision::Reject(reason)),
            Some(Verdict::ShadowReject) => Some(Decision::ShadowReject),
            None if entry.on_failure == OnFailure::Pass => None,
            None => Some(Decision::Reject(failed(entry))),
        }
    }
}

/// Returns the reason that the sender gets after a failure. The cause is only for the operator.
pub fn failed(entry: &ChainEntry) -> Reason {
    Reason::error(format!("plugin {} failed", entry.id))
}

/// Returns the reason for rejecting an event whose stream requires a missing plugin.
pub fn absent(id: &str) -> Reason {
    Reason::error(format!("the required plugin {id} is not available"))
}

/// A request to a program about a suspended event.
pub struct ProgramQuery {
    entry: Arc<ChainEntry>,
    id: EventId,
    request: Vec<u8>,
    source: SenderKey,
    progress: ChainProgress,
}

impl ProgramQuery {
    pub fn new(
        entry: Arc<ChainEntry>,
        event: &VerifiedEvent,
        context: &Context<'_>,
        progress: ChainProgress,
    ) -> Self {
        let request = program::request(event, context);
        Self { entry, id: event.id, request, source: context.origin.into(), progress }
    }
}

/// The result of the request, and the state with which the chain continues.
pub struct Answered {
    pub entry: Arc<ChainEntry>,
    pub reply: ProgramAnswer,
    pub progress: ChainProgress,
}

impl ExternalQuery for ProgramQuery {
    fn put(self: Box<Self>, answered: Box<dyn FnOnce(ExternalAnswer) + Send>) {
        let Self { entry, id, request, source, progress } = *self;
        let evaluated = Arc::clone(&entry);
        let callback = move |reply| {
            answered(ExternalAnswer(Box::new(Answered { entry: evaluated, reply, progress })))
        };
        match entry.program() {
            Some(program) => program.ask(&entry.health, id, request, source, Box::new(callback)),
            None => callback(ProgramAnswer::Failed(None)),
        }
    }
}

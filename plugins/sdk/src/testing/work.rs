//! The jobs, waiting events and scripted responses of the gateway for tests.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use crate::{
    Event, Verdict,
    http::{Error, Request, Response},
    lookup::Filter,
};

/// The export that is running.
#[derive(Default)]
pub enum Call {
    #[default]
    Other,
    /// With the job that the event is to wait for.
    Evaluate(Option<String>),
    Check,
    Run(Option<String>),
}

pub struct Waiting {
    pub job: String,
    pub event: Event,
    pub topics: Vec<String>,
}

#[derive(Default)]
pub struct Work {
    pub call: Call,
    pub queued: BTreeSet<String>,
    pub waiting: Vec<Waiting>,
    /// By event id.
    pub decisions: BTreeMap<String, Verdict>,
    pub retried: Vec<Filter>,
    pub requests: Vec<Request>,
    /// By URL.
    pub responses: BTreeMap<String, Result<Response, Error>>,
    pub downloads: BTreeMap<String, Vec<u8>>,
}

impl Work {
    pub fn hold(&mut self, job: String, event: &Event, topics: Vec<String>) {
        self.decisions.remove(&event.id);
        self.waiting.push(Waiting { job, event: event.clone(), topics });
    }

    pub fn take_jobs(&mut self) -> BTreeSet<String> {
        self.queued.extend(self.waiting.iter().map(|waiting| waiting.job.clone()));
        mem::take(&mut self.queued)
    }

    pub fn is_running(&self, job: &str) -> bool {
        matches!(&self.call, Call::Run(Some(running)) if running == job)
    }
}

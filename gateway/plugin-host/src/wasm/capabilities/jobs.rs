//! Capability `jobs`: queues jobs, and collects what they decide. `chain/background/` carries it out.

use std::collections::BTreeMap;

use nostr_gateway_pipeline::{event::hiding::Selection, traits::store::review::JobVerdict};
use nostr_gateway_protocol::{Event, EventId, Filter};
use tokio_util::sync::CancellationToken;
use wasmtime::component::HasSelf;

use super::{Capability, Host, lookup::record};
use crate::{
    chain::verdict,
    job_queue::AwaitedJob,
    wasm::{
        bindings::nostr_gateway::plugin::{
            jobs::{self, Error},
            types::{self, EventResult, Verdict},
        },
        convert,
    },
};

impl Capability {
    pub const JOBS: Self = Self {
        name: "jobs",
        needs_grant: false,
        is_pure: false,
        host: None,
        link: Some(|interface| {
            jobs::add_to_linker_instance::<_, HasSelf<Host>>(interface, |host| host)
        }),
    };
}

/// How many jobs one call may queue, and how many retries it may request.
pub(super) const MAX_PER_CALL: usize = 16;
const MAX_JOB_BYTES: usize = 512;

/// The input and the results of one run.
#[derive(Default)]
pub struct JobCall {
    pub waiting: Vec<Event>,
    /// Ends its requests and sleeps.
    pub token: CancellationToken,
    pub verdicts: BTreeMap<EventId, JobVerdict>,
    /// The refused events to fetch again.
    pub retries: Vec<Filter>,
    /// The stored events to evaluate again.
    pub selections: Vec<Selection>,
    /// The gateway's own rate limit has kept a request back.
    pub is_rate_limited: bool,
}

impl Host {
    fn reserve_job(&mut self, job: String) -> Result<AwaitedJob, Error> {
        let queue = self.shared.jobs.as_ref().ok_or(Error::Unavailable)?;
        let left = self.jobs_left.as_mut().ok_or(Error::Unavailable)?;
        if job.len() > MAX_JOB_BYTES {
            return Err(Error::Invalid);
        }
        *left = left.checked_sub(1).ok_or(Error::Limit)?;
        queue.reserve(job).ok_or(Error::Limit)
    }

    fn decide(&mut self, id: &str, verdict: JobVerdict) -> Result<(), Error> {
        let call = self.job.as_mut().ok_or(Error::Unavailable)?;
        let id = EventId::parse(id).ok_or(Error::Invalid)?;
        if call.waiting.iter().all(|event| event.id != id) {
            return Err(Error::Invalid);
        }
        call.verdicts.insert(id, verdict);
        Ok(())
    }
}

impl jobs::Host for Host {
    fn queue(&mut self, job: String) -> Result<(), Error> {
        // Dropping the reservation queues the job.
        self.reserve_job(job).map(drop)
    }

    fn wait_for(&mut self, job: String) -> Verdict {
        match self.reserve_job(job) {
            Ok(job) => {
                let reason = job.to_string();
                self.awaited = Some(job);
                Verdict::Hold(reason)
            }
            Err(Error::Invalid) => Verdict::Reject(format!(
                "error: a plugin's job is longer than {MAX_JOB_BYTES} bytes"
            )),
            Err(_) => Verdict::Reject("rate-limited: too many events wait for a check".to_owned()),
        }
    }

    fn waiting(&mut self) -> Vec<EventResult> {
        self.job.iter().flat_map(|call| call.waiting.clone()).map(record).collect()
    }

    fn release(&mut self, id: String) -> Result<(), Error> {
        self.decide(&id, JobVerdict::Release)
    }

    fn reject(&mut self, id: String, reason: String) -> Result<(), Error> {
        self.decide(&id, JobVerdict::Reject(verdict::reason(&reason)))
    }

    fn retry_refused(&mut self, filter: types::Filter) -> Result<(), Error> {
        let retries = &mut self.job.as_mut().ok_or(Error::Unavailable)?.retries;
        if retries.len() >= MAX_PER_CALL {
            return Err(Error::Limit);
        }
        let (filter, _topic) = convert::filter(filter).ok_or(Error::Invalid)?;
        retries.push(filter);
        Ok(())
    }
}

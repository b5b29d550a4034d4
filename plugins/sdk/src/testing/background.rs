//! Implements `jobs`, `http` and `downloads` for tests. Granted hosts, rate limits, redirects and the
//! narrower scope of a plugin with `http` are left to `nostr-gateway plugin test`.

use std::mem;

use super::{
    Gateway,
    host::ask,
    work::{Call, Waiting},
};
use crate::{
    Event, Verdict,
    http::{Error, Request, Response},
    lookup::Filter,
};

impl Gateway {
    /// Scripts the response to a URL from now on. Requests to other URLs fail.
    pub fn set_response(&self, url: &str, status: u16, body: &str) {
        self.set_http(url, Ok(Response { status, headers: Vec::new(), body: body.into() }));
    }

    /// Like [`set_response`](Self::set_response), with headers or an error.
    pub fn set_http(&self, url: &str, result: Result<Response, Error>) {
        self.0.borrow_mut().work.responses.insert(url.to_owned(), result);
    }

    /// Sets the file that `downloads` has for a URL. Other URLs are pending.
    pub fn set_download(&self, url: &str, file: &[u8]) {
        self.0.borrow_mut().work.downloads.insert(url.to_owned(), file.to_vec());
    }

    /// Returns the HTTP requests so far.
    pub fn requests(&self) -> Vec<Request> {
        self.0.borrow().work.requests.clone()
    }

    /// Returns what a job decided about an event: `Accept` or `Reject`, and `None` while it waits.
    pub fn decision(&self, id: &str) -> Option<Verdict> {
        self.0.borrow().work.decisions.get(id).cloned()
    }

    /// Returns the filters that were passed to `retry_refused`.
    pub fn retried(&self) -> Vec<Filter> {
        self.0.borrow().work.retried.clone()
    }

    pub(super) fn run_as<T>(&self, call: Call, export: impl FnOnce() -> T) -> (T, Call) {
        self.0.borrow_mut().work.call = call;
        let result = self.run(export);
        (result, mem::take(&mut self.0.borrow_mut().work.call))
    }
}

pub mod jobs {
    use super::{Call, Event, Filter, Verdict, Waiting, ask};
    use crate::{jobs::Error, testing::store::check_filter};

    const MAX_JOB_BYTES: usize = 512;
    const MAX_QUEUED: usize = 4_000;
    const MAX_WAITING: usize = 100;

    pub fn queue(job: &str) -> Result<(), Error> {
        ask("jobs", |state| match state.work.call {
            Call::Other | Call::Run(_) => Err(Error::Unavailable),
            _ if job.len() > MAX_JOB_BYTES => Err(Error::Invalid),
            _ if state.work.queued.len() >= MAX_QUEUED => Err(Error::Limit),
            _ => {
                state.work.queued.insert(job.to_owned());
                Ok(())
            }
        })
    }

    pub fn wait_for(job: &str) -> Verdict {
        let is_queued = queue(job).is_ok();
        ask("jobs", |state| match &mut state.work.call {
            Call::Evaluate(awaited) if is_queued => {
                *awaited = Some(job.to_owned());
                Verdict::Hold(job.to_owned())
            }
            _ => Verdict::Reject("error: the job cannot be queued".to_owned()),
        })
    }

    pub fn waiting() -> Vec<Event> {
        ask("jobs", |state| {
            let own = state.work.waiting.iter().filter(|one| state.work.is_running(&one.job));
            own.take(MAX_WAITING).map(|one| one.event.clone()).collect()
        })
    }

    pub fn release(id: &str) -> Result<(), Error> {
        decide(id, Verdict::Accept)
    }

    pub fn reject(id: &str, reason: &str) -> Result<(), Error> {
        decide(id, Verdict::Reject(reason.to_owned()))
    }

    fn decide(id: &str, verdict: Verdict) -> Result<(), Error> {
        ask("jobs", |state| {
            let work = &mut state.work;
            let is_match = |one: &Waiting| one.event.id == id && work.is_running(&one.job);
            let index = work.waiting.iter().position(is_match).ok_or(Error::Invalid)?;
            let Waiting { event, topics, .. } = work.waiting.remove(index);
            if verdict == Verdict::Accept {
                state.store.publish(&event, &topics, state.now);
            }
            work.decisions.insert(event.id, verdict);
            Ok(())
        })
    }

    pub fn retry_refused(filter: &Filter) -> Result<(), Error> {
        check_filter(filter).map_err(|_| Error::Invalid)?;
        ask("jobs", |state| {
            let Call::Run(_) = state.work.call else { return Err(Error::Unavailable) };
            state.work.retried.push(filter.clone());
            Ok(())
        })
    }
}

pub mod http {
    use super::{Call, Error, Request, Response, ask};

    pub fn send(request: &Request) -> Result<Response, Error> {
        ask("http", |state| {
            let Call::Run(_) = state.work.call else {
                return Err(Error::Denied("HTTP works only in background work".to_owned()));
            };
            state.work.requests.push(request.clone());
            let missing = || Error::Failed(format!("no response is scripted for {}", request.url));
            state.work.responses.get(&request.url).cloned().ok_or_else(missing)?
        })
    }
}

pub mod downloads {
    use super::ask;
    use crate::downloads::Error;

    pub fn get(url: &str) -> Result<Vec<u8>, Error> {
        ask("downloads", |state| state.work.downloads.get(url).cloned().ok_or(Error::Pending))
    }
}

//! Runs the jobs, timer, downloads and read hook of a tested plugin, with scripted HTTP responses.

use std::sync::Arc;

use futures_util::FutureExt;
use nostr_gateway_pipeline::{ClientQuery, http::parse_url, review::JobVerdict};
use nostr_gateway_protocol::Event;
use parking_lot::Mutex;
use url::Url;

use super::{TestAnswer, TestRun};
use crate::{
    job_queue::{AwaitedJob, RunEnd},
    package::loader::LoadedPlugin,
    scripted_http::Scripted,
    wasm::{
        call_error::CallError,
        capabilities::{Capability, jobs::JobCall},
        instance::Instance,
        plugin::Plugin,
        query::Checked,
    },
};

impl TestRun {
    fn component_with(&self, capability: &Capability) -> Option<Arc<Plugin>> {
        let LoadedPlugin::Component(plugin, _) = &self.plugin else { return None };
        if plugin.shared.granted.contains(capability) { Some(Arc::clone(plugin)) } else { None }
    }

    /// Sets the response for a URL. If the plugin downloads that URL, it gets the new copy at once.
    pub(super) fn script(
        &mut self,
        url: &Url,
        response: &Scripted,
    ) -> Result<TestAnswer, CallError> {
        self.http.set(url.clone(), response.clone());
        let LoadedPlugin::Component(plugin, instance) = &mut self.plugin else {
            return Ok(TestAnswer::NotAsked);
        };
        for own in plugin.manifest.urls().filter(|own| parse_url(own).as_ref() == Ok(url)) {
            let spares = Mutex::default();
            if let Some(Ok(body)) = plugin.download(own).now_or_never()
                && plugin.replace_download(own, &body, 1, &spares)?
            {
                *instance = spares.into_inner().pop();
            }
        }
        Ok(TestAnswer::Done)
    }

    pub(super) fn run_timer(&mut self) -> Result<TestAnswer, CallError> {
        let Some(plugin) = self.component_with(&Capability::JOBS) else {
            return Ok(TestAnswer::NotAsked);
        };
        Instance::reuse(&mut self.background, &plugin)?.run_job(None, &mut JobCall::default())?;
        Ok(TestAnswer::Done)
    }

    /// Runs the job that an event waits for, and returns what becomes of the event.
    pub(super) fn wait_for(
        &mut self,
        awaited: AwaitedJob,
        event: &Event,
    ) -> Result<TestAnswer, CallError> {
        let job = awaited.job.clone();
        let reason = awaited.to_string();
        // This queues the job.
        drop(awaited);
        Ok(match self.run_jobs(Some((&job, event)))? {
            Some(JobVerdict::Release) => TestAnswer::Released,
            Some(JobVerdict::Reject(reason)) => TestAnswer::Reject(Some(reason)),
            _ => TestAnswer::Hold(reason),
        })
    }

    /// Runs each queued job once. Returns the verdict about the waiting event.
    pub(super) fn run_jobs(
        &mut self,
        waiting: Option<(&str, &Event)>,
    ) -> Result<Option<JobVerdict>, CallError> {
        let Some(plugin) = self.component_with(&Capability::JOBS) else { return Ok(None) };
        let Some(queue) = &plugin.shared.jobs else { return Ok(None) };
        let mut verdict = None;
        while let Ok(job) = queue.take() {
            // A test never retries a job.
            queue.finish(&job, RunEnd::Done);
            let mut call = JobCall::default();
            if let Some((awaited, event)) = waiting
                && awaited == job
            {
                call.waiting.push(event.clone());
            }
            let instance = Instance::reuse(&mut self.background, &plugin)?;
            let result = instance.run_job(Some(&job), &mut call);
            // As in the gateway, a verdict counts even if the job fails afterwards.
            match call.verdicts.pop_first() {
                Some((_, decided)) => verdict = Some(decided),
                None => result?,
            }
        }
        Ok(verdict)
    }

    pub(super) fn check_query(&mut self, query: &ClientQuery) -> Result<TestAnswer, CallError> {
        let plugin = self
            .component_with(&Capability::QUERIES)
            .filter(|plugin| plugin.manifest.applies_to.covers_query(query));
        let Some(plugin) = plugin else { return Ok(TestAnswer::NotAsked) };
        let instance = Instance::reuse(&mut self.read_hook, &plugin)?;
        let checked = instance.check_query(query, self.budget.as_millis() as u64)?;
        Ok(match checked {
            Checked::Accept => TestAnswer::Accept,
            Checked::Reject(reason) => TestAnswer::Reject(Some(reason)),
            Checked::Narrow(filters) => TestAnswer::Narrow(serde_json::json!(filters).to_string()),
        })
    }
}

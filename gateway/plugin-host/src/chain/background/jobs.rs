//! Runs the jobs and the timer of a plugin, and carries out what they decide.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, future::try_join_all, stream};
use nostr_gateway_pipeline::{
    Context, Direction, Origin, PendingReview, StoreError, traits::store::review::JobVerdict,
};
use nostr_gateway_protocol::Reason;
use parking_lot::Mutex;

use super::{Background, BackgroundWork, Work, on_own_thread};
use crate::{
    job_queue::{JobQueue, RunEnd},
    recent::{JOB_TIME, LogAction},
    sanitize::one_line,
    trace::{Answer, Subject},
    wasm::{capabilities::jobs::JobCall, instance::Instance},
};

/// The limit on concurrent jobs of one plugin. Its timer can add an eighth call.
const MAX_RUNNING: usize = 7;
const MAX_WAIT_S: u64 = 86_400;

/// Keeps one instance between runs.
pub(super) type Idle = Mutex<Option<Instance>>;

impl Work {
    pub(super) async fn run_jobs(&self) {
        let Some(queue) = &self.plugin.shared.jobs else { return };
        let idle = &Idle::default();
        let due_jobs = stream::repeat(()).then(|()| queue.next()).boxed();
        let jobs = due_jobs.for_each_concurrent(MAX_RUNNING, |job| async move {
            // The store logs why it fails.
            let end = self.run_job(queue, &job, idle).await.unwrap_or(RunEnd::Undecided);
            tracing::debug!(plugin = self.entry.id, ?end, "job has run");
            queue.finish(&job, end);
        });
        tokio::join!(self.run_timer(idle), jobs.boxed());
    }

    async fn run_timer(&self, idle: &Idle) {
        let Some(seconds) = self.plugin.manifest.timer_s else { return };
        loop {
            // The interval counts from the start of a run.
            let next_run = tokio::time::sleep(Duration::from_secs(seconds));
            self.call(None, &[], idle).await;
            next_run.await;
        }
    }

    /// Runs a job for the oldest events that wait for it, and applies its verdicts.
    pub(super) async fn run_job(
        &self,
        queue: &JobQueue,
        job: &str,
        idle: &Idle,
    ) -> Result<RunEnd, StoreError> {
        let waiting = self.waiting_for(queue, job).await?;
        let JobCall { mut verdicts, is_rate_limited, .. } =
            self.call(Some(job.to_owned()), &waiting, idle).await;
        if waiting.is_empty() {
            return Ok(RunEnd::Done);
        }
        let decided = waiting.iter().filter_map(|held| {
            Some(self.end_wait(queue, job, held, verdicts.remove(&held.event.id)?))
        });
        try_join_all(Vec::from_iter(decided)).await?;

        let left = self.waiting_for(queue, job).await?;
        let was_given =
            |held: &&PendingReview| waiting.iter().any(|old| old.event.id == held.event.id);
        let undecided = Vec::from_iter(left.iter().filter(was_given));
        if undecided.is_empty() {
            if !left.is_empty() {
                queue.push(job.to_owned());
            }
            return Ok(RunEnd::Done);
        }
        if is_rate_limited {
            return Ok(RunEnd::RateLimited);
        }
        for held in undecided {
            if self.gateway.store.running_since(held.received_at).await? > MAX_WAIT_S {
                // As an error, so that the event is fetched again.
                let reason = Reason::error("its check did not end within a day");
                self.end_wait(queue, job, held, JobVerdict::Reject(reason)).await?;
            }
        }
        Ok(RunEnd::Undecided)
    }

    async fn waiting_for(
        &self,
        queue: &JobQueue,
        job: &str,
    ) -> Result<Vec<PendingReview>, StoreError> {
        if self.entry.is_dry_run() {
            return Ok(queue.shadow.of(job));
        }
        self.gateway.store.waiting_for(&queue.name, job).await
    }

    async fn end_wait(
        &self,
        queue: &JobQueue,
        job: &str,
        PendingReview { event, origin, placement, received_at, .. }: &PendingReview,
        verdict: JobVerdict,
    ) -> Result<(), StoreError> {
        let context = Context {
            direction: Direction::In,
            origin: &Origin::of_log_name(origin),
            topics: &placement.topics,
            received_at: *received_at,
        };
        self.entry.trace(Subject::Waiting(event.id), || Answer::of_job(&verdict));
        match &verdict {
            JobVerdict::Reject(reason) => {
                self.entry.record(LogAction::Reject, reason.to_string(), event, &context)
            }
            _ if self.entry.is_dry_run() => {
                self.entry.record(LogAction::Release, String::new(), event, &context)
            }
            _ => {}
        }
        if self.entry.is_dry_run() {
            queue.shadow.remove(job, event.id);
            return Ok(());
        }
        let Background { ingest, store, .. } = &self.gateway;
        ingest.end_wait(&**store, event.id, &queue.name, verdict).await
    }

    /// Calls the plugin for a job, or for its timer if `job` is `None`. Verdicts from before a failure still count.
    pub(super) async fn call(
        &self,
        job: Option<String>,
        waiting: &[PendingReview],
        idle: &Idle,
    ) -> JobCall {
        let what = job
            .as_ref()
            .map_or("the timer".to_owned(), |job| format!("the job {}", one_line(job, 200)));
        let work = if job.is_some() { BackgroundWork::Jobs } else { BackgroundWork::Timer };
        let mut call = JobCall {
            waiting: waiting.iter().map(|held| held.event.clone()).collect(),
            ..JobCall::default()
        };
        for event in &call.waiting {
            self.plugin.shared.log.recent.begin_call(event, JOB_TIME);
        }
        let _cancel = call.token.clone().drop_guard();
        let plugin = Arc::clone(&self.plugin);
        let mut instance = idle.lock().take();
        let running = on_own_thread(move || {
            let result = Instance::reuse(&mut instance, &plugin)
                .and_then(|instance| instance.run_job(job.as_deref(), &mut call));
            (instance, call, result.map_err(|error| error.to_string()))
        });
        let (instance, mut call, result) =
            running.await.unwrap_or_else(|why| (None, JobCall::default(), Err(why)));
        *idle.lock() = instance;
        match result {
            Ok(_) => self.entry.health.clear_failure(&work),
            Err(why) => {
                if call.verdicts.is_empty() {
                    self.entry.trace(Subject::Other, || Answer::Failed(why.clone()));
                }
                self.record_failure(work, format!("{what} failed: {why}"));
            }
        }
        let shared = &self.gateway.shared;
        let id = &self.entry.id;
        for filter in std::mem::take(&mut call.retries) {
            shared.request_retry(id, Some(filter.clone()));
            // The store logs why it fails.
            let _ = self.gateway.store.retry_stream_refusals(id.clone(), filter).await;
        }
        if let Some(state) = self.entry.hiding()
            && !call.selections.is_empty()
        {
            state.raise_revision();
            shared.requests.push(id, std::mem::take(&mut call.selections));
        }
        call
    }
}

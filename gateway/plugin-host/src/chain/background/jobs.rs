//! Runs the jobs and the timer of a plugin, and carries out what they decide.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, future::try_join_all, stream};
use nostr_gateway_pipeline::{
    Context, Direction, Origin, PendingReview, StoreError, review::JobVerdict,
};
use nostr_gateway_protocol::Reason;
use parking_lot::Mutex;

use super::{Background, BackgroundWork, Work, on_own_thread};
use crate::{
    job_queue::JobQueue,
    recent::JOB_TIME,
    sanitize::one_line,
    wasm::{capabilities::jobs::JobCall, instance::Instance},
};

/// With the timer, eight run at once.
const MAX_RUNNING: usize = 7;
const MAX_WAIT_S: u64 = 86_400;

/// Keeps one instance between runs.
type Idle = Mutex<Option<Instance>>;

impl Work {
    pub(super) async fn run_jobs(&self) {
        let Some(queue) = &self.plugin.shared.jobs else { return };
        let idle = &Idle::default();
        let timer = async {
            while let Some(seconds) = self.plugin.manifest.timer_s {
                tokio::join!(
                    self.call(None, &[], idle),
                    tokio::time::sleep(Duration::from_secs(seconds))
                );
            }
        };
        let jobs = stream::repeat(()).then(|()| queue.next()).boxed().for_each_concurrent(
            MAX_RUNNING,
            |job| async move {
                // The store logs why it fails.
                queue.finish(&job, self.run_job(queue, &job, idle).await.unwrap_or(true));
            },
        );
        tokio::join!(timer, jobs.boxed());
    }

    /// Returns whether events that it got are still waiting.
    async fn run_job(&self, queue: &JobQueue, job: &str, idle: &Idle) -> Result<bool, StoreError> {
        let Background { ingest, store, .. } = &self.gateway;
        let waiting = store.waiting_for(&queue.name, job).await?;
        let mut verdicts = self.call(Some(job.to_owned()), &waiting, idle).await.verdicts;
        if waiting.is_empty() {
            return Ok(false);
        }
        let end = |PendingReview { event, origin, placement, received_at, .. }: &PendingReview,
                   verdict| {
            if let JobVerdict::Reject(reason) = &verdict {
                let origin = &Origin::of_log_name(origin);
                let context = Context {
                    direction: Direction::In,
                    origin,
                    topics: &placement.topics,
                    received_at: *received_at,
                };
                self.entry.record("reject", reason.to_string(), event, &context);
            }
            ingest.end_wait(&**store, event.id, &queue.name, verdict)
        };
        try_join_all(Vec::from_iter(
            waiting.iter().filter_map(|held| Some(end(held, verdicts.remove(&held.event.id)?))),
        ))
        .await?;

        let (mut is_awaited, left) = (false, store.waiting_for(&queue.name, job).await?);
        for held in
            left.iter().filter(|held| waiting.iter().any(|old| old.event.id == held.event.id))
        {
            is_awaited = true;
            if store.running_since(held.received_at).await? > MAX_WAIT_S {
                end(
                    held,
                    JobVerdict::Reject(Reason::blocked("its check did not end within a day")),
                )
                .await?;
            }
        }
        if !is_awaited && !left.is_empty() {
            queue.push(job.to_owned());
        }
        Ok(is_awaited)
    }

    async fn call(&self, job: Option<String>, waiting: &[PendingReview], idle: &Idle) -> JobCall {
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
        let (plugin, mut instance) = (Arc::clone(&self.plugin), idle.lock().take());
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
            Err(why) => self.record_failure(work, format!("{what} failed: {why}")),
        }
        let (shared, id) = (&self.gateway.shared, &self.entry.id);
        call.retries.drain(..).for_each(|filter| shared.request_retry(id, Some(filter)));
        if let Some(state) = self.entry.hiding().filter(|_| !call.selections.is_empty()) {
            state.raise_revision();
            shared.requests.push(id, std::mem::take(&mut call.selections));
        }
        call
    }
}

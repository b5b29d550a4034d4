//! Keeps a task for the jobs, timer and downloads of each plugin, and finds the events that wait for them.
//!
//! Job queues are in memory, and waiting events are in the store. So after a start or a change of the chain, the
//! queues are filled again from the store.

mod downloads;
mod jobs;
mod manual;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{
    Ingest, Namespace, ReviewQueue, StoreError, traits::store::review::JobVerdict,
};
use nostr_gateway_sys::tasks::{self, OwnedTask};

pub use manual::ManualBackground;

use super::{PluginChain, entry::ChainEntry, health::BackgroundWork, shared::Shared};
use crate::{
    recent::LogAction,
    wasm::{bindings::nostr_gateway::plugin::log::Level, plugin::Plugin},
};

/// After a change of the chain, the store is read again with growing pauses: events may have been in flight.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(3_600);

#[derive(Clone)]
struct Background {
    shared: Arc<Shared>,
    ingest: Ingest,
    store: Arc<dyn ReviewQueue>,
}

/// The work of one version of a plugin.
#[derive(Clone)]
struct Work {
    gateway: Background,
    entry: Arc<ChainEntry>,
    plugin: Arc<Plugin>,
}

impl PluginChain {
    /// Runs the background work of plugins until the returned future is dropped.
    pub fn run_background(
        &self,
        ingest: Ingest,
        store: Arc<dyn ReviewQueue>,
    ) -> impl Future<Output = ()> + use<> {
        Background { shared: Arc::clone(&self.shared), ingest, store }.run()
    }
}

impl Background {
    async fn run(self) {
        let mut running = Vec::new();
        let mut pause = FIRST_PAUSE;
        loop {
            self.update(&mut running);
            if let Err(error) = self.find_waiting().await {
                tracing::warn!(%error, "cannot continue with the events that wait for plugins");
            }
            let has_changed =
                tokio::time::timeout(pause, self.shared.swapped.notified()).await.is_ok();
            pause = if has_changed { FIRST_PAUSE } else { MAX_PAUSE.min(pause * 4) };
        }
    }

    /// Starts a task for each new entry of the chain. Dropping the task of a replaced entry stops it.
    fn update(&self, running: &mut Vec<(Arc<ChainEntry>, OwnedTask<()>)>) {
        let chain = self.shared.generation();
        running.retain(|(own, _)| chain.entries.iter().any(|entry| Arc::ptr_eq(own, entry)));
        for entry in &chain.entries {
            if let Some(plugin) = entry.plugin()
                && !running.iter().any(|(own, _)| Arc::ptr_eq(own, entry))
            {
                let work = Work {
                    gateway: self.clone(),
                    entry: Arc::clone(entry),
                    plugin: Arc::clone(plugin),
                };
                let task = tasks::spawn_owned("plugin", async move {
                    tokio::join!(work.run_jobs(), work.run_downloads());
                });
                running.push((Arc::clone(entry), task));
            }
        }
    }

    /// Queues the jobs that events wait for, and ends the waits for jobs that will never run.
    async fn find_waiting(&self) -> Result<(), StoreError> {
        for (namespace, job) in self.store.awaited_jobs().await? {
            let id = Namespace::parse(&namespace).plugin;
            let chain = self.shared.generation();
            let entry = chain.evaluators().find(|entry| entry.id == id && !entry.is_dry_run());
            let Some(entry) = entry else {
                // The plugin is off, so these events pass like new ones.
                self.end_waits(&namespace, &job, JobVerdict::Release).await?;
                continue;
            };
            match entry.plugin().and_then(|plugin| plugin.shared.jobs.as_ref()) {
                Some(queue) if queue.name == namespace => {
                    if !queue.contains(&job) {
                        queue.push(job);
                    }
                }
                // The plugin is broken but may be repaired, so its events keep waiting.
                _ if entry.manifest().is_none() => {}
                // The plugin now has no jobs, or its rights to private events have changed. The job will never run,
                // so the operator decides about the events.
                _ => self.end_waits(&namespace, &job, JobVerdict::Review).await?,
            }
        }
        Ok(())
    }

    /// Applies one verdict to all events that wait for a job, page by page.
    async fn end_waits(
        &self,
        namespace: &str,
        job: &str,
        verdict: JobVerdict,
    ) -> Result<(), StoreError> {
        let mut previous_oldest = None;
        loop {
            let page = self.store.waiting_for(namespace, job).await?;
            let oldest = page.first().map(|held| held.event.id);
            // Stops if there is no progress: an event that could not be stored waits for the next `find_waiting`.
            if oldest.is_none() || oldest == previous_oldest {
                return Ok(());
            }
            previous_oldest = oldest;
            for held in page {
                self.ingest
                    .end_wait(&*self.store, held.event.id, namespace, verdict.clone())
                    .await?;
            }
        }
    }
}

impl Work {
    /// Logs a failure, and lists it as a problem until the same work succeeds.
    fn record_failure(&self, work: BackgroundWork, text: String) {
        self.entry.health.background_failures.lock().insert(work, (text.clone(), Instant::now()));
        self.log_failure(text);
    }

    /// Such failures cause no quarantine, because a dead server must not make the plugin refuse events.
    fn log_failure(&self, text: String) {
        self.entry.health.failures.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        self.plugin.shared.log.print(Level::Warn, &text);
        self.plugin.shared.log.recent.add_text(LogAction::Failed, text);
    }
}

/// Runs plugin code on a thread with low priority, for which the shutdown does not wait.
async fn on_own_thread<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let (done, result) = tokio::sync::oneshot::channel();
    let runtime = tokio::runtime::Handle::current();
    let body = move || {
        let _entered = runtime.enter();
        tasks::lower_priority();
        drop(done.send(call()));
    };
    tasks::thread("plugin-job", body).map_err(|error| error.to_string())?;
    result.await.map_err(|_| "its thread has panicked".to_owned())
}

//! Keeps a task for the jobs, timer and downloads of each plugin, and finds the events that wait for them.

mod downloads;
mod jobs;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{Ingest, Namespace, ReviewQueue, StoreError, review::JobVerdict};
use nostr_gateway_sys::tasks::{self, OwnedTask};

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
    /// Runs the background work of plugins until it is dropped.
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
        let (mut running, mut pause) = (Vec::new(), FIRST_PAUSE);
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
                    tokio::join!(work.run_jobs(), work.run_downloads()).0
                });
                running.push((Arc::clone(entry), task));
            }
        }
    }

    /// Queues the jobs that events wait for, and ends the waits for jobs that will never run.
    async fn find_waiting(&self) -> Result<(), StoreError> {
        for (name, job) in self.store.awaited_jobs().await? {
            let chain = self.shared.generation();
            let entry = chain
                .evaluates()
                .find(|entry| entry.id == Namespace::parse(&name).plugin && !entry.is_dry_run());
            let queue = entry
                .and_then(|entry| entry.plugin()?.shared.jobs.as_ref())
                .filter(|queue| queue.name == name);
            let verdict = match (entry, queue) {
                (_, Some(queue)) => {
                    if !queue.contains(&job) {
                        queue.push(job);
                    }
                    continue;
                }
                (None, _) => JobVerdict::Release,
                // It is broken, and may run again.
                (Some(entry), _) if entry.manifest().is_none() => continue,
                (Some(_), _) => JobVerdict::Review,
            };
            let mut first = None;
            while let waiting @ [oldest, ..] = &self.store.waiting_for(&name, &job).await?[..]
                && first.replace(oldest.event.id) != Some(oldest.event.id)
            {
                for held in waiting {
                    self.ingest
                        .end_wait(&*self.store, held.event.id, &name, verdict.clone())
                        .await?;
                }
            }
        }
        Ok(())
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

/// Runs guest code on a thread with low priority, for which the shutdown does not wait.
async fn on_own_thread<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let ((done, result), runtime) =
        (tokio::sync::oneshot::channel(), tokio::runtime::Handle::current());
    let body = move || {
        let _entered = runtime.enter();
        tasks::lower_priority();
        drop(done.send(call()));
    };
    tasks::thread("plugin-job", body).map_err(|error| error.to_string())?;
    result.await.map_err(|_| "its thread has panicked".to_owned())
}

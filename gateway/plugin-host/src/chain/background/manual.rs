//! Runs the background work of one plugin step by step, in simulated time, for `plugin test`.

use std::{sync::Arc, time::Duration};

use nostr_gateway_pipeline::{Ingest, ReviewQueue, StoreError, traits::plugins::http::parse_url};
use tokio::time::Instant;
use url::Url;

use super::{Background, Work, jobs::Idle, on_own_thread};
use crate::{
    chain::{PluginChain, entry::ChainEntry},
    job_queue::JobQueue,
};

pub struct ManualBackground {
    work: Work,
    idle: Idle,
    /// The instant that stands for the second 0 of the simulated time.
    origin: Instant,
}

impl ManualBackground {
    /// Returns `None` for a program, which has no background work.
    pub fn new(
        chain: &PluginChain,
        entry: &Arc<ChainEntry>,
        ingest: Ingest,
        store: Arc<dyn ReviewQueue>,
    ) -> Option<Self> {
        let gateway = Background { shared: Arc::clone(&chain.shared), ingest, store };
        let work = Work { gateway, entry: Arc::clone(entry), plugin: Arc::clone(entry.plugin()?) };

        let background = Self { work, idle: Idle::default(), origin: Instant::now() };
        background.set_elapsed(0);
        Some(background)
    }

    fn queue(&self) -> Option<&Arc<JobQueue>> {
        self.work.plugin.shared.jobs.as_ref()
    }

    pub fn has_jobs(&self) -> bool {
        self.queue().is_some()
    }

    /// Sets the seconds since the test began.
    pub fn set_elapsed(&self, seconds: u64) {
        if let Some(queue) = self.queue() {
            queue.simulate_time(self.origin + Duration::from_secs(seconds));
        }
    }

    /// The seconds since the test began at which the next job is due.
    pub fn next_job(&self) -> Option<u64> {
        let due = self.queue()?.next_due()?;
        Some((due - self.origin).as_secs_f64().ceil() as u64)
    }

    /// Runs the jobs that are due, one at a time.
    pub async fn run_due_jobs(&self) -> Result<(), StoreError> {
        let Some(queue) = self.queue() else { return Ok(()) };

        while let Ok(job) = queue.take() {
            let end = self.work.run_job(queue, &job, &self.idle).await?;
            queue.finish(&job, end);
        }
        Ok(())
    }

    pub async fn run_timer(&self) {
        self.work.call(None, &[], &self.idle).await;
    }

    /// Fetches a URL again, if it is one of the plugin's downloads.
    ///
    /// # Errors
    /// Returns why the plugin does not start with the new copy.
    pub async fn download(&self, url: &Url) -> Result<(), String> {
        let plugin = &self.work.plugin;

        for own in plugin.manifest.urls().filter(|own| parse_url(own).as_ref() == Ok(url)) {
            // As in a gateway, the last good copy stays.
            let Ok(body) = plugin.download(own).await else { continue };
            let (work, own) = (self.work.clone(), own.to_owned());
            on_own_thread(move || work.apply(&own, &body)).await??;
        }
        Ok(())
    }
}

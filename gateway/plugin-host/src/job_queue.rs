//! The queued jobs of one plugin. Those that events wait for are also in the store, with these events.
//!
//! A job is a text that the plugin chooses, such as an author's key. Equal texts are one job, which never runs twice
//! at the same time.

use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use nostr_gateway_sys::backoff::with_jitter;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use crate::{sanitize::one_line, shadow_waits::ShadowWaits};

/// The limit on queued jobs. Events in flight can exceed it by one job each.
const MAX_JOBS: usize = 4_000;
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(600);
/// A rate-limited job gets a random extra delay of up to this value times the number of queued jobs. The jobs then
/// run again about as fast as the limit allows HTTP requests, and not all at once.
const SPREAD_PER_JOB: Duration = Duration::from_millis(500);
const MAX_SPREAD: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub struct JobQueue {
    /// The plugin's [`Namespace`](nostr_gateway_pipeline::Namespace).
    pub name: String,
    jobs: Mutex<HashMap<String, Job>>,
    changed: Notify,
    /// The number of jobs so far.
    queued: AtomicU64,
    /// The time of `plugin test`. With it, no pause is random.
    simulated_time: Mutex<Option<Instant>>,
    pub shadow: ShadowWaits,
}

/// How a run has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunEnd {
    /// No event waits for the job.
    Done,
    /// Events still wait for it.
    Undecided,
    /// Events wait, because the gateway's own rate limit has kept a request back.
    RateLimited,
}

#[derive(Debug, Default)]
struct Job {
    /// Orders the jobs that are due at the same time.
    number: u64,
    /// The time of its next run. `None` while it runs, unless it was queued again.
    due: Option<Instant>,
    is_running: bool,
    /// The backoff grows with the time since then, not with the number of runs, because each new event starts a run.
    undecided_since: Option<Instant>,
}

/// A job that is queued when this is dropped: by then, the event that waits for it is saved.
#[derive(Debug)]
pub struct AwaitedJob {
    pub queue: Arc<JobQueue>,
    pub job: String,
}

impl JobQueue {
    pub fn new(name: String) -> Arc<Self> {
        Arc::new(Self {
            name,
            jobs: Mutex::default(),
            changed: Notify::new(),
            queued: AtomicU64::new(0),
            simulated_time: Mutex::default(),
            shadow: ShadowWaits::default(),
        })
    }

    pub fn simulate_time(&self, now: Instant) {
        *self.simulated_time.lock() = Some(now);
    }

    fn now(&self) -> Instant {
        self.simulated_time.lock().unwrap_or_else(Instant::now)
    }

    /// When the next job is due.
    pub fn next_due(&self) -> Option<Instant> {
        self.jobs.lock().values().filter_map(|job| job.due).min()
    }

    /// `None` if the queue is full.
    pub fn reserve(self: &Arc<Self>, job: String) -> Option<AwaitedJob> {
        let jobs = self.jobs.lock();
        if jobs.len() >= MAX_JOBS && !jobs.contains_key(&job) {
            return None;
        }
        Some(AwaitedJob { queue: Arc::clone(self), job })
    }

    /// Makes a job due. If it is running, it runs again afterwards.
    pub fn push(&self, job: String) {
        let mut jobs = self.jobs.lock();
        let now = self.now();
        let new = || Job { number: self.queued.fetch_add(1, Ordering::Relaxed), ..Job::default() };
        let due = jobs.entry(job).or_insert_with(new).due.get_or_insert(now);
        *due = now.min(*due);
        self.changed.notify_one();
    }

    pub fn contains(&self, job: &str) -> bool {
        self.jobs.lock().contains_key(job)
    }

    /// Starts the job that has been due for the longest time.
    ///
    /// # Errors
    /// If none is due, with the time at which one will be.
    pub fn take(&self) -> Result<String, Option<Instant>> {
        let mut jobs = self.jobs.lock();
        let pending = jobs.iter_mut().filter(|(_, job)| !job.is_running);
        let Some((name, job)) = pending.min_by_key(|(_, job)| (job.due, job.number)) else {
            return Err(None);
        };
        if job.due > Some(self.now()) {
            return Err(job.due);
        }
        job.due = None;
        job.is_running = true;
        Ok(name.clone())
    }

    /// Waits until [`Self::take`] succeeds. Cancel safe. Only one task may wait at a time.
    pub async fn next(&self) -> String {
        loop {
            match self.take() {
                Ok(job) => return job,
                Err(Some(due)) => drop(tokio::time::timeout_at(due, self.changed.notified()).await),
                Err(None) => self.changed.notified().await,
            }
        }
    }

    /// Ends a run. If events still wait for the job, it runs again after a pause.
    pub fn finish(&self, name: &str, end: RunEnd) {
        let mut jobs = self.jobs.lock();
        let Some(Job { number, due, mut undecided_since, .. }) = jobs.remove(name) else { return };
        let now = self.now();
        let is_random = self.simulated_time.lock().is_none();
        let pause = match end {
            RunEnd::Done => {
                undecided_since = None;
                None
            }
            RunEnd::Undecided => {
                let undecided_for = now - *undecided_since.get_or_insert(now);
                let pause = MAX_PAUSE.min(FIRST_PAUSE + undecided_for);
                Some(if is_random { with_jitter(pause) } else { pause })
            }
            RunEnd::RateLimited => {
                let spread = (SPREAD_PER_JOB * jobs.len() as u32).min(MAX_SPREAD);
                Some(FIRST_PAUSE + spread.mul_f64(if is_random { rand::random() } else { 0.5 }))
            }
        };
        // A job that was queued again during its run gets no pause.
        let due = due.or(pause.map(|pause| now + pause));
        if due.is_some() {
            jobs.insert(name.to_owned(), Job { number, due, is_running: false, undecided_since });
            self.changed.notify_one();
        }
    }
}

impl Drop for AwaitedJob {
    fn drop(&mut self) {
        self.queue.push(std::mem::take(&mut self.job));
    }
}

impl PartialEq for AwaitedJob {
    fn eq(&self, other: &Self) -> bool {
        self.job == other.job
    }
}

impl Eq for AwaitedJob {}

impl fmt::Display for AwaitedJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "waits for the job {}", one_line(&self.job, 200))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_backoff_grows_with_time_and_not_with_a_burst_of_events() {
        let queue = JobQueue::new("plugin".to_owned());
        for _ in 0..20 {
            queue.push("job".to_owned());
            queue.finish(&queue.next().await, RunEnd::Undecided);
        }
        let mut pauses = Vec::new();
        for _ in 0..20 {
            let began_at = Instant::now();
            queue.finish(&queue.next().await, RunEnd::Undecided);
            pauses.push(began_at.elapsed().as_secs());
        }
        assert!((1..=2).contains(&pauses[0]), "{pauses:?}");
        assert!((450..=600).contains(&pauses[19]), "{pauses:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn equal_jobs_are_queued_once_and_never_run_together() {
        let queue = JobQueue::new("plugin".to_owned());
        queue.push("job".to_owned());
        assert_eq!(queue.take().unwrap(), "job");
        queue.push("job".to_owned());
        queue.push("job".to_owned());
        assert_eq!(queue.take(), Err(None));
        queue.finish("job", RunEnd::Done);
        assert_eq!(queue.take().unwrap(), "job");
        queue.finish("job", RunEnd::Done);
        assert!(!queue.contains("job"));
    }

    #[test]
    fn a_queue_of_4000_jobs_accepts_only_those_that_it_has() {
        let queue = JobQueue::new("plugin".to_owned());
        for number in 0..4_000 {
            drop(queue.reserve(number.to_string()).unwrap());
        }
        assert!(queue.reserve("new".to_owned()).is_none());
        assert!(queue.reserve("0".to_owned()).is_some());
    }
}

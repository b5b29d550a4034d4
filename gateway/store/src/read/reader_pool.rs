//! A thread pool for queries, with time slices that are shared fairly between clients.
//!
//! Few queries run at a time. After its time slice, a query pauses if others are pending. It keeps its
//! thread, connection and snapshot, so a pool starts further threads when necessary.

use std::{
    cell::Cell,
    io, panic,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle, Thread},
    time::{Duration, Instant},
};

use crossbeam_channel::{Receiver, Sender};
use nostr_gateway_pipeline::{QueryClient, StoreError, traits::store::scan::TimeSharing};
use nostr_gateway_sys::{address_space, tasks};
use parking_lot::{Mutex, MutexGuard};
use rusqlite::Connection;

use super::{
    fair_queue::{FairQueue, FreeThreads, Next},
    long_query_throttle::LongQueryThrottle,
};
use crate::database::open;

pub(crate) type Job = Box<dyn FnOnce(&Connection, TimeSlice) + Send>;

/// How long a query runs before it pauses for pending ones. A switch takes about 10 µs.
const TIME_SLICE: Duration = Duration::from_millis(2);
/// Limit on pending queries, separately for local and other clients. A connection has one at a time.
const MAX_PENDING: usize = 16_384;
/// Maximum part of the database file that a reader maps into memory. A mapping saves a system call and a copy
/// for each page, and bypasses SQLite's page cache, whose lock all connections share.
/// Without it, typical queries of clients were answered at 0.57 of the rate, although each reader had a cache of
/// 16 MB. The price: a read error in the mapped file ends the process.
const MAPPED: i64 = 1 << 40;
/// A thread without work for this long releases its memory.
const IDLE_SHRINK_AFTER: Duration = Duration::from_secs(10);
/// Delay before a pool tries to grow again after a failure.
const GROWTH_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The size of a pool.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PoolLimits {
    /// Maximum number of running queries.
    pub running: usize,
    /// Maximum number of threads, including those of paused queries.
    pub threads: usize,
    /// Threads that only local clients may use.
    pub reserved: usize,
}

/// A pool of reader threads.
pub(crate) struct ReaderPool {
    name: &'static str,
    database: PathBuf,
    limits: PoolLimits,
    /// Threads that are kept when idle: twice as many as at the start. Otherwise nearly every pause of a query
    /// would start a thread, which must open the database and map its pages again.
    max_idle: usize,
    /// Pauses before each query on request; only for pools of long queries.
    throttle: Option<LongQueryThrottle>,
    state: Mutex<State>,
    /// The number of clients with pending queries. Read without the lock.
    pending: AtomicUsize,
    /// Queries are pending although fewer than allowed are running: slow clients occupy the threads.
    is_exhausted: AtomicBool,
    start: Sender<Option<Start>>,
    starts: Receiver<Option<Start>>,
}

/// A query for a thread to run now.
struct Start {
    client: QueryClient,
    job: Job,
}

#[derive(Default)]
struct State {
    queue: FairQueue<Job, Arc<Paused>>,
    running: usize,
    /// Threads without a query, not counting those that were just sent one.
    idle: usize,
    threads: Vec<JoinHandle<()>>,
    /// The number of threads that have not ended.
    alive: usize,
    no_growth_until: Option<Instant>,
    is_closed: bool,
}

/// What a thread does after a query.
enum After {
    Run(Start),
    Wait,
    End,
}

impl ReaderPool {
    /// Starts a thread for each connection.
    pub fn start(
        name: &'static str,
        database: &Path,
        connections: Vec<Connection>,
        limits: PoolLimits,
        throttle: Option<LongQueryThrottle>,
    ) -> io::Result<Arc<Self>> {
        // Sending never blocks, because each message is for an idle thread.
        let (start, starts) = crossbeam_channel::bounded(limits.threads);
        let max_idle = 2 * connections.len();
        let pool = Arc::new(Self {
            name,
            database: database.to_owned(),
            limits,
            max_idle,
            throttle,
            state: Mutex::default(),
            pending: AtomicUsize::new(0),
            is_exhausted: AtomicBool::new(false),
            start,
            starts,
        });
        {
            let mut state = pool.lock();
            for connection in connections {
                let serving = pool.clone();
                let thread = pool.thread(&mut state, move || serving.serve(&connection));
                thread.inspect_err(|_| pool.stop(&mut state))?;
            }
        }
        Ok(pool)
    }

    /// Starts a thread, which counts as idle at first.
    fn thread(&self, state: &mut State, body: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let name = format!("{}-{}", self.name, state.threads.len());
        let thread = tasks::thread(name, body)?;
        state.threads.push(thread);
        state.alive += 1;
        state.idle += 1;
        Ok(())
    }

    /// Runs a query, at once or when its client's turn comes. Does not block.
    ///
    /// # Errors
    /// When too many are pending, or the pool is closed.
    pub fn run(self: &Arc<Self>, client: QueryClient, job: Job) -> Result<(), StoreError> {
        let mut state = self.lock();
        if state.is_closed {
            return Err(StoreError::Closed);
        }
        if state.running < self.limits.running && state.idle > 0 && state.queue.is_empty() {
            state.running += 1;
            state.idle -= 1;
            drop(state);
            self.send(Some(Start { client, job }));
            return Ok(());
        }
        let refused =
            |_| StoreError::Busy("too many queries are pending; try again later".to_owned());
        state.queue.push(client, job, MAX_PENDING).map_err(refused)?;
        self.dispatch(&mut state);
        Ok(())
    }

    /// Starts and resumes pending queries, as far as the limits allow.
    fn dispatch(self: &Arc<Self>, state: &mut State) {
        while state.running < self.limits.running {
            let free = self.free_threads(state);
            match state.queue.next(free) {
                None => break,
                Some(Next::Resume(paused)) => {
                    state.running += 1;
                    paused.resume();
                }
                Some(Next::Start(client, job)) => {
                    if state.idle == 0
                        && let Err(error) = self.grow(state)
                    {
                        tracing::warn!(%error, "cannot start a reader thread; queries may take longer");
                        state.no_growth_until = Some(Instant::now() + GROWTH_RETRY_DELAY);
                        state.queue.put_back(client, job);
                        continue;
                    }
                    state.running += 1;
                    state.idle -= 1;
                    self.send(Some(Start { client, job }));
                }
            }
        }
        self.publish(state);
    }

    fn publish(&self, state: &State) {
        let pending = state.queue.len();
        self.pending.store(pending, Ordering::Relaxed);
        let is_exhausted = pending > 0 && state.running < self.limits.running;
        self.is_exhausted.store(is_exhausted, Ordering::Relaxed);
    }

    fn free_threads(&self, state: &State) -> FreeThreads {
        let has_idle = state.idle > 0;
        if state.is_closed || state.no_growth_until.is_some_and(|until| Instant::now() < until) {
            return FreeThreads { for_local: has_idle, for_remote: has_idle };
        }
        let free = state.idle + self.limits.threads.saturating_sub(state.alive);
        FreeThreads { for_local: free > 0, for_remote: free > self.limits.reserved }
    }

    fn grow(self: &Arc<Self>, state: &mut State) -> io::Result<()> {
        state.threads.retain(|thread| !thread.is_finished());
        let pool = self.clone();
        self.thread(state, move || match open::reader(&pool.database) {
            Ok(connection) => pool.serve(&connection),
            Err(error) => pool.give_up(&error),
        })
    }

    /// Ends a thread that cannot open the database. Its query goes to another thread.
    fn give_up(self: &Arc<Self>, error: &rusqlite::Error) {
        tracing::warn!(%error, "cannot open a reader connection; queries may take longer");
        let mut state = self.lock();
        state.alive = state.alive.saturating_sub(1);
        state.no_growth_until = Some(Instant::now() + GROWTH_RETRY_DELAY);
        if state.idle > 0 {
            state.idle -= 1;
            return;
        }
        // No thread counts as idle, so each one without a query was sent a message.
        let Ok(Some(Start { client, job })) = self.starts.recv() else { return };
        state.running -= 1;
        state.queue.put_back(client, job);
        self.dispatch(&mut state);
    }

    fn send(&self, start: Option<Start>) {
        // Cannot fail, because the pool itself has a receiver.
        let _ = self.start.send(start);
    }

    /// The main loop of a reader thread.
    fn serve(self: &Arc<Self>, connection: &Connection) {
        // Each reader has a mapping of its own, and together they could fill a small address space.
        let share = address_space::limit().map(|limit| (limit / 256).cast_signed());
        while let Ok(Some(start)) = self.starts.recv() {
            map(connection, share.unwrap_or(MAPPED));
            let mut next = Some(start);
            while let Some(start) = next {
                if !self.run_queries(connection, start) {
                    return;
                }
                next = match self.starts.recv_timeout(IDLE_SHRINK_AFTER) {
                    Ok(None) => return,
                    Ok(start) => start,
                    Err(_) => None,
                };
            }
            map(connection, 0);
            let shrunk = connection.execute_batch("PRAGMA shrink_memory");
            if let Err(error) = shrunk {
                tracing::debug!(%error, "cannot release the memory of a reader");
            }
        }
    }

    /// Runs a query, then pending ones. Returns whether this thread is still needed.
    fn run_queries(self: &Arc<Self>, connection: &Connection, mut start: Start) -> bool {
        loop {
            let Start { client, job } = start;
            let slice = TimeSlice { pool: self.clone(), client, since: Cell::new(Instant::now()) };
            let guard = self.throttle.as_ref().map(|throttle| {
                if throttle.is_wanted() {
                    // Paused queries continue meanwhile, because the log cannot restart before they end.
                    slice.run_others_during(&mut || throttle.pause());
                }
                throttle.begin()
            });
            // A panic affects only this query.
            let job = panic::AssertUnwindSafe(|| job(connection, slice));
            if panic::catch_unwind(job).is_err() {
                tracing::error!("a query panicked; please report this bug");
            }
            drop(guard);
            start = match self.after_query() {
                After::Run(next) => next,
                After::Wait => return true,
                After::End => return false,
            };
        }
    }

    fn after_query(self: &Arc<Self>) -> After {
        let mut state = self.lock();
        // Counts as idle here, because it can run the next query.
        state.idle += 1;
        let free = self.free_threads(&state);
        let next = state.queue.next(free);
        state.idle -= 1;
        match next {
            Some(Next::Start(client, job)) => {
                self.publish(&state);
                return After::Run(Start { client, job });
            }
            Some(Next::Resume(paused)) => paused.resume(),
            None => state.running -= 1,
        }
        let ends = state.idle >= self.max_idle || state.is_closed;
        if ends {
            state.alive = state.alive.saturating_sub(1);
        } else {
            state.idle += 1;
        }
        self.dispatch(&mut state);
        if ends { After::End } else { After::Wait }
    }

    /// Stops the threads when no queries are pending.
    pub fn close(&self) -> Vec<JoinHandle<()>> {
        let mut state = self.lock();
        self.stop(&mut state);
        std::mem::take(&mut state.threads)
    }

    fn stop(&self, state: &mut State) {
        state.is_closed = true;
        for _ in 0..std::mem::take(&mut state.idle) {
            state.alive = state.alive.saturating_sub(1);
            self.send(None);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn map(connection: &Connection, bytes: i64) {
    // Without a mapping, SQLite reads the file as usual.
    if let Err(error) = connection.pragma_update(None, "mmap_size", bytes) {
        tracing::debug!(%error, "cannot change the memory mapping of the database file");
    }
}

/// A paused query. Its thread waits.
struct Paused {
    thread: Thread,
    is_resumed: AtomicBool,
}

impl Paused {
    fn new() -> Arc<Self> {
        Arc::new(Self { thread: thread::current(), is_resumed: AtomicBool::new(false) })
    }

    fn wait(&self) {
        while !self.is_resumed.load(Ordering::Acquire) {
            thread::park();
        }
    }

    fn resume(&self) {
        self.is_resumed.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

/// The time slice of a running query.
pub(crate) struct TimeSlice {
    pool: Arc<ReaderPool>,
    client: QueryClient,
    since: Cell<Instant>,
}

impl TimeSlice {
    fn pause(&self, mut state: MutexGuard<'_, State>) {
        let paused = Paused::new();
        state.queue.push_paused(self.client, paused.clone());
        self.pool.dispatch(&mut state);
        drop(state);
        paused.wait();
        self.since.set(Instant::now());
    }
}

impl TimeSharing for TimeSlice {
    fn yield_if_due(&self) {
        if self.pool.pending.load(Ordering::Relaxed) == 0 || self.since.get().elapsed() < TIME_SLICE
        {
            return;
        }
        let mut state = self.pool.lock();
        state.running -= 1;
        self.pause(state);
    }

    fn run_others_during(&self, wait: &mut dyn FnMut()) {
        {
            let mut state = self.pool.lock();
            state.running -= 1;
            self.pool.dispatch(&mut state);
        }
        wait();
        let mut state = self.pool.lock();
        if state.running < self.pool.limits.running && state.queue.is_empty() {
            state.running += 1;
            self.since.set(Instant::now());
        } else {
            self.pause(state);
        }
    }

    fn is_thread_needed(&self) -> bool {
        self.pool.is_exhausted.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn a_query_goes_to_another_thread_if_a_new_one_cannot_open_the_database() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("missing.db");
        let connections = vec![Connection::open_in_memory().unwrap()];
        let limits = PoolLimits { running: 2, threads: 2, reserved: 0 };
        let pool = ReaderPool::start("reader", &missing, connections, limits, None).unwrap();

        // Each query reports its thread, and occupies it until `release` is dropped.
        let (report, started) = crossbeam_channel::bounded(2);
        let (release, released) = crossbeam_channel::bounded::<()>(0);
        let run = |number: u64| {
            let (report, released) = (report.clone(), released.clone());
            let job = move |_: &Connection, _: TimeSlice| {
                report.send((number, thread::current().id())).unwrap();
                released.recv().unwrap_err();
            };
            pool.run(QueryClient::Gateway(number), Box::new(job)).unwrap();
        };
        run(1);
        let (_, first_thread) = started.recv_timeout(TIMEOUT).unwrap();

        run(2);
        let new_thread = pool.lock().threads.remove(1);
        new_thread.join().unwrap();
        assert!(started.is_empty());
        assert!(pool.is_exhausted.load(Ordering::Relaxed));

        drop(release);
        assert_eq!(started.recv_timeout(TIMEOUT).unwrap(), (2, first_thread));
        for thread in pool.close() {
            thread.join().unwrap();
        }
    }
}

//! The channel from a query to its reader, limited in items, bytes and time, so that a client that does not
//! read cannot block a reader thread. Also defines how queries share these threads.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use nostr_gateway_protocol::{Event, client_message::Completeness};
use parking_lot::Mutex;
use tokio::sync::mpsc::{self, error::TrySendError};

use crate::{Seq, StoreError};

/// An item of a scan: batches of events, newest first (filter by filter, each event once), then one
/// [`ScanItem::End`].
#[derive(Debug)]
pub enum ScanItem {
    /// The canonical JSON of at least one event.
    Events(Vec<Arc<str>>),
    End {
        /// The sequence number of the snapshot that was read.
        at: Seq,
        completeness: Completeness,
    },
    Failed(StoreError),
}

/// The client of a query. Reader threads alternate between clients, however many queries each has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum QueryClient {
    /// The gateway itself, by the number of the query.
    Gateway(u64),
    /// A program on this machine, by its connection.
    Connection(u64),
    /// All connections from an address of another machine.
    Address(IpAddr),
    /// A web page in a browser on this machine, by a hash of its origin.
    WebPage(u64),
}

impl QueryClient {
    /// Whether it has priority over web pages and other machines.
    pub const fn is_local(self) -> bool {
        matches!(self, Self::Gateway(_) | Self::Connection(_))
    }
}

/// How a running query shares the reader threads with others.
pub trait TimeSharing: Send {
    /// Lets pending queries of other clients run first if this one has used up its time slice, and returns
    /// when it may continue. Call it often: most calls cost nothing.
    fn yield_if_due(&self);

    /// Lets other queries run while this one waits for something else.
    fn run_others_during(&self, wait: &mut dyn FnMut());

    /// Whether other queries cannot start because queries like this one occupy all threads.
    fn is_thread_needed(&self) -> bool;
}

/// Limit on batches that the client has not read yet.
const MAX_PENDING: usize = 1_024;
/// Limit on bytes that the client has not read yet.
const MAX_PENDING_BYTES: usize = 16 << 20;
/// Limits of a batch. The last event may exceed the byte limit.
const BATCH: usize = 256;
const BATCH_BYTES: usize = 64 << 10;
/// How long an event waits for others in its batch. Each batch costs a wake-up and a write to the socket.
const BATCH_WAIT: Duration = Duration::from_millis(2);
/// Calls of [`ScanSender::check`] per clock read.
const CHECKS_PER_CLOCK_READ: u32 = 64;
/// Total time that a reader thread waits for the client before it cancels the scan.
const READER_TIMEOUT: Duration = Duration::from_secs(2);
/// The same while other queries need the thread, so that clients that do not read do not delay others.
const READER_TIMEOUT_CONTENDED: Duration = Duration::from_millis(100);
/// Maximum running time of a scan, without pauses.
const SCAN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time of a scan including pauses. The write-ahead log grows while its snapshot is open.
const MAX_AGE: Duration = Duration::from_secs(60);

/// The receiving end of a scan; dropping it stops the scan.
#[derive(Debug)]
pub struct Scan {
    items: mpsc::Receiver<ScanItem>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// Size of the batches in the channel.
    pending_bytes: AtomicUsize,
    /// The last batch and the end, which are read when the channel is closed. So they arrive with one
    /// wake-up, and most replies take one write to the socket.
    last_items: Mutex<VecDeque<ScanItem>>,
}

/// The sending end, on a reader thread.
pub struct ScanSender {
    items: mpsc::Sender<ScanItem>,
    shared: Arc<Shared>,
    started: Instant,
    /// Total time spent waiting for the client.
    waited: Cell<Duration>,
    /// Total time in which the scan did not run.
    paused: Cell<Duration>,
    batch: RefCell<Batch>,
    checks: Cell<u32>,
    sharing: Option<Box<dyn TimeSharing>>,
}

/// The events that are sent next.
struct Batch {
    events: Vec<Arc<str>>,
    bytes: usize,
    /// When the last batch was sent, or the scan started.
    last: Instant,
}

/// The scan was stopped: the receiver is gone or too slow, or the scan took too long.
#[derive(Debug)]
pub struct ScanStopped;

impl Scan {
    #[allow(clippy::new_ret_no_self, reason = "creates both ends, like a channel")]
    pub fn new() -> (ScanSender, Self) {
        let (sender, items) = mpsc::channel(MAX_PENDING);
        let shared = Arc::new(Shared::default());
        let started = Instant::now();
        let sender = ScanSender {
            items: sender,
            shared: shared.clone(),
            started,
            waited: Cell::default(),
            paused: Cell::default(),
            batch: RefCell::new(Batch { events: Vec::new(), bytes: 0, last: started }),
            checks: Cell::default(),
            sharing: None,
        };
        (sender, Self { items, shared })
    }

    /// A scan that could not start.
    pub fn failed(error: StoreError) -> Self {
        let (sender, scan) = Self::new();
        sender.fail(error);
        scan
    }

    /// Reads all events, for a query of the gateway itself.
    pub async fn collect<T>(mut self, convert: impl Fn(Event) -> T) -> Result<Vec<T>, StoreError> {
        let mut all = Vec::new();
        loop {
            match self.next().await.ok_or(StoreError::Closed)? {
                ScanItem::Events(events) => all
                    .extend(events.iter().filter_map(|json| Event::parse(json).ok()).map(&convert)),
                ScanItem::End { .. } => return Ok(all),
                ScanItem::Failed(error) => return Err(error),
            }
        }
    }

    /// The next item; `None` after the last one.
    pub async fn next(&mut self) -> Option<ScanItem> {
        let Some(item) = self.items.recv().await else {
            return self.shared.last_items.lock().pop_front();
        };
        if let ScanItem::Events(events) = &item {
            self.shared.pending_bytes.fetch_sub(size(events), Ordering::Relaxed);
        }
        Some(item)
    }
}

impl ScanSender {
    /// Queues one event for the next batch; waits briefly for a slow receiver.
    ///
    /// # Errors
    /// When the receiver is gone or too slow; it has been notified.
    pub fn event(&self, json: Arc<str>) -> Result<(), ScanStopped> {
        let full = {
            let mut batch = self.batch.borrow_mut();
            batch.bytes += json.len();
            batch.events.push(json);
            batch.events.len() >= BATCH || batch.bytes >= BATCH_BYTES
        };
        if full { self.flush() } else { Ok(()) }
    }

    fn flush(&self) -> Result<(), ScanStopped> {
        let events = {
            let mut batch = self.batch.borrow_mut();
            batch.bytes = 0;
            std::mem::take(&mut batch.events)
        };
        if events.is_empty() {
            return Ok(());
        }
        while self.shared.pending_bytes.load(Ordering::Relaxed) > MAX_PENDING_BYTES {
            self.wait()?;
        }
        self.shared.pending_bytes.fetch_add(size(&events), Ordering::Relaxed);
        let sent = self.send(ScanItem::Events(events));
        self.batch.borrow_mut().last = Instant::now();
        sent
    }

    /// Does not use a blocking send, because the receiver may never read.
    fn send(&self, mut item: ScanItem) -> Result<(), ScanStopped> {
        loop {
            match self.items.try_send(item) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Closed(_)) => return Err(ScanStopped),
                Err(TrySendError::Full(back)) => {
                    item = back;
                    self.wait()?;
                }
            }
        }
    }

    /// Ends the scan successfully; see [`ScanItem::End`].
    pub fn end(self, at: Seq, completeness: Completeness) {
        let events = self.batch.into_inner().events;
        let mut last_items = self.shared.last_items.lock();
        if !events.is_empty() {
            last_items.push_back(ScanItem::Events(events));
        }
        last_items.push_back(ScanItem::End { at, completeness });
    }

    pub fn fail(&self, error: StoreError) {
        // If this does not fit either, the receiver sees the channel close, which also means failure.
        let _ = self.items.try_send(ScanItem::Failed(error));
    }

    /// Whether the scan should continue. Call it for each row, even if it does not match: most calls cost
    /// nothing.
    ///
    /// # Errors
    /// When the receiver is gone, or the scan takes too long; the receiver has been notified.
    pub fn check(&self) -> Result<(), ScanStopped> {
        let checks = self.checks.get();
        self.checks.set(checks.wrapping_add(1));
        if !checks.is_multiple_of(CHECKS_PER_CLOCK_READ) {
            return Ok(());
        }
        if self.items.is_closed() {
            return Err(ScanStopped);
        }
        if !self.batch.borrow().events.is_empty()
            && self.batch.borrow().last.elapsed() >= BATCH_WAIT
        {
            self.flush()?;
        }
        let age = self.started.elapsed();
        if age.saturating_sub(self.paused.get()) > SCAN_TIMEOUT || age > MAX_AGE {
            self.fail(StoreError::Other("the query took too long".to_owned()));
            return Err(ScanStopped);
        }
        if let Some(sharing) = &self.sharing {
            sharing.yield_if_due();
            self.count_pause(self.started.elapsed().saturating_sub(age));
        }
        Ok(())
    }

    /// Starts the clock, when the scan gets the reader thread that it waited for.
    pub fn begin(&mut self, sharing: Box<dyn TimeSharing>) {
        self.started = Instant::now();
        self.batch.get_mut().last = self.started;
        self.sharing = Some(sharing);
    }

    fn count_pause(&self, pause: Duration) {
        self.paused.set(self.paused.get() + pause);
    }

    fn wait(&self) -> Result<(), ScanStopped> {
        const POLL_INTERVAL: Duration = Duration::from_millis(2);
        if self.items.is_closed() {
            return Err(ScanStopped);
        }
        let is_needed = self.sharing.as_ref().is_some_and(|sharing| sharing.is_thread_needed());
        let max_wait = if is_needed { READER_TIMEOUT_CONTENDED } else { READER_TIMEOUT };
        if self.waited.get() > max_wait {
            self.fail(StoreError::Other(
                "query cancelled: the client did not read the results".to_owned(),
            ));
            return Err(ScanStopped);
        }
        let since = Instant::now();
        let mut nap = || {
            thread::sleep(POLL_INTERVAL);
            self.waited.set(self.waited.get() + since.elapsed());
        };
        match &self.sharing {
            Some(sharing) => sharing.run_others_during(&mut nap),
            None => nap(),
        }
        self.count_pause(since.elapsed());
        Ok(())
    }
}

fn size(events: &[Arc<str>]) -> usize {
    events.iter().map(|json| json.len()).sum()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn the_last_batch_arrives_together_with_the_end() {
        let (sender, mut scan) = Scan::new();
        let mut next = || scan.next().now_or_never();
        for _ in 0..BATCH + 2 {
            sender.event("{}".into()).unwrap();
        }
        assert!(matches!(next(), Some(Some(ScanItem::Events(events))) if events.len() == BATCH));
        assert!(next().is_none());
        sender.end(7, Completeness::Finish);
        assert!(matches!(next(), Some(Some(ScanItem::Events(events))) if events.len() == 2));
        assert!(matches!(next(), Some(Some(ScanItem::End { at: 7, .. }))));
        assert!(matches!(next(), Some(None)));
    }
}

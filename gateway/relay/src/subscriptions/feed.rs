//! The delivery queue of one connection, and direct writes to idle connections.

use std::{
    collections::VecDeque,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use nostr_gateway_pipeline::{LogEntry, Seq};
use nostr_gateway_protocol::Event;
use nostr_gateway_sys::clock::unix_now;
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};

use super::{EphemeralPosition, Interest, Subscriptions};

/// Maximum pending deliveries per connection.
const MAX_PENDING: usize = 1_024;
/// Maximum pending JSON per connection, in bytes.
const MAX_PENDING_BYTES: usize = 4 << 20;
/// Maximum size of one direct write, in bytes of JSON.
const MAX_DIRECT: usize = 64 << 10;

/// An event for one subscription.
#[derive(Debug, Clone)]
pub struct Delivery {
    pub subscription: Arc<str>,
    /// Distinguishes a subscription from earlier ones with the same id.
    pub generation: u64,
    pub event: Arc<Event>,
}

/// A subscription that must catch up from the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lagged {
    pub subscription: Arc<str>,
    pub generation: u64,
    pub after: Seq,
}

/// Everything that a feed has for its connection.
#[derive(Debug, Default)]
pub struct FeedBatch {
    pub deliveries: VecDeque<Delivery>,
    /// When the first of them was queued.
    pub since: Option<Instant>,
    /// Subscriptions removed from the index because the queue was full.
    pub lagged: Vec<Lagged>,
}

impl FeedBatch {
    fn is_empty(&self) -> bool {
        self.deliveries.is_empty() && self.lagged.is_empty()
    }
}

/// Writes to a client without waking the connection's task. Used while that task is idle.
pub trait DirectWriter: fmt::Debug + Send + Sync {
    /// Writes as much as possible without waiting.
    fn send(&self, deliveries: &VecDeque<Delivery>) -> DirectWriteResult;
}

/// Result of a direct write.
pub enum DirectWriteResult {
    All,
    Nothing,
    /// All but these last bytes, which must be sent before anything else.
    UpTo(Vec<u8>),
}

/// The registry's end of a delivery queue.
#[derive(Debug)]
pub(super) struct DeliveryQueue {
    direct: Option<Box<dyn DirectWriter>>,
    pending: Mutex<PendingDeliveries>,
    ready: Notify,
    /// The registry is about to wake the connection.
    marked: AtomicBool,
}

#[derive(Debug, Default)]
struct PendingDeliveries {
    news: FeedBatch,
    bytes: usize,
    /// Direct writes are allowed, because the connection's task is idle until it calls
    /// [`Feed::reclaim_writes`].
    resting: bool,
    /// The unsent rest of a direct write.
    unsent: Vec<u8>,
}

impl DeliveryQueue {
    pub fn new(direct: Option<Box<dyn DirectWriter>>) -> Self {
        Self {
            direct,
            pending: Mutex::default(),
            ready: Notify::new(),
            marked: AtomicBool::new(false),
        }
    }

    fn lock(&self) -> MutexGuard<'_, PendingDeliveries> {
        self.pending.lock()
    }

    /// Returns false if the queue is full. After the last delivery, call [`Self::wake`] or
    /// [`Self::send_or_wake`].
    pub fn push(&self, delivery: Delivery, bytes: usize) -> bool {
        let mut pending = self.lock();
        let count = pending.news.deliveries.len();
        if count >= MAX_PENDING || (count > 0 && pending.bytes + bytes > MAX_PENDING_BYTES) {
            return false;
        }
        if count == 0 {
            pending.news.since = Some(Instant::now());
        }
        pending.bytes += bytes;
        pending.news.deliveries.push_back(delivery);
        true
    }

    pub fn push_lagged(&self, lagged: Lagged) {
        self.lock().news.lagged.push(lagged);
    }

    pub fn forget_lagged(&self, subscription: &str) {
        self.lock().news.lagged.retain(|lagged| &*lagged.subscription != subscription);
    }

    /// Marks the connection to be woken. Returns false if it was already marked.
    pub fn mark_for_wakeup(&self) -> bool {
        !self.marked.swap(true, Ordering::Relaxed)
    }

    pub fn wake(&self) {
        self.marked.store(false, Ordering::Relaxed);
        self.ready.notify_one();
    }

    /// Writes the pending deliveries directly if the connection's task is idle, otherwise wakes it.
    pub fn send_or_wake(&self) {
        if !self.send() {
            self.wake();
        }
    }

    /// Returns false if the connection's task must be woken.
    fn send(&self) -> bool {
        let Some(direct) = &self.direct else { return false };
        let mut pending = self.lock();
        if !pending.resting || pending.bytes > MAX_DIRECT || !pending.news.lagged.is_empty() {
            return false;
        }
        let sent = direct.send(&pending.news.deliveries);
        if matches!(sent, DirectWriteResult::Nothing) {
            return false;
        }
        // Idle connections keep no buffer.
        pending.news.deliveries = VecDeque::new();
        pending.bytes = 0;
        if let DirectWriteResult::UpTo(rest) = sent {
            (pending.resting, pending.unsent) = (false, rest);
            return false;
        }
        self.marked.store(false, Ordering::Relaxed);
        true
    }

    fn allow_direct_writes(&self) {
        let mut pending = self.lock();
        // Pending deliveries may be for a closed subscription, which only the connection's task knows.
        pending.resting = pending.news.is_empty();
    }

    fn reclaim_writes(&self) -> Vec<u8> {
        let mut pending = self.lock();
        pending.resting = false;
        std::mem::take(&mut pending.unsent)
    }

    fn take(&self) -> Option<FeedBatch> {
        let mut pending = self.lock();
        if pending.news.is_empty() && pending.unsent.is_empty() {
            return None;
        }
        pending.bytes = 0;
        // Direct writes must not overtake these deliveries.
        pending.resting = false;
        Some(std::mem::take(&mut pending.news))
    }
}

/// The connection's end of a delivery queue. Dropping it removes all subscriptions of the connection.
pub struct Feed {
    pub(super) connection: u64,
    pub(super) subscriptions: Arc<Subscriptions>,
    pub(super) inbox: Arc<DeliveryQueue>,
}

impl Feed {
    /// Where the ephemeral events of a subscription begin that is opened now.
    pub fn ephemeral_position(&self) -> EphemeralPosition {
        self.subscriptions.lock().ephemerals.head()
    }

    /// Makes a subscription live: from now on it receives the log entries after `after`.
    ///
    /// Returns the events after `after` and `ephemerals_after` that were already delivered to others; the
    /// caller sends them first. Returns `None` if the stored ones are no longer in memory: then read the log
    /// from `after` on and try again.
    pub fn activate(
        &self,
        subscription: &Arc<str>,
        generation: u64,
        interest: &Arc<Interest>,
        after: Seq,
        ephemerals_after: Option<EphemeralPosition>,
    ) -> Option<Vec<Arc<Event>>> {
        // Most entries are read without the lock, because there may be thousands.
        let now = unix_now();
        let reader = &self.subscriptions.reader;
        let mut missed = Vec::new();
        let mut reached = after;
        let collect = |entries: Vec<LogEntry>, missed: &mut Vec<LogEntry>, reached: &mut Seq| {
            *reached = entries.last().map_or(*reached, |entry| entry.seq);
            missed.extend(entries.into_iter().filter(|entry| interest.wants(entry, now)));
        };
        collect(reader.recent_log_after(after)?, &mut missed, &mut reached);
        let mut registry = self.subscriptions.lock();
        if reached < registry.position {
            collect(reader.recent_log_after(reached)?, &mut missed, &mut reached);
        }
        // The registry will deliver the later ones to all subscriptions.
        missed.retain(|entry| entry.seq <= registry.position);
        registry.insert(self.connection, subscription, generation, interest, after);
        let ephemerals = ephemerals_after.map(|position| registry.ephemerals.after(position));
        drop(registry);
        let ephemerals = (ephemerals.iter().flatten())
            .filter(|passed| !passed.event.is_expired(now) && interest.wants_ephemeral(passed))
            .map(|passed| passed.event.clone());
        Some(missed.into_iter().map(|entry| entry.event).chain(ephemerals).collect())
    }

    /// Closes a live subscription. Its pending deliveries are recognized by their generation.
    pub fn close(&self, subscription: &Arc<str>) {
        self.subscriptions.lock().remove(self.connection, subscription);
        self.inbox.forget_lagged(subscription);
    }

    /// Allows direct writes until [`Self::reclaim_writes`]. The connection's task has nothing to write then.
    pub fn allow_direct_writes(&self) {
        self.inbox.allow_direct_writes();
    }

    /// Stops direct writes. Returns bytes that the connection's task must write first.
    #[must_use]
    pub fn reclaim_writes(&self) -> Vec<u8> {
        self.inbox.reclaim_writes()
    }

    /// Waits for deliveries, or for an unfinished direct write. Cancel safe.
    pub async fn next(&self) -> FeedBatch {
        loop {
            if let Some(news) = self.inbox.take() {
                return news;
            }
            self.inbox.ready.notified().await;
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.subscriptions.lock().disconnect(self.connection);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures_util::FutureExt;
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    /// Accepts this many deliveries, and half of the next one.
    #[derive(Debug, Default)]
    struct Client {
        room: AtomicUsize,
        got: Mutex<Vec<u64>>,
    }

    impl DirectWriter for Arc<Client> {
        fn send(&self, deliveries: &VecDeque<Delivery>) -> DirectWriteResult {
            let room = self.room.load(Ordering::Relaxed);
            if room == 0 {
                return DirectWriteResult::Nothing;
            }
            let taken = deliveries.iter().take(room).map(|delivery| delivery.generation);
            self.got.lock().extend(taken);
            self.room.store(room.saturating_sub(deliveries.len()), Ordering::Relaxed);
            if deliveries.len() > room {
                DirectWriteResult::UpTo(b"rest".to_vec())
            } else {
                DirectWriteResult::All
            }
        }
    }

    fn inbox(room: usize) -> (DeliveryQueue, Arc<Client>) {
        let client = Arc::new(Client { room: room.into(), ..Client::default() });
        (DeliveryQueue::new(Some(Box::new(client.clone()))), client)
    }

    /// Delivers these like the registry. Returns whether the connection's task was woken.
    fn deliver(inbox: &DeliveryQueue, numbers: &[u64]) -> bool {
        let event = Arc::new(Author::new(1).sign(1, 1, &[], ""));
        for generation in numbers {
            let (subscription, event) = ("s".into(), event.clone());
            assert!(inbox.push(Delivery { subscription, generation: *generation, event }, 1));
        }
        assert!(inbox.mark_for_wakeup());
        inbox.send_or_wake();
        assert!(inbox.mark_for_wakeup(), "the next delivery would not wake the task");
        inbox.marked.store(false, Ordering::Relaxed);
        inbox.ready.notified().now_or_never().is_some()
    }

    fn taken(inbox: &DeliveryQueue) -> Option<Vec<u64>> {
        inbox.take().map(|news| news.deliveries.iter().map(|one| one.generation).collect())
    }

    #[test]
    fn idle_connections_are_written_to_directly() {
        let (inbox, client) = inbox(10);
        assert!(deliver(&inbox, &[1]), "direct writes are not allowed yet");
        inbox.allow_direct_writes();
        assert!(deliver(&inbox, &[2]), "the first one is still pending");
        assert_eq!(taken(&inbox), Some(vec![1, 2]));
        assert_eq!(taken(&inbox), None);
        inbox.allow_direct_writes();
        assert!(!deliver(&inbox, &[3, 4]) && !deliver(&inbox, &[5]));
        assert_eq!(taken(&inbox), None);
        assert_eq!(*client.got.lock(), [3, 4, 5]);
        assert!(inbox.reclaim_writes().is_empty());
        assert!(deliver(&inbox, &[6]));
        inbox.push_lagged(Lagged { subscription: "s".into(), generation: 1, after: 1 });
        inbox.allow_direct_writes();
        assert!(deliver(&inbox, &[7]), "it must catch up first");
    }

    #[test]
    fn direct_writes_do_not_overtake_pending_data() {
        let (inbox, client) = inbox(2);
        inbox.allow_direct_writes();
        assert!(deliver(&inbox, &[1, 2, 3]));
        // The task is woken for the rest of the third delivery, and receives that first.
        assert!(deliver(&inbox, &[4]));
        assert_eq!(taken(&inbox), Some(vec![4]));
        assert_eq!(inbox.reclaim_writes(), b"rest");
        assert_eq!(*client.got.lock(), [1, 2]);

        // The client's buffer is full, so the delivery stays pending.
        inbox.allow_direct_writes();
        assert!(deliver(&inbox, &[5]));
        client.room.store(10, Ordering::Relaxed);
        assert_eq!(taken(&inbox), Some(vec![5]));
        // The task has taken the delivery, but not written it yet.
        assert!(deliver(&inbox, &[6]));
        assert_eq!(*client.got.lock(), [1, 2]);
    }
}

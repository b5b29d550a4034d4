//! Limits how many events may wait for a program, in total and per source.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{MAX_OTHERS_IN_FLIGHT, Origin};
use nostr_gateway_protocol::TopicName;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of events that may wait for one program, and KiB of their requests. Imported events are not
/// limited here: they may wait as long as necessary, and the pipeline limits how many are in flight.
pub const EVENTS: usize = 1_536;
const KIB: usize = 8 * 1024;

/// The same for all programs together. Even if programs hang, more than half of the pipeline's capacity
/// besides imports stays free for events that no program evaluates.
const ALL_EVENTS: usize = 1_792;
const _: () = assert!(ALL_EVENTS < MAX_OTHERS_IN_FLIGHT / 2);
const ALL_KIB: usize = 32 * 1024;

/// A program is slow if it has not answered for this long.
const SLOW_AFTER: Duration = Duration::from_millis(250);

/// Maximum number of events of one connection, topic or upstream relay that may wait for a slow program, so
/// that they do not take up all that the source may have in flight. Events rejected from a topic come again
/// with a later reconciliation; an upstream relay sends them only once.
const OF_A_CLIENT: usize = 64;
const OF_A_TOPIC: usize = 8;
const OF_A_STREAM: usize = 256;

/// Source of events, for the limits per source.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum SenderKey {
    Connection(u64),
    Topic(TopicName),
    Import,
    Upstream(Arc<str>),
}

impl From<&Origin> for SenderKey {
    fn from(origin: &Origin) -> Self {
        match origin {
            Origin::Client { connection, .. } => Self::Connection(*connection),
            Origin::Gossip { topic, .. }
            | Origin::Fetch { topic, .. }
            | Origin::Sync { topic, .. } => Self::Topic(topic.clone()),
            Origin::Import => Self::Import,
            Origin::Upstream { stream, .. } => Self::Upstream(stream.clone()),
        }
    }
}

/// Capacity for events and their bytes.
#[derive(Clone)]
pub struct SharedCapacity {
    events: Arc<Semaphore>,
    kib: Arc<Semaphore>,
}

impl SharedCapacity {
    /// Creates the capacity that all programs of a chain share.
    pub fn for_all() -> Self {
        Self::new(ALL_EVENTS, ALL_KIB)
    }

    fn new(events: usize, kib: usize) -> Self {
        Self { events: Arc::new(Semaphore::new(events)), kib: Arc::new(Semaphore::new(kib)) }
    }

    fn take(&self, kib: u32) -> Option<[OwnedSemaphorePermit; 2]> {
        let events = self.events.clone().try_acquire_owned().ok()?;
        Some([events, self.kib.clone().try_acquire_many_owned(kib).ok()?])
    }
}

/// Queue limits of one program.
pub struct QueueLimits {
    own: SharedCapacity,
    all: SharedCapacity,
    sources: Mutex<HashMap<SenderKey, usize>>,
    started_at: Instant,
    /// Time of the unanswered request, in milliseconds since `started_at`; 0 if there is none.
    requested_at: AtomicU64,
}

/// Permit for one waiting event. Released when dropped.
pub struct QueuePermit {
    /// `None` for an imported event.
    _permits: Option<[[OwnedSemaphorePermit; 2]; 2]>,
    source: SenderKey,
    room: Arc<QueueLimits>,
}

impl QueueLimits {
    pub fn new(all: SharedCapacity) -> Arc<Self> {
        Arc::new(Self {
            own: SharedCapacity::new(EVENTS, KIB),
            all,
            sources: Mutex::default(),
            started_at: Instant::now(),
            requested_at: AtomicU64::new(0),
        })
    }

    /// Admits a request of the given size, if there is capacity.
    pub fn try_acquire(self: &Arc<Self>, source: SenderKey, bytes: usize) -> Option<QueuePermit> {
        let kib = u32::try_from(bytes / 1_024 + 1).unwrap_or(u32::MAX);
        let permits = match source {
            SenderKey::Import => None,
            _ => Some([self.own.take(kib)?, self.all.take(kib)?]),
        };
        let max = match (self.is_slow(), &source) {
            (false, _) | (_, SenderKey::Import) => usize::MAX,
            (true, SenderKey::Connection(_)) => OF_A_CLIENT,
            (true, SenderKey::Topic(_)) => OF_A_TOPIC,
            (true, SenderKey::Upstream(_)) => OF_A_STREAM,
        };
        let mut sources = self.sources.lock();
        let pending = sources.get(&source).copied().unwrap_or(0);
        if pending >= max {
            return None;
        }
        sources.insert(source.clone(), pending + 1);
        drop(sources);
        Some(QueuePermit { _permits: permits, source, room: Arc::clone(self) })
    }

    /// Records that the program has got a request, or has answered.
    pub fn set_in_flight(&self, in_flight: bool) {
        let now = u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.requested_at.store(if in_flight { now.max(1) } else { 0 }, Ordering::Relaxed);
    }

    fn is_slow(&self) -> bool {
        let requested_at = self.requested_at.load(Ordering::Relaxed);
        let since = self.started_at.elapsed().saturating_sub(Duration::from_millis(requested_at));
        requested_at != 0 && since > SLOW_AFTER
    }
}

impl QueuePermit {
    /// Returns whether the event may wait longer than others.
    pub fn may_wait_long(&self) -> bool {
        self.source == SenderKey::Import
    }
}

impl Drop for QueuePermit {
    fn drop(&mut self) {
        let mut sources = self.room.sources.lock();
        if let Some(pending) = sources.get_mut(&self.source) {
            *pending -= 1;
            if *pending == 0 {
                sources.remove(&self.source);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_and_bytes_are_limited() {
        let all = SharedCapacity::for_all();
        let room = QueueLimits::new(all.clone());
        let client = SenderKey::Connection(1);
        let mut places: Vec<_> =
            (0..EVENTS).map(|_| room.try_acquire(client.clone(), 100).unwrap()).collect();
        assert!(room.try_acquire(client.clone(), 100).is_none());
        assert!(room.try_acquire(SenderKey::Import, 100).is_some(), "imports are not limited");
        places.pop();
        assert!(room.try_acquire(client.clone(), 100).is_some());
        drop(places);
        assert!(room.sources.lock().is_empty());

        let large: Vec<_> =
            std::iter::from_fn(|| room.try_acquire(client.clone(), 500_000)).collect();
        assert_eq!(large.len(), KIB / (500_000 / 1_024 + 1));
        drop(large);
        // Three hanging programs stay within the common limit.
        let rooms = [(); 3].map(|()| QueueLimits::new(all.clone()));
        let taken: Vec<_> = rooms
            .iter()
            .flat_map(|room| std::iter::from_fn(|| room.try_acquire(client.clone(), 1)))
            .collect();
        assert_eq!(taken.len(), ALL_EVENTS);
    }

    #[test]
    fn each_source_has_few_events_waiting_for_a_slow_program() {
        let room = QueueLimits::new(SharedCapacity::for_all());
        let topic = || SenderKey::Topic(TopicName::new("town").unwrap());
        let fast: Vec<_> =
            (0..OF_A_TOPIC * 2).map(|_| room.try_acquire(topic(), 1).unwrap()).collect();
        room.set_in_flight(true);
        std::thread::sleep(SLOW_AFTER + Duration::from_millis(20));
        assert!(room.try_acquire(topic(), 1).is_none());
        let clients: Vec<_> =
            std::iter::from_fn(|| room.try_acquire(SenderKey::Connection(1), 1)).collect();
        assert_eq!(clients.len(), OF_A_CLIENT);
        assert!(room.try_acquire(SenderKey::Connection(2), 1).is_some());
        drop(fast);
        assert!(room.try_acquire(topic(), 1).is_some());
        room.set_in_flight(false);
        assert!(room.try_acquire(SenderKey::Connection(1), 1).is_some());
    }
}

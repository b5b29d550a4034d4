//! Delivers new events to the open subscriptions that match them.
//!
//! One task follows the event log. Each subscription knows the sequence number at which its stored events
//! were read, and receives every later event exactly once. Slow connections lose no stored events: their
//! subscriptions leave the index at a known sequence number, and return after catching up from the log.

mod ephemeral_log;
mod feed;
pub mod index;
mod registry;

use std::sync::Arc;

use nostr_gateway_pipeline::{
    Audience, EphemeralEvent, EventReader, LogEntry, LogPage, Owners, Previous, Reach, Scope,
    SharedViewer, StoreError,
};
use nostr_gateway_protocol::{Event, Filter, TopicName, room};
use nostr_gateway_sys::clock::unix_now;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;

pub use ephemeral_log::EphemeralPosition;
use ephemeral_log::Unstored;
use feed::DeliveryQueue;
pub use feed::{Delivery, DirectWriteResult, DirectWriter, Feed, FeedBatch, Lagged};
use registry::Registry;

/// Log entries per read when those in memory do not reach back far enough.
const PAGE: usize = 1_000;
/// Maximum number of connections that are written to directly for one batch of events.
const CONNECTIONS_PER_BATCH: usize = 128;
/// Delay before reading the log again after a failure.
const RETRY_DELAY: std::time::Duration = std::time::Duration::from_millis(200);

/// What one subscription wants to receive.
pub struct Interest {
    pub filters: Vec<Filter>,
    pub scope: Scope,
    /// Read access of its connection.
    pub viewer: SharedViewer,
    /// Learns which of their messages are delivered.
    pub owners: Owners,
}

impl Interest {
    /// Whether to deliver a log entry to this subscription. `now` is in Unix seconds.
    pub fn wants(&self, entry: &LogEntry, now: u64) -> bool {
        !entry.event.is_expired(now) && self.wants_unexpired(entry)
    }

    fn wants_unexpired(&self, entry: &LogEntry) -> bool {
        let LogEntry { event, reach, topic, .. } = entry;
        let wants = self.matches(event) && {
            let viewer = self.viewer.load();
            viewer.receives(&self.scope, event, reach, topic.as_slice())
                && viewer.room_managed_by(event).is_none()
        };
        if wants {
            self.owners.record_fetched(event);
        }
        wants
    }

    fn matches(&self, event: &Event) -> bool {
        // A search returns only stored events (NIP-50).
        self.filters.iter().any(|filter| filter.words().is_none() && filter.matches(event))
    }

    /// Whether to deliver an event that is not stored to this subscription.
    fn wants_ephemeral(&self, Unstored { event, reach, topics }: &Unstored) -> bool {
        let matches = if room::is_state(event.kind) {
            self.filters.iter().any(|filter| room::asks_for_state(filter) && filter.matches(event))
        } else {
            self.matches(event)
        };
        matches && self.viewer.load().receives(&self.scope, event, reach, topics)
    }
}

/// The registry of live subscriptions.
pub struct Subscriptions {
    reader: Arc<dyn EventReader>,
    registry: Mutex<Registry>,
}

impl Subscriptions {
    pub fn new(reader: Arc<dyn EventReader>) -> Arc<Self> {
        let position = *reader.head().borrow();
        Arc::new(Self { reader, registry: Mutex::new(Registry::new(position)) })
    }

    /// Delivers committed and ephemeral events until the token is cancelled.
    pub async fn run(
        self: Arc<Self>,
        mut ephemerals: broadcast::Receiver<EphemeralEvent>,
        token: CancellationToken,
    ) {
        let mut head = self.reader.head_first();
        // Events may have been committed since [`Self::new`] read the head.
        head.mark_changed();
        let mut ephemeral_open = true;
        loop {
            tokio::select! {
                () = token.cancelled() => return,
                changed = head.changed() => {
                    if changed.is_err() { return }
                    let newest = *head.borrow_and_update();
                    if let Err(error) = self.catch_up(newest).await {
                        tracing::error!(%error, "live delivery cannot read the log; retrying");
                        tokio::time::sleep(RETRY_DELAY).await;
                        head.mark_changed();
                    }
                }
                passed = ephemerals.recv(), if ephemeral_open => match passed {
                    Ok(EphemeralEvent { event, topics, reach, .. }) => {
                        self.deliver_unstored(Unstored { event: event.shared().clone(), topics, reach });
                    }
                    Err(broadcast::error::RecvError::Lagged(lost)) => {
                        tracing::warn!(lost, "dropped ephemeral events: queue full");
                    }
                    Err(broadcast::error::RecvError::Closed) => ephemeral_open = false,
                },
            }
        }
    }

    /// Delivers a new version of a room's state, only at the URL of its topic.
    pub(crate) fn deliver_room_state(&self, topic: &TopicName, event: Arc<Event>) {
        let reach = Reach::after(Previous::Same, Audience::Private);
        self.deliver_unstored(Unstored { event, topics: [topic.clone()].into(), reach });
    }

    fn deliver_unstored(&self, unstored: Unstored) {
        let touched = self.lock().deliver_ephemeral(unstored, unix_now());
        flush_queues(touched);
    }

    async fn catch_up(&self, head: nostr_gateway_pipeline::Seq) -> Result<(), StoreError> {
        loop {
            let position = self.lock().position;
            if position >= head {
                return Ok(());
            }
            let LogPage { entries, end } =
                LogPage::read(&*self.reader, position, head, PAGE).await?;
            let touched = {
                let mut registry = self.lock();
                registry.position = end;
                registry.deliver(&entries, unix_now())
            };
            flush_queues(touched);
        }
    }

    /// Creates the delivery queue of a connection. `direct` allows writing to the client without its task.
    pub fn connect(
        self: &Arc<Self>,
        connection: u64,
        direct: Option<Box<dyn DirectWriter>>,
    ) -> Feed {
        let inbox = self.lock().connect(connection, direct);
        Feed { connection, subscriptions: self.clone(), inbox }
    }

    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock()
    }
}

/// Writes directly to the connections that received something, or wakes their tasks. Waking a task takes as
/// long as writing for it, and delays delivery. For many connections it is still faster, because their
/// tasks use all cores.
fn flush_queues(mut touched: Vec<Arc<DeliveryQueue>>) {
    let crowd = touched.split_off(touched.len().min(CONNECTIONS_PER_BATCH));
    crowd.iter().for_each(|inbox| inbox.wake());
    touched.iter().for_each(|inbox| inbox.send_or_wake());
}

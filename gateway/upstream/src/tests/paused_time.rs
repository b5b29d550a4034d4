//! Keeps paused time from running ahead of the threads of the pipeline and the store.
//!
//! Tokio advances paused time whenever its tasks are idle, unless a blocking task is running. So one runs as
//! long as any task waits for these threads.

use std::{
    cell::RefCell,
    collections::{BTreeSet, HashMap},
    future::poll_fn,
    sync::{
        Arc, Weak,
        mpsc::{SyncSender, sync_channel},
    },
    task::{Context, Wake, Waker},
};

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    Count, EventReader, FollowStore, IdSet, LogEntry, Placement, Receipt, SavedGroup, Scan,
    ScanItem, Scope, Seq, Span, StoreError, StreamRelay, TopicIds, UpstreamStore, Viewer,
    refetch::{Entry, Source},
    sending::{
        Answers, DropCause, DropState, DropSummary, DroppedEvent, LiveProgress, PublishCursor,
        SendStore, SendingStream,
    },
    traits::store::{
        context::ByReference,
        follows::RelayPostTimes,
        upstream::{EarlierReading, QueryPartId, Reading, SavedLimit},
    },
};
use nostr_gateway_protocol::{
    Event, EventId, Filter, TopicName, kinds::TopicPart, references::Reference,
};
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::watch, task::spawn_blocking};

/// Time stands still until all clones are dropped.
type Guard = Arc<SyncSender<()>>;

thread_local! {
    /// Shared, so that hundreds of events in flight need only one blocking thread.
    static GUARD: RefCell<Weak<SyncSender<()>>> = const { RefCell::new(Weak::new()) };
}

fn stop_time() -> Guard {
    GUARD.with_borrow_mut(|shared| {
        shared.upgrade().unwrap_or_else(|| {
            let (sender, receiver) = sync_channel::<()>(0);
            drop(spawn_blocking(move || receiver.recv()));
            let guard = Arc::new(sender);
            *shared = Arc::downgrade(&guard);
            guard
        })
    })
}

/// Releases a guard when it wakes its task.
struct ReleasingWaker {
    task: Waker,
    guard: Weak<Mutex<Option<Guard>>>,
}

impl Wake for ReleasingWaker {
    fn wake(self: Arc<Self>) {
        self.task.wake_by_ref();
        if let Some(guard) = self.guard.upgrade() {
            *guard.lock() = None;
        }
    }
}

/// Stops time while a future waits for another thread. The future must not wait for a timer.
///
/// The wake-up releases time, not the next poll, because the owner of the future may sleep before that.
pub fn in_no_time<'a, T: 'a>(mut future: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
    let mut pending: Option<Arc<Mutex<Option<Guard>>>> = None;
    Box::pin(poll_fn(move |context| {
        let guard = Arc::new(Mutex::new(Some(stop_time())));
        let waker = ReleasingWaker { task: context.waker().clone(), guard: Arc::downgrade(&guard) };
        let waker = Waker::from(Arc::new(waker));
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        drop(pending.take());
        pending = polled.is_pending().then_some(guard);
        polled
    }))
}

/// A part of the store whose calls take no paused time.
pub struct Instantaneous<T>(pub Arc<T>);

macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) -> $output:ty;)*) => {$(
        fn $name(&self, $($argument: $type),*) -> BoxFuture<'_, Result<$output, StoreError>> {
            in_no_time(self.0.$name($($argument),*))
        }
    )*};
}

impl<T: EventReader> EventReader for Instantaneous<T> {
    forward! {
        log_after(seq: Seq, max: usize) -> Vec<LogEntry>;
        count(filters: Vec<Filter>, scope: Scope, viewer: Arc<Viewer>) -> Count;
        ids(filter: Filter, scope: Scope, viewer: Arc<Viewer>, max: usize) -> IdSet;
        fetch(topic: TopicName, ids: Vec<EventId>) -> Vec<Arc<Event>>;
        missing(topic: TopicName, ids: Vec<EventId>) -> Vec<EventId>;
        referenced(names: BTreeSet<Reference>) -> ByReference;
        answers(targets: BTreeSet<Reference>) -> ByReference;
        operator_deleted_ids(ids: Vec<EventId>) -> Vec<EventId>;
        origins(ids: Vec<EventId>) -> HashMap<EventId, Arc<str>>;
        restricted(ids: Vec<EventId>) -> HashMap<EventId, Placement>;
        withholds_personal(filters: Vec<Filter>, viewer: Arc<Viewer>) -> bool;
        stored_ids(topic: TopicName, part: TopicPart, span: Span, max: usize) -> TopicIds;
        topic_ids(topic: TopicName, part: TopicPart, span: Span, max: usize) -> TopicIds;
        topic_log(topic: TopicName, max: usize) -> Vec<nostr_gateway_protocol::private::mailbox::LoggedEvent>;
        oldest_owed(topic: TopicName) -> Option<u64>;
        expired_versions(topic: TopicName, ids: Vec<EventId>) -> Vec<Event>;
        discarded_ids(topic: TopicName, ids: Vec<EventId>) -> Vec<(u64, EventId)>;
    }

    fn head(&self) -> watch::Receiver<Seq> {
        self.0.head()
    }

    fn recent_log_after(&self, seq: Seq) -> Option<Vec<LogEntry>> {
        self.0.recent_log_after(seq)
    }

    /// Passes the items on in a blocking task.
    fn scan(&self, filters: Vec<Filter>, scope: Scope, viewer: Arc<Viewer>) -> Scan {
        let mut source = self.0.scan(filters, scope, viewer);
        let (sender, scan) = Scan::new();
        drop(spawn_blocking(move || {
            while let Some(item) = Handle::current().block_on(source.next()) {
                match item {
                    ScanItem::Events(events) => {
                        // Fails if the scan was dropped.
                        let _ = events.into_iter().try_for_each(|json| sender.event(json));
                    }
                    ScanItem::End { at, completeness } => return sender.end(at, completeness),
                    ScanItem::Failed(error) => return sender.fail(error),
                }
            }
        }));
        scan
    }

    fn kept_since(&self, topic: &TopicName) -> u64 {
        self.0.kept_since(topic)
    }

    fn streams_since(&self, topic: &TopicName) -> u64 {
        self.0.streams_since(topic)
    }

    fn version(&self, topic: &TopicName) -> u64 {
        self.0.version(topic)
    }
}

impl<T: UpstreamStore> UpstreamStore for Instantaneous<T> {
    forward! {
        covered_spans(key: StreamRelay, part: QueryPartId) -> Vec<Span>;
        save_covered_spans(key: StreamRelay, part: QueryPartId, spans: Vec<Span>) -> ();
        record_reading(stream: Arc<str>, reading: Reading) -> EarlierReading;
        save_receipts(url: Arc<str>, receipts: Vec<Receipt>) -> ();
        refetch_entries(source: Source, after: u64) -> Vec<Entry>;
        authors_by_relay(stream: Arc<str>) -> nostr_gateway_pipeline::traits::store::upstream::AuthorsByRelay;
        waiting_events(key: StreamRelay) -> Vec<nostr_gateway_protocol::Event>;
        waiting_ids(key: StreamRelay) -> Vec<EventId>;
        due_retries(key: StreamRelay, before: u64, max: usize) -> Vec<EventId>;
        end_retries(key: StreamRelay, ids: Vec<EventId>, before: u64) -> ();
        add_to_quota(name: String, day: u64, bytes: u64) -> u64;
        relay_limits(url: Arc<str>) -> Vec<SavedLimit>;
        save_relay_limits(url: Arc<str>, limits: Vec<SavedLimit>) -> ();
        paused() -> Vec<(String, u64)>;
        pause(stream: Arc<str>, since: Option<u64>) -> ();
    }
}

impl<T: SendStore> SendStore for Instantaneous<T> {
    forward! {
        sending_streams() -> Vec<SendingStream>;
        save_streams(streams: Vec<SendingStream>) -> ();
        expect_unrecorded() -> ();
        record_plugin_list(stream: String, plugins: Option<Vec<String>>) -> ();
        save_answers(of: StreamRelay, cursor: Option<PublishCursor>, answers: Answers) -> ();
        entries_of(id: EventId) -> Vec<LogEntry>;
        kept_back_among(ids: Vec<EventId>) -> std::collections::HashSet<EventId>;
        dropped(stream: Arc<str>) -> Vec<DroppedEvent>;
        dropped_event(of: StreamRelay, id: EventId) -> Option<(DroppedEvent, DropState)>;
        dropped_ids(of: StreamRelay, state: DropState) -> Vec<EventId>;
        drop_summaries() -> Vec<DropSummary>;
        resolve_dropped(stream: Arc<str>, cause: DropCause, state: DropState) -> ();
    }

    fn live_progress(&self) -> &LiveProgress {
        self.0.live_progress()
    }
}

impl<T: FollowStore> FollowStore for Instantaneous<T> {
    forward! {
        groups(stream: Arc<str>) -> Vec<SavedGroup>;
        regrouped(stream: Arc<str>, relays: Vec<Arc<str>>, groups: Vec<SavedGroup>) -> ();
        latest_posts(stream: Arc<str>) -> RelayPostTimes;
        save_latest_posts(stream: Arc<str>, relays: RelayPostTimes) -> ();
    }
}

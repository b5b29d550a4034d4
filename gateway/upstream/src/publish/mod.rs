//! Publishes events to one relay of a stream. Reads the event log from a saved position, so that events
//! written while the relay was away are delivered later. Ephemeral events are sent only while connected.

mod answers;
mod delivery;
mod explain;
mod low_watermark;
mod queue;
mod rewind;
mod selection;
mod status;

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, future::OptionFuture, stream::FuturesUnordered};
use nostr_gateway_pipeline::{
    DroppedEvent, EphemeralEvent, EventReader, PublishCursor, Receipt, Seq, StoreError,
    StreamRelay, UpstreamStore,
    metrics::{Metrics, StreamOutcomeLabels},
    upstream_store::MAX_DROPPED,
};
use nostr_gateway_protocol::EventId;
use nostr_gateway_sys::{clock::unix_now, pacer::Pacer};
use parking_lot::Mutex;
use tokio::{
    sync::{broadcast, watch},
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    config::History,
    relays::{Connection, PublishRefusal, SendResult},
};
use crate::quota::DailyQuota;
pub use answers::AnswerSelection;
use delivery::Sending;
pub use explain::{StreamVerdict, explain};
use queue::{PublishQueue, QueueAction, QueuedEvent};
use rewind::{CLOCK_CHECK_INTERVAL, rewound};
pub use selection::PublishSelection;
pub use status::{PublishState, PublishStatus};

/// Log entries read at a time.
const PAGE: usize = 500;
/// How often the position is saved. Events that were answered since then are sent again after a crash; the
/// relay has them already.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before retrying after a local failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// An event that was pending for longer is looked up before it is sent, because it may be gone. Shorter than
/// every delay and backoff.
pub(crate) const RECHECK_AFTER: Duration = Duration::from_millis(250);
/// Ephemeral events in flight; further ones are dropped.
const MAX_EPHEMERAL_IN_FLIGHT: usize = 64;

/// What publishing to a relay needs.
pub struct RelayPublisherConfig {
    pub choice: Arc<PublishSelection>,
    /// The limit for answers and profiles; `None` if they are not sent.
    pub context: Option<DailyQuota>,
    pub history: History,
    /// Head of the event log, and Unix seconds, when the stream started. Events stored later are sent, even
    /// if it takes a moment to save the relay's first position.
    pub started_at: (Seq, u64),
    /// Events per second; 0 is unlimited.
    pub per_second: u32,
    /// The current connection.
    pub connection: watch::Receiver<Option<Connection>>,
    /// Whether the relay itself has sent this event recently.
    pub seen: Box<dyn Fn(&EventId) -> bool + Send + Sync>,
    pub reader: Arc<dyn EventReader>,
    pub store: Arc<dyn UpstreamStore>,
    pub ephemerals: broadcast::Receiver<EphemeralEvent>,
    pub metrics: Arc<Metrics>,
}

/// Publishes to one relay of one stream.
struct RelayPublisher {
    start: RelayPublisherConfig,
    head: watch::Receiver<Seq>,
    ephemerals_ended: bool,
    publish_queue: PublishQueue,
    /// As saved on disk.
    cursor: PublishCursor,
    /// Dropped events that are not saved yet; only the latest ones.
    dropped: Vec<DroppedEvent>,
    /// Answers to the events of clients that are not saved yet.
    receipts: Arc<Mutex<Vec<Receipt>>>,
    rate_limit: Pacer,
    reported: PublishStatus,
}

/// All outcomes in the metrics.
pub fn outcomes() -> Vec<&'static str> {
    ["taken", "known"].into_iter().chain(PublishRefusal::NAMES).collect()
}

/// Status of publishing to a relay, shared with its readers.
pub type SharedUpStatus = Arc<Mutex<PublishStatus>>;

impl RelayPublisherConfig {
    /// Sends until the token is cancelled. Events that are unanswered by then are sent again next time.
    pub async fn run(self, status: SharedUpStatus, token: CancellationToken) {
        let cursor = tokio::select! {
            cursor = self.begin() => cursor,
            () = token.cancelled() => return,
        };
        let publish_queue = PublishQueue::new(self.choice.url.clone(), cursor.seq);
        let mut up = RelayPublisher {
            // The loop waits on this same receiver, so that a commit in between wakes it.
            head: self.reader.head(),
            ephemerals_ended: false,
            publish_queue,
            cursor,
            dropped: Vec::new(),
            receipts: Arc::default(),
            rate_limit: Pacer::with_rate(self.per_second),
            reported: PublishStatus::default(),
            start: self,
        };
        up.send_loop(&status, &token).await;
        up.save().await;
    }

    fn relay(&self) -> StreamRelay {
        StreamRelay { stream: self.choice.stream.clone(), url: self.choice.url.clone() }
    }

    /// The saved position. If the relay is new to the stream, it follows from the history and is saved at
    /// once, so that events stored from now on are sent in any case.
    async fn begin(&self) -> PublishCursor {
        loop {
            match self.try_begin().await {
                Ok(cursor) => return cursor,
                Err(error) => {
                    let stream = &*self.choice.stream;
                    tracing::warn!(stream, %error, "cannot read the publish position");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    async fn try_begin(&self) -> Result<PublishCursor, StoreError> {
        if let Some(cursor) = self.store.publish_cursor(self.relay()).await? {
            return Ok(cursor);
        }
        let (started_at, at) = self.started_at;
        let cursor = self.history.first_cursor(started_at, at);
        self.store.save_publish_cursor(self.relay(), cursor, Vec::new()).await?;
        Ok(cursor)
    }
}

impl RelayPublisher {
    async fn send_loop(&mut self, status: &Mutex<PublishStatus>, token: &CancellationToken) {
        let mut sending: FuturesUnordered<Sending> = FuturesUnordered::new();
        let mut ephemerals: FuturesUnordered<Sending> = FuturesUnordered::new();
        let mut client: Option<Connection> = None;
        let mut connection = self.start.connection.clone();
        connection.mark_changed();
        let mut retry_now: Option<watch::Receiver<()>> = None;
        let mut save_at = Instant::now() + SAVE_INTERVAL;
        let has_span = matches!(self.start.history, History::Seconds(_));
        let mut check_clock_at = Instant::now();
        loop {
            // Takes minutes with a long log and a narrow filter.
            let failed = tokio::select! {
                biased;
                () = token.cancelled() => return,
                read = self.read() => read.is_err(),
            };
            let wake = match self.send(client.as_ref()) {
                Step::Until(at) => at,
                Step::More(queued_event) => {
                    let client = client.clone().expect("events are sent only while connected");
                    sending.push(self.deliver(client, queued_event));
                    continue;
                }
            };
            self.report_status(client.as_ref(), status);
            let is_dirty = self.publish_queue.watermark().position() != self.cursor.seq;
            let read_on = !failed && self.publish_queue.has_room();
            let mut ephemeral = None;
            tokio::select! {
                () = token.cancelled() => return,
                changed = self.head.changed(), if read_on => {
                    if changed.is_err() {
                        return;
                    }
                }
                changed = connection.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    connection.mark_changed();
                }
                Some((seq, done)) = sending.next() => self.done(seq, done),
                Some(_) = ephemerals.next() => {}
                Some(_) = OptionFuture::from(retry_now.as_mut().map(watch::Receiver::changed)) => {}
                event = self.start.ephemerals.recv(), if !self.ephemerals_ended => match event {
                    Ok(event) => ephemeral = Some(event),
                    // Best effort: missed events are lost.
                    Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => self.ephemerals_ended = true,
                },
                () = sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
                () = sleep(RETRY_DELAY), if failed => {}
                () = sleep_until(save_at), if is_dirty => {
                    save_at = Instant::now() + SAVE_INTERVAL;
                    self.save().await;
                }
                () = sleep_until(check_clock_at), if has_span => {
                    check_clock_at = Instant::now() + CLOCK_CHECK_INTERVAL;
                    if self.rewind().await {
                        sending.clear();
                    }
                }
            }
            // First, because an ephemeral event may have arrived together with the connection.
            if connection.has_changed().unwrap_or(false) {
                client = connection.borrow_and_update().clone();
                retry_now = client.as_ref().map(|client| client.relay().retry_now());
            }
            let now = Instant::now();
            if let Some((event, client)) = ephemeral.zip(client.as_ref())
                && ephemerals.len() < MAX_EPHEMERAL_IN_FLIGHT
                && let Some(queued_event) = self.select_ephemeral(&event)
                && self.rate_limit.next(now) == now
            {
                self.rate_limit.record(1.0, now);
                ephemerals.push(self.deliver(client.clone(), queued_event));
            }
        }
    }

    /// Starts over if the stream has started while the clock was ahead. Returns whether it did.
    async fn rewind(&mut self) -> bool {
        let (history, reader) = (self.start.history, self.start.reader.clone());
        let Some(cursor) = rewound(self.cursor, history, &*reader).await else { return false };
        let relay = self.start.relay();
        // The next check tries again.
        if self.start.store.save_publish_cursor(relay, cursor, Vec::new()).await.is_err() {
            return false;
        }
        let (stream, url) = (&*self.start.choice.stream, &*self.start.choice.url);
        tracing::info!(stream, url, "the clock was set back; publishing the history again");
        let queue = PublishQueue::new(self.start.choice.url.clone(), cursor.seq);
        let mut old = std::mem::replace(&mut self.publish_queue, queue);
        self.dropped.extend(old.dropped());
        self.publish_queue.sent = old.sent;
        self.cursor = cursor;
        true
    }

    /// Reads on in the log while there is room. Safe to cancel.
    async fn read(&mut self) -> Result<(), StoreError> {
        loop {
            let head = *self.head.borrow_and_update();
            let after = self.publish_queue.watermark().read();
            if after >= head || !self.publish_queue.has_room() {
                return Ok(());
            }
            let mut entries =
                self.start.reader.log_after(after, PAGE).await.inspect_err(|error| {
                    tracing::warn!(%error, "cannot read the event log");
                })?;
            entries.iter_mut().for_each(|entry| self.start.choice.add_topic(entry));
            let (now, unix) = (Instant::now(), unix_now());
            if self.start.context.is_some() && !entries.is_empty() {
                self.take_with_context(&entries).await?;
            } else {
                for entry in &entries {
                    if self.start.choice.wants(entry, &self.cursor, unix) {
                        self.publish_queue.take(entry, now);
                    }
                }
            }
            // An empty answer means that all events up to the head were removed.
            self.publish_queue.read_to(entries.last().map_or(head, |entry| entry.seq));
        }
    }

    /// The next event to send, or until when to wait.
    fn send(&mut self, client: Option<&Connection>) -> Step {
        let now = Instant::now();
        let Some(client) = client.filter(|client| !client.is_closed()) else {
            return Step::Until(None);
        };
        loop {
            let due = self.rate_limit.next(now);
            if due > now {
                return Step::Until(self.publish_queue.has_events().then_some(due));
            }
            match self.publish_queue.next(now, |id| client.send_due(id)) {
                QueueAction::Send(queued_event) if (self.start.seen)(&queued_event.event.id) => {
                    self.publish_queue.skip(queued_event.seq);
                }
                QueueAction::Send(queued_event) => {
                    self.rate_limit.record(1.0, now);
                    return Step::More(queued_event);
                }
                QueueAction::At(at) => return Step::Until(Some(at)),
                QueueAction::Nothing => return Step::Until(None),
            }
        }
    }

    /// An ephemeral event, if it is to be sent. It has no position in the log.
    fn select_ephemeral(&self, ephemeral: &EphemeralEvent) -> Option<QueuedEvent> {
        let is_paused = self.publish_queue.plugin_pause().is_some();
        let wanted = !is_paused
            && self.start.choice.wants_ephemeral(ephemeral, unix_now())
            && !(self.start.seen)(&ephemeral.event.id);
        wanted.then(|| QueuedEvent::ephemeral(ephemeral))
    }

    fn done(&mut self, seq: Seq, result: SendResult) {
        self.publish_queue.finish(seq, result, (Instant::now(), unix_now()));
    }

    /// The state for the status, with its reason.
    fn state(&self, client: Option<&Connection>, unread: u64) -> (PublishState, Option<Arc<str>>) {
        let queue = &self.publish_queue;
        let Some(client) = client else { return (PublishState::Away, None) };
        if let Some(pause) = queue.plugin_pause() {
            (PublishState::Waiting, Some(pause.reason.clone()))
        } else if !queue.has_events() && unread == 0 {
            (PublishState::Idle, None)
        } else if client.is_rate_limited() {
            (PublishState::Slower, None)
        } else if let Some(reason) =
            client.refuses_all().map(Arc::from).or_else(|| queue.stuck_on())
        {
            (PublishState::Paused, Some(reason))
        } else {
            (PublishState::Sending, None)
        }
    }

    /// Saves the position, the receipts and the dropped events.
    async fn save(&mut self) {
        let receipts = std::mem::take(&mut *self.receipts.lock());
        if !receipts.is_empty()
            && let Err(error) =
                self.start.store.save_receipts(self.start.choice.url.clone(), receipts).await
        {
            tracing::warn!(%error, "cannot save the answers of a relay");
        }
        let cursor =
            PublishCursor { seq: self.publish_queue.watermark().position(), ..self.cursor };
        self.dropped.extend(self.publish_queue.dropped());
        let too_many = self.dropped.len().saturating_sub(MAX_DROPPED);
        self.dropped.drain(..too_many);
        if cursor == self.cursor && self.dropped.is_empty() {
            return;
        }
        let cursor = PublishCursor { saved_at: cursor.saved_at.max(unix_now()), ..cursor };
        let dropped = self.dropped.clone();
        match self.start.store.save_publish_cursor(self.start.relay(), cursor, dropped).await {
            Ok(()) => {
                self.cursor = cursor;
                self.dropped.clear();
            }
            Err(error) => {
                let url = &*self.start.choice.url;
                tracing::warn!(url, %error, "cannot save the publish position");
            }
        }
    }

    /// Updates the status and the metrics.
    fn report_status(&mut self, client: Option<&Connection>, status: &Mutex<PublishStatus>) {
        let (watermark, sent) = (self.publish_queue.watermark(), &self.publish_queue.sent);
        let unread = self.head.borrow().saturating_sub(watermark.read());
        let (state, reason) = self.state(client, unread);
        if let Some(reason) = reason.as_ref().filter(|_| self.reported.reason.is_none()) {
            let (stream, url) = (&*self.start.choice.stream, &*self.start.choice.url);
            if self.publish_queue.plugin_pause().is_some() {
                tracing::warn!(stream, url, %reason, "a failing plugin blocks outgoing events; pausing");
            } else {
                tracing::warn!(stream, url, %reason, "relay accepts no events; pausing");
            }
        }
        let now = PublishStatus {
            state,
            reason,
            sent: sent.taken,
            known: sent.known,
            refused: sent.refused.iter().map(|(why, count)| ((*why).into(), *count)).collect(),
            refused_in_row: sent.refused_in_row.clone(),
            waiting: watermark.len() as u64 + unread,
            lag_s: 0,
            oldest: watermark.oldest(),
            cursor: watermark.position(),
        };
        let before = std::mem::replace(&mut self.reported, now.clone());
        let count = |outcome, new: u64, old: u64| {
            if new > old {
                let stream = self.start.choice.stream.to_string();
                let labels = StreamOutcomeLabels { stream, outcome };
                self.start.metrics.upstream_sent.get_or_create(&labels).inc_by(new - old);
            }
        };
        count("taken", now.sent, before.sent);
        count("known", now.known, before.known);
        for (reason, times) in &sent.refused {
            count(reason, *times, before.refused.get(*reason).copied().unwrap_or_default());
        }
        *status.lock() = now;
    }
}

/// What to do next.
enum Step {
    More(QueuedEvent),
    /// Nothing to send before this time, or before something happens.
    Until(Option<Instant>),
}

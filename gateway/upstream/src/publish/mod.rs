//! Publishes events to one relay of a stream. Reads the event log from a saved position, so that events
//! written while the relay was away are delivered later. Ephemeral events are sent only while connected.

mod answers;
mod delivery;
mod loss_check;
mod queue;
mod reading;
mod rewind;
mod saved;
mod standing;
mod status;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures_util::{StreamExt, future::OptionFuture, stream::FuturesUnordered};
use nostr_gateway_pipeline::{
    EphemeralEvent, EventReader, Owners, PrivateTopics, Receipt, Seq, StreamRelay, UpstreamStore,
    metrics::{Metrics, StreamOutcomeLabels},
    sending::{PublishCursor, PublishSelection, SendStore, SharedProgress},
};
use nostr_gateway_protocol::EventId;
use nostr_gateway_sys::{clock::unix_now, pacer::Pacer};
use parking_lot::Mutex;
use tokio::{
    sync::{broadcast, watch},
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::relays::{Connection, PublishRefusal, SendResult};
use crate::streams::quota::DailyQuota;
pub use answers::AnswerSelection;
use delivery::Sending;
use loss_check::Reconnect;
use queue::{PublishQueue, QueueAction, QueuedEvent};
use rewind::{CLOCK_CHECK_INTERVAL, is_from_future, rewound};
pub use saved::SavedStreams;
pub use standing::{OwedEntry, OwedPages, RelayAccount};
pub use status::{PublishState, PublishStatus};

/// Log entries read at a time.
const PAGE: usize = 500;
/// How often the position is saved. Events that were answered since then are sent again after a crash; the
/// relay has them already.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before retrying after a local failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Ephemeral events in flight; further ones are dropped.
const MAX_EPHEMERAL_IN_FLIGHT: usize = 64;

/// What publishing to a relay needs.
pub struct RelayPublisherConfig {
    pub relay: StreamRelay,
    pub private: PrivateTopics,
    pub owners: Owners,
    /// The limit for answers and profiles; `None` if they are not sent.
    pub context: Option<DailyQuota>,
    /// Events per second; 0 is unlimited.
    pub per_second: u32,
    /// The current connection.
    pub connection: watch::Receiver<Option<Connection>>,
    /// Whether the relay itself has sent this event recently.
    pub seen: Box<dyn Fn(&EventId) -> bool + Send + Sync>,
    pub reader: Arc<dyn EventReader>,
    pub store: Arc<dyn UpstreamStore>,
    pub sending: Arc<dyn SendStore>,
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
    /// The Unix time since which the cursor is known to be from the future.
    set_back_at: Option<u64>,
    selection: Arc<PublishSelection>,
    progress: SharedProgress,
    /// The dropped events that are to be queued again; `None` until they are loaded.
    retries: Option<VecDeque<EventId>>,
    reconnects: watch::Sender<Reconnect>,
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
        let Some(mut selection) = token.run_until_cancelled(self.load_selection()).await else {
            return;
        };
        let cursor = selection.cursor;
        let progress = SharedProgress::default();
        let publish_queue = PublishQueue::new(self.relay.url.clone(), cursor.seq, progress.clone());
        self.sending.live_progress().register(self.relay.clone(), &progress);
        selection.progress = Some(progress.clone());

        let reader = self.reader.clone();
        let store = self.sending.clone();
        let mut up = RelayPublisher {
            // The loop waits on this same receiver, so that a commit in between wakes it.
            head: self.reader.head(),
            ephemerals_ended: false,
            publish_queue,
            cursor,
            set_back_at: None,
            selection: Arc::new(selection.clone()),
            progress,
            retries: None,
            reconnects: watch::Sender::new(None),
            receipts: Arc::default(),
            rate_limit: Pacer::with_rate(self.per_second),
            reported: PublishStatus::default(),
            start: self,
        };

        let account = RelayAccount { selection: &selection, reader: &*reader, store: &*store };
        let checking = loss_check::check_each(account, up.reconnects.subscribe());
        tokio::select! {
            () = up.send_loop(&status, &token) => {}
            () = checking => {}
        }
        up.save().await;
    }

    /// Reads what was saved when the stream was configured; retries until that works.
    async fn load_selection(&self) -> PublishSelection {
        let saved =
            SavedStreams { reader: &*self.reader, store: &*self.sending, private: &self.private };
        loop {
            // The store logs why it fails.
            let relays = saved.all_relays().await.unwrap_or_default();
            if let Some(own) = relays.into_iter().find(|selection| selection.relay == self.relay) {
                return own;
            }
            tracing::warn!(stream = &*self.relay.stream, "cannot read the publish position");
            sleep(RETRY_DELAY).await;
        }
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
        let mut retries = self.start.sending.live_progress().retries.subscribe();
        let mut check_clock_at = Instant::now();
        loop {
            let Some(failed) =
                token.run_until_cancelled(self.read_while(&mut sending, &mut ephemerals)).await
            else {
                return;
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
            let is_dirty = self.has_unsaved();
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
                Ok(()) = retries.changed() => self.retries = None,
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
                () = sleep_until(check_clock_at) => {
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

                // An answer that is saved after the check would end the loss that it has found.
                self.save().await;
                self.reconnects
                    .send_replace(client.clone().map(|client| (client, self.cursor.seq)));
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
        if !is_from_future(&self.cursor) {
            self.set_back_at = None;
            return false;
        }

        // The stored events may show only later which clock is right, and members write in between.
        let noticed_at = *self.set_back_at.get_or_insert_with(unix_now);
        let history_s = self.selection.settings.history_s;
        let RelayPublisherConfig { relay, reader, sending, .. } = &self.start;
        let Some(cursor) = rewound(self.cursor, noticed_at, history_s, &**reader).await else {
            return false;
        };

        // The next check tries again.
        if sending.save_answers(relay.clone(), Some(cursor), Default::default()).await.is_err() {
            return false;
        }
        tracing::info!(
            stream = &*relay.stream,
            url = &*relay.url,
            "the clock was set back; publishing the history again"
        );

        let queue = PublishQueue::new(relay.url.clone(), cursor.seq, self.progress.clone());
        self.publish_queue.sent = std::mem::replace(&mut self.publish_queue, queue).sent;
        self.retries = None;
        self.cursor = cursor;
        Arc::make_mut(&mut self.selection).cursor = cursor;
        true
    }

    /// Fills the queue, and returns whether that has failed. With a long log and a narrow filter it takes minutes, so
    /// the events in flight are still polled: other senders wait for their places in the relay's window.
    async fn read_while(
        &mut self,
        sending: &mut FuturesUnordered<Sending>,
        ephemerals: &mut FuturesUnordered<Sending>,
    ) -> bool {
        loop {
            let mut finished = Vec::new();
            let read = {
                let mut reading = std::pin::pin!(self.read());
                loop {
                    tokio::select! {
                        biased;
                        read = &mut reading => break read,
                        Some(one) = sending.next() => finished.push(one),
                        Some(_) = ephemerals.next() => {}
                    }
                }
            };

            let was_full = !self.publish_queue.has_room();
            for (seq, result) in finished {
                self.done(seq, result);
            }
            if let Err(error) = read {
                tracing::warn!(%error, "cannot read the event log");
                return true;
            }
            if !was_full || !self.publish_queue.has_room() {
                return false;
            }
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
                QueueAction::Send(queued_event)
                    if !queued_event.is_retry && (self.start.seen)(&queued_event.event.id) =>
                {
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
            && self.selection.wants_ephemeral(ephemeral, unix_now())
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

    fn has_unsaved(&self) -> bool {
        let progress = self.progress.lock();
        progress.watermark.position() != self.cursor.seq || !progress.unsaved.is_empty()
    }

    /// Saves the position, the receipts and the answers.
    async fn save(&mut self) {
        let receipts = std::mem::take(&mut *self.receipts.lock());
        if !receipts.is_empty()
            && let Err(error) =
                self.start.store.save_receipts(self.start.relay.url.clone(), receipts).await
        {
            tracing::warn!(%error, "cannot save the answers of a relay");
        }
        if !self.has_unsaved() {
            return;
        }

        let seq = self.publish_queue.position();
        let cursor =
            PublishCursor { seq, saved_at: self.cursor.saved_at.max(unix_now()), ..self.cursor };
        let answers = self.progress.lock().unsaved.clone();
        match self.start.sending.save_answers(self.start.relay.clone(), Some(cursor), answers).await
        {
            Ok(()) => {
                self.cursor = cursor;
                self.progress.lock().unsaved = Default::default();
            }
            Err(error) => {
                let url = &*self.start.relay.url;
                tracing::warn!(url, %error, "cannot save the publish position");
            }
        }
    }

    /// Updates the status and the metrics.
    fn report_status(&mut self, client: Option<&Connection>, status: &Mutex<PublishStatus>) {
        let (watermark, sent) = (self.publish_queue.watermark(), &self.publish_queue.sent);
        let unread = self.head.borrow().saturating_sub(watermark.read());
        let retries = self.publish_queue.retries() + self.retries.as_ref().map_or(0, VecDeque::len);
        let (state, reason) = self.state(client, unread);
        if let Some(reason) = reason.as_ref().filter(|_| self.reported.reason.is_none()) {
            let (stream, url) = (&*self.start.relay.stream, &*self.start.relay.url);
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
            waiting: (watermark.open_count() + retries) as u64 + unread,
            lag_s: 0,
            oldest: watermark.oldest(),
            cursor: watermark.position(),
        };
        let before = std::mem::replace(&mut self.reported, now.clone());
        let count = |outcome, new: u64, old: u64| {
            if new > old {
                let stream = self.start.relay.stream.to_string();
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

//! Publishes committed events to the topics: follows the store's log with a cursor of its own.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use nostr_gateway_pipeline::{
    Audience, EphemeralEvent, EventReader, LogEntry, LogPage, Placement, PrivateTopics, Seq,
    WayOut,
    event::origin::{is_from_replica, swarm_name},
    metrics::{CauseLabels, Metrics},
    replicas::ReplicaCopy,
};
use nostr_gateway_protocol::{Event, TopicName, frame::MAX_EPHEMERAL_BYTES};
use nostr_gateway_sys::clock::unix_now;
use tokio::{
    sync::{broadcast, mpsc, oneshot, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::send_queue::Outgoing;

/// Log entries read at a time.
const PAGE: usize = 500;

/// Pending changes; further callers wait.
const COMMAND_QUEUE_LEN: usize = 8;

/// Retry interval for topics that fell behind, and for a log that could not be read.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A topic counts as alone after this time without neighbors.
const ALONE_AFTER: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 30 });

/// Follows the log for all topics. A topic that is stuck does not hold up the others: it falls behind, and
/// catches up from the log later.
pub struct LogPublisher {
    reader: Arc<dyn EventReader>,
    head: watch::Receiver<Seq>,
    ephemerals: broadcast::Receiver<EphemeralEvent>,
    changes: mpsc::Receiver<PublisherCommand>,
    queues: BTreeMap<TopicName, TopicQueue>,
    cursor: Seq,
    private: PrivateTopics,
    metrics: Arc<Metrics>,
}

/// Adds and removes topics while the publisher runs. Cheap to clone.
#[derive(Clone)]
pub struct PublisherHandle(mpsc::Sender<PublisherCommand>);

struct PublisherCommand {
    topic: TopicName,
    /// Its queue and its number of neighbors; `None` when it is left.
    way: Option<(mpsc::Sender<Outgoing>, watch::Receiver<usize>)>,
    done: oneshot::Sender<()>,
}

impl PublisherHandle {
    /// Adds a topic. After this returns, all events committed for it go into the queue. Those that do not fit
    /// while there are no neighbors for long are left out, because the first neighbor gets them by
    /// reconciliation.
    pub async fn open(
        &self,
        topic: TopicName,
        queue: mpsc::Sender<Outgoing>,
        neighbors: watch::Receiver<usize>,
    ) {
        self.change(topic, Some((queue, neighbors))).await;
    }

    /// Removes a topic that was left.
    pub async fn close(&self, topic: TopicName) {
        self.change(topic, None).await;
    }

    /// Has no effect at shutdown, when the publisher has stopped.
    async fn change(
        &self,
        topic: TopicName,
        way: Option<(mpsc::Sender<Outgoing>, watch::Receiver<usize>)>,
    ) {
        let (done, changed) = oneshot::channel();
        if self.0.send(PublisherCommand { topic, way, done }).await.is_ok() {
            let _ = changed.await;
        }
    }
}

/// The queue of one topic, and how far it has come.
struct TopicQueue {
    topic: TopicName,
    /// The origin in the log of events that came from this topic.
    swarm: String,
    way_out: WayOut,
    queue: mpsc::Sender<Outgoing>,
    neighbors: watch::Receiver<usize>,
    /// Since when there are no neighbors.
    lonely: Option<Instant>,
    /// The last sequence number that was queued, if the topic is behind the common cursor.
    behind: Option<Seq>,
}

impl LogPublisher {
    /// Starts at the log's head, without topics. Older events are not sent again.
    pub fn new(
        reader: Arc<dyn EventReader>,
        ephemerals: broadcast::Receiver<EphemeralEvent>,
        private: PrivateTopics,
        metrics: Arc<Metrics>,
    ) -> (Self, PublisherHandle) {
        let (commands, changes) = mpsc::channel(COMMAND_QUEUE_LEN);
        // `run` waits on this same receiver, so that a commit in between wakes it.
        let mut head = reader.head();
        let cursor = *head.borrow_and_update();
        let publisher = Self {
            reader,
            head,
            ephemerals,
            changes,
            queues: BTreeMap::new(),
            cursor,
            private,
            metrics,
        };
        (publisher, PublisherHandle(commands))
    }

    /// Follows the log until shutdown.
    pub async fn run(mut self, token: CancellationToken) {
        let mut passing_ended = false;
        loop {
            let is_behind = self.queues.values().any(|topic_queue| topic_queue.behind.is_some());
            tokio::select! {
                () = token.cancelled() => return,
                changed = self.head.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let newest = *self.head.borrow_and_update();
                    self.advance(newest).await;
                }
                event = self.ephemerals.recv(), if !passing_ended => match event {
                    Ok(event) => self.publish_ephemeral(&event),
                    Err(broadcast::error::RecvError::Lagged(_)) => self.dropped("ephemeral lagged"),
                    Err(broadcast::error::RecvError::Closed) => passing_ended = true,
                },
                Some(change) = self.changes.recv() => self.change(change),
                () = tokio::time::sleep(RETRY_INTERVAL), if is_behind => {}
            }
            self.catch_up().await;
        }
    }

    fn change(&mut self, PublisherCommand { topic, way, done }: PublisherCommand) {
        match way {
            Some((queue, neighbors)) => {
                let swarm = swarm_name(&topic);
                let name = topic.clone();
                let way_out = self.private.way_out(&topic);
                let topic_queue = TopicQueue {
                    topic,
                    swarm,
                    way_out,
                    queue,
                    neighbors,
                    lonely: None,
                    behind: None,
                };
                self.queues.insert(name, topic_queue);
            }
            None => drop(self.queues.remove(&topic)),
        }
        // The caller may have been cancelled.
        let _ = done.send(());
    }

    /// Queues all events up to `newest` for the topics that keep up.
    async fn advance(&mut self, newest: Seq) {
        while self.cursor < newest {
            let page = LogPage::read(&*self.reader, self.cursor, newest, PAGE).await;
            let LogPage { entries, end } = match page {
                Ok(page) => page,
                Err(error) => {
                    tracing::warn!(%error, "cannot read the event log; retrying");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    self.head.mark_changed();
                    return;
                }
            };
            let now = unix_now();
            for entry in &entries {
                if let Some(topic_queue) = entry.topic.as_ref().and_then(|t| self.queues.get_mut(t))
                    && topic_queue.behind.is_none()
                    && !topic_queue.offer(entry, now)
                {
                    topic_queue.behind = Some(entry.seq - 1);
                }
            }
            self.cursor = end;
        }
    }

    /// Reads the log for the topics that fell behind and have room again.
    async fn catch_up(&mut self) {
        let now = unix_now();
        for topic_queue in self.queues.values_mut() {
            let is_alone = topic_queue.is_alone();
            // One page per topic and turn, so that a large backlog does not hold up the other topics.
            let Some(at) = topic_queue.behind else { continue };
            if is_alone {
                topic_queue.behind = None;
                continue;
            }
            if topic_queue.queue.capacity() < topic_queue.queue.max_capacity() / 2 {
                continue;
            }
            let entries = match self.reader.log_after(at, PAGE).await {
                Ok(entries) => entries,
                Err(error) => {
                    tracing::warn!(%error, topic = %topic_queue.topic, "cannot read the event log");
                    continue;
                }
            };
            // Entries beyond the common cursor are queued together with those of the other topics.
            let mut due = entries.iter().take_while(|entry| entry.seq <= self.cursor);
            topic_queue.behind = match due.find(|entry| !topic_queue.offer(entry, now)) {
                Some(full) => Some(full.seq - 1),
                None => {
                    let reached = entries.last().map_or(self.cursor, |entry| entry.seq);
                    (reached < self.cursor).then_some(reached)
                }
            };
        }
    }

    /// Queues an ephemeral event, best effort: it is dropped where it does not fit.
    fn publish_ephemeral(&self, ephemerals: &EphemeralEvent) {
        // The replica that has sent it has also passed it on.
        if ephemerals.origin.topic().is_some_and(|from| self.private.is_for_replicas(from)) {
            return;
        }

        let now = unix_now();
        for topic in ephemerals.topics.iter() {
            let Some(topic_queue) = self.queues.get(topic) else { continue };
            if ephemerals.origin.topic() == Some(topic)
                || topic_queue.withholds(&ephemerals.event, ephemerals.reach.audience, now)
            {
                continue;
            }

            let mut outgoing = topic_queue.outgoing(ephemerals.event.shared(), true);
            if topic_queue.way_out == WayOut::Replicas {
                let EphemeralEvent { event, topics, reach, origin } = ephemerals;
                let placement = Placement::new(reach.audience, topics.to_vec());
                let placement = Placement { writer: reach.writer, ..placement };
                let copy = ReplicaCopy::new(placement, origin.clone(), &self.private);
                outgoing.copy = Some(copy.attached_to(event).into());
            }

            if ephemerals.event.json().len() > MAX_EPHEMERAL_BYTES {
                self.dropped("ephemeral too long");
            } else if topic_queue.queue.try_send(outgoing).is_err() {
                self.dropped("ephemeral, queue full");
            }
        }
    }

    fn dropped(&self, cause: &'static str) {
        self.metrics.frames_dropped.get_or_create(&CauseLabels { cause }).inc();
    }
}

impl TopicQueue {
    /// Whether the topic has had no neighbors for a while. The next neighbor reconciles with us, so it does
    /// not need the backlog event by event as well.
    fn is_alone(&mut self) -> bool {
        if *self.neighbors.borrow() > 0 {
            self.lonely = None;
            return false;
        }
        self.lonely.get_or_insert_with(Instant::now).elapsed() >= ALONE_AFTER
    }

    fn withholds(&self, event: &Event, audience: Audience, now: u64) -> bool {
        audience.barred_from(self.way_out, event, now).is_some()
    }

    fn outgoing(&self, event: &Arc<Event>, is_ephemeral: bool) -> Outgoing {
        Outgoing {
            event: Arc::clone(event),
            is_ephemeral,
            way_out: self.way_out,
            copy: None,
            since: Instant::now(),
        }
    }

    /// Queues an entry if it is for this topic. False when the queue is full. The replica that has first stored an
    /// event has sent it.
    fn offer(&self, entry: &LogEntry, now: u64) -> bool {
        if entry.topic.as_ref() != Some(&self.topic)
            || *entry.origin == *self.swarm
            || is_from_replica(&entry.origin)
            || self.withholds(&entry.event, entry.reach.audience, now)
        {
            return true;
        }
        // A closed queue means that the topic is being left, so nothing is kept for it.
        let sent = self.queue.try_send(self.outgoing(&entry.event, false));
        !matches!(sent, Err(mpsc::error::TrySendError::Full(_)))
    }
}

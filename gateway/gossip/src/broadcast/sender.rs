//! Sends the events of one topic to its swarm, with a bounded queue and a rate limit.

use std::sync::Arc;

use bytes::Bytes;
use nostr_gateway_pipeline::{
    EventReader,
    metrics::{CauseLabels, Metrics, TopicLabels},
};
use nostr_gateway_protocol::{
    frame::MAX_GOSSIP_BYTES,
    private::seal::{MAX_SEALABLE_BYTES, Sealer},
};
use nostr_gateway_sys::clock::unix_now;
use tokio::{sync::mpsc, time::Instant};

use super::send_queue::{ANNOUNCE_INTERVAL, Outgoing, SendQueue};
use crate::topics::state::TopicState;

/// The sending side of one topic.
pub struct TopicSender {
    queue: mpsc::Receiver<Outgoing>,
    /// Fetched events, which gossip-only neighbors need in full.
    rebroadcasts: mpsc::Receiver<Outgoing>,
    send_queue: SendQueue,
    /// When events were last taken off the queues.
    taken: Instant,
    /// In a private topic: encrypts frames for the epoch to publish in.
    seal: Option<Sealer>,
    state: Arc<TopicState>,
    reader: Arc<dyn EventReader>,
    metrics: Arc<Metrics>,
}

impl TopicSender {
    pub fn new(
        queue: mpsc::Receiver<Outgoing>,
        rebroadcasts: mpsc::Receiver<Outgoing>,
        state: Arc<TopicState>,
        reader: Arc<dyn EventReader>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let now = Instant::now();
        let (send_queue, seal) = (SendQueue::new(now), None);
        Self { queue, rebroadcasts, send_queue, taken: now, seal, state, reader, metrics }
    }

    /// Switches to another epoch of a private topic: frames are encrypted for it, and sent while its swarm
    /// has neighbors. Queued events are sent there, too.
    pub fn switch_epoch(&mut self, state: Arc<TopicState>, seal: Sealer) {
        self.state = state;
        self.seal = Some(seal);
    }

    /// Sends until `send` refuses a frame, which stays queued. Cancel safe.
    pub async fn run(&mut self, send: impl Fn(Bytes) -> bool) {
        let labels = TopicLabels { topic: self.state.name().to_string() };
        // Created once, so that a frame sent just after the topic was left does not recreate its metric.
        let sent = self.metrics.frames_sent.get_or_create_owned(&labels);
        let mut neighbors = self.state.count();
        loop {
            // Without neighbors, a broadcast is lost. The log keeps the events for the first neighbor.
            let _ = neighbors.wait_for(|count| *count > 0).await;
            if !self.send_queue.has_frames() {
                let idle = self.send_queue.is_empty();
                self.fill_queue(idle).await;
                if idle {
                    // The neighbors may have left meanwhile.
                    continue;
                }
            }
            let Some((bytes, at)) = self.next_sealed() else { continue };
            if self.drop_removed().await {
                continue;
            }
            // Sleeping until a past time would take up to 2 ms, because timers count whole milliseconds.
            if at > Instant::now() {
                tokio::time::sleep_until(at).await;
            }
            if !send(bytes) {
                return;
            }
            self.send_queue.sent(Instant::now());
            sent.inc();
        }
    }

    /// Takes events that are no longer in the topic out of the next frame. Returns whether there were any.
    async fn drop_removed(&mut self) -> bool {
        let Some(ids) = self.send_queue.ids_to_check(Instant::now()) else { return false };
        let queued = ids.len();
        // If the store fails, reconciliation delivers the events later.
        let stored = self.reader.fetch(self.state.name().clone(), ids).await.unwrap_or_default();
        let has_changed = stored.len() < queued;
        if has_changed {
            self.send_queue
                .reduce_to(stored.iter().map(|event| event.id).collect(), Instant::now());
        }
        has_changed
    }

    /// Turns all queued events into frames. With `wait`, waits for the first one.
    async fn fill_queue(&mut self, wait: bool) {
        if self.send_queue.is_loaded() {
            let enough = self.taken + ANNOUNCE_INTERVAL;
            if wait {
                // The events stay in the queues meanwhile.
                tokio::time::sleep_until(enough).await;
            } else if Instant::now() < enough {
                return;
            }
        }
        let (mut batch, mut rebroadcasts) = (Vec::new(), Vec::new());
        if wait {
            tokio::select! {
                Some(event) = self.queue.recv() => batch.push(event),
                Some(event) = self.rebroadcasts.recv() => rebroadcasts.push(event),
                else => std::future::pending().await,
            }
        }
        // After the wait, because neighbors come and go during it. All members of a private topic can fetch.
        let gossip_only = self.seal.is_none() && self.state.has_gossip_only_neighbor();
        let max = self.send_queue.set_gossip_only_neighbor(gossip_only);
        while batch.len() < max
            && let Ok(next) = self.queue.try_recv()
        {
            batch.push(next);
        }
        while batch.len() + rebroadcasts.len() < max
            && let Ok(next) = self.rebroadcasts.try_recv()
        {
            rebroadcasts.push(next);
        }
        self.taken = Instant::now();
        let metrics = &self.metrics;
        let longest = if self.seal.is_some() { MAX_SEALABLE_BYTES } else { MAX_GOSSIP_BYTES };
        let dropped = |cause| dropped(metrics, cause);
        self.send_queue.add(batch, longest, self.taken, unix_now(), dropped);
        self.send_queue.push_rebroadcast(rebroadcasts);
    }

    /// Like [`Self::next`], but encrypted if the topic is private.
    fn next_sealed(&mut self) -> Option<(Bytes, Instant)> {
        let (bytes, at) = self.next()?;
        let Some(seal) = &self.seal else { return Some((bytes, at)) };
        match seal.seal(&bytes) {
            Ok(sealed) => Some((sealed.into(), at)),
            Err(_) => {
                // Unexpected, because frames are planned with room for the encryption.
                self.dropped("too long to seal");
                self.send_queue.pop();
                None
            }
        }
    }

    fn next(&mut self) -> Option<(Bytes, Instant)> {
        let metrics = &self.metrics;
        self.send_queue.next(Instant::now(), unix_now(), |cause| dropped(metrics, cause))
    }

    fn dropped(&self, cause: &'static str) {
        dropped(&self.metrics, cause);
    }
}

fn dropped(metrics: &Metrics, cause: &'static str) {
    metrics.frames_dropped.get_or_create(&CauseLabels { cause }).inc();
}

#[cfg(test)]
mod tests {
    use nostr_gateway_pipeline::Origin;
    use nostr_gateway_protocol::frame;

    use super::{
        super::send_queue::{
            EPHEMERAL_TTL, Frame, MAX_GOSSIP_ONLY_QUEUE, QUEUE, QueueKind, full_event,
            tests::{announced, event, tagged},
        },
        *,
    };
    use crate::tests::MemoryLog;

    fn state() -> Arc<TopicState> {
        let name = nostr_gateway_protocol::TopicName::new("t").unwrap();
        Arc::new(TopicState::new(name, Arc::default()))
    }

    fn outbound(queue: mpsc::Receiver<Outgoing>, state: Arc<TopicState>) -> TopicSender {
        TopicSender::new(queue, mpsc::channel(1).1, state, MemoryLog::new(), Arc::default())
    }

    #[tokio::test(start_paused = true)]
    async fn a_frame_sent_while_leaving_does_not_recreate_metrics() {
        let metrics = Arc::new(Metrics::default());
        let name = nostr_gateway_protocol::TopicName::new("left").unwrap();
        let state = Arc::new(TopicState::new(name, metrics.clone()));
        state.up(iroh::SecretKey::from_bytes(&[1; 32]).public());
        let (queue, receiver) = mpsc::channel(8);
        let mut outbound = TopicSender::new(
            receiver,
            mpsc::channel(1).1,
            state.clone(),
            MemoryLog::new(),
            metrics.clone(),
        );
        queue.try_send(event(1, 500, false)).unwrap();
        let leave_meanwhile = |_| {
            state.remove_metrics();
            true
        };
        let _ = tokio::time::timeout(EPHEMERAL_TTL, outbound.run(leave_meanwhile)).await;
        assert!(outbound.send_queue.is_empty(), "it was sent");
        assert!(!metrics.render().contains("left"), "{}", metrics.render());
    }

    #[tokio::test(start_paused = true)]
    async fn outdated_events_are_not_sent() {
        let state = state();
        let (queue, receiver) = mpsc::channel(8);
        let mut outbound = outbound(receiver, state);
        let before = Instant::now();
        let (old, stored) = (event(1, 500, true), event(2, 500, false));
        assert_eq!((old.since, stored.since), (before, before));
        tokio::time::advance(EPHEMERAL_TTL * 2).await;
        let expired = tagged(3, 1, r#"["expiration","2"]"#, 500);
        for event in [old, stored.clone(), expired, event(4, 500, true)] {
            queue.try_send(event).unwrap();
        }
        outbound.fill_queue(true).await;
        assert_eq!(outbound.send_queue.frames.len(), 2);
        assert_eq!(outbound.next().unwrap().0, full_event(&stored));
        assert_eq!(outbound.next().unwrap().0, full_event(&stored), "it stays until it was sent");
        outbound.send_queue.pop();
        // A planned frame can become outdated, too.
        let Some(Frame::Whole(ephemeral)) = outbound.send_queue.frames.front_mut() else {
            panic!("whole")
        };
        ephemeral.since = before;
        assert!(outbound.next().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn removed_events_are_neither_sent_nor_announced() {
        let (state, log, (queue, receiver)) = (state(), MemoryLog::new(), mpsc::channel(8));
        let (short, long) = (event(1, 500, false), event(2, 5_000, false));
        for stored in [&short, &long] {
            log.commit(&stored.event, vec![state.name().clone()], Origin::of_log_name("client"));
        }
        let expected = [full_event(&short), frame::announce(&[long.event.id]).into()];
        for event in [event(3, 500, false), short, event(4, 5_000, false), long] {
            queue.try_send(event).unwrap();
        }
        tokio::time::advance(EPHEMERAL_TTL).await;
        state.up(iroh::SecretKey::from_bytes(&[1; 32]).public());
        let mut outbound =
            TopicSender::new(receiver, mpsc::channel(1).1, state, log, Arc::default());
        let sent = std::cell::RefCell::new(Vec::new());
        let send = |frame: Bytes| {
            sent.borrow_mut().push(frame);
            true
        };
        let _ = tokio::time::timeout(EPHEMERAL_TTL, outbound.run(send)).await;
        assert_eq!(sent.take(), expected);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_frame_stays_queued() {
        let state = state();
        state.up(iroh::SecretKey::from_bytes(&[1; 32]).public());
        let (queue, receiver) = mpsc::channel(8);
        let mut outbound = outbound(receiver, state);
        queue.try_send(event(1, 500, false)).unwrap();
        outbound.run(|_| false).await;
        assert_eq!(outbound.send_queue.frames.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_gossip_only_neighbor_that_joins_an_idle_topic_gets_the_first_batch() {
        let state = state();
        let (rebroadcaster, rebroadcasts) = mpsc::channel(2);
        let (_queue, receiver) = mpsc::channel(1);
        let mut outbound = TopicSender::new(
            receiver,
            rebroadcasts,
            state.clone(),
            MemoryLog::new(),
            Arc::default(),
        );
        tokio::join!(biased; outbound.fill_queue(true), async {
            state.up(iroh::SecretKey::from_bytes(&[1; 32]).public());
            rebroadcaster.try_send(event(1, 300, false)).unwrap();
        });
        assert_eq!(outbound.send_queue.whole_too.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn gossip_only_neighbors_get_full_events_after_the_ids() {
        let state = state();
        let peer = |n: u8| iroh::SecretKey::from_bytes(&[n; 32]).public();
        let (queue, receiver) = mpsc::channel(QUEUE);
        let (rebroadcaster, rebroadcasts) = mpsc::channel(2);
        let mut outbound = TopicSender::new(
            receiver,
            rebroadcasts,
            state.clone(),
            MemoryLog::new(),
            Arc::default(),
        );
        let load = |of: usize| {
            (0..20)
                .map(|n| event(of + n, if n == 0 { 5_000 } else { 300 }, false))
                .for_each(|event| queue.try_send(event).unwrap());
        };
        // A neighbor that was not tried yet may be gossip-only.
        state.up(peer(1));
        load(100);
        rebroadcaster.try_send(event(1, 300, false)).unwrap();
        outbound.fill_queue(true).await;
        assert_eq!(outbound.send_queue.frames.iter().map(announced).collect::<Vec<_>>(), [20]);
        assert_eq!(outbound.send_queue.whole_too.len(), 20, "all that fit, and the fetched one");
        let line = |outbound: &mut TopicSender| {
            outbound.next().unwrap();
            outbound.send_queue.line
        };
        assert_eq!(line(&mut outbound), QueueKind::Frames);
        outbound.send_queue.pop();
        assert_eq!(line(&mut outbound), QueueKind::WholeToo);
        // Further ids do not wait for full events.
        load(200);
        tokio::time::advance(ANNOUNCE_INTERVAL).await;
        outbound.fill_queue(false).await;
        assert_eq!(line(&mut outbound), QueueKind::Frames);
        assert_eq!(outbound.send_queue.whole_too.len(), 39);
        outbound.send_queue.frames.clear();
        // Once all neighbors can fetch, no event is sent in full after its id.
        state.set_supports_sync(peer(1), true);
        load(300);
        rebroadcaster.try_send(event(2, 300, false)).unwrap();
        tokio::time::advance(ANNOUNCE_INTERVAL).await;
        outbound.fill_queue(false).await;
        assert_eq!((outbound.send_queue.frames.len(), outbound.send_queue.whole_too.len()), (1, 0));
        // Events that do not fit stay in the queue.
        state.set_supports_sync(peer(1), false);
        outbound.send_queue.frames.clear();
        outbound
            .send_queue
            .whole_too
            .extend((0..MAX_GOSSIP_ONLY_QUEUE).map(|n| event(n, 300, false)));
        load(400);
        tokio::time::advance(ANNOUNCE_INTERVAL).await;
        outbound.fill_queue(false).await;
        assert_eq!(
            (outbound.send_queue.frames.len(), outbound.send_queue.whole_too.len()),
            (0, MAX_GOSSIP_ONLY_QUEUE)
        );
    }
}

//! Rebroadcasts fetched events in full, for gossip-only neighbors.

use std::{sync::Arc, time::Duration};

use nostr_gateway_pipeline::WayOut;
use nostr_gateway_protocol::{Event, frame::MAX_GOSSIP_BYTES};
use nostr_gateway_sys::clock::unix_now;
use tokio::{
    sync::mpsc::{self, error::TrySendError},
    time::{Instant, timeout},
};

use super::send_queue::Outgoing;
use crate::topics::state::TopicState;

/// Pending events.
const QUEUE: usize = 2_048;
/// How long a fetch waits for room for one event.
const ENQUEUE_TIMEOUT: Duration = Duration::from_secs(1);
/// Events from a reconciliation are rebroadcast only up to this age, in seconds, because gossip does not
/// carry history.
const NEWS_S: u64 = 600;

/// Metric label of events that are not rebroadcast.
const FULL: &str = "retold, queue full";

/// Passes fetched events to the topic's sender. Cheap to clone.
#[derive(Clone)]
pub struct Rebroadcaster {
    /// `None` in a private topic, where all members can fetch.
    queue: Option<mpsc::Sender<Outgoing>>,
    state: Arc<TopicState>,
}

impl Rebroadcaster {
    pub fn new(state: Arc<TopicState>) -> (Self, mpsc::Receiver<Outgoing>) {
        let (queue, rebroadcasts) = mpsc::channel(QUEUE);
        (Self { queue: Some(queue), state }, rebroadcasts)
    }

    /// Rebroadcasts nothing.
    pub fn off(state: Arc<TopicState>) -> Self {
        Self { queue: None, state }
    }

    /// Whether to rebroadcast an announced event, if it is new here. Only if it fits into a frame: it was
    /// announced by id only because of high load.
    pub fn should_rebroadcast(&self, event: &Event) -> bool {
        self.queue.is_some()
            && event.json().len() <= MAX_GOSSIP_BYTES
            && self.state.has_gossip_only_neighbor()
    }

    /// The same for an event from a reconciliation, which may arrive before its announcement.
    pub fn should_rebroadcast_synced(&self, event: &Event) -> bool {
        self.should_rebroadcast(event) && event.created_at >= unix_now().saturating_sub(NEWS_S)
    }

    /// Rebroadcasts an event. Waits while the queue is full, so that events are not fetched faster than they
    /// can be sent.
    pub async fn send(&self, event: Arc<Event>) {
        let Some(queue) = &self.queue else { return };
        // A closed queue means that the topic has ended. That is no loss.
        if timeout(ENQUEUE_TIMEOUT, queue.send(to_outgoing(event))).await.is_err() {
            self.state.frame_dropped(FULL);
        }
    }

    /// Rebroadcasts an event if there is room. Never waits, because the peer of a reconciliation gives up if
    /// we stop reading.
    pub fn try_send(&self, event: Arc<Event>) {
        let Some(queue) = &self.queue else { return };
        if let Err(TrySendError::Full(_)) = queue.try_send(to_outgoing(event)) {
            self.state.frame_dropped(FULL);
        }
    }
}

fn to_outgoing(event: Arc<Event>) -> Outgoing {
    Outgoing {
        event,
        is_ephemeral: false,
        way_out: WayOut::PublicTopic,
        copy: None,
        since: Instant::now(),
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_pipeline::metrics::{CauseLabels, Metrics};
    use nostr_gateway_protocol::{TopicName, test_events::Author};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_delays_briefly_and_counts_dropped_events() {
        let metrics = Arc::new(Metrics::default());
        let state = Arc::new(TopicState::new(TopicName::new("x").unwrap(), metrics.clone()));
        let (rebroadcaster, mut rebroadcasts) = Rebroadcaster::new(state);
        let event = Arc::new(Author::new(1).sign(1, 1, &[], ""));
        let dropped = || metrics.frames_dropped.get_or_create(&CauseLabels { cause: FULL }).get();
        (0..QUEUE).for_each(|_| rebroadcaster.try_send(event.clone()));
        assert_eq!(dropped(), 0);
        rebroadcaster.try_send(event.clone());
        assert_eq!(dropped(), 1);
        let begin = Instant::now();
        rebroadcaster.send(event.clone()).await;
        assert_eq!((dropped(), begin.elapsed().as_millis() / 100), (2, 10));
        rebroadcasts.recv().await.unwrap();
        rebroadcaster.send(event.clone()).await;
        drop(rebroadcasts);
        rebroadcaster.try_send(event.clone());
        rebroadcaster.send(event).await;
        assert_eq!(dropped(), 2, "a topic that ended drops nothing");
    }
}

//! Tests that a gossip instance which accepts no more messages is replaced, with all parts involved.

use bytes::Bytes;
use iroh_gossip::api::ApiError;

use super::*;
use crate::{
    broadcast::sender::{FrameSink, TopicSender},
    private::{EpochChannel, TopicOutput},
    topics::actor::TopicActor,
};

/// Accepts no messages.
struct Stuck;

impl FrameSink for Stuck {
    async fn send(&self, _: Bytes) -> Result<(), ApiError> {
        std::future::pending().await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gossip_instance_that_accepts_no_messages_is_replaced() {
    let a = Gateway::start(alone(), &[]).await;
    let tasks = Tasks::new();
    let mut stacks = a.gossip.stack.subscribe();
    // Three topics whose messages are not accepted.
    for number in 0..3 {
        let state = Arc::new(TopicState::new(name(&format!("stuck{number}")), a.metrics.clone()));
        let line = EpochChannel::new();
        let (join_retries, announced) = (mpsc::channel(1).0, mpsc::channel(1).0);
        let (join, finds) = mpsc::channel(1);
        let topic = TopicActor {
            me: a.gossip.id,
            id: RecordKeys::public(state.name()).gossip_id(),
            stack: a.gossip.stack.clone(),
            state: state.clone(),
            ingest: a.ingest.clone(),
            topic_output: TopicOutput::shared(line.clone()),
            seal: None,
            join: finds,
            join_retries,
            announced,
            budgets: Arc::default(),
            health: a.gossip.supervisor.health.clone(),
            metrics: a.metrics.clone(),
        };
        tasks.spawn("topic", topic.run(tasks.token().clone()));
        let (queue, waits) = mpsc::channel(8);
        let event = Arc::new(event(1, "never said"));
        let since = tokio::time::Instant::now();
        queue
            .try_send(Outgoing { event, is_ephemeral: false, way_out: WayOut::PublicTopic, since })
            .unwrap();
        let rebroadcasts = mpsc::channel(1).1;
        let mut outbound = TopicSender::new(waits, rebroadcasts, state.clone(), a.metrics.clone());
        tasks.spawn("voice", async move {
            let _stays = (queue, join);
            state.up(iroh::SecretKey::from_bytes(&[number; 32]).public());
            line.send_via(&mut outbound, &Stuck).await;
        });
    }
    assert_eq!(a.gossip.problem(), None);
    timeout(Duration::from_secs(30), stacks.changed()).await.expect("it is replaced").unwrap();
    assert!(nonzero(&a.metrics).contains("takes no messages"), "{}", a.metrics.render());
    assert_eq!(a.gossip.problem(), None);
    tasks.stop(Duration::from_secs(2)).await;
    a.stop().await;
}

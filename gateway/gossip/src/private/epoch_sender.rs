//! Sends a topic's events to its gossip swarm. A public topic has its own send queue. A private topic has one
//! queue for all epochs, and sends only to the newest.

use std::{future::pending, sync::Arc};

use bytes::Bytes;
use iroh_gossip::api::{ApiError, GossipSender};
use nostr_gateway_protocol::private::{epochs::EpochId, seal::Sealer};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    broadcast::sender::{FrameSink, SendError, TopicSender},
    topics::state::TopicState,
};

/// What sends events through one subscription of a swarm.
pub enum TopicOutput {
    /// The topic's own queue.
    Own(Box<TopicSender>),
    /// The queue that all epochs share.
    Lent { line: Arc<EpochChannel>, subscriptions: u64 },
}

/// Connects the shared queue with the swarm of one epoch.
pub struct EpochChannel {
    sender: watch::Sender<Option<EpochSubscription>>,
    /// Gossip accepts nothing more through the subscription of this number: subscribe again.
    ended: watch::Sender<Option<(u64, SendError)>>,
}

/// One subscription of the swarm. Its number tells whether a report is about this subscription or an earlier
/// one.
#[derive(Clone)]
struct EpochSubscription {
    number: u64,
    sender: GossipSender,
}

impl EpochChannel {
    pub fn new() -> Arc<Self> {
        Arc::new(Self { sender: watch::Sender::new(None), ended: watch::Sender::new(None) })
    }
}

#[cfg(test)]
impl EpochChannel {
    /// Waits for the current subscription, but sends to another `FrameSink`.
    pub async fn send_via(&self, outbound: &mut TopicSender, frame_sink: &impl FrameSink) {
        let mut ways = self.sender.subscribe();
        let number = ways.wait_for(Option::is_some).await.unwrap().as_ref().unwrap().number;
        let ended = outbound.run(frame_sink).await;
        self.ended.send_replace(Some((number, ended)));
    }
}

impl TopicOutput {
    pub fn shared(line: Arc<EpochChannel>) -> Self {
        Self::Lent { line, subscriptions: 0 }
    }

    /// Sends events until gossip fails. Can be cancelled at any point.
    pub async fn run(&mut self, sender: &GossipSender) -> SendError {
        match self {
            Self::Own(outbound) => outbound.run(sender).await,
            Self::Lent { line, subscriptions } => {
                *subscriptions += 1;
                let (number, sender) = (*subscriptions, sender.clone());
                line.sender.send_replace(Some(EpochSubscription { number, sender }));
                let mut ended = line.ended.subscribe();
                let of_this =
                    |ended: &Option<(u64, SendError)>| ended.is_some_and(|(of, _)| of == number);
                match ended.wait_for(of_this).await.map(|ended| *ended) {
                    Ok(Some((_, ended))) => ended,
                    // The channel stays open, because `line` holds its sender.
                    Ok(None) | Err(_) => pending().await,
                }
            }
        }
    }

    /// Call this when the subscription has ended.
    pub fn detach(&self) {
        if let Self::Lent { line, .. } = self {
            line.sender.send_replace(None);
        }
    }
}

/// The swarm to publish in.
#[derive(Clone)]
pub struct PublishTarget {
    pub epoch: EpochId,
    pub line: Arc<EpochChannel>,
    pub state: Arc<TopicState>,
    pub seal: Sealer,
}

/// Sends frames while their epoch is the newest. The target changes a moment after a rotation is reported as
/// done, and an excluded member must not get the events of that moment.
struct WhileNewest<'a, S> {
    sink: &'a S,
    epoch: EpochId,
    newest: &'a NewestEpoch,
}

pub type NewestEpoch = dyn Fn() -> Option<EpochId> + Send + Sync;

impl<S: FrameSink + Sync> FrameSink for WhileNewest<'_, S> {
    async fn send(&self, frame: Bytes) -> Result<(), ApiError> {
        if (self.newest)() != Some(self.epoch) {
            // The frame stays queued, and is encrypted again for the next target.
            return pending().await;
        }
        self.sink.send(frame).await
    }
}

/// Sends the events in the queue to the swarm of the newest epoch.
pub async fn run(
    mut outbound: TopicSender,
    mut places: watch::Receiver<Option<PublishTarget>>,
    newest: Box<NewestEpoch>,
    token: CancellationToken,
) {
    loop {
        let place = places.borrow_and_update().clone();
        tokio::select! {
            () = token.cancelled() => return,
            changed = places.changed() => if changed.is_err() { return },
            () = send_to_swarm(&mut outbound, place, &*newest) => {}
        }
    }
}

/// Sends events to one swarm. Never returns.
async fn send_to_swarm(
    outbound: &mut TopicSender,
    place: Option<PublishTarget>,
    newest: &NewestEpoch,
) {
    let Some(PublishTarget { epoch, line, state, seal }) = place else { return pending().await };
    outbound.switch_epoch(state, seal);
    let mut ways = line.sender.subscribe();
    loop {
        let way = ways.borrow_and_update().clone();
        let sending = async {
            if let Some(EpochSubscription { number, sender }) = &way {
                let ended = outbound.run(&WhileNewest { sink: sender, epoch, newest }).await;
                line.ended.send_replace(Some((*number, ended)));
            }
            // The swarm's own task sees this and subscribes again.
            pending().await
        };
        tokio::select! {
            // The channel stays open, because `line` holds its sender.
            _ = ways.changed() => {}
            () = sending => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use iroh_gossip::{TopicId, net::Gossip};

    use super::*;

    struct Accepting;

    impl FrameSink for Accepting {
        async fn send(&self, _: Bytes) -> Result<(), ApiError> {
            Ok(())
        }
    }

    #[test]
    fn nothing_is_sent_in_an_epoch_after_its_rotation() {
        let epoch = |number| EpochId { number, commitment: [0; 32] };
        for (newest, is_sent) in [(1, true), (2, false)] {
            let newest = move || Some(epoch(newest));
            let sink = WhileNewest { sink: &Accepting, epoch: epoch(1), newest: &newest };
            assert_eq!(sink.send(Bytes::new()).now_or_never().is_some(), is_sent);
        }
    }

    #[tokio::test]
    async fn a_report_about_an_earlier_subscription_is_ignored() {
        let endpoint = iroh::Endpoint::builder(iroh::endpoint::presets::Minimal)
            .relay_mode(iroh::RelayMode::Disabled)
            .clear_ip_transports()
            .bind_addr("127.0.0.1:0")
            .unwrap()
            .bind()
            .await
            .unwrap();
        let gossip = Gossip::builder().spawn(endpoint.clone());
        let topic = gossip.subscribe(TopicId::from_bytes([7; 32]), Vec::new()).await.unwrap();
        let (sender, _receiver) = topic.split();
        let line = EpochChannel::new();
        let mut topic_output = TopicOutput::shared(line.clone());
        let tells = |number, ended| {
            line.ended.send_replace(Some((number, ended)));
        };
        assert!(topic_output.run(&sender).now_or_never().is_none());
        // The subscription had already ended when this report arrived.
        tells(1, SendError::Wedged);
        topic_output.detach();
        assert!(topic_output.run(&sender).now_or_never().is_none());
        for (number, ended) in [(3, SendError::Closed), (4, SendError::Wedged)] {
            let reported = async { tells(number, ended) };
            assert_eq!(tokio::join!(topic_output.run(&sender), reported).0, ended);
        }
        endpoint.close().await;
    }
}

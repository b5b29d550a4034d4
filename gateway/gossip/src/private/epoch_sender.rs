//! Sends the events of a private topic: one queue for all epochs, and only to the swarm of the newest.

use std::{future::pending, sync::Arc};

use iroh_gossip::TopicId;
use nostr_gateway_protocol::private::{epochs::EpochId, seal::Sealer};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{broadcast::sender::TopicSender, net::gossip_io::GossipIo, topics::state::TopicState};

/// The swarm to publish in.
#[derive(Clone)]
pub struct PublishTarget {
    pub epoch: EpochId,
    pub gossip: Arc<GossipIo>,
    pub id: TopicId,
    pub state: Arc<TopicState>,
    pub seal: Sealer,
}

pub type NewestEpoch = dyn Fn() -> Option<EpochId> + Send + Sync;

pub async fn run(
    mut outbound: TopicSender,
    mut targets: watch::Receiver<Option<PublishTarget>>,
    newest: Box<NewestEpoch>,
    token: CancellationToken,
) {
    loop {
        let target = targets.borrow_and_update().clone();
        let send = async {
            if let Some(PublishTarget { epoch, gossip, id, state, seal }) = target {
                outbound.switch_epoch(state, seal);
                outbound
                    .run(while_newest(epoch, &*newest, |frame| gossip.broadcast(id, frame)))
                    .await;
            }
            pending().await
        };
        tokio::select! {
            () = token.cancelled() => return,
            changed = targets.changed() => if changed.is_err() { return },
            () = send => {}
        }
    }
}

/// The target changes a moment after a rotation is reported as done, and an excluded member must not get the
/// events of that moment. They stay queued, and are encrypted again for the next target.
fn while_newest<F>(epoch: EpochId, newest: &NewestEpoch, send: impl Fn(F)) -> impl Fn(F) -> bool {
    move |frame| (newest() == Some(epoch)).then(|| send(frame)).is_some()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn nothing_is_sent_in_an_epoch_after_its_rotation() {
        let epoch = |number| EpochId { number, commitment: [0; 32] };
        for (newest, is_sent) in [(1, true), (2, false)] {
            let (newest, sent) = (move || Some(epoch(newest)), Cell::new(false));
            let is_taken = while_newest(epoch(1), &newest, |()| sent.set(true))(());
            assert_eq!([is_taken, sent.get()], [is_sent; 2]);
        }
    }
}

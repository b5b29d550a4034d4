//! Reconnects to lost neighbors at their last addresses.
//!
//! When a network splits into parts with several gateways each, discovery runs rarely, and it would take long
//! until the parts find each other. A few packets to known addresses are faster. The DHT and the pkarr relay
//! are asked for new addresses of a lost neighbor only once in a while.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::EndpointId;
use rand::RngExt;
use tokio_util::sync::CancellationToken;

use super::rounds;
use crate::{
    net::{connection_tracker::ConnectionTracker, stack::StackHandle},
    topics::registry::{TopicHandle, TopicRegistry},
};

/// Interval between two rounds: that of [`StackHandle::next_tick`].
#[cfg(test)]
pub const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// Dial timeout. A peer is dialed in every second round, unless it has to wait for its turn.
pub const DIAL_TIMEOUT: Duration = Duration::from_millis(1_800);
/// Concurrent dials, over all topics.
const MAX_CONCURRENT_DIALS: usize = 32;

/// Reconnects to lost neighbors, in one task for all topics.
pub struct Reconnector {
    pub stack: Arc<StackHandle>,
    pub registry: Arc<TopicRegistry>,
    pub connection_tracker: ConnectionTracker,
}

impl Reconnector {
    /// Runs until shutdown.
    pub async fn run(self, token: CancellationToken) {
        token.run_until_cancelled(self.run_loop()).await;
    }

    async fn run_loop(&self) {
        let (mut sought, mut attempts) = (BTreeSet::new(), FuturesUnordered::new());
        let mut tick = pin!(self.stack.next_tick());
        loop {
            tokio::select! {
                Some(peer) = attempts.next(), if !attempts.is_empty() => {
                    sought.remove(&peer);
                }
                () = &mut tick => {
                    tick.set(self.stack.next_tick());
                    let mut lost = self.lost();
                    let chosen = choose(lost.keys().copied(), &sought, &mut rand::rng());
                    for peer in chosen {
                        let topics = lost.remove(&peer).unwrap_or_default();
                        sought.insert(peer);
                        attempts.push(async move {
                            self.reconnect(peer, topics).await;
                            peer
                        });
                    }
                }
            }
        }
    }

    /// The peers to dial now, each with the topics that have lost it.
    fn lost(&self) -> BTreeMap<EndpointId, Vec<TopicHandle>> {
        let mut lost: BTreeMap<_, Vec<TopicHandle>> = BTreeMap::new();
        for (state, join) in self.registry.handles() {
            for peer in state.lost(|peer| self.connection_tracker.is_lost(peer)) {
                lost.entry(peer).or_default().push((state.clone(), join.clone()));
            }
        }
        lost
    }

    /// Connects to a peer, and makes the topics join it.
    async fn reconnect(&self, peer: EndpointId, topics: Vec<TopicHandle>) {
        // Another topic may have reconnected already.
        let is_reached = self.connection_tracker.path(&peer).is_some()
            || self.stack.gossip.connect(peer, DIAL_TIMEOUT).await;
        if !is_reached {
            return;
        }
        tracing::debug!(peer = %peer.fmt_short(), "reconnected to a lost neighbor");
        for (_, join) in &topics {
            let _ = join.try_send(vec![peer]);
        }
    }
}

/// Selects peers to dial in addition to those in `sought`. At random, so that each gets its turn when more
/// are lost than can be dialed at once.
fn choose(
    lost: impl Iterator<Item = EndpointId>,
    sought: &BTreeSet<EndpointId>,
    random: &mut impl RngExt,
) -> Vec<EndpointId> {
    let others = lost.filter(|peer| !sought.contains(peer)).collect();
    rounds::some(MAX_CONCURRENT_DIALS.saturating_sub(sought.len()), others, random)
}

#[cfg(test)]
mod tests {
    use iroh::SecretKey;

    use super::*;

    #[test]
    fn every_lost_neighbor_is_dialed_in_turn() {
        let peer = |n: usize| SecretKey::from_bytes(&[n as u8; 32]).public();
        let all: [EndpointId; MAX_CONCURRENT_DIALS + 8] = std::array::from_fn(peer);
        let random = &mut rand::rng();
        let mut dialed = BTreeSet::new();
        for _ in 0..100 {
            let chosen = choose(all.into_iter(), &BTreeSet::new(), random);
            assert_eq!(chosen.len(), MAX_CONCURRENT_DIALS);
            dialed.extend(chosen);
        }
        assert_eq!(dialed, BTreeSet::from(all));
        let sought = all.into_iter().skip(9).collect();
        let chosen = choose(all.into_iter(), &sought, random);
        assert!(chosen.len() == 1 && !sought.contains(&chosen[0]), "there is room for one");
    }
}

//! Lets the holder of an invite find members in the DHT after the invite's epoch has ended.
//!
//! An invite has the secret of one epoch, and members publish records only for the epochs that they read. So
//! they also publish one for each open invite, under keys that derive from it.

use std::{sync::Arc, time::Duration};

use ed25519_dalek::SigningKey;
use futures_util::future::join_all;
use iroh::EndpointId;
use nostr_gateway_pipeline::metrics::Metrics;
use tokio::{sync::mpsc, time::sleep};
use tokio_util::sync::CancellationToken;

use super::state::PrivateTopic;
use crate::{
    config::DiscoveryConfig,
    discovery::{
        advertisement::PeerAdvertisement,
        dht_client::DhtHandle,
        dht_items::{DhtItems, WriteError},
        dht_record::RecordKeys,
        dht_slot::Slot,
        method::FoundBy,
        request_join, rounds, unix_minute, wait_for_next_round,
    },
    net::shared_dht::SharedDht,
    topics::state::TopicState,
};

/// Invites that get a record. The others work only while a gateway that they name is reachable.
const MAX_INVITES: usize = 16;
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Interval for republishing records. Each rotation republishes them too.
const REPUBLISH_MINUTES: u64 = rounds::MAX_DELAY.as_secs() / 60;

pub struct InviteRecords {
    pub private_topic: Arc<PrivateTopic>,
    pub state: Arc<TopicState>,
    pub dht: DhtHandle,
    pub id: EndpointId,
    pub me: SigningKey,
    pub config: Arc<DiscoveryConfig>,
    pub metrics: Arc<Metrics>,
    /// Peers for a handshake.
    pub meet: mpsc::Sender<Vec<EndpointId>>,
}

impl InviteRecords {
    /// Reads the records of our invite until a member admits us. Then publishes records until shutdown.
    pub async fn run(self, token: CancellationToken) {
        let Some(dht) = self.dht.clone().ready(&token).await else { return };
        let steps = async {
            self.search(&dht).await;
            self.publish(&dht).await;
        };
        token.run_until_cancelled(steps).await;
    }

    async fn search(&self, dht: &SharedDht) {
        let Some(admission) = self.private_topic.admission() else { return };
        let keys = self.private_topic.invite_keys(&admission.invite);
        let items = self.items(dht, &keys);
        let meet = |record: &PeerAdvertisement| {
            let peers = record.neighbors.iter().copied().chain([record.publisher]);
            request_join(self.id, &self.state, &self.meet, peers, FoundBy::Dht);
        };
        while self.private_topic.publishes_in().is_none() {
            let mut slots = Slot::to_read(unix_minute(), false);
            slots.retain(|slot| matches!(slot, Slot::Hour { .. }));
            join_all(slots.into_iter().map(|slot| items.read(slot, meet))).await;
            wait_for_next_round(&self.state, rounds::backed_off_delay, self.config.jitter_ms).await;
        }
    }

    async fn publish(&self, dht: &SharedDht) {
        let mut published = None;
        loop {
            let (minute, epoch) = (unix_minute(), self.private_topic.publishes_in());
            let now = Some((minute / REPUBLISH_MINUTES, epoch));
            if published != now && epoch.is_some_and(|epoch| epoch.number > 1) {
                let neighbors = self.state.neighbors();
                let invites = self.private_topic.open_invites().into_iter().take(MAX_INVITES);
                let writes = invites.map(async |invite| {
                    let keys = self.private_topic.invite_keys(&invite);
                    self.items(dht, &keys).write(Slot::hour(minute), &neighbors).await
                });
                let results = join_all(writes.collect::<Vec<_>>()).await;
                if results.iter().any(|result| matches!(result, Err(WriteError::Failed(_)))) {
                    sleep(RETRY_DELAY).await
                } else {
                    published = now
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn items<'a>(&'a self, dht: &'a SharedDht, keys: &'a RecordKeys) -> DhtItems<'a> {
        DhtItems {
            dht,
            handle: Some(&self.dht),
            keys,
            me: &self.me,
            config: &self.config,
            metrics: &self.metrics,
        }
    }
}

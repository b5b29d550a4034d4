//! Publishes and resolves endpoint addresses in the Mainline DHT, with the client that the topics use.
//!
//! The records are pkarr packets, as other iroh programs expect. iroh's own lookup is not used, because it
//! runs a second DHT client, which returns the first record that arrives instead of the newest.

use std::time::Duration;

use futures_util::{
    StreamExt,
    future::ready,
    stream::{self, BoxStream},
};
use iroh::{
    EndpointId, SecretKey,
    address_lookup::{AddrFilter, AddressLookup, EndpointData, Error, Item},
    endpoint_info::EndpointInfo,
};
use iroh_dns::pkarr::{SignedPacket, Timestamp};
use mainline::{MutableItem, SigningKey, errors::PutMutableError};
use nostr_gateway_sys::{
    backoff::Backoff,
    clock::unix_now,
    tasks::{self, OwnedTask},
};
use tokio::{sync::watch, time::timeout};
use zeroize::Zeroizing;

use super::shared_dht::SharedDht;

/// As BEP 44 suggests, by the wall clock: DHT nodes also forget a record while this machine sleeps.
const REPUBLISH_INTERVAL_S: u64 = 3_600;
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The delay after a failed put. It doubles up to [`CHECK_INTERVAL`].
const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// How long resolvers may cache a record.
const TTL_S: u32 = 30;

/// The address lookup of one endpoint. It publishes until it is dropped.
#[derive(Debug)]
pub struct DhtLookup {
    dht: SharedDht,
    key: SecretKey,
    filter: AddrFilter,
    record: watch::Sender<Option<MutableItem>>,
    _publisher: OwnedTask<()>,
}

impl DhtLookup {
    pub fn new(dht: SharedDht, key: SecretKey, filter: AddrFilter) -> Self {
        let (record, changes) = watch::channel(None);
        let _publisher = tasks::spawn_owned(
            "dht-address",
            publish_loop(dht.clone(), key.clone(), changes, unix_now),
        );
        Self { dht, key, filter, record, _publisher }
    }
}

impl AddressLookup for DhtLookup {
    fn publish(&self, data: &EndpointData) {
        let data = data.apply_filter(&self.filter).into_owned();
        self.record.send_replace(data.has_addrs().then(|| encode(&self.key, data)).flatten());
    }

    fn resolve(&self, peer: EndpointId) -> Option<BoxStream<'static, Result<Item, Error>>> {
        // Each newer record is used at once. The whole lookup takes seconds, because it waits for dead nodes.
        let mut newest = None;
        let newer = move |record: MutableItem| {
            let is_newer = newest < Some(record.seq());
            newest = newest.max(Some(record.seq()));
            ready(is_newer.then(|| decode(&record)).flatten().map(Ok))
        };
        let dht = self.dht.clone();
        let client = stream::once(async move { dht.client().await.ok() }).filter_map(ready);
        let records = client.flat_map(move |dht| dht.get_mutable(peer.as_bytes(), None, None));
        Some(records.filter_map(newer).boxed())
    }
}

/// Puts one record at a time, because the client refuses concurrent puts for one key.
async fn publish_loop(
    dht: SharedDht,
    key: SecretKey,
    mut changes: watch::Receiver<Option<MutableItem>>,
    clock: impl Fn() -> u64,
) {
    let mut backoff = Backoff::new(MIN_BACKOFF, CHECK_INTERVAL);
    let mut published_at = 0;
    loop {
        let record = changes.borrow_and_update().clone();
        let mut delay = CHECK_INTERVAL;
        if let Some(record) = record
            && clock().abs_diff(published_at) >= REPUBLISH_INTERVAL_S
        {
            match put(&dht, &key, record).await {
                Ok(()) => {
                    backoff.reset();
                    published_at = clock();
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot publish our addresses in the DHT");
                    delay = backoff.next_delay();
                }
            }
        }
        match timeout(delay, changes.changed()).await {
            Ok(Ok(())) => published_at = 0,
            Ok(Err(_)) => return,
            Err(_) => {}
        }
    }
}

/// Sequence numbers are times. If the DHT has a higher one from a clock that was ahead, this counts on from it.
async fn put(dht: &SharedDht, key: &SecretKey, record: MutableItem) -> Result<(), String> {
    let client = dht.client().await?;
    let mut put = client.put_mutable(record.clone(), None).await;
    if matches!(put, Err(PutMutableError::Concurrency(_)))
        && let Some(newest) = client.get_mutable_most_recent(record.key(), None).await
    {
        put = client.put_mutable(successor(key, record.value(), newest.seq()), None).await;
    }
    put.map(drop).map_err(|error| error.to_string())
}

/// Signs a value so that it replaces the record with this sequence number.
pub fn successor(key: &SecretKey, value: &[u8], seq: i64) -> MutableItem {
    let signer = SigningKey::from_bytes(&Zeroizing::new(key.to_bytes()));
    MutableItem::new(signer, value, seq.saturating_add(1), None)
}

/// Signs our addresses with the current time.
pub fn sign(key: &SecretKey, data: EndpointData) -> Option<SignedPacket> {
    EndpointInfo::from_parts(key.public(), data)
        .to_pkarr_signed_packet(key, TTL_S)
        .inspect_err(|error| tracing::warn!(%error, "our addresses do not fit into a DHT record"))
        .ok()
}

fn encode(key: &SecretKey, data: EndpointData) -> Option<MutableItem> {
    let packet = sign(key, data)?;
    let (signature, seq) = (packet.signature().to_bytes(), packet.timestamp().as_micros());
    let (key, value) = (*key.public().as_bytes(), packet.encoded_packet());
    Some(MutableItem::new_signed_unchecked(key, signature, value, seq.cast_signed(), None))
}

/// Converts a record without verifying its signature.
pub fn to_packet(record: &MutableItem) -> Option<SignedPacket> {
    let time = Timestamp::from_micros(record.seq().cast_unsigned());
    SignedPacket::from_parts_unchecked(record.key(), record.signature(), time, record.value()).ok()
}

/// The DHT client has verified the record's signature.
fn decode(record: &MutableItem) -> Option<Item> {
    let info = EndpointInfo::from_pkarr_signed_packet(&to_packet(record)?).ok()?;
    Some(Item::new(info, "pkarr", None))
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, net::SocketAddr};

    use iroh::TransportAddr;
    use mainline::Testnet;
    use tokio::{
        task::yield_now,
        time::{Instant, advance, pause, resume, sleep},
    };

    use super::*;

    fn client(nets: &[&Testnet]) -> SharedDht {
        let nodes = nets.iter().flat_map(|testnet| &testnet.bootstrap);
        SharedDht::new(nodes.map(|node| node.parse().unwrap()).collect())
    }

    fn at(port: u16) -> EndpointData {
        EndpointData::new(vec![TransportAddr::Ip(([192, 0, 2, 1], port).into())])
    }

    async fn ports(lookup: &DhtLookup, peer: EndpointId) -> Vec<u16> {
        let port = |item: Item| item.ip_addrs().map(SocketAddr::port).next().unwrap();
        lookup.resolve(peer).unwrap().map(|item| port(item.unwrap())).collect().await
    }

    /// Separate DHTs stand for nodes that have missed the last put.
    #[tokio::test]
    async fn the_newest_record_wins_whichever_node_answers_first() {
        let nets = [(); 2].map(|()| Testnet::builder(3).build().unwrap());
        let reader = client(&[&nets[0], &nets[1]]);
        let lookup = DhtLookup::new(reader, SecretKey::generate(), AddrFilter::unfiltered());
        for stale in [0, 1] {
            let key = SecretKey::generate();
            for (index, port) in [(stale, 1), (1 - stale, 2)] {
                put(&client(&[&nets[index]]), &key, encode(&key, at(port)).unwrap()).await.unwrap();
            }
            let found = ports(&lookup, key.public()).await;
            assert!(found == [2] || found == [1, 2], "{found:?}");
        }
    }

    #[tokio::test]
    async fn a_record_replaces_that_of_a_clock_that_was_ahead() {
        let testnet = Testnet::builder(3).build().unwrap();
        let key = SecretKey::generate();
        let old = encode(&key, at(1)).unwrap();
        let signer = SigningKey::from_bytes(&key.to_bytes());
        let ahead = MutableItem::new(signer, old.value(), old.seq() + 86_400_000_000, None);
        let dht = client(&[&testnet]);
        put(&dht, &key, ahead).await.unwrap();
        put(&dht, &key, encode(&key, at(2)).unwrap()).await.unwrap();
        let lookup = DhtLookup::new(dht, SecretKey::generate(), AddrFilter::unfiltered());
        assert_eq!(ports(&lookup, key.public()).await.last(), Some(&2));
    }

    #[tokio::test]
    async fn an_unchanged_record_is_published_again_after_an_hour() {
        let testnet = Testnet::builder(3).build().unwrap();
        let (dht, start) = (client(&[&testnet]), Instant::now());
        let key = SecretKey::generate();
        let (_record, changes) = watch::channel(encode(&key, at(1)));
        let checks = Cell::new(0);
        let clock = || {
            checks.set(checks.get() + 1);
            REPUBLISH_INTERVAL_S + start.elapsed().as_secs()
        };
        let second_put = async {
            // The clock is read before and after the first put.
            while checks.get() < 2 {
                sleep(Duration::from_millis(10)).await;
            }
            let published_at = Instant::now();
            // Each put starts the client, which stops in between.
            for is_running in [true, false] {
                while dht.running().await.is_some() == is_running {
                    assert!(published_at.elapsed().as_secs() < 7_200, "running: {is_running}");
                    pause();
                    advance(CHECK_INTERVAL).await;
                    resume();
                    yield_now().await;
                }
            }
            published_at.elapsed().as_secs() / 60
        };
        tokio::select! {
            minutes = second_put => assert!((59..=61).contains(&minutes), "{minutes}"),
            () = publish_loop(dht.clone(), key, changes, clock) => unreachable!(),
            never = dht.stop_when_unused() => match never {},
        }
    }
}

//! Publishes and resolves endpoint addresses in the Mainline DHT, with the client that the topics use.
//!
//! The records are pkarr packets, as other iroh programs expect. iroh's own lookup is not used, because it
//! runs a second DHT client, which returns the first record that arrives instead of the newest.

use std::time::Duration;

use futures_util::{StreamExt, future::ready, stream::BoxStream};
use iroh::{
    EndpointId, SecretKey,
    address_lookup::{AddrFilter, AddressLookup, EndpointData, Error, Item},
    endpoint_info::EndpointInfo,
};
use iroh_dns::pkarr::{SignedPacket, Timestamp};
use mainline::{MutableItem, async_dht::AsyncDht};
use tokio::{sync::watch, time::timeout};

use crate::{
    clock::unix_now,
    tasks::{self, OwnedTask},
};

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
    dht: AsyncDht,
    key: SecretKey,
    filter: AddrFilter,
    record: watch::Sender<Option<MutableItem>>,
    _publisher: OwnedTask<()>,
}

impl DhtLookup {
    pub fn new(dht: AsyncDht, key: SecretKey, filter: AddrFilter) -> Self {
        let (record, changes) = watch::channel(None);
        let _publisher = tasks::spawn_owned("dht-address", publish_loop(dht.clone(), changes));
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
        Some(self.dht.get_mutable(peer.as_bytes(), None, None).filter_map(newer).boxed())
    }
}

/// Puts one record at a time, because the client refuses concurrent puts for one key.
async fn publish_loop(dht: AsyncDht, mut changes: watch::Receiver<Option<MutableItem>>) {
    let (mut backoff, mut published_at) = (MIN_BACKOFF, 0);
    loop {
        let record = changes.borrow_and_update().clone();
        let mut delay = CHECK_INTERVAL;
        if let Some(record) = record
            && unix_now().abs_diff(published_at) >= REPUBLISH_INTERVAL_S
        {
            match dht.put_mutable(record, None).await {
                Ok(_) => (backoff, published_at) = (MIN_BACKOFF, unix_now()),
                Err(error) => {
                    tracing::debug!(%error, "cannot publish our addresses in the DHT");
                    delay = backoff;
                    backoff = (backoff * 2).min(CHECK_INTERVAL);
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

fn encode(key: &SecretKey, data: EndpointData) -> Option<MutableItem> {
    let packet = EndpointInfo::from_parts(key.public(), data)
        .to_pkarr_signed_packet(key, TTL_S)
        .inspect_err(|error| tracing::warn!(%error, "our addresses do not fit into a DHT record"))
        .ok()?;
    let (signature, seq) = (packet.signature().to_bytes(), packet.timestamp().as_micros());
    let (key, value) = (*key.public().as_bytes(), packet.encoded_packet());
    Some(MutableItem::new_signed_unchecked(key, signature, value, seq.cast_signed(), None))
}

/// The DHT client has verified the record's signature.
fn decode(record: &MutableItem) -> Option<Item> {
    let time = Timestamp::from_micros(record.seq().cast_unsigned());
    let packet =
        SignedPacket::from_parts_unchecked(record.key(), record.signature(), time, record.value());
    Some(Item::new(EndpointInfo::from_pkarr_signed_packet(&packet.ok()?).ok()?, "pkarr", None))
}

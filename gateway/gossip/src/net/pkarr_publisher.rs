//! Publishes this endpoint's addresses at a pkarr relay.
//!
//! iroh's own publisher is not used, because it cannot replace a packet of a clock that was ahead: the relay
//! keeps the packet with the latest time.

use std::time::Duration;

use iroh::{
    SecretKey,
    address_lookup::{
        AddrFilter, AddressLookup, DEFAULT_REPUBLISH_INTERVAL, EndpointData, PkarrRelayClient,
    },
};
use iroh_dns::pkarr::SignedPacket;
use nostr_gateway_sys::{
    backoff,
    tasks::{self, OwnedTask},
};
use tokio::{sync::watch, time::timeout};

use super::dht_lookup::{sign, successor, to_packet};

/// The relay may ask the DHT before it answers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// Publishes until it is dropped.
#[derive(Debug)]
pub struct PkarrPublisher {
    filter: AddrFilter,
    data: watch::Sender<Option<EndpointData>>,
    _publisher: OwnedTask<()>,
}

impl PkarrPublisher {
    pub fn new(client: PkarrRelayClient, key: SecretKey, filter: AddrFilter) -> Self {
        let (data, changes) = watch::channel(None);
        let _publisher = tasks::spawn_owned("pkarr-address", publish_loop(client, key, changes));
        Self { filter, data, _publisher }
    }
}

impl AddressLookup for PkarrPublisher {
    fn publish(&self, data: &EndpointData) {
        let new = Some(data.apply_filter(&self.filter).into_owned());
        self.data.send_if_modified(|old| std::mem::replace(old, new) != *old);
    }
}

async fn publish_loop(
    client: PkarrRelayClient,
    key: SecretKey,
    mut changes: watch::Receiver<Option<EndpointData>>,
) {
    let mut failures = 0;
    loop {
        let data = changes.borrow_and_update().clone();
        let mut delay = DEFAULT_REPUBLISH_INTERVAL;
        if let Some(packet) = data.and_then(|data| sign(&key, data)) {
            let put = tokio::select! {
                put = put(&client, &key, &packet) => put,
                Ok(()) = changes.changed() => continue,
            };
            if let Err(error) = put {
                tracing::warn!(%error, "cannot publish our addresses at the pkarr relay");
                delay = backoff::doubled(MIN_BACKOFF, failures, MAX_BACKOFF);
                failures = failures.saturating_add(1);
            } else {
                failures = 0;
            }
        }
        if matches!(timeout(delay, changes.changed()).await, Ok(Err(_))) {
            return;
        }
    }
}

/// Publishes a packet and reads it back, because some relays ignore an older one without an error.
async fn put(
    client: &PkarrRelayClient,
    key: &SecretKey,
    packet: &SignedPacket,
) -> Result<(), String> {
    let put = publish(client, packet).await;
    let stored = timeout(REQUEST_TIMEOUT, client.resolve(key.public())).await;
    let stored = stored.ok().and_then(Result::ok);
    match stored.and_then(|stored| replacement(key, packet, &stored)) {
        Some(replacement) => publish(client, &replacement).await,
        None => put,
    }
}

async fn publish(client: &PkarrRelayClient, packet: &SignedPacket) -> Result<(), String> {
    match timeout(REQUEST_TIMEOUT, client.publish(packet)).await {
        Ok(published) => published.map_err(|error| format!("{error:#}")),
        Err(_) => Err("timed out".to_owned()),
    }
}

/// Signs a packet again with a time after that of the stored one, if that outranks it.
fn replacement(
    key: &SecretKey,
    packet: &SignedPacket,
    stored: &SignedPacket,
) -> Option<SignedPacket> {
    if !stored.more_recent_than(packet) {
        return None;
    }
    let seq = stored.timestamp().as_micros().cast_signed();
    to_packet(&successor(key, packet.encoded_packet(), seq))
}

#[cfg(test)]
mod tests {
    use iroh::TransportAddr;

    use super::*;

    #[test]
    fn a_packet_replaces_that_of_a_clock_that_was_ahead() {
        let key = SecretKey::generate();
        let [old, new] = [1_u16, 2].map(|port| {
            let address = TransportAddr::Ip(([192, 0, 2, 1], port).into());
            sign(&key, EndpointData::new(vec![address])).unwrap()
        });
        assert!(replacement(&key, &new, &old).is_none());
        assert!(replacement(&key, &new, &new).is_none());

        let tomorrow = old.timestamp().as_micros().cast_signed() + 86_400_000_000;
        let ahead = to_packet(&successor(&key, old.encoded_packet(), tomorrow)).unwrap();
        let sent = replacement(&key, &new, &ahead).unwrap().to_relay_payload();
        // Verifies the signature, as the relay does.
        let received = SignedPacket::from_relay_payload(&key.public(), &sent).unwrap();
        assert!(received.more_recent_than(&ahead));
        assert_eq!(received.encoded_packet(), new.encoded_packet());
    }
}

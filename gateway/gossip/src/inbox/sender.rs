//! Sends gift wraps to an inbox, from an endpoint with a new key.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use iroh::{
    Endpoint, EndpointAddr, EndpointId, SecretKey, TransportAddr,
    endpoint::{RecvStream, SendStream},
};
use nostr_gateway_protocol::{
    Event,
    inbox::{ALPN, Card, InboxReply, Offer},
};
use nostr_gateway_sys::tasks;
use tokio::{sync::Semaphore, time::timeout};

use crate::config::EndpointConfig;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Nonces per blocking call. The search can be cancelled between two calls.
const NONCES: u64 = 1 << 16;

/// A connection to an inbox.
pub struct InboxConnection {
    endpoint: Endpoint,
    inbox: [u8; 32],
    send: SendStream,
    receive: RecvStream,
    /// Time spent on proofs of work for the last gift wrap.
    pub worked: Duration,
}

impl InboxConnection {
    /// Connects by the ways that the card names. The caller removes those that it does not permit.
    ///
    /// # Errors
    /// When the inbox cannot be reached.
    pub async fn open(config: &EndpointConfig, card: &Card) -> Result<Self, String> {
        let id = EndpointId::from_bytes(&card.endpoint).map_err(|_| "the card is invalid")?;
        let relay = card.iroh_relay.clone().map(|url| TransportAddr::Relay(url.into()));
        let address = EndpointAddr::from_parts(
            id,
            relay.into_iter().chain(card.address.map(TransportAddr::Ip)),
        );
        let socket = card.address.map(|address| SocketAddr::new(address.ip(), 0));
        let endpoint =
            super::bind(config, SecretKey::generate(), card.iroh_relay.clone(), socket).await?;
        let opening = async { endpoint.connect(address, ALPN).await.ok()?.open_bi().await.ok() };
        let Ok(Some((send, receive))) = timeout(CONNECT_TIMEOUT, opening).await else {
            let _ = timeout(CLOSE_TIMEOUT, endpoint.close()).await;
            return Err("the recipient's gateway cannot be reached".to_owned());
        };
        Ok(Self { endpoint, inbox: card.endpoint, send, receive, worked: Duration::ZERO })
    }

    /// Delivers a gift wrap, with a proof of work if the inbox demands one. `cores` limits how many are
    /// computed at a time. `None` if the connection failed.
    pub async fn deliver(&mut self, wrap: &Event, cores: &Arc<Semaphore>) -> Option<InboxReply> {
        self.worked = Duration::ZERO;
        let mut offer = Offer { id: wrap.id, nonce: 0, length: wrap.json().len().try_into().ok()? };
        loop {
            match self.exchange(&offer.encode()).await? {
                InboxReply::Accepted => return self.exchange(wrap.json().as_bytes()).await,
                InboxReply::Work(bits) if !offer.has_work(&self.inbox, bits) => {
                    offer = self.prove(offer, bits, cores).await?;
                }
                reply => return Some(reply),
            }
        }
    }

    pub async fn close(self) {
        let _ = timeout(CLOSE_TIMEOUT, self.endpoint.close()).await;
    }

    async fn prove(&mut self, offer: Offer, bits: u8, cores: &Arc<Semaphore>) -> Option<Offer> {
        let (inbox, started_at, mut first) = (self.inbox, Instant::now(), offer.nonce);
        loop {
            let search = move || offer.with_work(&inbox, bits, first..first + NONCES);
            if let Some(offer) = tasks::blocking_with_permit(cores, search).await.ok()? {
                self.worked += started_at.elapsed();
                return Some(offer);
            }
            first += NONCES;
        }
    }

    async fn exchange(&mut self, bytes: &[u8]) -> Option<InboxReply> {
        let exchange = async {
            let mut reply = [0; 2];
            self.send.write_all(bytes).await.ok()?;
            self.receive.read_exact(&mut reply).await.ok()?;
            Some(InboxReply::decode(reply))
        };
        timeout(REPLY_TIMEOUT, exchange).await.ok()?
    }
}

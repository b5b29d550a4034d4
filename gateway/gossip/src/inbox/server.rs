//! Receives gift wraps for one owner.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use iroh::{
    Endpoint, SecretKey, Watcher as _,
    endpoint::{Incoming, IncomingAddr},
};
use nostr_gateway_pipeline::{
    Candidate, Ingest, Origin, Outcome, Target, event::origin::INBOX, rights::viewer::parties,
};
use nostr_gateway_protocol::{
    Event,
    inbox::{Card, InboxReply, MAX_WRAP_AGE_S, MAX_WRAP_BYTES, MAX_WRAPS_PER_CONNECTION, Offer},
    kinds,
};
use nostr_gateway_sys::{
    clock::unix_now,
    pacer::Pacer,
    tasks::{self, OwnedTask},
};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::quota::InboxQuota;
use crate::config::EndpointConfig;

/// A new connection ends the one that came this many before it, so idle ones cannot block the inbox.
const MAX_CONNECTIONS: usize = 512;
const MAX_HANDSHAKES_PER_S: u32 = 100;
/// Gateways use a new endpoint for each connection, so this slows down only floods.
const MIN_RECONNECT_INTERVAL: Duration = Duration::from_secs(10);
/// Includes the time for the sender's proofs of work.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause after a gift wrap that brought nothing new, or an offer that lacks the demanded work.
const PENALTY_DELAY: Duration = Duration::from_secs(1);
/// Closes the connection at this count, because one proof of work admits the same gift wrap repeatedly.
const MAX_USELESS_WRAPS: u8 = 3;

/// A running inbox.
pub struct InboxServer {
    endpoint: Endpoint,
    _listener: OwnedTask<()>,
}

struct Receiver {
    card: Card,
    ingest: Ingest,
    quota: Mutex<InboxQuota>,
}

impl InboxServer {
    /// Listens where the card says.
    ///
    /// # Errors
    /// When the card's port cannot be bound.
    pub async fn start(
        config: &EndpointConfig,
        key: SecretKey,
        card: Card,
        ingest: Ingest,
    ) -> Result<Self, String> {
        let endpoint = super::bind(config, key, card.iroh_relay.clone(), card.address).await?;
        let receiver = Arc::new(Receiver { card, ingest, quota: Mutex::default() });
        let _listener = tasks::spawn_owned("inbox", receiver.listen(endpoint.clone()));
        Ok(Self { endpoint, _listener })
    }

    /// Whether it has a socket, or a connection to its iroh relay.
    pub fn is_reachable(&self) -> bool {
        !self.endpoint.bound_sockets().is_empty()
            || self.endpoint.home_relay_status().get().iter().any(|relay| relay.is_connected())
    }

    pub async fn stop(self) {
        let _ = timeout(Duration::from_secs(1), self.endpoint.close()).await;
    }
}

impl Receiver {
    async fn listen(self: Arc<Self>, endpoint: Endpoint) {
        let mut handshakes = Pacer::with_rate(MAX_HANDSHAKES_PER_S);
        let mut recent: VecDeque<(IncomingAddr, Instant, OwnedTask<()>)> = VecDeque::new();
        while let Some(incoming) = endpoint.accept().await {
            let from = incoming.remote_addr();
            let is_repeated = recent
                .iter()
                .any(|(other, at, _)| *other == from && at.elapsed() < MIN_RECONNECT_INTERVAL);
            if is_repeated || !handshakes.try_record(1.0, Instant::now().into()) {
                incoming.ignore();
                continue;
            }
            if recent.len() == MAX_CONNECTIONS {
                recent.pop_front();
            }
            let receiver = self.clone();
            let task = tasks::spawn_owned("inbox connection", async move {
                // The sender learns of a failure by the end of the connection, and retries.
                let _ = timeout(CONNECTION_TIMEOUT, Box::pin(receiver.serve(incoming))).await;
            });
            recent.push_back((from, Instant::now(), task));
        }
    }

    async fn serve(&self, incoming: Incoming) -> Option<()> {
        let connection = incoming.await.ok()?;
        let (mut send, mut receive) = connection.accept_bi().await.ok()?;
        let (mut was_denied, mut useless) = (false, 0);
        // A gift wrap is offered again with work, and once more if the demand has grown.
        for _ in 0..3 * MAX_WRAPS_PER_CONNECTION {
            let mut offer = [0; Offer::LEN];
            receive.read_exact(&mut offer).await.ok()?;
            let offer = Offer::decode(&offer).filter(|_| useless < MAX_USELESS_WRAPS)?;
            let mut reply = match offer.length as usize {
                ..=MAX_WRAP_BYTES => {
                    let has_work = |bits| offer.has_work(&self.card.endpoint, bits);
                    self.quota.lock().admit(offer.length, has_work, Instant::now())
                }
                _ => InboxReply::Refused,
            };
            if reply == InboxReply::Accepted {
                send.write_all(&reply.encode()).await.ok()?;
                let mut json = vec![0; offer.length as usize];
                receive.read_exact(&mut json).await.ok()?;
                if let Err(answer) = self.store(offer, json).await {
                    (reply, useless) = (answer, useless + 1);
                    sleep(PENALTY_DELAY).await;
                }
            } else if was_denied {
                sleep(PENALTY_DELAY).await;
            }
            was_denied = reply != InboxReply::Accepted;
            send.write_all(&reply.encode()).await.ok()?;
        }
        Some(())
    }

    /// Fails with the reply if nothing new was stored.
    async fn store(&self, offer: Offer, json: Vec<u8>) -> Result<(), InboxReply> {
        let event = str::from_utf8(&json).ok().and_then(|json| Event::parse(json).ok());
        let event = event.filter(|event| {
            event.id == offer.id
                && event.kind == kinds::GIFT_WRAP
                && event.created_at >= unix_now().saturating_sub(MAX_WRAP_AGE_S)
                && parties(event).any(|key| key == self.card.user)
        });
        let event = event.ok_or(InboxReply::Refused)?;
        let origin = Origin::Upstream { stream: INBOX.into(), url: INBOX.into() };
        let candidate = Candidate { event, origin, target: Target::Topics(Vec::new()) };
        match self.ingest.submit(candidate).await {
            Outcome::Stored(_) => {
                self.quota.lock().record_stored(offer.length, Instant::now());
                Ok(())
            }
            outcome if !outcome.is_settled() => Err(InboxReply::Later),
            Outcome::Refused(..) | Outcome::Forged(_) => Err(InboxReply::Refused),
            _ => Err(InboxReply::Accepted),
        }
    }
}

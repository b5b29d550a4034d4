//! Opens and closes the owners' inboxes.
//!
//! An inbox listens only if the operator has turned it on, and its owner has signed a card for it. So neither
//! a web page with its own key nor the operator alone can make this gateway receive a user's messages.

use std::{
    collections::BTreeMap,
    net::{SocketAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use iroh::SecretKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{OwnerError, OwnerService, OwnerSetup};
use crate::{
    clock::unix_now,
    gossip::inbox::{InboxServer, configured_relays, local_socket},
    pipeline::{Owners, Secret, SecretError, SecretStore, StoreError},
    protocol::{
        PublicKey, hex,
        inbox::{CARD, CARD_LIFETIME_S, Card},
        kinds,
    },
};

/// Cards also arrive from topics and imports, and they expire.
const CARD_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The beginning of the names of their keys in the secret store.
pub const INBOX_SECRETS: &str = "inbox/";

pub type Inboxes = tokio::sync::Mutex<BTreeMap<PublicKey, Inbox>>;

pub struct Inbox {
    key: SecretKey,
    card: Option<Card>,
    /// The server, or why it is not running.
    server: Result<InboxServer, String>,
}

const NO_CARD: &str =
    "no valid card; sign and publish the one that `nostr-gateway inbox on` prints";

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct InboxStatus {
    endpoint: String,
    pub problem: Option<String>,
    pub expires_at: Option<u64>,
}

impl Inbox {
    fn new(key: SecretKey) -> Self {
        Self { key, card: None, server: Err(NO_CARD.to_owned()) }
    }

    pub fn endpoint(&self) -> [u8; 32] {
        *self.key.public().as_bytes()
    }

    /// Whether it listens, but has no connection to its iroh relay.
    pub fn is_cut_off(&self) -> bool {
        self.server.as_ref().is_ok_and(|server| !server.is_reachable())
    }

    pub fn status(&self) -> InboxStatus {
        let problem = match &self.server {
            Ok(server) => (!server.is_reachable()).then_some("not connected to its iroh relay"),
            Err(why) => Some(why.as_str()),
        };
        let expires_at = self.card.as_ref().map(|card| card.expires_at);
        InboxStatus {
            endpoint: hex::encode(&self.endpoint()),
            problem: problem.map(str::to_owned),
            expires_at,
        }
    }

    async fn stop(&mut self) {
        if let Ok(server) = std::mem::replace(&mut self.server, Err(NO_CARD.to_owned())) {
            server.stop().await;
        }
    }
}

fn secret_name(owner: &PublicKey) -> String {
    format!("{INBOX_SECRETS}{owner}")
}

/// Loads the inboxes that are turned on: those with a key in the secret store.
pub async fn load_inboxes(
    owners: &Owners,
    secrets: &dyn SecretStore,
) -> Result<Inboxes, SecretError> {
    let mut inboxes = BTreeMap::new();
    for owner in owners.all().iter() {
        if let Some(key) = secrets.get(&secret_name(owner)).await?.and_then(|key| key.array()) {
            inboxes.insert(*owner, Inbox::new(SecretKey::from_bytes(&key)));
        }
    }
    Ok(Inboxes::new(inboxes))
}

impl OwnerService {
    /// Makes the user an owner with an inbox, and returns the card for them to sign.
    pub async fn open_inbox(
        &self,
        user: PublicKey,
        address: Option<SocketAddr>,
    ) -> Result<Value, OwnerError> {
        let OwnerSetup { gossip, endpoint, secrets, inbox, .. } = &self.setup;
        let nearest = gossip.iroh_relays().first().and_then(|url| url.parse().ok());
        let iroh_relay = nearest.or_else(|| configured_relays(endpoint).pop());
        let refusal = match address {
            None if iroh_relay.is_none() => Some(
                "an inbox needs an iroh relay (endpoint.iroh_relays), or inbox.direct and --address",
            ),
            Some(address) if address.port() == 0 || address.ip().is_unspecified() => {
                Some("--address must be an IP address and port that senders can reach")
            }
            Some(_) if !inbox.direct => Some("--address needs inbox.direct = true"),
            _ => None,
        };
        if let Some(why) = refusal {
            return Err(OwnerError::Refused(why.to_owned()));
        }
        if let Some(address) = address {
            self.check_address(user, address).await?;
        }
        self.add(user).await?;
        let mut inboxes = self.setup.inboxes.lock().await;
        let key = inboxes.get(&user).map_or_else(SecretKey::generate, |inbox| inbox.key.clone());
        secrets.set(&secret_name(&user), Secret::new(key.to_bytes().to_vec())).await?;
        let endpoint = inboxes.entry(user).or_insert_with(|| Inbox::new(key)).endpoint();
        let now = unix_now();
        Ok(Card { user, endpoint, iroh_relay, address, expires_at: now + CARD_LIFETIME_S }
            .unsigned(now))
    }

    /// Refuses an address at which the inbox could not listen, because its card would replace a working one.
    async fn check_address(&self, user: PublicKey, address: SocketAddr) -> Result<(), OwnerError> {
        let OwnerSetup { gossip, endpoint, .. } = &self.setup;
        let inboxes = self.setup.inboxes.lock().await;
        let running = inboxes.get(&user).filter(|inbox| inbox.server.is_ok());
        let current = running.and_then(|inbox| inbox.card.as_ref()?.address);
        let why = if gossip.addresses().contains(&address) {
            "the gateway's own endpoint has this address".to_owned()
        } else if current.is_none_or(|current| current.port() != address.port())
            && let Err(error) = UdpSocket::bind(local_socket(endpoint, address))
        {
            format!("cannot listen on its port: {error}")
        } else {
            return Ok(());
        };
        Err(OwnerError::Refused(format!(
            "--address {address}: {why}; each inbox needs a UDP port of its own, other than that of \
             endpoint.bind"
        )))
    }

    /// Closes an inbox permanently. Returns the request that withdraws its card, if there was an inbox.
    pub async fn close_inbox(&self, owner: PublicKey) -> Result<Option<Value>, OwnerError> {
        self.owner(Some(owner))?;
        let mut inboxes = self.setup.inboxes.lock().await;
        let Some(inbox) = inboxes.get_mut(&owner) else { return Ok(None) };
        self.setup.secrets.delete(&secret_name(&owner)).await?;
        inbox.stop().await;
        let address = format!("{CARD}:{owner}:{}", hex::encode(&inbox.endpoint()));
        inboxes.remove(&owner);
        Ok(Some(json!({
            "kind": kinds::DELETION,
            "pubkey": owner,
            "created_at": unix_now(),
            "tags": [["a", address], ["k", CARD.to_string()]],
            "content": "",
        })))
    }

    pub(super) async fn inbox_loop(self: Arc<Self>) {
        let rounds = async {
            loop {
                for (owner, inbox) in self.setup.inboxes.lock().await.iter_mut() {
                    if let Err(error) = self.follow_card(*owner, inbox).await {
                        tracing::debug!(%error, "cannot read the card of an inbox");
                    }
                }
                let _ = timeout(CARD_CHECK_INTERVAL, self.cards_changed.notified()).await;
            }
        };
        self.setup.tasks.token().run_until_cancelled(rounds).await;
        join_all(self.setup.inboxes.lock().await.values_mut().map(Inbox::stop)).await;
    }

    /// Starts, restarts or stops the server, as the stored card says.
    async fn follow_card(&self, owner: PublicKey, inbox: &mut Inbox) -> Result<(), StoreError> {
        let OwnerSetup { store, endpoint, relays, .. } = &self.setup;
        let card = store.current_version(owner, CARD, &hex::encode(&inbox.endpoint())).await?;
        let card =
            card.and_then(|card| self.setup.deliveries.permitted(Card::read(&card, unix_now())?));
        let has_changed = card != inbox.card;
        if has_changed {
            inbox.stop().await;
            inbox.card.clone_from(&card);
        }
        if let Some(card) = card.filter(|_| inbox.server.is_err()) {
            inbox.server =
                InboxServer::start(endpoint, inbox.key.clone(), card, relays.ingest.clone()).await;
        }
        if has_changed && let Err(reason) = &inbox.server {
            tracing::warn!(owner = owner.npub(), reason, "the inbox is closed");
        }
        Ok(())
    }
}

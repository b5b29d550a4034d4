//! The owners' part of `status`: their inboxes and lists, and what clients have published.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{InboxStatus, ListHistory, OwnerError, OwnerService, inboxes::Inbox, rule::Evidence};
use crate::{
    clock::unix_now,
    pipeline::{
        ClientApp, LocalReason, StoreError,
        rights::{Right, Source},
    },
    protocol::{EventId, PublicKey},
    store::owners::{
        client_facts::ClientFact,
        deliveries::{Channel, DeliveryState},
    },
    ways::{DeliveryStatus, EventLocation},
};

/// How long the status warns about a list that has shrunk.
const WARN_FOR_S: u64 = 14 * 86_400;
/// Undelivered events that the status names.
const MAX_LISTED: usize = 5;

/// What clients have published on `/` since the start.
#[derive(Default)]
pub struct SharingStats {
    /// Local events by the name of the reason.
    local: BTreeMap<&'static str, u64>,
    /// The last event that a user seems to have written.
    last: Option<EventId>,
    /// The last author whose new event would have been shared if they were an owner, with their client.
    possible_owner: Option<(PublicKey, i64)>,
}

impl SharingStats {
    pub fn record(
        &mut self,
        id: EventId,
        author: PublicKey,
        app: ClientApp,
        evidence: Evidence,
        local: Option<LocalReason>,
    ) {
        let Some(reason) = local else {
            self.last = evidence.is_fresh.then_some(id).or(self.last);
            return;
        };
        let count = self.local.entry(reason.name()).or_default();
        if *count == 0 {
            tracing::info!(
                author = author.npub(),
                "an event stays on this gateway: {}",
                reason.text()
            );
        }
        *count += 1;
        if evidence.is_fresh && !evidence.client_caches && !reason.is_inherent() {
            (self.last, self.possible_owner) = (Some(id), Some((author, app.id)));
        }
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct OwnerStatus {
    pub npub: String,
    pubkey: PublicKey,
    pub configured: bool,
    pub inbox: Option<InboxStatus>,
    #[serde(default)]
    pub unfetched_messages: u64,
    pub shrunk: Vec<ListHistory>,
}

#[derive(Serialize, Deserialize)]
pub struct SharingStatus {
    pub owners: Vec<OwnerStatus>,
    pub possible_owner: Option<String>,
    /// Local events by reason.
    pub local: BTreeMap<String, u64>,
    pub last_event: Option<EventLocation>,
    pub pending: usize,
    pub failed: usize,
    pub undelivered: Vec<DeliveryStatus>,
}

impl OwnerService {
    /// The lists of an owner that have lately lost many entries.
    pub(super) async fn shrunk_lists(
        &self,
        owner: PublicKey,
    ) -> Result<Vec<ListHistory>, StoreError> {
        let mut shrunk = self.histories(owner, unix_now().saturating_sub(WARN_FOR_S)).await?;
        shrunk.retain(|list| list.shrunk_at.is_some());
        Ok(shrunk)
    }

    /// The owners with their inboxes, and their lists that have shrunk.
    pub async fn owners(&self) -> Result<Vec<OwnerStatus>, OwnerError> {
        let mut owners = Vec::new();
        for owner in self.setup.store.owners().all().iter() {
            let shrunk = self.shrunk_lists(*owner).await?;
            let inbox = self.setup.inboxes.lock().await.get(owner).map(Inbox::status);
            owners.push(OwnerStatus {
                npub: owner.npub(),
                pubkey: *owner,
                configured: self.setup.rights.rights().snapshot().source(&Right::Owner(*owner))
                    == Some(Source::Config),
                inbox,
                unfetched_messages: self.setup.store.count_unfetched(*owner).await?,
                shrunk,
            });
        }
        Ok(owners)
    }

    /// This part of `nostr-gateway status`.
    pub async fn status(&self) -> Result<SharingStatus, OwnerError> {
        let (local, last, possible_owner) = {
            let stats = self.stats.lock();
            (stats.local.clone(), stats.last, stats.possible_owner)
        };
        let possible_owner = possible_owner.filter(|(key, client)| {
            !self.setup.store.owners().contains(key)
                && !self.clients.lock().knows(ClientFact::Caches(*client), unix_now())
        });
        let last = match last {
            Some(id) => self.setup.ways.locate(id, false).await.ok(),
            None => None,
        };
        let (owners, mut undelivered) =
            (self.owners().await?, self.setup.store.deliveries().undelivered().await?);
        // Owners' events are not evicted, so these are no longer meant to be sent.
        undelivered
            .retain(|one| one.to.channel == Channel::Inbox || one.state != DeliveryState::Removed);
        let pending =
            undelivered.iter().filter(|delivery| delivery.state == DeliveryState::Pending).count();
        Ok(SharingStatus {
            owners,
            possible_owner: possible_owner.map(|(key, _)| key.npub()),
            local: local.into_iter().map(|(reason, count)| (reason.to_owned(), count)).collect(),
            last_event: last,
            pending,
            failed: undelivered.len() - pending,
            undelivered: undelivered
                .into_iter()
                .take(MAX_LISTED)
                .map(DeliveryStatus::from)
                .collect(),
        })
    }
}

//! Tells the user where an event went, and what needs their attention.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{OwnerError, OwnerService, inboxes::Inbox, messages::user_of, rule::Evidence};
use crate::{
    clock::unix_now,
    pipeline::{Audience, ClientApp, LocalReason, Remark},
    protocol::{EventId, PublicKey},
    store::owners::{
        client_facts::ClientFact,
        deliveries::{Channel, Delivery},
    },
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
            self.last = Some(id).filter(|_| evidence.is_fresh).or(self.last);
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

fn describe(delivery: &Delivery) -> Value {
    let Delivery { id, to, state, detail, queued_at } = delivery;
    json!({
        "id": id.to_string(),
        "by": to.channel.name(),
        "to": user_of(to).map_or_else(|| to.target.clone(), |user| user.npub()),
        "state": state,
        "detail": detail,
        "queued_at": queued_at,
    })
}

impl OwnerService {
    /// The topics, neighbors, relays and inboxes that have an event, or why it stayed here.
    pub async fn locate(&self, id: EventId) -> Result<Value, OwnerError> {
        let Some(stored) = self.setup.store.locate(id).await? else {
            return Err(OwnerError::Unknown(format!(
                "the event {id} is not stored here: it never arrived, is ephemeral, or was refused, \
                 replaced or deleted"
            )));
        };
        let mut deliveries = self.setup.store.deliveries_of(id).await?;
        deliveries.retain(|sent| sent.to.channel != Channel::Outbox || sent.state != "delivered");
        let is_private = |name| self.setup.routing.private.contains(name);
        // A topic may have become public since, and its members must not learn this id.
        let (placement, audience) = (&stored.placement, stored.placement.audience);
        let is_in = |name: &_| audience == Audience::Public || is_private(*name);
        let names: Vec<_> = placement.topics.iter().filter(is_in).collect();
        let probes: Vec<_> =
            names.iter().map(|name| self.setup.gossip.neighbors_with(name, id)).collect();
        let answers = join_all(probes).await;
        let topics: Vec<_> = names
            .iter()
            .zip(answers)
            .map(|(name, answers)| {
                let count = |wanted| answers.iter().filter(|answer| **answer == wanted).count();
                json!({
                    "name": name,
                    "private": is_private(name),
                    "neighbors": answers.len(),
                    "received": count(Some(true)),
                    "unknown": count(None),
                })
            })
            .collect();
        let remark = Remark::of(&stored.event, placement, &self.setup.routing.private, unix_now());
        let local = match (remark, audience) {
            _ if !deliveries.is_empty() => None,
            (Some(Remark::Local(reason)), _) => Some((reason.name(), reason.text())),
            (Some(Remark::Undeliverable(why)), Audience::Private | Audience::Isolated) => {
                Some(("private", why))
            }
            (Some(Remark::Undeliverable(why)), _) => Some((LocalReason::Barred.name(), why)),
            _ if !topics.is_empty() || self.setup.streams.sends_events() => None,
            _ => Some(("no_topic", "neither routes nor plugins put it into a topic")),
        };
        let is_copy = matches!(audience, Audience::Local(reason) if reason != LocalReason::Barred);
        Ok(json!({
            "id": id.to_string(),
            "kind": stored.event.kind,
            "author": stored.event.pubkey.npub(),
            "audience": audience.name(),
            "from": (!is_copy).then_some(&stored.origin),
            "local": local.map(|(reason, text)| json!({ "reason": reason, "text": text })),
            "topics": topics,
            "deliveries": Vec::from_iter(deliveries.iter().map(describe)),
        }))
    }

    /// The owners with their inboxes, and their lists that have shrunk.
    pub async fn owners(&self) -> Result<Vec<Value>, OwnerError> {
        let mut owners = Vec::new();
        for owner in self.setup.store.owners().all().iter() {
            let mut shrunk = self.histories(*owner).await?;
            shrunk.retain(|list| list.shrunk_at.is_some_and(|at| at + WARN_FOR_S > unix_now()));
            let inbox = self.inboxes.lock().await.get(owner).map(Inbox::status);
            owners.push(json!({
                "npub": owner.npub(),
                "pubkey": owner,
                "configured": self.setup.configured.contains(owner),
                "inbox": inbox,
                "unfetched_messages": self.setup.store.count_unfetched(*owner).await?,
                "shrunk": shrunk,
            }));
        }
        Ok(owners)
    }

    /// This part of `nostr-gateway status`.
    pub async fn status(&self) -> Result<Value, OwnerError> {
        let (local, last, possible_owner) = {
            let stats = self.stats.lock();
            (stats.local.clone(), stats.last, stats.possible_owner)
        };
        let possible_owner = possible_owner.filter(|(key, client)| {
            !self.setup.store.owners().contains(key)
                && !self.clients.lock().knows(ClientFact::Caches(*client), unix_now())
        });
        let last = match last {
            Some(id) => self.locate(id).await.ok(),
            None => None,
        };
        let (owners, undelivered) = (self.owners().await?, self.setup.store.undelivered().await?);
        let pending = undelivered.iter().filter(|delivery| delivery.state == "pending").count();
        Ok(json!({
            "owners": owners,
            "possible_owner": possible_owner.map(|(key, _)| key.npub()),
            "local": local,
            "last_event": last,
            "pending": pending,
            "failed": undelivered.len() - pending,
            "undelivered": Vec::from_iter(undelivered.iter().take(MAX_LISTED).map(describe)),
        }))
    }
}

//! Tells the user where an event went.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    InboxStatus, ListHistory, OwnerError, OwnerService, WaitStatus, inboxes::Inbox,
    messages::user_of, rule::Evidence,
};
use crate::{
    clock::unix_now,
    gossip::MailReach,
    pipeline::{
        Audience, ClientApp, LocalReason, Remark, StoreError,
        files::named_by,
        rights::{Right, Source},
    },
    protocol::{Event, EventId, PublicKey, TopicName},
    store::owners::{
        client_facts::ClientFact,
        deliveries::{Channel, Delivery, DeliveryState, Destination},
    },
    upstream::StreamVerdict,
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

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct EventLocation {
    pub id: EventId,
    pub kind: u16,
    pub author: String,
    #[serde(default)]
    audience: String,
    pub from: Option<String>,
    /// The peer that delivered it, unless the event is kept.
    #[serde(default)]
    pub peer: Option<String>,
    pub local: Option<WhyLocal>,
    pub topics: Vec<TopicReach>,
    pub deliveries: Vec<DeliveryStatus>,
    /// The relays of streams whose answer is not among the deliveries.
    #[serde(default)]
    pub streams: Vec<StreamVerdict>,
    #[serde(default)]
    pub waits: Vec<WaitStatus>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct WhyLocal {
    reason: String,
    pub text: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct TopicReach {
    pub name: TopicName,
    pub private: bool,
    pub neighbors: usize,
    /// Neighbors that have the event, and those that did not answer.
    pub received: usize,
    pub unknown: usize,
    /// The files of the event that no neighbor has.
    #[serde(default)]
    pub files_lacking: u64,
    /// Why a private topic sends nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// For each member with a mailbox, if this gateway has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mail: Vec<MailReach>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DeliveryStatus {
    pub id: EventId,
    pub by: Channel,
    pub to: String,
    pub state: String,
    pub detail: String,
    queued_at: u64,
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

/// A relay's URL, or the npub of a recipient or an author.
pub(super) fn target_name(to: &Destination) -> String {
    user_of(to).map_or_else(|| to.target.clone(), |user| user.npub())
}

pub(super) fn describe(Delivery { id, to, state, detail, queued_at }: Delivery) -> DeliveryStatus {
    DeliveryStatus {
        id,
        by: to.channel,
        to: target_name(&to),
        state: state.name().to_owned(),
        detail,
        queued_at,
    }
}

impl OwnerService {
    /// The topics, neighbors, relays and inboxes that have an event, or why it stayed here.
    /// If `is_brief`, neighbors and streams are left out.
    pub async fn locate(&self, id: EventId, is_brief: bool) -> Result<EventLocation, OwnerError> {
        let mut waits = self.waits_in_store(Some(id)).await?;
        let Some(stored) = self.setup.store.locate(id).await? else {
            if !waits.is_empty() {
                let waits = Vec::from_iter(waits.iter().map(WaitStatus::to_string)).join("\n");
                let why = format!("the event {id} is not stored here yet\n{waits}");
                return Err(OwnerError::Unknown(why));
            }
            return Err(OwnerError::Unknown(format!(
                "the event {id} is not stored here: it never arrived, is ephemeral, or was refused, \
                 replaced or deleted; see `nostr-gateway refused --id {id}`"
            )));
        };
        let peer = self.setup.store.deliverer_of(id).await?.map(|peer| peer.to_string());
        let mut deliveries = self.setup.store.deliveries().of_event(id).await?;
        deliveries.retain(|sent| {
            sent.to.channel != Channel::Outbox || sent.state != DeliveryState::Delivered
        });
        let is_private = |name| self.setup.routing.private.contains(name);
        // A topic may have become public since, and its members must not learn this id.
        let (placement, audience) = (&stored.placement, stored.placement.audience);
        let is_in = |name: &_| audience == Audience::Public || is_private(*name);
        let names: Vec<_> = placement.topics.iter().filter(is_in).collect();
        let probes: Vec<_> =
            names.iter().map(|name| self.setup.gossip.neighbors_with(name, id)).collect();
        let answers = if is_brief { vec![Vec::new(); names.len()] } else { join_all(probes).await };
        let mut topics: Vec<_> = names
            .iter()
            .zip(answers)
            .map(|(name, answers)| {
                let count = |wanted| answers.iter().filter(|answer| **answer == wanted).count();
                let (received, unknown) = (count(Some(true)), count(None));
                TopicReach {
                    name: (*name).clone(),
                    private: is_private(name),
                    neighbors: answers.len(),
                    received,
                    unknown,
                    files_lacking: 0,
                    paused: self.setup.routing.private.pause(name).map(str::to_owned),
                    mail: Vec::new(),
                }
            })
            .collect();
        let files = named_by(&stored.event);
        if !is_brief && !files.is_empty() {
            for topic in topics.iter_mut().filter(|topic| topic.private) {
                topic.files_lacking =
                    self.setup.files.lacking_at_neighbors(&topic.name, &files).await;
            }
        }
        for topic in topics.iter_mut().filter(|topic| topic.private && !is_brief) {
            topic.mail = self.mail_of(&stored.event, &topic.name).await?;
        }
        let remark = Remark::of(&stored.event, placement, &self.setup.routing.private, unix_now());
        // The end of its deferral would not share it.
        let has_no_way_out = audience == Audience::Local(LocalReason::Held)
            && !self.setup.streams.sends_events()
            && self
                .setup
                .store
                .deferred_events()
                .await?
                .iter()
                .any(|deferred| deferred.id == id && deferred.sharing.topics.is_empty());
        let local = match (remark, audience) {
            _ if !deliveries.is_empty() => None,
            // It may have been sent before the pause, which the topic's own line names.
            (Some(Remark::Undeliverable(why)), _)
                if topics.iter().any(|topic| topic.paused.as_deref() == Some(why)) =>
            {
                None
            }
            (Some(Remark::Local(reason)), _) if !has_no_way_out => {
                Some((reason.name(), reason.text()))
            }
            (Some(Remark::Undeliverable(why)), Audience::Private | Audience::Isolated) => {
                Some(("private", why))
            }
            (Some(Remark::Undeliverable(why)), _) => Some((LocalReason::Barred.name(), why)),
            _ if !topics.is_empty() || self.setup.streams.sends_events() => None,
            _ => Some(("no_topic", "neither routes nor plugins put it into a topic")),
        };
        let is_copy = matches!(audience, Audience::Local(reason) if reason != LocalReason::Barred);
        let mut streams =
            if is_brief { Vec::new() } else { self.setup.streams.explain(&stored.event).await? };
        streams.retain(|stream| deliveries.iter().all(|sent| sent.to.target != stream.url));
        waits.extend(streams.iter().filter_map(|stream| WaitStatus::of_stream(id, stream)));
        Ok(EventLocation {
            waits,
            streams,
            id,
            kind: stored.event.kind,
            author: stored.event.pubkey.npub(),
            audience: audience.name().to_owned(),
            from: (!is_copy).then(|| stored.origin.to_string()),
            peer,
            local: local.map(|(reason, text)| WhyLocal {
                reason: reason.to_owned(),
                text: text.to_owned(),
            }),
            topics,
            deliveries: deliveries.into_iter().map(describe).collect(),
        })
    }

    async fn mail_of(
        &self,
        event: &Event,
        topic: &TopicName,
    ) -> Result<Vec<MailReach>, StoreError> {
        let is_sent = self.setup.routing.private.way_out(topic).bars(event, unix_now()).is_none();
        let Some(mailbox) = self.setup.gossip.mailbox(topic).ok().filter(|_| is_sent) else {
            return Ok(Vec::new());
        };
        let names = self.setup.store.peer_names().await?.into_iter();
        mailbox
            .locate(event.id, &names.map(|(peer, name)| (peer.to_string(), name)).collect())
            .await
    }

    /// The lists of an owner that have lately lost many entries.
    pub(super) async fn shrunk_lists(
        &self,
        owner: PublicKey,
    ) -> Result<Vec<ListHistory>, StoreError> {
        let mut shrunk = self.histories(owner).await?;
        shrunk.retain(|list| list.shrunk_at.is_some_and(|at| at + WARN_FOR_S > unix_now()));
        Ok(shrunk)
    }

    /// The owners with their inboxes, and their lists that have shrunk.
    pub async fn owners(&self) -> Result<Vec<OwnerStatus>, OwnerError> {
        let mut owners = Vec::new();
        for owner in self.setup.store.owners().all().iter() {
            let shrunk = self.shrunk_lists(*owner).await?;
            let inbox = self.inboxes.lock().await.get(owner).map(Inbox::status);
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
            Some(id) => self.locate(id, false).await.ok(),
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
            undelivered: undelivered.into_iter().take(MAX_LISTED).map(describe).collect(),
        })
    }
}

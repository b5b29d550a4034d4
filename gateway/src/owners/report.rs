//! Tells the user where an event went.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    InboxStatus, ListHistory, OwnerError, OwnerService, WaitStatus, fate::Fate, inboxes::Inbox,
    messages::user_of, rule::Evidence,
};
use crate::{
    clock::unix_now,
    gossip::MailReach,
    pipeline::{
        Audience, ClientApp, LocalReason, Remark, StoreError,
        rights::{Right, Source},
    },
    protocol::{EventId, PublicKey, TopicName},
    store::owners::{
        client_facts::ClientFact,
        deferred_sharing::LocatedEvent,
        deliveries::{Channel, Delivery, DeliveryState, Destination},
    },
    ways::{Details, Effort, StreamVerdict, TopicReach},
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
    /// The sum of the above, unless the reply is brief.
    #[serde(default)]
    fate: Option<Fate>,
    /// The relays to which `owner send` may send it.
    #[serde(default)]
    can_send_to: BTreeSet<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct WhyLocal {
    reason: String,
    pub text: String,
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
        let waits = self.holds(Some(id)).await?;
        let Some(stored) = self.setup.store.locate(id).await? else {
            return Err(OwnerError::Unknown(self.why_not_stored(id, &waits).await?));
        };

        let audience = stored.placement.audience;
        let is_copy = matches!(audience, Audience::Local(reason) if reason != LocalReason::Barred);
        let mut location = EventLocation {
            id,
            kind: stored.event.kind,
            author: stored.event.pubkey.npub(),
            audience: audience.name().to_owned(),
            from: (!is_copy).then(|| stored.origin.to_string()),
            peer: self.setup.store.deliverer_of(id).await?.map(|peer| peer.to_string()),
            local: None,
            topics: Vec::new(),
            deliveries: Vec::new(),
            streams: Vec::new(),
            waits,
            fate: None,
            can_send_to: BTreeSet::new(),
        };

        let effort = if is_brief { Effort::Brief } else { Effort::Full };
        let reports = self.ways().standing(&stored, effort).await?;
        if !is_brief {
            let fate = self.fate(&stored, &reports).await?;
            location.can_send_to = self.relays_to_offer(&stored, &fate).await?;
            location.fate = Some(fate);
        }

        let mut mail = BTreeMap::<TopicName, Vec<MailReach>>::new();
        for report in reports {
            location.waits.extend(report.owed(id).and_then(|owed| self.wait_of(owed)));
            match report.details {
                Details::Topic(reach) => location.topics.push(reach),
                Details::Mail(topic, reach) => mail.entry(topic).or_default().push(reach),
                Details::Stream(verdict) => location.streams.push(verdict),
                Details::Delivery(delivery) => location.deliveries.push(describe(delivery)),
            }
        }
        for topic in &mut location.topics {
            topic.mail = mail.remove(&topic.name).unwrap_or_default();
        }

        location.local = self.why_local(&stored, &location).await?;
        Ok(location)
    }

    async fn why_not_stored(
        &self,
        id: EventId,
        waits: &[WaitStatus],
    ) -> Result<String, StoreError> {
        if !waits.is_empty() {
            let waits = Vec::from_iter(waits.iter().map(WaitStatus::to_string)).join("\n");
            return Ok(format!("the event {id} is not stored here yet\n{waits}"));
        }

        let missed = self.setup.store.missed_by_removal(id).await?;
        if !missed.is_empty() {
            return Ok(format!("the event {id} is not stored here: {}", missed.join("; ")));
        }
        Ok(format!(
            "the event {id} is not stored here: it never arrived, is ephemeral, or was refused, \
             replaced or deleted; see `nostr-gateway refused --id {id}`"
        ))
    }

    /// Why an event has no way out, if it has none.
    async fn why_local(
        &self,
        stored: &LocatedEvent,
        location: &EventLocation,
    ) -> Result<Option<WhyLocal>, StoreError> {
        let EventLocation { id, topics, deliveries, .. } = location;
        let placement = &stored.placement;
        let audience = placement.audience;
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
                .any(|deferred| deferred.id == *id && deferred.sharing.topics.is_empty());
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
        Ok(local
            .map(|(reason, text)| WhyLocal { reason: reason.to_owned(), text: text.to_owned() }))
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

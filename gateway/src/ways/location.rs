//! Tells the user where an event went.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Details, Effort, StreamVerdict, TopicReach, WaitStatus, Ways, fate::Fate};
use crate::{
    clock::unix_now,
    deliveries::user_of,
    gossip::MailReach,
    owners::OwnerError,
    pipeline::{Audience, LocalReason, Remark, StoreError},
    protocol::{EventId, TopicName},
    store::owners::{
        deferred_sharing::LocatedEvent,
        deliveries::{Channel, Delivery, Destination},
    },
};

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

/// A relay's URL, or the npub of a recipient or an author.
pub(super) fn target_name(to: &Destination) -> String {
    user_of(to).map_or_else(|| to.target.clone(), |user| user.npub())
}

impl From<Delivery> for DeliveryStatus {
    fn from(Delivery { id, to, state, detail, queued_at }: Delivery) -> Self {
        Self {
            id,
            by: to.channel,
            to: target_name(&to),
            state: state.name().to_owned(),
            detail,
            queued_at,
        }
    }
}

impl Ways {
    /// The topics, neighbors, relays and inboxes that have an event, or why it stayed here.
    /// If `is_brief`, neighbors and streams are left out.
    pub async fn locate(&self, id: EventId, is_brief: bool) -> Result<EventLocation, OwnerError> {
        let waits = self.waits_before_sharing(Some(id)).await?;
        let Some(stored) = self.store.locate(id).await? else {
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
            peer: self.store.deliverer_of(id).await?.map(|peer| peer.to_string()),
            local: None,
            topics: Vec::new(),
            deliveries: Vec::new(),
            streams: Vec::new(),
            waits,
            fate: None,
            can_send_to: BTreeSet::new(),
        };

        let effort = if is_brief { Effort::Brief } else { Effort::Full };
        let reports = self.standing(&stored, effort).await?;
        if !is_brief {
            let fate = self.fate(&stored, &reports).await?;
            location.can_send_to = self.deliveries.relays_to_offer(&stored, &fate).await?;
            location.fate = Some(fate);
        }

        let mut mail = BTreeMap::<TopicName, Vec<MailReach>>::new();
        for report in reports {
            location.waits.extend(report.owed(id).and_then(|owed| self.wait_of(owed)));
            match report.details {
                Details::Topic(reach) => location.topics.push(reach),
                Details::Mail(topic, reach) => mail.entry(topic).or_default().push(reach),
                Details::Stream(verdict) => location.streams.push(verdict),
                Details::Delivery(delivery) => location.deliveries.push(delivery.into()),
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

        let missed = self.store.missed_by_removal(id).await?;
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
        let remark = Remark::of(&stored.event, placement, &self.routing.private, unix_now());
        // The end of its deferral would not share it.
        let has_no_way_out = audience == Audience::Local(LocalReason::NewAuthor)
            && !self.streams.sends_events()
            && self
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
            _ if !topics.is_empty() || self.streams.sends_events() => None,
            _ => Some(("no_topic", "neither routes nor plugins put it into a topic")),
        };
        Ok(local
            .map(|(reason, text)| WhyLocal { reason: reason.to_owned(), text: text.to_owned() }))
    }
}

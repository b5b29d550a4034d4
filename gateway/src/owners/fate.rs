//! Sums up what has become of an event, and sends an owner's event to the relays that lack it.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    OwnerError, OwnerService,
    outbox::{MAX_RELAYS_PER_MENTION, barred, mentions},
};
use crate::{
    pipeline::{
        EventReader, Origin, Role, Scope, StoreError, Viewer, event::origin::is_from_replica,
        sending::Standing,
    },
    protocol::{Event, EventId, Filter, kinds, normal_url},
    store::owners::{
        deferred_sharing::LocatedEvent,
        deliveries::{Channel, DeliveryState, Destination},
    },
    upstream::relays::Purpose,
    ways::{Details, Effort, Report},
};

/// The events of one deletion whose relays are looked up.
const MAX_TARGETS: usize = 100;

/// The relays of an event, each in one list.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Fate {
    /// A client has published it here, and the gateway cannot have passed it on. That client may have, itself.
    pub is_only_here: bool,
    pub delivered: BTreeSet<String>,
    pub pending: BTreeSet<String>,
    pub failed: BTreeSet<String>,
}

impl Fate {
    /// Sorts the relays into their lists.
    fn at_relays(origin: &Origin, reports: &[Report]) -> Self {
        let mut fate = Self::default();
        if let Origin::Upstream { url, .. } = origin {
            fate.delivered.extend(normal_url(url));
        }

        for Report { standing, details } in reports {
            let url = match details {
                Details::Stream(verdict) => &verdict.url,
                Details::Delivery(delivery)
                    if matches!(delivery.to.channel, Channel::Relay | Channel::Stream) =>
                {
                    &delivery.to.target
                }
                _ => continue,
            };
            let list = match standing {
                Standing::Delivered => &mut fate.delivered,
                Standing::Owed { .. } => &mut fate.pending,
                Standing::Failed(_) => &mut fate.failed,
                Standing::NotSelected(_) | Standing::Unknown => continue,
            };
            list.extend(normal_url(url));
        }

        // A stream and the outbox can have the same relay. The better standing counts.
        fate.pending = &fate.pending - &fate.delivered;
        fate.failed = &(&fate.failed - &fate.pending) - &fate.delivered;
        fate
    }
}

impl OwnerService {
    pub(super) async fn fate(
        &self,
        stored: &LocatedEvent,
        reports: &[Report],
    ) -> Result<Fate, StoreError> {
        let store = &self.setup.store;
        let origin = Origin::of_log_name(&stored.origin);

        // A missing confirmation proves nothing: gossip has none, and a relay's answer can be lost.
        let mut may_be_elsewhere = !matches!(origin, Origin::Client { .. })
            || is_from_replica(&stored.origin)
            || store.has_relay_copies(stored.event.id).await?
            || (!stored.placement.audience.is_private()
                && store.may_have_sent_unrecorded(stored.event.created_at).await?);
        for Report { standing, details } in reports {
            may_be_elsewhere |= match details {
                Details::Topic(reach) => {
                    reach.neighbors > 0 || store.has_had_members(&reach.name).await?
                }
                Details::Stream(_) => !matches!(standing, Standing::NotSelected(_)),
                _ => matches!(standing, Standing::Delivered | Standing::Unknown),
            };
        }
        Ok(Fate { is_only_here: !may_be_elsewhere, ..Fate::at_relays(&origin, reports) })
    }

    /// The relays to which streams or `sync` have sent the events that a deletion names.
    async fn relays_with_targets(&self, deletion: &Event) -> Result<Vec<String>, StoreError> {
        let mut urls = Vec::new();
        for id in deletion.tag_values("e").filter_map(EventId::parse).take(MAX_TARGETS) {
            let receipts = self.setup.store.deliveries().of_event(id).await?.into_iter();
            let delivered = receipts.filter(|receipt| {
                receipt.to.channel == Channel::Stream && receipt.state == DeliveryState::Delivered
            });
            urls.extend(delivered.map(|receipt| receipt.to.target));
        }
        Ok(urls)
    }

    /// The relays to which [`Self::send`] may send an event: those that the outbox would choose, unless they have it or
    /// are about to get it. None for an event that is not an owner's, or not public. Nor for a repost of a
    /// deleted or hidden event: it has that text inside, and no one sees it here.
    pub(super) async fn relays_to_offer(
        &self,
        stored: &LocatedEvent,
        fate: &Fate,
    ) -> Result<BTreeSet<String>, StoreError> {
        let (store, event) = (&self.setup.store, &stored.event);
        if !store.owners().contains(&event.pubkey)
            || barred(stored).is_some()
            || !self.is_shown_to_relays(event.id).await?
            || store.reposts_withdrawn_event(event.clone()).await?
        {
            return Ok(BTreeSet::new());
        }

        let mut urls = store.relays_outdated_by(event.clone()).await?;
        if event.kind == kinds::DELETION {
            urls.extend(self.relays_with_targets(event).await?);
        }
        urls.extend(self.relays_of(event.pubkey, "write").await?);
        for user in mentions(event) {
            urls.extend(
                self.relays_of(user, "read").await?.into_iter().take(MAX_RELAYS_PER_MENTION),
            );
        }

        // While the outbox is off, what is pending there does not move.
        let is_moving = self.outbox().config.enabled;
        let is_served =
            |url: &str| fate.delivered.contains(url) || (is_moving && fate.pending.contains(url));
        urls.retain(|url| normal_url(url).is_some_and(|url| !is_served(&url)));
        Ok(urls)
    }

    /// False for a hidden event.
    async fn is_shown_to_relays(&self, id: EventId) -> Result<bool, StoreError> {
        let filter = Filter { ids: Some(vec![id]), ..Filter::default() };
        let viewer = Viewer::from(Role::Relay { gets_local: false });
        let found = self.setup.store.count(vec![filter], Scope::All, viewer.into()).await?;
        Ok(found.count > 0)
    }

    /// Sends an owner's event to some of the relays that `where` offers for it, also while the outbox is off.
    ///
    /// # Errors
    /// If one of them is not offered.
    pub async fn send(&self, id: EventId, relays: &BTreeSet<String>) -> Result<(), OwnerError> {
        let unknown = || OwnerError::Unknown(format!("the event {id} is not stored here"));
        let stored = self.setup.store.locate(id).await?.ok_or_else(unknown)?;
        if let Some(why) = barred(&stored) {
            return Err(OwnerError::Refused(format!("the event was not sent: {why}")));
        }

        let reports = self.ways().standing(&stored, Effort::Full).await?;
        let fate = self.fate(&stored, &reports).await?;
        if relays.is_empty() || !relays.is_subset(&self.relays_to_offer(&stored, &fate).await?) {
            let why = "the event was not sent: the relays that lack it are others now";
            return Err(OwnerError::Refused(why.to_owned()));
        }

        let destinations = Vec::from_iter(
            relays.iter().map(|url| Destination { channel: Channel::Relay, target: url.clone() }),
        );
        let queued = self.enqueue(id, destinations.clone()).await;
        queued.map_err(|reason| OwnerError::Refused(reason.text.to_string()))?;
        if self.outbox().config.enabled {
            return Ok(());
        }

        // The queue stands still, so each relay gets one attempt now.
        let attempts = destinations.iter().map(|to| self.attempt_once(to, &stored));
        Ok(join_all(attempts).await.into_iter().collect::<Result<(), _>>()?)
    }

    async fn attempt_once(
        &self,
        to: &Destination,
        stored: &LocatedEvent,
    ) -> Result<(), StoreError> {
        let events = std::slice::from_ref(stored);
        let mut result = self.send_to_relay(to, events, Purpose::Command).await;

        // The first attempt may only have shown that the relay demands authentication.
        if result.is_err() && self.setup.relays.relays.get(&to.target).demands_auth() {
            result = self.send_to_relay(to, events, Purpose::Command).await;
        }
        match result {
            Ok(()) => Ok(()),
            Err(retry) => self.finish(stored.event.id, to, Some(&retry.why)).await,
        }
    }
}

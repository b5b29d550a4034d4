//! Sends an owner's event to the relays that lack it, when the operator asks for that.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use super::{
    Deliveries,
    outbox::{MAX_RELAYS_PER_MENTION, barred, mentions},
};
use crate::{
    owners::OwnerError,
    pipeline::{EventReader, Role, Scope, StoreError, Viewer},
    protocol::{Event, EventId, Filter, kinds, normal_url},
    store::owners::{
        deferred_sharing::LocatedEvent,
        deliveries::{Channel, DeliveryState, Destination},
    },
    upstream::relays::Purpose,
    ways::Fate,
};

/// The events of one deletion whose relays are looked up.
const MAX_TARGETS: usize = 100;

impl Deliveries {
    /// The relays to which an event may be sent: those that the outbox would choose, unless they have it or
    /// are about to get it. None for an event that is not an owner's, or not public. Nor for a repost of a
    /// deleted or hidden event: it has that text inside, and no one sees it here.
    pub(crate) async fn relays_to_offer(
        &self,
        stored: &LocatedEvent,
        fate: &Fate,
    ) -> Result<BTreeSet<String>, StoreError> {
        let (store, event) = (&self.setup.store, &stored.event);
        if !store.owners().contains(&event.pubkey)
            || barred(stored).is_some()
            || self.is_kept_back(event).await?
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

    /// False for a hidden event.
    async fn is_shown_to_relays(&self, id: EventId) -> Result<bool, StoreError> {
        let filter = Filter { ids: Some(vec![id]), ..Filter::default() };
        let viewer = Viewer::from(Role::Relay { gets_local: false });
        let found = self.setup.store.count(vec![filter], Scope::All, viewer.into()).await?;
        Ok(found.count > 0)
    }

    /// Queues an event for some of [`Self::relays_to_offer`], also while the outbox is off.
    pub(crate) async fn send_on_request(
        &self,
        stored: &LocatedEvent,
        relays: &BTreeSet<String>,
    ) -> Result<(), OwnerError> {
        let destinations = Vec::from_iter(
            relays.iter().map(|url| Destination { channel: Channel::Relay, target: url.clone() }),
        );
        let queued = self.enqueue(stored.event.id, destinations.clone()).await;
        queued.map_err(|reason| OwnerError::Refused(reason.text.to_string()))?;
        if self.outbox().config.enabled {
            return Ok(());
        }

        // The queue stands still, so each relay gets one attempt now.
        let attempts = destinations.iter().map(|to| self.attempt_once(to, stored));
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

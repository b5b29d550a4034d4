//! Sums up what has become of an event, and lets the operator send it to the relays that lack it.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Details, Effort, Report, Ways};
use crate::{
    deliveries::barred,
    owners::OwnerError,
    pipeline::{Origin, StoreError, event::origin::is_from_replica, sending::Standing},
    protocol::{EventId, normal_url},
    store::owners::{deferred_sharing::LocatedEvent, deliveries::Channel},
};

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

impl Ways {
    pub(super) async fn fate(
        &self,
        stored: &LocatedEvent,
        reports: &[Report],
    ) -> Result<Fate, StoreError> {
        let store = &self.store;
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

    /// Sends an owner's event to some of the relays that `where` offers for it, also while the outbox is off.
    ///
    /// # Errors
    /// If one of them is not offered.
    pub async fn send(&self, id: EventId, relays: &BTreeSet<String>) -> Result<(), OwnerError> {
        let unknown = || OwnerError::Unknown(format!("the event {id} is not stored here"));
        let stored = self.store.locate(id).await?.ok_or_else(unknown)?;
        if let Some(why) = barred(&stored) {
            return Err(OwnerError::Refused(format!("the event was not sent: {why}")));
        }

        let reports = self.standing(&stored, Effort::Full).await?;
        let fate = self.fate(&stored, &reports).await?;
        if relays.is_empty()
            || !relays.is_subset(&self.deliveries.relays_to_offer(&stored, &fate).await?)
        {
            let why = "the event was not sent: the relays that lack it are others now";
            return Err(OwnerError::Refused(why.to_owned()));
        }

        self.deliveries.send_on_request(&stored, relays).await
    }
}

//! The outbox and the inboxes as ways out. Both have their queues in the table `deliveries`.

use futures_util::FutureExt;

use super::{Asked, Details, Effort, Owed, OwedEvent, Recipient, Report, Way};
use crate::{
    pipeline::sending::Standing,
    store::{
        Store,
        owners::{
            deferred_sharing::LocatedEvent,
            deliveries::{Channel, Delivery, DeliveryState},
        },
        waiting::{Wait, WaitingEvent},
    },
};

pub(super) struct DeliveryQueue<'a> {
    pub store: &'a Store,
    pub channels: &'static [Channel],
}

impl Way for DeliveryQueue<'_> {
    fn standing<'a>(&'a self, stored: &'a LocatedEvent, _: Effort) -> Asked<'a, Vec<Report>> {
        async {
            let mut deliveries = self.store.deliveries().of_event(stored.event.id).await?;
            deliveries.retain(|one| self.channels.contains(&one.to.channel));

            // Such a row only says that the relays were chosen.
            deliveries.retain(|one| {
                one.to.channel != Channel::Outbox || one.state != DeliveryState::Delivered
            });
            Ok(deliveries.into_iter().map(report).collect())
        }
        .boxed()
    }

    fn owed(&self) -> Asked<'_, Owed> {
        async {
            let mut owed = Owed::default();
            for WaitingEvent { id, wait, since } in self.store.waiting_events(None).await? {
                if let Wait::Delivery { to, detail } = wait
                    && self.channels.contains(&to.channel)
                {
                    owed.events.push(OwedEvent { id, to: Recipient::Delivery(to, detail), since });
                }
            }
            Ok(owed)
        }
        .boxed()
    }
}

pub(super) fn report(delivery: Delivery) -> Report {
    let detail = delivery.detail.clone();
    let standing = match delivery.state {
        DeliveryState::Pending => Standing::Owed { since: delivery.queued_at },
        DeliveryState::Delivered => Standing::Delivered,
        DeliveryState::Withheld => Standing::NotSelected(detail),
        DeliveryState::Failed | DeliveryState::Dismissed | DeliveryState::Removed => {
            Standing::Failed(detail)
        }
    };
    Report { standing, details: Details::Delivery(delivery) }
}

//! The five ways by which events leave: topics, mail, streams, the outbox and inboxes.
//!
//! Each keeps its own queue, and answers through [`Way`]. `where`, `waiting`, `can-retire` and `topic leave` ask only
//! [`Ways`], so none of them can overlook one. What also works in a stopped gateway, like limits and restores, reads
//! the same saved state in `store/sending/owed.rs`.

mod deliveries;
mod fate;
mod location;
mod mail;
mod streams;
mod topics;
mod waits;

use std::sync::Arc;

use futures_util::future::{BoxFuture, try_join_all};

pub use fate::Fate;
pub use location::{DeliveryStatus, EventLocation};
pub use streams::StreamVerdict;
pub use topics::TopicReach;
pub use waits::{WaitStatus, WaitingEvents};

use crate::{
    deliveries::Deliveries,
    gossip::{Gossip, MailReach},
    pipeline::{Routing, StoreError, StreamRelay, sending::Standing},
    protocol::{EventId, TopicName},
    store::{
        Store,
        owners::{
            deferred_sharing::LocatedEvent,
            deliveries::{Channel, Delivery, Destination},
        },
    },
    upstream::Streams,
};

/// One way out of the gateway.
trait Way: Send + Sync {
    /// What has become of a stored event, at each destination of this way.
    fn standing<'a>(&'a self, stored: &'a LocatedEvent, effort: Effort) -> Asked<'a, Vec<Report>>;

    /// The events that wait for this way.
    fn owed(&self) -> Asked<'_, Owed>;
}

type Asked<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effort {
    /// Leaves out what needs the network or several queries.
    Brief,
    Full,
}

/// The standing of an event at one destination.
pub struct Report {
    pub standing: Standing,
    pub details: Details,
}

impl Report {
    /// The same as [`Ways::owed`] says of this event, if it waits.
    pub fn owed(&self, id: EventId) -> Option<OwedEvent> {
        let Standing::Owed { since } = self.standing else { return None };
        let to = match &self.details {
            Details::Topic(reach) => Recipient::Topic(reach.name.clone()),
            Details::Mail(topic, _) => Recipient::Mail(topic.clone()),
            Details::Stream(StreamVerdict { name, url, .. }) => Recipient::Stream(StreamRelay {
                stream: name.as_str().into(),
                url: url.as_str().into(),
            }),
            Details::Delivery(Delivery { to, detail, .. }) => {
                Recipient::Delivery(to.clone(), detail.clone())
            }
        };
        Some(OwedEvent { id, to, since })
    }
}

/// What a way knows beyond the standing, as `where` shows it.
pub enum Details {
    Topic(TopicReach),
    Mail(TopicName, MailReach),
    Stream(StreamVerdict),
    Delivery(Delivery),
}

/// Where an event waits to go.
#[derive(Clone)]
pub enum Recipient {
    /// The other members.
    Topic(TopicName),
    /// The relays of the members' mailboxes.
    Mail(TopicName),
    Stream(StreamRelay),
    /// A stream that will list it in a problem, and not send it by itself.
    StoppedBy(Arc<str>),
    /// With the reason why the last attempt has failed.
    Delivery(Destination, String),
}

pub struct OwedEvent {
    pub id: EventId,
    pub to: Recipient,
    /// Unix seconds.
    pub since: u64,
}

#[derive(Default)]
pub struct Owed {
    pub events: Vec<OwedEvent>,
    /// The events that streams no longer try to send, until the operator retries or dismisses them.
    pub undecided: Vec<EventId>,
    /// The topics whose events stay here for now, each with the reason.
    pub obstacles: Vec<(TopicName, String)>,
    /// The search has stopped at a limit, so more may be owed.
    pub is_partial: bool,
}

impl Owed {
    fn merged(parts: Vec<Self>) -> Self {
        let mut all = Self::default();
        for Self { events, undecided, obstacles, is_partial } in parts {
            all.undecided.extend(undecided);
            all.events.extend(events);
            all.obstacles.extend(obstacles);
            all.is_partial |= is_partial;
        }
        all
    }
}

/// The parts of a running gateway that send events.
#[derive(Clone)]
pub struct Ways {
    pub store: Arc<Store>,
    pub routing: Arc<Routing>,
    pub gossip: Arc<Gossip>,
    pub files: Arc<nostr_gateway_files::Files>,
    pub streams: Arc<Streams>,
    pub deliveries: Arc<Deliveries>,
}

impl Ways {
    fn all(&self) -> [Box<dyn Way + '_>; 5] {
        let deliveries = |channels| deliveries::DeliveryQueue { store: &self.store, channels };
        [
            Box::new(mail::Mail(self)),
            Box::new(topics::Topics(self)),
            Box::new(streams::StreamRelays(self)),
            Box::new(deliveries(&[Channel::Outbox, Channel::Relay])),
            Box::new(deliveries(&[Channel::Inbox])),
        ]
    }

    pub async fn standing(
        &self,
        stored: &LocatedEvent,
        effort: Effort,
    ) -> Result<Vec<Report>, StoreError> {
        let ways = self.all();
        let asked = Vec::from_iter(ways.iter().map(|way| way.standing(stored, effort)));
        Ok(try_join_all(asked).await?.into_iter().flatten().collect())
    }

    pub async fn owed(&self) -> Result<Owed, StoreError> {
        let ways = self.all();
        let asked = Vec::from_iter(ways.iter().map(|way| way.owed()));
        Ok(Owed::merged(try_join_all(asked).await?))
    }
}

//! Finds the inboxes of a recipient, and sends the queued direct messages to them.

use url::Url;

use super::{
    Deliveries,
    dispatcher::{Retry, Timing},
};
use crate::{
    clock::unix_now,
    gossip::inbox::{self as transport, InboxConnection},
    pipeline::StoreError,
    protocol::{
        PublicKey, hex,
        inbox::{CARD, Card, InboxReply},
    },
    store::owners::{
        deferred_sharing::LocatedEvent,
        deliveries::{Channel, Destination},
    },
    upstream::follow::AddressRules,
};

/// `p` tags that are used. Some clients name an encryption key beside the recipient.
pub(crate) const MAX_RECIPIENTS: usize = 4;
/// Inboxes of one recipient that get a message.
const MAX_INBOXES: usize = 3;
/// After a failure, wait this many times as long as the proofs of work took.
const WORK_BACKOFF: u32 = 100;

pub(crate) fn destination(card: &Card) -> Destination {
    Destination {
        channel: Channel::Inbox,
        target: format!("{}:{}", card.user, hex::encode(&card.endpoint)),
    }
}

/// The user whose key is at the start of a target.
pub(crate) fn user_of(to: &Destination) -> Option<PublicKey> {
    PublicKey::parse(to.target.split(':').next()?)
}

impl Deliveries {
    /// A user's valid cards, newest first.
    pub(crate) async fn cards(&self, user: PublicKey) -> Result<Vec<Card>, StoreError> {
        let events = self.setup.store.newest_of_kind(user, CARD).await?;
        Ok(events.iter().filter_map(|event| Card::read(event, unix_now())).collect())
    }

    /// The cards of other gateways that this one may connect to.
    pub(crate) async fn usable(&self, cards: Vec<Card>) -> Vec<Card> {
        let own = self.setup.own_inboxes.lock().await;
        let others = cards.into_iter().filter(|card| {
            own.get(&card.user).is_none_or(|inbox| inbox.endpoint() != card.endpoint)
        });
        others.filter_map(|card| self.permitted(card)).take(MAX_INBOXES).collect()
    }

    /// Removes the ways that the settings forbid. A stranger's card must not lead into the local network.
    pub(crate) fn permitted(&self, mut card: Card) -> Option<Card> {
        let configured = transport::configured_relays(&self.setup.endpoint);
        let is_public = |url: &Url| {
            let rest = url.as_str().strip_prefix("https:");
            rest.is_some_and(|rest| AddressRules::default().read(&format!("wss:{rest}")).is_ok())
        };
        card.iroh_relay = card
            .iroh_relay
            .filter(|url| configured.contains(url) || !configured.is_empty() && is_public(url));
        card.address = card.address.filter(|_| self.setup.connects_directly);
        (card.iroh_relay.is_some() || card.address.is_some()).then_some(card)
    }

    pub(super) async fn send_to_inbox(
        &self,
        to: &Destination,
        wraps: &[LocatedEvent],
    ) -> Result<(), Retry> {
        let cards = self.usable(self.cards(user_of(to).ok_or("no recipient")?).await?).await;
        if cards.is_empty() {
            return Err("the recipient's card has expired or was withdrawn".into());
        }
        let card = cards.iter().find(|card| destination(card) == *to);
        // The recipient may have moved to another gateway while the messages waited.
        for wrap in wraps {
            let tried = self.setup.store.deliveries().of_event(wrap.event.id).await?;
            let mut new: Vec<_> = cards.iter().map(destination).collect();
            new.retain(|new| tried.iter().all(|delivery| delivery.to != *new));
            if !new.is_empty() && tried.len() < MAX_RECIPIENTS * MAX_INBOXES {
                self.enqueue(wrap.event.id, new).await?;
            }
            if card.is_none() {
                self.withhold(wrap.event.id, to, "the recipient has another inbox now").await?;
            }
        }
        let Some(card) = card else { return Ok(()) };
        let mut connection = InboxConnection::open(&self.setup.endpoint, card).await?;
        let sending = async {
            for wrap in wraps {
                if self.finish_if_removed(wrap.event.id, to).await? {
                    continue;
                }
                let failure = match connection.deliver(&wrap.event, &self.work).await {
                    Some(InboxReply::Accepted) => None,
                    Some(InboxReply::Refused) => Some("the recipient's gateway refused it"),
                    Some(_) => return Err(Retry::from("the recipient's inbox is full or busy")),
                    None => return Err("the connection to the inbox failed".into()),
                };
                self.finish(wrap.event.id, to, failure).await?;
            }
            Ok(())
        };
        let result = sending.await;
        let min_delay = connection.worked * WORK_BACKOFF;
        // In the background, so that the next message need not wait for it.
        self.setup.tasks.spawn("inbox close", connection.close());
        result.map_err(|retry| Retry { timing: Timing::Backoff { min_delay }, ..retry })
    }
}

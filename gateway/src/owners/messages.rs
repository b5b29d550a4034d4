//! Sends the direct messages of local clients to the inboxes of their recipients.

use url::Url;

use super::{
    OwnerService,
    dispatcher::{Retry, Timing},
};
use crate::{
    clock::unix_now,
    gossip::inbox::{self as transport, InboxConnection},
    pipeline::{
        ClientApp, LocalReason, Origin, PublishResult, RelayHost, StoreError, Target,
        event::refusals::{Cause, Grounds, Subject},
        rights::viewer::parties,
    },
    protocol::{
        Event, PublicKey, Reason, hex,
        inbox::{CARD, Card, InboxReply, MAX_WRAP_BYTES},
    },
    store::owners::{
        client_facts::ClientFact,
        deferred_sharing::LocatedEvent,
        deliveries::{Channel, Destination},
    },
    upstream::follow::AddressRules,
};

/// `p` tags that are used. Some clients name an encryption key beside the recipient.
const MAX_RECIPIENTS: usize = 4;
/// Inboxes of one recipient that get a message.
const MAX_INBOXES: usize = 3;
/// Gift wraps are backdated by up to two days (NIP-59). Older ones are copies.
const MAX_AGE_S: u64 = 3 * 86_400;
/// After a failure, wait this many times as long as the proofs of work took.
const WORK_BACKOFF: u32 = 100;

fn destination(card: &Card) -> Destination {
    Destination {
        channel: Channel::Inbox,
        target: format!("{}:{}", card.user, hex::encode(&card.endpoint)),
    }
}

/// The user whose key is at the start of a target.
pub(super) fn user_of(to: &Destination) -> Option<PublicKey> {
    PublicKey::parse(to.target.split(':').next()?)
}

impl OwnerService {
    pub(super) async fn publish_message(
        &self,
        wrap: Event,
        origin: Origin,
        app: ClientApp,
    ) -> PublishResult {
        let owners = self.setup.store.owners();
        let is_owner = origin
            .viewer()
            .is_some_and(|viewer| viewer.keys().iter().any(|key| owners.contains(key)));
        let is_new = wrap.created_at >= unix_now().saturating_sub(MAX_AGE_S);
        if !is_new || wrap.is_protected() || !is_owner && app.host != RelayHost::Loopback {
            let outcome = self.submit(wrap, origin, Target::ROUTED).await;
            let text = (app.host == RelayHost::Localhost && outcome.ok() == (true, "".into()))
                .then(|| format!("stored here only: {}", LocalReason::Localhost.text()).into());
            return (outcome, text);
        }
        let subject = Subject::of(&wrap, &origin);
        let (id, to) = match self.destinations(&wrap).await {
            Ok(to) => (wrap.id, to),
            Err(reason) => {
                return self.refuse(subject, Grounds::unverified(Cause::Routing, reason));
            }
        };
        let outcome = self.submit(wrap, origin, Target::ROUTED).await;
        if to.is_empty() || outcome.refusal().is_some() {
            return (outcome, None);
        }
        match self.enqueue(id, to).await {
            Ok(()) => (outcome, Some("queued for the recipient's gateway".into())),
            Err(reason) => self.refuse(subject, Grounds::verified(Cause::Routing, reason)),
        }
    }

    /// The inboxes for a gift wrap; none if its recipient reads it here.
    async fn destinations(&self, wrap: &Event) -> Result<Vec<Destination>, Reason> {
        let (now, mut to, mut has_card) = (unix_now(), Vec::new(), false);
        let mut is_read_here =
            self.setup.inbox.store_undeliverable || !self.setup.routing.route(wrap, now).is_empty();
        let recipients: Vec<_> = parties(wrap).take(MAX_RECIPIENTS).collect();
        for &user in &recipients {
            is_read_here |= self.setup.store.owners().contains(&user)
                || self.clients.lock().knows(ClientFact::User(user), now);
            let cards = self.cards(user).await.map_err(|_| Reason::error("the store failed"))?;
            has_card |= !cards.is_empty();
            to.extend(self.usable(cards).await.iter().map(destination));
        }
        let why = match recipients.last() {
            _ if !to.is_empty() && wrap.json().len() <= MAX_WRAP_BYTES => return Ok(to),
            _ if is_read_here => return Ok(Vec::new()),
            _ if !to.is_empty() => format!("inboxes take at most {} KiB", MAX_WRAP_BYTES >> 10),
            _ if has_card => {
                "the recipient's inbox cannot be reached with this gateway's settings \
                              (inbox.direct, endpoint.iroh_relays)"
                    .to_owned()
            }
            Some(user) => format!("no inbox is known for {}", user.npub()),
            None => "the gift wrap names no recipient".to_owned(),
        };
        Err(Reason::error(format!("{why}; nothing was sent")))
    }

    /// A user's valid cards, newest first.
    async fn cards(&self, user: PublicKey) -> Result<Vec<Card>, StoreError> {
        let events = self.setup.store.newest_of_kind(user, CARD).await?;
        Ok(events.iter().filter_map(|event| Card::read(event, unix_now())).collect())
    }

    /// The cards of other gateways that this one may connect to.
    async fn usable(&self, cards: Vec<Card>) -> Vec<Card> {
        let own = self.inboxes.lock().await;
        let others = cards.into_iter().filter(|card| {
            own.get(&card.user).is_none_or(|inbox| inbox.endpoint() != card.endpoint)
        });
        others.filter_map(|card| self.permitted(card)).take(MAX_INBOXES).collect()
    }

    /// Removes the ways that the settings forbid. A stranger's card must not lead into the local network.
    pub(super) fn permitted(&self, mut card: Card) -> Option<Card> {
        let configured = transport::configured_relays(&self.setup.endpoint);
        let is_public = |url: &Url| {
            let rest = url.as_str().strip_prefix("https:");
            rest.is_some_and(|rest| AddressRules::default().read(&format!("wss:{rest}")).is_ok())
        };
        card.iroh_relay = card
            .iroh_relay
            .filter(|url| configured.contains(url) || !configured.is_empty() && is_public(url));
        card.address = card.address.filter(|_| self.setup.inbox.direct);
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

//! Sends an owner's events to their write relays, and to the read relays of the users they mention (NIP-65).

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use tokio::time::timeout;
use url::Url;

use super::{OwnerService, dispatcher::Retry, messages::user_of};
use crate::{
    clock::unix_now,
    pipeline::{Audience, StoreError, WayOut, Withheld},
    protocol::{Event, EventId, Filter, Prefix, PublicKey, Reason, kinds},
    store::owners::{
        deliveries::{Channel, Destination},
        held_events::LocatedEvent,
    },
    upstream::{
        client::{RelayClient, RelayClientError},
        follow::{
            AddressRules,
            lists::{self, RELAY_LIST},
        },
        ok_message::{self, OkAction},
        one_time_sync::{self, SharedSyncCounts, SyncRequest, SyncServices},
    },
};

/// The stream as which plugins see these events. No `[[upstream]]` can have this name.
const STREAM: &str = "@outbox";
const MAX_MENTIONS: usize = 20;
const MAX_RELAYS_PER_MENTION: usize = 4;
const MAX_DELETED: usize = 100;
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const ARTICLE: u16 = 30_023;
const REPORT: u16 = 1_984;

/// The users to notify. In lists, deletions and reports, a `p` tag is not a mention.
fn mentions(event: &Event) -> impl Iterator<Item = PublicKey> {
    let notifies = event.kind == ARTICLE
        || event.class() == kinds::Class::Regular
            && !matches!(event.kind, kinds::DELETION | REPORT);
    event.tag_values("p").filter_map(PublicKey::parse).take(if notifies { MAX_MENTIONS } else { 0 })
}

impl OwnerService {
    pub(super) async fn queue_for_relays(
        &self,
        id: EventId,
        author: PublicKey,
    ) -> Result<(), Reason> {
        if !self.setup.outbox.enabled {
            return Ok(());
        }
        // The stored event decides: plugins may have made it private, and duplicates are not verified.
        let stored =
            self.setup.store.locate(id).await.map_err(|_| Reason::error("the store failed"))?;
        let is_shared = stored.is_some_and(|stored| {
            stored.event.pubkey == author && stored.placement.audience == Audience::Public
        });
        if !is_shared {
            return Ok(());
        }
        self.enqueue(id, vec![Destination { channel: Channel::Outbox, target: author.to_string() }])
            .await
    }

    /// Queues events of one author for their relays.
    pub(super) async fn choose_relays(
        &self,
        outbox: &Destination,
        events: &[LocatedEvent],
    ) -> Result<(), Retry> {
        let (store, author) = (&self.setup.store, user_of(outbox).ok_or("no author")?);
        if self.relays_of(author, "write").await?.is_empty() {
            self.fetch(author, [author].into(), RELAY_LIST).await?;
        }
        let own = self.relays_of(author, "write").await?;
        if own.is_empty() {
            return Err("the owner has no relay list (kind 10002) with a usable write relay".into());
        }
        // These do not wait for the lists of others.
        for stored in events {
            self.queue_for(stored.event.id, own.iter().cloned().collect()).await?;
        }
        let mentioned: BTreeSet<_> =
            events.iter().flat_map(|stored| mentions(&stored.event)).collect();
        let is_fetched = mentioned.is_empty() || self.fetch(author, mentioned, RELAY_LIST).await?;
        let mut result = Ok(());
        for LocatedEvent { event, .. } in events {
            let (mut urls, mut is_complete) = (BTreeSet::new(), true);
            for user in mentions(event) {
                let relays = self.relays_of(user, "read").await?;
                is_complete &= is_fetched || !relays.is_empty();
                urls.extend(relays.into_iter().take(MAX_RELAYS_PER_MENTION));
            }
            let deleted = event.tag_values("e").filter(|_| event.kind == kinds::DELETION);
            for id in deleted.filter_map(EventId::parse).take(MAX_DELETED) {
                let mut sent = store.deliveries_of(id).await?;
                sent.retain(|sent| sent.to.channel == Channel::Relay && sent.state == "delivered");
                urls.extend(sent.into_iter().map(|sent| sent.to.target));
            }
            self.queue_for(event.id, urls).await?;
            if is_complete {
                self.finish(event.id, outbox, None).await?
            } else {
                result = Err("cannot look up the relays of mentioned users".into())
            }
        }
        result
    }

    /// Queues an event for those of the relays that it was never queued for.
    async fn queue_for(&self, id: EventId, mut urls: BTreeSet<String>) -> Result<(), StoreError> {
        for delivery in self.setup.store.deliveries_of(id).await? {
            urls.remove(&delivery.to.target);
        }
        let to = urls.into_iter().map(|target| Destination { channel: Channel::Relay, target });
        self.setup.store.enqueue(id, to.collect()).await?;
        self.queue_changed.notify_one();
        Ok(())
    }

    pub(super) async fn send_to_relay(
        &self,
        to: &Destination,
        events: &[LocatedEvent],
    ) -> Result<(), Retry> {
        let SyncServices { options, egress, .. } = self.services(false);
        let relay = RelayClient::open(&to.target.parse()?, &options, &self.setup.tasks).await?;
        let mut result = Ok(());
        for LocatedEvent { event, origin, placement } in events {
            if let Some(why) = placement.audience.barred_from(WayOut::Relay, event, unix_now()) {
                self.finish(event.id, to, Some(why)).await?;
                continue;
            }
            let topics = placement.topics.clone();
            let failure = match egress.check(event, &STREAM.into(), topics, origin).await {
                Err(Withheld::Because(why)) if why.prefix == Prefix::Error => {
                    return Err(why.into());
                }
                Err(_) => Some("a plugin withheld it".to_owned()),
                Ok(()) => {
                    let ack = match relay.publish(event).await {
                        Err(error @ RelayClientError::Unanswered(_)) => {
                            result = Err(error.into());
                            continue;
                        }
                        ack => ack?,
                    };
                    match ok_message::read(ack.accepted, &ack.message) {
                        OkAction::Accepted | OkAction::Duplicate => None,
                        OkAction::Refused(_) => Some(ack.message),
                        OkAction::RateLimited => return Err(ack.message.into()),
                        OkAction::Retry => {
                            result = Err(ack.message.into());
                            continue;
                        }
                    }
                }
            };
            self.finish(event.id, to, failure.as_deref()).await?;
        }
        result
    }

    /// The usable relays with this mark in a user's stored relay list.
    pub(super) async fn relays_of(
        &self,
        user: PublicKey,
        mark: &str,
    ) -> Result<Vec<String>, StoreError> {
        let Some(list) = self.setup.store.current_version(user, RELAY_LIST, "").await? else {
            return Ok(Vec::new());
        };
        let (private, own) = (self.setup.outbox.allow_private_relays, self.setup.own_urls.clone());
        let listed =
            lists::relays_marked(&list, mark, &AddressRules { private, hidden: false, own });
        Ok(listed.relays.iter().map(ToString::to_string).collect())
    }

    /// Reads lists from the owner's write relays and from `outbox.discover`. Returns whether any answered.
    pub(super) async fn fetch(
        &self,
        owner: PublicKey,
        authors: BTreeSet<PublicKey>,
        kind: u16,
    ) -> Result<bool, StoreError> {
        let filter = Filter {
            authors: Some(Vec::from_iter(authors)),
            kinds: Some(vec![kind]),
            ..Filter::default()
        };
        let (listed, configured) =
            (self.relays_of(owner, "write").await?, &self.setup.outbox.discover);
        let mut syncs = Vec::new();
        for text in configured.iter().chain(&listed) {
            let Ok(url) = Url::parse(text) else { continue };
            let filter = filter.clone();
            let request = SyncRequest {
                url,
                filter,
                down: true,
                up: false,
                topic: None,
                dry_run: false,
                local: true,
            };
            let services = self.services(configured.contains(text));
            syncs.push(timeout(
                FETCH_TIMEOUT,
                one_time_sync::run(services, request, SharedSyncCounts::default()),
            ));
        }
        Ok(join_all(syncs).await.iter().any(|result| matches!(result, Ok(Ok(())))))
    }

    /// URLs from lists must not lead into the local network, unlike those of the configuration.
    fn services(&self, is_configured: bool) -> SyncServices {
        let mut services = self.setup.relays.clone();
        services.options.only_global = !is_configured && !self.setup.outbox.allow_private_relays;
        services
    }
}

//! Queues an owner's events for their write relays, and for the read relays of the users they mention (NIP-65).

use std::collections::BTreeSet;

use futures_util::future::try_join_all;

use super::{
    Deliveries,
    dispatcher::Retry,
    messages::user_of,
    relay_lists::{discover_relays, lists_of},
};
use crate::{
    clock::unix_now,
    pipeline::{
        Audience, EventReader, LocalReason, Origin, StoreError, WayOut,
        traits::store::context::is_outdated,
    },
    protocol::{Event, EventId, PublicKey, Reason, VerifiedEvent, context, kinds},
    store::owners::{
        deferred_sharing::LocatedEvent,
        deliveries::{Channel, Destination},
    },
    upstream::follow::lists::RELAY_LIST,
};

const MAX_MENTIONS: usize = 20;
pub(super) const MAX_RELAYS_PER_MENTION: usize = 4;
const ARTICLE: u16 = 30_023;
const REPORT: u16 = 1_984;
const NO_RELAY_LIST: &str = "the owner has no relay list (kind 10002) with a usable write relay";

/// The users to notify. In lists, deletions and reports, a `p` tag is not a mention.
pub(super) fn mentions(event: &Event) -> Vec<PublicKey> {
    let notifies = event.kind == ARTICLE
        || event.class() == kinds::Class::Regular
            && !matches!(event.kind, kinds::DELETION | REPORT);
    if !notifies {
        return Vec::new();
    }

    // In a long thread, clients put the answered author either first or last (NIP-10).
    let mut users = Vec::from_iter(event.tag_values("p").filter_map(PublicKey::parse));
    if users.len() > MAX_MENTIONS {
        users.drain(MAX_MENTIONS / 2..users.len() - MAX_MENTIONS / 2);
    }
    users
}

/// Why an owner's event must not be sent. A relay list that was fetched is public already.
pub(crate) fn barred(stored: &LocatedEvent) -> Option<&'static str> {
    let audience = match stored.placement.audience {
        Audience::Local(LocalReason::Fetched) if stored.event.kind == RELAY_LIST => {
            Audience::Public
        }
        audience => audience,
    };
    audience.barred_from(WayOut::Relay, &stored.event, unix_now())
}

impl Deliveries {
    /// Queues an event for `known_relays`, or if there are none, for those that the relay lists name.
    pub(crate) async fn queue_for_relays(
        &self,
        id: EventId,
        author: PublicKey,
        known_relays: BTreeSet<String>,
    ) -> Result<(), Reason> {
        if !self.outbox().config.enabled {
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
        let mut to = Vec::new();
        for target in known_relays {
            to.push(Destination { channel: Channel::Relay, target });
        }
        if to.is_empty() {
            to.push(Destination { channel: Channel::Outbox, target: author.to_string() });
        }
        self.enqueue(id, to).await
    }

    /// The relays for an owner's request to vanish (NIP-62); none for other events. They must be read before
    /// the request is stored, because it deletes the relay list.
    pub(crate) async fn relays_to_vanish_from(
        &self,
        request: &Event,
    ) -> Result<BTreeSet<String>, StoreError> {
        let (store, author) = (&self.setup.store, request.pubkey);
        let applies = self.outbox().config.enabled
            && request.asks_all_relays_to_vanish()
            && store.owners().contains(&author)
            && VerifiedEvent::verify(request.clone()).is_ok();
        if !applies {
            return Ok(BTreeSet::new());
        }
        let mut urls = store.relays_outdated_by(request.clone().into()).await?;
        urls.extend(self.relays_of(author, "write").await?);
        urls.extend(self.relays_of(author, "read").await?);
        if !urls.is_empty() {
            urls.extend(discover_relays(&self.outbox().config));
        }
        Ok(urls)
    }

    /// Queues a request to vanish whose author had no relay list here. The list that is looked up cannot be
    /// stored any more.
    async fn choose_relays_to_vanish_from(
        &self,
        id: EventId,
        author: PublicKey,
    ) -> Result<(), Retry> {
        let (filter, mut urls) = (lists_of([author].into(), RELAY_LIST), BTreeSet::new());
        for lookup in self.look_up(author, &filter).await? {
            let newest = lookup.events.into_iter().max_by_key(|list| list.created_at);
            if let Some(list) = newest.filter(|list| VerifiedEvent::verify(list.clone()).is_ok()) {
                urls.extend(self.relays_in(&list, "write"));
                urls.extend(self.relays_in(&list, "read"));
            }
        }
        if urls.is_empty() {
            return Err(NO_RELAY_LIST.into());
        }
        urls.extend(discover_relays(&self.outbox().config));
        Ok(self.queue_for(urls.into_iter().map(|url| (id, url)).collect(), &[]).await?)
    }

    /// Queues events of one author for their relays.
    pub(super) async fn choose_relays(
        &self,
        outbox: &Destination,
        events: &[LocatedEvent],
    ) -> Result<(), Retry> {
        let author = user_of(outbox).ok_or("no author")?;
        let (mut others, mut result) = (Vec::new(), Ok(()));
        for LocatedEvent { event, .. } in events {
            if event.kind != kinds::VANISH {
                others.push(&**event);
                continue;
            }
            match self.choose_relays_to_vanish_from(event.id, author).await {
                Ok(()) => self.finish(event.id, outbox, None).await?,
                Err(retry) => result = Err(retry),
            }
        }
        if !others.is_empty() {
            self.choose_listed_relays(outbox, author, &others).await?;
        }
        result
    }

    async fn choose_listed_relays(
        &self,
        outbox: &Destination,
        author: PublicKey,
        events: &[&Event],
    ) -> Result<(), Retry> {
        let store = &self.setup.store;
        if self.relays_of(author, "write").await?.is_empty() {
            self.fetch(author, &lists_of([author].into(), RELAY_LIST)).await?;
        }
        // Without any, the events stay queued for a later list, but the people they mention get them now.
        let own = self.relays_of(author, "write").await?;
        let mut profile = Vec::new();
        for version in store.referenced(context::profile(author).into()).await?.all() {
            if let Some(version) = store.locate(version.id).await?
                && barred(&version).is_none()
                && !is_outdated(&**store, &version.event).await?
            {
                profile.push(version);
            }
        }
        // These do not wait for the lists of others.
        let (mut deliveries, mut mentioned) = (Vec::new(), BTreeSet::new());
        for event in events {
            deliveries.extend(own.iter().map(|url| (event.id, url.clone())));
            if event.kind == RELAY_LIST {
                let directories = discover_relays(&self.outbox().config);
                deliveries.extend(directories.into_iter().map(|url| (event.id, url)));
            }
            mentioned.extend(mentions(event));
        }
        self.queue_for(deliveries, &profile).await?;
        // A relay that has not answered may be the only one with a list.
        let is_fetched = mentioned.is_empty()
            || !self.fetch(author, &lists_of(mentioned, RELAY_LIST)).await?.contains(&false);
        let (mut deliveries, mut finishing) = (Vec::new(), Vec::new());
        for event in events {
            let (mut urls, mut is_complete) = (BTreeSet::new(), true);
            for user in mentions(event) {
                let relays = self.relays_of(user, "read").await?;
                is_complete &= is_fetched || !relays.is_empty();
                urls.extend(relays.into_iter().take(MAX_RELAYS_PER_MENTION));
            }
            deliveries.extend(urls.into_iter().map(|url| (event.id, url)));
            if is_complete && !own.is_empty() {
                finishing.push(self.finish(event.id, outbox, None));
            }
        }
        self.queue_for(deliveries, &profile).await?;
        if own.is_empty() {
            return Err(NO_RELAY_LIST.into());
        }
        // Together, so that they share a commit.
        if try_join_all(finishing).await?.len() < events.len() {
            return Err("cannot look up the relays of mentioned users".into());
        }
        Ok(())
    }

    /// Queues events for relays, and their author's profile and relay list for the same ones (NIP-65).
    pub(super) async fn queue_for(
        &self,
        mut deliveries: Vec<(EventId, String)>,
        profile: &[LocatedEvent],
    ) -> Result<(), StoreError> {
        if deliveries.is_empty() {
            return Ok(());
        }
        for list in profile {
            let mut urls = BTreeSet::from_iter(deliveries.iter().map(|(_, url)| url.clone()));
            if let Origin::Upstream { url, .. } = Origin::of_log_name(&list.origin) {
                urls.remove(&*url);
            }
            deliveries.extend(urls.into_iter().map(|url| (list.event.id, url)));
        }
        self.setup.store.deliveries().enqueue_once(deliveries).await?;
        self.queue_changed.notify_one();
        Ok(())
    }
}

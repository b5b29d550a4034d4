//! Reads relay lists (NIP-65) from the store, and looks lists up at relays.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use tokio::time::timeout;

use super::{Deliveries, DeliverySetup, config::OutboxConfig};
use crate::{
    pipeline::{Candidate, Origin, StoreError, Target},
    protocol::{Event, Filter, PublicKey, normal_url},
    upstream::{
        config::SYNC_NAME,
        follow::{
            AddressRules,
            lists::{self, RELAY_LIST},
        },
        relays::{Answer, Priority, Purpose},
    },
};

/// Authors in one query. Relays return at least this many events without paging.
const MAX_AUTHORS: usize = 100;
/// For one query, because the next events of the owner wait for it.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// What one relay returned, unverified.
pub(super) struct Lookup {
    url: String,
    pub events: Vec<Event>,
    pub is_complete: bool,
}

/// `outbox.discover`, in the form that URLs from lists have.
pub(super) fn discover_relays(config: &OutboxConfig) -> BTreeSet<String> {
    config.discover.iter().filter_map(|url| normal_url(url)).collect()
}

pub(super) fn address_rules(setup: &DeliverySetup, config: &OutboxConfig) -> AddressRules {
    AddressRules {
        private: config.allow_private_relays,
        onion: config.allow_onion_relays,
        own: setup.own_urls.clone(),
    }
}

/// Selects the lists of one kind of these authors.
pub(crate) fn lists_of(authors: BTreeSet<PublicKey>, kind: u16) -> Filter {
    Filter { authors: Some(Vec::from_iter(authors)), kinds: Some(vec![kind]), ..Filter::default() }
}

impl Deliveries {
    /// The usable relays with this mark in a user's stored relay list, unless that is private.
    pub(crate) async fn relays_of(
        &self,
        user: PublicKey,
        mark: &str,
    ) -> Result<Vec<String>, StoreError> {
        let list = self.setup.store.published_version(user, RELAY_LIST, "").await?;
        Ok(list.map(|list| self.relays_in(&list, mark)).unwrap_or_default())
    }

    pub(crate) fn relays_in(&self, list: &Event, mark: &str) -> Vec<String> {
        let rules = self.address_rules.borrow();
        lists::relays_marked(list, mark, &rules).relays.iter().map(ToString::to_string).collect()
    }

    /// Stores the lists that [`Self::look_up`] finds, as local events. Returns for each relay whether it answered.
    pub(crate) async fn fetch(
        &self,
        owner: PublicKey,
        filter: &Filter,
    ) -> Result<Vec<bool>, StoreError> {
        let mut answered = Vec::new();
        for Lookup { url, events, is_complete } in self.look_up(owner, filter).await? {
            let origin = Origin::Upstream { stream: SYNC_NAME.into(), url: url.into() };
            let mut submissions = Vec::new();
            for event in events {
                let candidate =
                    Candidate { event, origin: origin.clone(), target: Target::FETCHED };
                submissions.push(self.setup.relays.ingest.submit(candidate));
            }
            let outcomes = join_all(submissions).await;
            answered.push(is_complete && outcomes.iter().all(|outcome| outcome.is_settled()));
        }
        Ok(answered)
    }

    /// Queries the owner's write relays and `outbox.discover`.
    pub(super) async fn look_up(
        &self,
        owner: PublicKey,
        filter: &Filter,
    ) -> Result<Vec<Lookup>, StoreError> {
        let mut urls = discover_relays(&self.outbox().config);
        urls.extend(self.relays_of(owner, "write").await?);
        let mut lookups = Vec::new();
        for url in urls {
            lookups.push(self.look_up_at(url, filter));
        }
        Ok(join_all(lookups).await)
    }

    async fn look_up_at(&self, url: String, filter: &Filter) -> Lookup {
        let mut lookup = Lookup { url, events: Vec::new(), is_complete: false };
        let Ok(relay) = self.visit(&lookup.url, Purpose::Lookup).await else { return lookup };
        let authors = filter.authors.as_deref().unwrap_or_default();
        for authors in authors.chunks(relay.limits().ids_per_request().min(MAX_AUTHORS)) {
            let part = Filter { authors: Some(authors.to_vec()), ..filter.clone() };
            let fetch = relay.fetch(&[part], Priority::Owner);
            let answer =
                timeout(QUERY_TIMEOUT, fetch.for_each(|event| lookup.events.push(event))).await;
            if !matches!(answer, Ok(Ok(Answer::Complete { .. }))) {
                return lookup;
            }
        }
        lookup.is_complete = true;
        lookup
    }
}

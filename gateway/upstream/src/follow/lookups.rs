//! Chooses the relays that are asked for a named event which the relay of its note lacks: first by the hints and
//! its author's relay list, and later those that most events reach.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::{StoreError, traits::store::context::Referenced};
use nostr_gateway_protocol::{PublicKey, context::Want, nip19::Address, references::Reference};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::Instant;

use super::{
    StartFollow, is_index_relay,
    lists::{self, RELAY_LIST},
    relay_address::RelayAddress,
};
use crate::{
    context::{Lead, StreamContext},
    streams::quota::DailyQuota,
};

/// The time before each attempt, in seconds. The later ones are for a relay list that is slow to arrive.
const DELAYS_S: [u64; 5] = [0, 3, 7, 50, 540];
/// The first attempt that asks the owners' and the most used relays.
const FIRST_COMMON_ATTEMPT: usize = 2;
/// Further leads wait in the stream's context.
const MAX_SEARCHES: usize = 5_000;
const MAX_RELAYS_PER_AUTHOR: usize = 4;
/// Relays that no followed author lists, and that learn this gateway's address in one day.
const MAX_NEW_RELAYS: u64 = 100;

struct Search {
    lead: Lead,
    attempts: usize,
    next_at: Instant,
    asked: Vec<RelayAddress>,
}

/// What the stream knows of relays and people.
pub(super) struct Surroundings<'a> {
    pub followed: &'a BTreeSet<PublicKey>,
    /// The relays that the stream asks anyway.
    pub asked: BTreeSet<&'a RelayAddress>,
    /// The owners' relays, and the most used ones.
    pub common: Vec<RelayAddress>,
}

/// The relays that only lookups have led to on one day.
#[derive(Default)]
struct NewRelays {
    /// Days since 1970 (UTC).
    day: u64,
    admitted: BTreeSet<RelayAddress>,
    is_limit_logged: bool,
}

pub(super) struct Lookups {
    stream: String,
    context: Arc<StreamContext>,
    searches: Vec<Search>,
    new_relays: NewRelays,
    new_relays_quota: DailyQuota,
}

impl Lookups {
    pub fn new(context: Arc<StreamContext>, start: &StartFollow) -> Self {
        let new_relays_quota =
            DailyQuota::new(&start.config, "new-relays", MAX_NEW_RELAYS, start.store.clone());
        Self {
            stream: start.config.name.clone(),
            context,
            searches: Vec::new(),
            new_relays: NewRelays::default(),
            new_relays_quota,
        }
    }

    /// Takes new leads. Returns whether any attempt is due.
    pub fn is_due(&mut self) -> bool {
        let now = Instant::now();
        for lead in self.context.take_leads(MAX_SEARCHES - self.searches.len()) {
            self.searches.push(Search { lead, attempts: 0, next_at: now, asked: Vec::new() });
        }
        self.searches.iter().any(|search| search.next_at <= now)
    }

    /// Makes the attempts that are due. Returns what to request from each relay.
    ///
    /// # Errors
    /// When the store fails. The next daily pass finds these leads again.
    pub async fn attempt(
        &mut self,
        start: &StartFollow,
        around: &Surroundings<'_>,
    ) -> Result<BTreeMap<RelayAddress, Vec<Want>>, StoreError> {
        let now = Instant::now();
        let mut due = Vec::from_iter(self.searches.extract_if(.., |search| search.next_at <= now));
        let named = due.iter().map(|search| search.lead.reference.clone());
        let stored = start.reader.referenced(named.collect()).await?;
        due.retain(|search| !stored.of(&search.lead.reference).iter().any(is_known_to_relays));
        let authors = due.iter().flat_map(|search| &search.lead.hints.authors);
        let write_relays = self.write_relays(start, authors.copied().collect()).await?;
        let mut wants = BTreeMap::<RelayAddress, Vec<Want>>::new();
        for mut search in due {
            let Lead { reference, hints, named_by, is_fresh } = &search.lead;
            // A stranger who mentions an owner must not learn their address by that.
            let is_trusted = around.followed.contains(named_by);
            let mut relays = Vec::new();
            if is_trusted {
                relays.extend(hints.relays.iter().filter_map(|url| start.rules.read(url).ok()));
            }
            if search.attempts > 0 || relays.is_empty() {
                let listed = hints.authors.iter().filter_map(|author| write_relays.get(author));
                relays.extend(listed.flatten().cloned());
            }
            if search.attempts >= FIRST_COMMON_ATTEMPT {
                relays.extend(around.common.iter().cloned());
            }
            for relay in relays {
                if search.asked.contains(&relay) || is_index_relay(&relay) {
                    continue;
                }
                if around.asked.contains(&relay)
                    || is_trusted && self.admit_relay(&relay, *is_fresh).await?
                {
                    wants.entry(relay.clone()).or_default().push(Want::Event(reference.clone()));
                    search.asked.push(relay);
                }
            }
            search.attempts += 1;
            if let Some(delay_s) = DELAYS_S.get(search.attempts) {
                search.next_at = now + Duration::from_secs(*delay_s);
                self.searches.push(search);
            }
        }
        Ok(wants)
    }

    /// Reads the relay lists of these authors, and requests the missing ones.
    async fn write_relays(
        &self,
        start: &StartFollow,
        authors: BTreeSet<PublicKey>,
    ) -> Result<BTreeMap<PublicKey, Vec<RelayAddress>>, StoreError> {
        let address = |author: PublicKey| {
            Reference::Address(Address { kind: RELAY_LIST, author, identifier: String::new() })
        };
        let stored =
            start.reader.referenced(authors.iter().copied().map(address).collect()).await?;
        let mut found = BTreeMap::new();
        let mut missing = Vec::new();
        for author in authors {
            let Some(list) =
                stored.of(&address(author)).iter().find(|list| is_known_to_relays(list))
            else {
                missing.push(Want::Event(address(author)));
                continue;
            };
            if let Some(list) = list.read(&*start.reader).await? {
                let mut relays = lists::write_relays(&list, &start.rules).relays;
                relays.retain(|relay| !is_index_relay(relay));
                relays.truncate(MAX_RELAYS_PER_AUTHOR);
                found.insert(author, relays);
            }
        }
        self.context.discover(missing);
        Ok(found)
    }

    /// Whether a relay that the stream does not ask anyway may be visited today.
    async fn admit_relay(
        &mut self,
        relay: &RelayAddress,
        is_fresh: bool,
    ) -> Result<bool, StoreError> {
        let today = unix_now() / 86_400;
        if self.new_relays.day != today {
            self.new_relays = NewRelays { day: today, ..NewRelays::default() };
        }
        if self.new_relays.admitted.contains(relay) {
            return Ok(true);
        }
        // Old hints often name dead relays, and are tried again each day.
        let reserved = if is_fresh { 0 } else { MAX_NEW_RELAYS / 2 };
        if self.new_relays_quota.left().await? <= reserved {
            if !mem::replace(&mut self.new_relays.is_limit_logged, true) {
                tracing::warn!(
                    stream = self.stream,
                    "daily limit of new relays reached; some quoted or answered notes wait until tomorrow"
                );
            }
            return Ok(false);
        }
        self.new_relays_quota.charge(1);
        self.new_relays.admitted.insert(relay.clone());
        Ok(true)
    }
}

/// What members have written in private counts as missing, so that requests reveal nothing about it.
fn is_known_to_relays(event: &Referenced) -> bool {
    event.placement.is_from_relay || !event.placement.audience.is_private()
}

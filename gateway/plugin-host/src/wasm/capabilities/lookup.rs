//! Capability `lookup`: store queries with limited cost.

use std::{sync::Arc, time::Duration};

use nostr_gateway_pipeline::{Audience, Lookup, LookupBudget, LookupError, Role, StoreError};
use nostr_gateway_protocol::{
    Event, EventId, PublicKey,
    kinds::{Class, class},
};
use wasmtime::{Trap, component::HasSelf};

use super::{Capability, Host};
use crate::wasm::{
    bindings::nostr_gateway::plugin::{
        lookup::{self, Author, Error, Query, StoredEvent},
        types::{EventResult, Filter},
    },
    convert,
    deadline::Stopwatch,
};

impl Capability {
    pub const LOOKUP: Self = Self {
        name: "lookup",
        needs_grant: true,
        is_pure: false,
        host: None,
        link: Some(|interface| {
            lookup::add_to_linker_instance::<_, HasSelf<Host>>(interface, |host| host)
        }),
    };
}

/// Events of an author are counted up to this number.
const MAX_EVENTS_OF_AUTHOR: u32 = 1_000;
/// Maximum number of authors, and of kinds, in a query.
const MAX_NAMED: usize = 100;

/// Quota for the queries of one plugin call.
#[derive(Debug, Clone, Copy)]
pub struct LookupQuota {
    /// Rows that one query may read.
    rows_per_query: u64,
    rows: u64,
    time: Duration,
}

impl LookupQuota {
    /// For a call about one event.
    pub const CALL: Self =
        Self { rows_per_query: 2_000, rows: 5_000, time: Duration::from_millis(20) };
    /// For `init`, which may read the follow lists of many authors.
    pub const INIT: Self =
        Self { rows_per_query: 10_000, rows: 500_000, time: Duration::from_millis(1_500) };
}

/// Store queries of one instance.
pub struct Lookups {
    /// `None` if the capability is not granted.
    store: Option<Arc<dyn Lookup>>,
    /// Remaining quota of the current call.
    left: LookupQuota,
    /// The time that all queries of the current call have used.
    total_time: Duration,
}

impl Lookups {
    pub fn new(store: Option<Arc<dyn Lookup>>) -> Self {
        Self { store, left: LookupQuota::INIT, total_time: Duration::ZERO }
    }

    /// Resets the quota for a new call.
    pub fn begin(&mut self, quota: LookupQuota) {
        self.left = quota;
        self.total_time = Duration::ZERO;
    }

    fn ask<T>(
        &mut self,
        query: impl FnOnce(&dyn Lookup, &mut LookupBudget) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let Some(store) = &self.store else { return Err(Error::Unavailable) };
        if self.left.rows == 0 || self.left.time.is_zero() {
            return Err(Error::Cost);
        }

        // A plugin has to guess after a failed query, so a busy machine must not make one fail. Within a query, the rows
        // limit the CPU time.
        let stopwatch = Stopwatch::start();
        let rows = self.left.rows.min(self.left.rows_per_query);
        let mut cost = LookupBudget::new(rows, stopwatch.latest_end(self.left.time));
        let answer = query(&**store, &mut cost);
        let used = stopwatch.used();

        // Every query costs at least one row.
        self.left.rows = self.left.rows.saturating_sub(cost.read().max(1));
        self.left.time = self.left.time.saturating_sub(used);
        self.total_time += used;
        answer
    }
}

impl Host {
    /// Runs a query, and counts its time as time of the call. The epoch deadline does not suffice: it is only checked
    /// when the plugin runs again.
    fn run_query<T>(
        &mut self,
        query: impl FnOnce(&dyn Lookup, &mut LookupBudget) -> Result<T, Error>,
    ) -> wasmtime::Result<Result<T, Error>> {
        let answer = self.lookups.ask(query);
        if self.lookups.total_time >= self.deadline.limit() {
            return Err(Trap::Interrupt.into());
        }
        Ok(answer)
    }
}

impl From<LookupError> for Error {
    fn from(error: LookupError) -> Self {
        match error {
            LookupError::Cost => Self::Cost,
            LookupError::Store(StoreError::Closed) => Self::Unavailable,
            LookupError::Store(error) => {
                tracing::warn!(%error, "a plugin's store query failed");
                Self::Unavailable
            }
        }
    }
}

impl lookup::Host for Host {
    fn first_seen(&mut self, pubkey: String) -> wasmtime::Result<Result<Option<u64>, Error>> {
        self.run_query(|store, cost| Ok(store.first_seen(&key(&pubkey)?, cost)?))
    }

    fn get_event(&mut self, id: String) -> wasmtime::Result<Result<Option<EventResult>, Error>> {
        self.run_query(|store, cost| {
            let found = store.event(&EventId::parse(&id).ok_or(Error::Invalid)?, cost)?;
            Ok(found.map(record))
        })
    }

    fn find(
        &mut self,
        filter: Filter,
        max: u32,
    ) -> wasmtime::Result<Result<Vec<StoredEvent>, Error>> {
        // With that grant, the plugin can have all stored events passed to it anyway.
        let role = if self.shared.hiding.is_some() { Role::Program } else { Role::Page };
        self.run_query(|store, cost| {
            let (filter, topic) = convert::filter(filter).ok_or(Error::Invalid)?;
            let max = usize::try_from(max).unwrap_or(usize::MAX);
            let found = store.find_events(&filter, topic.as_ref(), role, max, cost)?;
            let stored = found.into_iter().map(|(event, placement)| StoredEvent {
                event: record(event),
                topics: placement.topics.iter().map(ToString::to_string).collect(),
                is_public: placement.audience == Audience::Public,
            });
            Ok(stored.collect())
        })
    }

    fn get_author(&mut self, pubkey: String) -> wasmtime::Result<Result<Author, Error>> {
        self.run_query(|store, cost| {
            let stats = store.author(&key(&pubkey)?, MAX_EVENTS_OF_AUTHOR, cost)?;
            Ok(Author {
                events: stats.events,
                has_profile: stats.profile,
                has_follows: stats.follows,
            })
        })
    }

    fn count(&mut self, query: Query, max: u32) -> wasmtime::Result<Result<u32, Error>> {
        self.run_query(|store, cost| {
            let Query { authors, kinds, since } = query;
            if authors.len() > MAX_NAMED || kinds.len() > MAX_NAMED {
                return Err(Error::Invalid);
            }
            let authors: Vec<_> =
                authors.iter().map(|author| key(author)).collect::<Result<_, _>>()?;
            Ok(store.count_matching(&authors, &kinds, since.unwrap_or(0), max, cost)?)
        })
    }

    fn follows(
        &mut self,
        pubkey: String,
        followee: String,
    ) -> wasmtime::Result<Result<bool, Error>> {
        self.run_query(|store, cost| {
            Ok(store.is_followed(&key(&pubkey)?, &key(&followee)?, cost)?)
        })
    }

    fn list_follows(
        &mut self,
        pubkey: String,
        max: u32,
    ) -> wasmtime::Result<Result<Vec<String>, Error>> {
        self.run_query(|store, cost| {
            let max = usize::try_from(max).unwrap_or(usize::MAX);
            let follows = store.follows(&key(&pubkey)?, max, cost)?;
            Ok(follows.iter().map(ToString::to_string).collect())
        })
    }

    fn list_tags(
        &mut self,
        pubkey: String,
        kind: u16,
        max: u32,
    ) -> wasmtime::Result<Result<Vec<Vec<String>>, Error>> {
        self.run_query(|store, cost| {
            // Other kinds can have thousands of events per author, and some of these are not public.
            if class(kind) != Class::Replaceable {
                return Err(Error::Invalid);
            }
            let max = usize::try_from(max).unwrap_or(usize::MAX);
            Ok(store.newest_tags(&key(&pubkey)?, kind, max, cost)?)
        })
    }
}

fn key(text: &str) -> Result<PublicKey, Error> {
    PublicKey::parse(text).ok_or(Error::Invalid)
}

pub(super) fn record(event: Event) -> EventResult {
    let [id, pubkey, sig] = event.digits().map(str::to_owned);
    let (created_at, kind) = (event.created_at, event.kind);
    EventResult { id, pubkey, sig, created_at, kind, tags: event.tags, content: event.content }
}

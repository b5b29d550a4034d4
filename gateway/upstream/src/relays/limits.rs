//! The limits of a relay on requests, announced or learned, and how filters are fitted to them.

use std::{collections::BTreeMap, time::Duration};

use nostr_gateway_protocol::Filter;
use nostr_gateway_sys::{clock::unix_now, recent_set::RecentSet};

use super::{
    RemoteLimits,
    client::SUBSCRIPTIONS,
    read::filter_lists::{List, length},
};

/// How long a limit holds that a relay has shown. After that, wider requests are tried again.
pub(super) const LIMIT_TTL: Duration = Duration::from_secs(3 * 86_400);
/// The same if a passing failure of the relay would have looked alike.
pub(super) const GUESS_TTL: Duration = Duration::from_secs(900);
/// Filters per request, for a relay that does not announce a limit.
const FILTERS: usize = 10;
/// The filters of one request, in bytes, for a relay that does not announce a limit.
const REQUEST_BYTES: usize = 48 * 1_024;
/// What a request has besides its filters, and what bounds and a limit add to each, in bytes.
const WRAPPING: usize = 200;
const BOUNDS: usize = 55;
/// An id in a filter, in bytes.
const ID_BYTES: usize = 67;
const MAX_IDS: usize = 500;
/// Single values that a relay has refused, and that are left out.
const MAX_REFUSED_VALUES: usize = 1_024;

/// What a relay may limit without announcing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    Connections,
    Subscriptions,
    Filters,
    RequestBytes,
    /// The `limit` of a filter.
    Events,
    Kinds,
    Ids,
    Authors,
    TagValues,
    ValueBytes,
    /// What an address may read at once, and each minute.
    ReadBytes,
}

impl Limit {
    const ALL: [Self; 11] = [
        Self::Connections,
        Self::Subscriptions,
        Self::Filters,
        Self::RequestBytes,
        Self::Events,
        Self::Kinds,
        Self::Ids,
        Self::Authors,
        Self::TagValues,
        Self::ValueBytes,
        Self::ReadBytes,
    ];

    /// The name in the database and in the status.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Subscriptions => "subscriptions",
            Self::Filters => "filters",
            Self::RequestBytes => "request_bytes",
            Self::Events => "events",
            Self::Kinds => "kinds",
            Self::Ids => "ids",
            Self::Authors => "authors",
            Self::TagValues => "tag_values",
            Self::ValueBytes => "value_bytes",
            Self::ReadBytes => "read_bytes_per_minute",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|limit| limit.name() == name)
    }

    /// The limit on the length of this list.
    pub const fn of(list: List) -> Self {
        match list {
            List::Kinds => Self::Kinds,
            List::Ids => Self::Ids,
            List::Authors => Self::Authors,
            List::Tag(_) => Self::TagValues,
        }
    }
}

/// The limits that a relay has shown to one identity.
pub(super) struct LearnedLimits {
    /// Each with its end, in Unix seconds.
    limits: BTreeMap<Limit, (usize, u64)>,
    /// By [`List::value_key`]. These are not saved, because they may name private events.
    refused_values: Option<RecentSet<u64>>,
}

/// The filters into which one was cut.
pub(super) struct Fitted {
    pub pieces: Vec<Filter>,
    /// Values that the relay refuses, and that no piece has.
    pub left_out: usize,
}

impl LearnedLimits {
    pub const fn new() -> Self {
        Self { limits: BTreeMap::new(), refused_values: None }
    }

    pub fn get(&self, limit: Limit) -> Option<usize> {
        let (max, expires_at) = *self.limits.get(&limit)?;
        // A later end was computed while the clock was ahead.
        let left = expires_at.saturating_sub(unix_now());
        (1..=LIMIT_TTL.as_secs()).contains(&left).then_some(max)
    }

    pub fn set(&mut self, limit: Limit, max: usize, expires_at: u64) {
        self.limits.insert(limit, (max.max(1), expires_at));
    }

    /// The limits that hold now.
    pub fn all(&self) -> impl Iterator<Item = (Limit, usize)> {
        Limit::ALL.into_iter().filter_map(|limit| Some((limit, self.get(limit)?)))
    }

    pub fn refuse_value(&mut self, key: u64) {
        let create = || RecentSet::with_ttl(MAX_REFUSED_VALUES, LIMIT_TTL);
        self.refused_values.get_or_insert_with(create).insert(key);
    }

    /// Combines them with the announced limits.
    pub fn with_announced(&self, announced: &RemoteLimits) -> RequestLimits {
        let lowest = |announced: Option<usize>, limit: Limit| {
            announced.into_iter().chain(self.get(limit)).min()
        };
        let message_bytes = announced.max_message_length.unwrap_or(REQUEST_BYTES);
        let bytes = lowest(Some(message_bytes.saturating_sub(WRAPPING)), Limit::RequestBytes);
        let events = announced.max_limit.and_then(|max| usize::try_from(max).ok());
        RequestLimits {
            subscriptions: lowest(announced.max_subscriptions, Limit::Subscriptions),
            filters: lowest(announced.max_filters, Limit::Filters).unwrap_or(FILTERS),
            bytes: bytes.unwrap_or(REQUEST_BYTES),
            events: lowest(events, Limit::Events).map(|max| max as u64),
            kinds: self.get(Limit::Kinds).unwrap_or(usize::MAX),
            ids: self.get(Limit::Ids).unwrap_or(usize::MAX),
            tag_values: lowest(announced.max_tag_values(), Limit::TagValues).unwrap_or(usize::MAX),
        }
    }

    /// Cuts a filter into several that the relay accepts, and that together match the same events, apart from
    /// values that it refuses.
    pub fn fit(&self, filter: &Filter, limits: &RequestLimits) -> Fitted {
        let lists = List::all_of(filter);
        let (allowed, left_out) = self.without_refused_values(filter, &lists);
        let mut open = vec![allowed];
        for list in &lists {
            let max = match list {
                List::Tag(_) => limits.tag_values,
                _ => self.get(Limit::of(*list)).unwrap_or(usize::MAX),
            };
            open = open.iter().flat_map(|piece| list.chunks(piece, max)).collect();
        }
        open.reverse();
        let mut pieces = Vec::new();
        while let Some(piece) = open.pop() {
            let longest = lists.iter().copied().max_by_key(|list| list.len(&piece));
            match longest {
                Some(list) if list.len(&piece) > 1 && length(&piece) > limits.bytes => {
                    let halves = list.chunks(&piece, list.len(&piece).div_ceil(2));
                    open.extend(halves.into_iter().rev());
                }
                _ => pieces.push(piece),
            }
        }
        Fitted { pieces, left_out }
    }

    fn without_refused_values(&self, filter: &Filter, lists: &[List]) -> (Filter, usize) {
        let max_value_bytes = self.get(Limit::ValueBytes).unwrap_or(usize::MAX);
        let mut allowed = filter.clone();
        let mut left_out = 0;
        for list in lists {
            let is_refused = |at: usize| {
                let refused = self.refused_values.as_ref();
                list.value_bytes(filter, at) > max_value_bytes
                    || refused.is_some_and(|keys| keys.contains(&list.value_key(filter, at)))
            };
            allowed = list.retained(&allowed, |at| !is_refused(at));
            left_out += list.len(filter) - list.len(&allowed);
        }
        (allowed, left_out)
    }
}

/// What fits into the requests of one connection, as far as it is known now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestLimits {
    /// Subscriptions per connection; at least 1.
    pub subscriptions: Option<usize>,
    /// Filters per request; at least 1.
    pub filters: usize,
    /// The length of these filters together.
    pub bytes: usize,
    /// Stored events per filter; at least 1.
    pub events: Option<u64>,
    /// Values in these lists of a filter.
    pub kinds: usize,
    pub ids: usize,
    pub tag_values: usize,
}

impl RequestLimits {
    /// The subscriptions of a connection that may stay open. One more is for short requests.
    pub(super) fn lasting_subscriptions(&self) -> usize {
        self.subscriptions.unwrap_or(SUBSCRIPTIONS) - 1
    }

    /// Ids per request, so that they fit into one message, and their events into one answer.
    pub fn ids_per_request(&self) -> usize {
        let events = self.events.and_then(|max| usize::try_from(max).ok()).unwrap_or(MAX_IDS);
        (self.bytes / ID_BYTES).min(events).min(self.ids).clamp(1, MAX_IDS)
    }

    /// How many variants of this filter fit into one request, with room for a list of kinds in each.
    pub fn variants_per_request(&self, filter: &Filter) -> usize {
        (self.bytes / length(filter).saturating_add(3 * BOUNDS)).clamp(1, self.filters)
    }

    /// Groups filters, in their order, into as few requests as possible.
    pub fn group<T>(&self, all: Vec<T>, filter_of: fn(&T) -> &Filter) -> Vec<Vec<T>> {
        let mut groups: Vec<Vec<T>> = Vec::new();
        let mut bytes = 0;
        for item in all {
            let added = length(filter_of(&item)) + BOUNDS;
            match groups.last_mut() {
                Some(group) if group.len() < self.filters && bytes + added <= self.bytes => {
                    bytes += added;
                    group.push(item);
                }
                _ => {
                    bytes = added;
                    groups.push(vec![item]);
                }
            }
        }
        groups
    }
}

#[cfg(test)]
mod tests;

//! The events of a scripted relay, newest first.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use nostr_sdk::{Event, EventId, Filter, filter::MatchEventOptions};

use super::Habits;
use crate::events;

/// An event with its canonical JSON.
pub(super) struct Stored {
    pub event: Event,
    pub json: String,
}

/// Sorted as in NIP-01: for equal timestamps the lowest id is first.
#[derive(Default)]
pub(super) struct EventStore {
    order: BTreeMap<(Reverse<u64>, EventId), Arc<Stored>>,
    ids: HashSet<EventId>,
}

impl EventStore {
    /// Adds an event. Returns `None` if it is already stored.
    pub fn insert(&mut self, event: &Event) -> Option<Arc<Stored>> {
        if !self.ids.insert(event.id) {
            return None;
        }
        let stored = Arc::new(Stored { event: event.clone(), json: events::json(event) });
        self.order.insert((Reverse(event.created_at.as_secs()), event.id), stored.clone());
        Some(stored)
    }

    pub fn remove(&mut self, event: &Event) {
        self.ids.remove(&event.id);
        self.order.remove(&(Reverse(event.created_at.as_secs()), event.id));
    }

    /// The events that match one filter, at most `limit`.
    pub fn matching(&self, filter: &Filter, limit: usize, habits: &Habits) -> Vec<Arc<Stored>> {
        let limit = filter.limit.unwrap_or(usize::MAX).min(limit);
        let until = filter.until.map_or(u64::MAX, |until| until.as_secs());
        let since = filter.since.map_or(0, |since| since.as_secs());
        let (since, until) = if habits.has_exclusive_bounds {
            (since + 1, until.saturating_sub(1))
        } else {
            (since, until)
        };
        let begin = (Reverse(until), EventId::all_zeros());
        let mut addresses = HashSet::new();
        let mut is_newest = |event: &Event| {
            let address = event.coordinate().filter(|_| habits.replaces_versions);
            address.is_none_or(|address| addresses.insert(address.into_owned()))
        };
        let matching = self
            .order
            .range(begin..)
            .map(|(_, stored)| stored)
            .take_while(|stored| stored.event.created_at.as_secs() >= since)
            .filter(|stored| filter.match_event(&stored.event, MatchEventOptions::new()))
            .filter(|stored| is_newest(&stored.event))
            .cloned();
        if habits.takes_oldest {
            let mut all: Vec<Arc<Stored>> = matching.collect();
            all.reverse();
            all.truncate(limit);
            return all;
        }
        matching.take(limit).collect()
    }

    pub fn ids(&self) -> Vec<String> {
        let mut ids: Vec<String> = self.ids.iter().map(EventId::to_hex).collect();
        ids.sort();
        ids
    }
}

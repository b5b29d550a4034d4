//! Makes an answer show that it is whole: the last filter of the request selects an event that the relay is known
//! to have. That is a *marker*.
//!
//! A read budget ends an answer at the first event that does not fit, and the marker is the last one. A
//! probe would not show the cut, because the budget may still have room for its events.

use std::time::Duration;

use nostr_gateway_protocol::{Event, EventId, Filter, kinds};
use tokio::time::{Instant, sleep};

use super::request::{Step, StoredRequest};
use crate::relays::{
    Connection, Priority, RelayClientError, RequestFailure, client::Document, limits::Limit,
};

/// A marker comes with each answer, so a longer event is remembered only if it comes first.
const SHORT_BYTES: usize = 1_024;
const MAX_MARKERS: usize = 4;
/// An event that has not come for this long may well be deleted. A search that has found none is repeated then.
const TTL: Duration = Duration::from_secs(900);
/// After this time, even a budget that was used up has room for a marker.
const REFILL_DELAY: Duration = Duration::from_secs(1);
/// Reactions and relay lists: public relays have them, and they are short.
const SEARCHED_KINDS: [u16; 2] = [7, 10_002];
const SEARCH_LIMIT: u64 = 2;

/// The first short events that a relay has returned, each of another kind, and shortest first. Later pages are older,
/// and so do not select them.
#[derive(Default)]
pub(in crate::relays) struct Markers {
    /// Each with the time at which it last came.
    events: Vec<(Event, Instant)>,
    failed_search_at: Option<Instant>,
}

pub(in crate::relays) struct Marker {
    pub id: EventId,
    pub filter: Filter,
}

impl Markers {
    pub fn record(&mut self, event: &Event) {
        self.events.retain(|(_, came_at)| came_at.elapsed() < TTL);
        if let Some((_, came_at)) = self.events.iter_mut().find(|(known, _)| known.id == event.id) {
            *came_at = Instant::now();
            return;
        }

        // Addressable events, like the slots of a mailbox, are replaced often.
        if !matches!(event.class(), kinds::Class::Regular | kinds::Class::Replaceable) {
            return;
        }

        let is_short = |event: &Event| event.json().len() <= SHORT_BYTES;
        let is_other_kind = |known: &Event| known.kind != event.kind || !is_short(known);
        let is_useful = if is_short(event) {
            self.events.len() < MAX_MARKERS
                && self.events.iter().all(|(known, _)| is_other_kind(known))
        } else {
            self.events.is_empty()
        };
        if is_useful {
            self.insert(event.clone());
        }
    }

    /// Adds an event, if need be in place of the longest one.
    fn insert(&mut self, event: Event) {
        self.events.retain(|(known, _)| known.id != event.id);
        self.events.truncate(MAX_MARKERS - 1);
        self.events.push((event, Instant::now()));
        self.events.sort_by_key(|(known, _)| known.json().len());
    }

    fn needs_search(&self, filters: &[Filter]) -> bool {
        self.beside(filters).is_none() && self.failed_search_at.is_none_or(|at| at.elapsed() >= TTL)
    }

    /// Whether this is the filter of a marker.
    pub fn contains(&self, filter: &Filter) -> bool {
        self.events.iter().any(|(event, _)| filter.ids.as_deref() == Some(&[event.id]))
    }

    /// One that none of these filters selects, because it would then come too early.
    fn beside(&self, filters: &[Filter]) -> Option<Marker> {
        let is_usable = |(event, came_at): &&(Event, Instant)| {
            came_at.elapsed() < TTL && !filters.iter().any(|filter| filter.matches(event))
        };
        let (event, _) = self.events.iter().find(is_usable)?;

        // Some relays demand authors or kinds in each filter.
        let filter = Filter {
            ids: Some(vec![event.id]),
            authors: Some(vec![event.pubkey]),
            kinds: Some(vec![event.kind]),
            limit: Some(1),
            ..Filter::default()
        };
        Some(Marker { id: event.id, filter })
    }
}

impl Connection {
    /// Read budgets are known of strfry, which answers filters in their order. Other programs count each filter.
    pub(in crate::relays) fn uses_markers(&self) -> bool {
        let announced = self.announced();
        let may_be_strfry = announced.document != Document::Read || announced.is_strfry();
        may_be_strfry || self.relay().meter.lock().has_budget()
    }

    /// The marker for a request, if the relay has a fitting event, and the request has room for it.
    pub(in crate::relays) async fn marker_for(
        &self,
        filters: &[Filter],
        priority: Priority,
    ) -> Result<Option<Marker>, RelayClientError> {
        if self.uses_markers() && self.known_events().lock().markers.needs_search(filters) {
            // Boxed, because it is large and rare.
            let found = Box::pin(self.search_marker(filters, priority)).await?;
            let markers = &mut self.known_events().lock().markers;
            match found {
                Some(event) => markers.insert(event),
                None => markers.failed_search_at = Some(Instant::now()),
            }
        }
        let Some(marker) = self.known_events().lock().markers.beside(filters) else {
            return Ok(None);
        };

        let mut limits = self.limits();
        let learned = self.treatment().lock().limits.get(Limit::Filters);
        if learned.or(self.announced().max_filters).is_none() {
            limits.filters += 1;
        }
        let all = Vec::from_iter(filters.iter().chain([&marker.filter]));
        Ok((limits.group(all, |filter| filter).len() == 1).then_some(marker))
    }

    /// Asks for any short event that these filters do not select.
    async fn search_marker(
        &self,
        filters: &[Filter],
        priority: Priority,
    ) -> Result<Option<Event>, RelayClientError> {
        for delay in [Duration::ZERO, REFILL_DELAY] {
            sleep(delay).await;
            let mut request =
                StoredRequest::send(self, vec![outside_of(filters)], priority).await?;
            let mut events = Vec::new();
            loop {
                match request.next().await? {
                    Step::Event(event) => events.push(event),
                    Step::Whole { .. } | Step::Failed(RequestFailure::RateLimited(_)) => break,
                    Step::Failed(_) => return Ok(None),
                }
            }

            // Otherwise the budget may have had no room.
            if !events.is_empty() {
                events.retain(|event| !filters.iter().any(|filter| filter.matches(event)));
                return Ok(events.into_iter().min_by_key(|event| event.json().len()));
            }
        }
        Ok(None)
    }

    /// Finds out why an answer has ended without its marker: the relay has cut it, or the event is gone.
    pub(in crate::relays) async fn explain_missing(
        &self,
        marker: Marker,
    ) -> Result<(), RelayClientError> {
        for delay in [Duration::ZERO, REFILL_DELAY] {
            sleep(delay).await;
            let filters = vec![marker.filter.clone()];
            let mut request = StoredRequest::send(self, filters, Priority::Probe).await?;
            if !matches!(request.next().await?, Step::Whole { .. }) {
                self.record_cut(None);
                return Ok(());
            }
        }

        self.known_events().lock().markers.events.retain(|(event, _)| event.id != marker.id);
        Ok(())
    }
}

/// Selects events of other kinds than these filters, or else older ones. If neither is possible, it selects the newest
/// events: at a public relay, these are rarely by the authors or with the tags of a filter.
fn outside_of(filters: &[Filter]) -> Filter {
    let is_selected = |kind: &u16| {
        filters.iter().any(|filter| filter.kinds.as_ref().is_none_or(|kinds| kinds.contains(kind)))
    };
    let other_kinds = Vec::from_iter(SEARCHED_KINDS.into_iter().filter(|kind| !is_selected(kind)));
    let search = Filter { limit: Some(SEARCH_LIMIT), ..Filter::default() };
    if !other_kinds.is_empty() {
        return Filter { kinds: Some(other_kinds), ..search };
    }

    let since = filters.iter().map(|filter| filter.since.unwrap_or(0)).min().unwrap_or(0);
    Filter { kinds: Some(SEARCHED_KINDS.into()), until: since.checked_sub(1), ..search }
}

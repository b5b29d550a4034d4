//! Makes an answer show that it is whole: the last filter of the request selects an event that the relay is known
//! to have. That is a *marker*.
//!
//! A read budget ends an answer at the first event that does not fit, so the marker comes only after all others. A
//! probe cannot show that, because the budget may still have room for its events.

use std::time::Duration;

use nostr_gateway_protocol::{Event, EventId, Filter, kinds};
use tokio::time::{Instant, sleep};

use super::{
    Connection, Priority, RelayClientError,
    limits::Limit,
    request::{Step, StoredRequest},
};

/// A marker comes with each answer, so a longer event is remembered only if it comes first.
const SHORT_BYTES: usize = 1_024;
const MAX_MARKERS: usize = 4;
/// After this time, the event may well be deleted.
const TTL: Duration = Duration::from_secs(900);
/// After this time, even a budget that was used up has room for a marker.
const REFILL_DELAY: Duration = Duration::from_secs(1);

/// The first short events that a relay has returned, each of another kind, and shortest first. Later pages are older,
/// and so do not select them.
#[derive(Default)]
pub(super) struct Markers(Vec<(Event, Instant)>);

pub(super) struct Marker {
    pub id: EventId,
    pub filter: Filter,
}

impl Markers {
    pub fn record(&mut self, event: &Event) {
        self.0.retain(|(_, recorded_at)| recorded_at.elapsed() < TTL);

        // Addressable events, like the slots of a mailbox, are replaced often.
        if !matches!(event.class(), kinds::Class::Regular | kinds::Class::Replaceable) {
            return;
        }

        let is_short = |event: &Event| event.json().len() <= SHORT_BYTES;
        let is_other_kind = |known: &Event| known.kind != event.kind || !is_short(known);
        let is_useful = if is_short(event) {
            self.0.len() < MAX_MARKERS && self.0.iter().all(|(known, _)| is_other_kind(known))
        } else {
            self.0.is_empty()
        };
        if is_useful {
            self.0.push((event.clone(), Instant::now()));
            self.0.sort_by_key(|(known, _)| known.json().len());
        }
    }

    /// Whether this is the filter of a marker.
    pub fn contains(&self, filter: &Filter) -> bool {
        self.0.iter().any(|(event, _)| filter.ids.as_deref() == Some(&[event.id]))
    }

    /// One that none of these filters selects, because it would then come too early.
    fn beside(&self, filters: &[Filter]) -> Option<Marker> {
        let is_usable = |(event, recorded_at): &&(Event, Instant)| {
            recorded_at.elapsed() < TTL && !filters.iter().any(|filter| filter.matches(event))
        };
        let (event, _) = self.0.iter().find(is_usable)?;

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
    pub(super) fn uses_markers(&self) -> bool {
        let software = self.announced().software.as_deref().unwrap_or_default();
        software.contains("strfry") || self.relay().meter.lock().has_budget()
    }

    /// The marker for a request, if it has room for one.
    pub(super) fn marker_for(&self, filters: &[Filter]) -> Option<Marker> {
        let marker = self.known_events().lock().markers.beside(filters)?;

        let mut limits = self.limits();
        let learned = self.treatment().lock().limits.get(Limit::Filters);
        if learned.or(self.announced().max_filters).is_none() {
            limits.filters += 1;
        }
        let all = Vec::from_iter(filters.iter().chain([&marker.filter]));
        (limits.group(all, |filter| filter).len() == 1).then_some(marker)
    }

    /// Finds out why an answer has ended without its marker: the relay has cut it, or the event is gone.
    pub(super) async fn explain_missing(&self, marker: Marker) -> Result<(), RelayClientError> {
        for delay in [Duration::ZERO, REFILL_DELAY] {
            sleep(delay).await;
            let filters = vec![marker.filter.clone()];
            let mut request = StoredRequest::send(self, filters, Priority::Probe).await?;
            if !matches!(request.next().await?, Step::Whole { .. }) {
                self.record_cut(None);
                return Ok(());
            }
        }

        self.known_events().lock().markers.0.retain(|(event, _)| event.id != marker.id);
        Ok(())
    }
}

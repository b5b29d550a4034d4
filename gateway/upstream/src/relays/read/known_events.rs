//! Remembers filters for which a relay has returned events, so that a probe can ask for them again.
//!
//! They are filters and not ids, because these still match when an event was replaced, and the relay is known to
//! allow their shape.

use std::time::Duration;

use nostr_gateway_protocol::{Event, Filter, kinds};
use tokio::time::Instant;

use super::{filter_lists::List, markers::Markers};

/// A shorter answer is not worth the memory of its filter.
const MIN_LONG_BYTES: u64 = 8 * 1_024;
/// After this time, the events may well be deleted.
const TTL: Duration = Duration::from_secs(900);
/// An event that a relay has not returned for this long is gone. Budgets refill sooner.
const GONE_AFTER: Duration = Duration::from_secs(120);

/// The stored events that one filter has matched.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::relays) struct Matches {
    pub events: u64,
    pub bytes: u64,
}

/// What a relay has returned to one identity.
#[derive(Default)]
pub(in crate::relays) struct KnownEvents {
    pub latest: LatestEvent,
    pub markers: Markers,
}

/// Shows whether the relay answers at all.
#[derive(Default)]
pub(in crate::relays) struct LatestEvent {
    /// With the end of its use.
    filter: Option<(Filter, Instant)>,
    /// The length of its event.
    bytes: u64,
}

impl LatestEvent {
    /// Records the first event that a filter has returned.
    pub fn record(&mut self, filter: &Filter, event: &Event) {
        if event.class() == kinds::Class::Ephemeral {
            return;
        }

        // Each probe downloads the event again, and a follow list can have hundreds of kilobytes.
        let bytes = event.json().len() as u64;
        let has_shorter = self.probe().is_some() && self.bytes < bytes;
        if bytes > MIN_LONG_BYTES && has_shorter {
            return;
        }

        let mut narrow = Filter { limit: Some(1), ..filter.clone() };
        for list in List::all_of(filter) {
            list.include(&mut narrow, event, 1);
        }
        // The clone has no room for the long lists.
        self.filter = Some((narrow.clone(), Instant::now() + TTL));
        self.bytes = bytes;
    }

    pub fn record_missing(&mut self) {
        if let Some((_, expires_at)) = &mut self.filter {
            *expires_at = (Instant::now() + GONE_AFTER).min(*expires_at);
        }
    }

    pub fn probe(&mut self) -> Option<Filter> {
        self.filter.take_if(|(_, expires_at)| *expires_at <= Instant::now());
        self.filter.as_ref().map(|(filter, _)| filter.clone())
    }
}

/// Shows whether the relay's read budget has room for long events.
#[derive(Default)]
pub(in crate::relays) struct LongestAnswer(Option<(Filter, Matches, Instant)>);

impl LongestAnswer {
    pub fn record(&mut self, filter: &Filter, matches: Matches) {
        let longest = self.current().map_or(MIN_LONG_BYTES, |(_, known)| known.bytes);
        if matches.bytes > longest {
            self.0 = Some((filter.clone(), matches, Instant::now()));
        }
    }

    /// A filter whose `limit` of events should have so many bytes, or as many as are known.
    pub fn probe(&mut self, bytes: u64) -> Option<Filter> {
        let (filter, known) = self.current()?;
        let events = (known.events * bytes).div_ceil(known.bytes).min(known.events);
        Some(Filter { limit: Some(events), ..filter.clone() })
    }

    /// The filter as it was sent, and how many events it has returned.
    pub fn whole(&mut self) -> Option<(Filter, u64)> {
        self.current().map(|(filter, known)| (filter.clone(), known.events))
    }

    fn current(&mut self) -> Option<(&Filter, Matches)> {
        self.0.take_if(|(_, _, at)| at.elapsed() > TTL);
        self.0.as_ref().map(|(filter, matches, _)| (filter, *matches))
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    #[test]
    fn a_probe_prefers_a_short_event() {
        let filter = Filter::parse(r#"{"kinds":[1,3]}"#).unwrap();
        // The lengths of a note and of a later follow list, and the kind for which the probe asks.
        for (note, list, kind) in [
            (Some(100), 1_000, 3),
            (Some(100), 40_000, 1),
            (Some(50_000), 40_000, 3),
            (None, 40_000, 3),
            (None, 400_000, 3),
        ] {
            let mut latest = LatestEvent::default();
            for (kind, bytes) in note.map(|bytes| (1, bytes)).into_iter().chain([(3, list)]) {
                latest.record(&filter, &Author::new(1).sign(1, kind, &[], &"x".repeat(bytes)));
            }
            let kinds = latest.probe().and_then(|probe| probe.kinds);
            assert_eq!(kinds, Some(vec![kind]), "{note:?}, {list}");
        }
    }
}

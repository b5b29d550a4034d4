//! Compares the live events of a subscription with the relay's count of them. A read budget leaves out a live event
//! that does not fit, and the events after it make the subscription look fine.
//!
//! The first count covers the events that were created since the last one. A second count, by id, shows how many of
//! the received events the relay still has. If the first is higher, or fails, the stream looks back at that time. Its
//! saved progress waits for these counts. Live context is not counted, because each new session requests it again.

use std::{
    collections::{BTreeSet, HashMap},
    slice,
    time::Duration,
};

use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{Event, EventId, Filter, kinds};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::Instant;

use super::{LiveEvent, LiveSubscriptions, OVERLAP, Open, within};
use crate::{
    backfill::PUBLIC_KINDS,
    receive::backfill::has_sole_subscription,
    relays::{Connection, Count, Priority, is_countable},
};

/// How long after a live event the count follows. There are hundreds of secondary relays.
const DELAY: Duration = Duration::from_secs(300);
const SECONDARY_DELAY: Duration = Duration::from_secs(3_600);
/// With so many events, it follows at once.
const MAX_EVENTS: usize = 20_000;

/// The events that a subscription has brought since its last count.
pub(super) struct Tally {
    /// Only events that were created after this time count, in Unix seconds.
    counted_until: u64,
    /// When the first live event since then came. Without one, the test of a quiet subscription finds a withheld event.
    waiting_since: Option<Instant>,
    /// When the last one came, in Unix seconds.
    last_event_at: u64,
    /// Each with its `created_at` and its kind.
    events: HashMap<EventId, (u64, u16)>,
    /// What the connection had dropped at the last count but one, and at the last. Later ones may be of this time.
    earlier_dropped: [u64; 2],
}

/// A count that has ended.
pub(super) struct Counted {
    subscription: u64,
    span: Span,
    /// Whether the subscription has brought all events of the span; `None` if the relay has given no count.
    is_whole: Option<bool>,
}

impl Tally {
    pub fn new(client: &Connection) -> Self {
        Self {
            counted_until: unix_now(),
            waiting_since: None,
            last_event_at: 0,
            events: HashMap::new(),
            earlier_dropped: [dropped_events(client); 2],
        }
    }

    /// Progress after this time waits for the next count.
    pub const fn complete_until(&self) -> u64 {
        if self.waiting_since.is_some() { self.counted_until } else { u64::MAX }
    }

    /// Selects the received events of a span.
    fn received_in(&self, span: Span) -> Filter {
        let (mut ids, mut kinds) = (Vec::new(), BTreeSet::new());
        for (id, (created_at, kind)) in &self.events {
            if (span.from..=span.until).contains(created_at) {
                ids.push(*id);
                kinds.insert(*kind);
            }
        }
        ids.sort_unstable();
        Filter { ids: Some(ids), kinds: Some(Vec::from_iter(kinds)), ..Filter::default() }
    }

    fn finish(&mut self, client: &Connection, until: u64) {
        self.events.retain(|_, (created_at, _)| *created_at > until);
        self.events.shrink_to_fit();
        self.counted_until = until;
        self.earlier_dropped = [self.earlier_dropped[1], dropped_events(client)];
        self.waiting_since = (self.last_event_at > until).then(Instant::now);

        // No read budget allows so many in a minute, unless they are forged or dated in the future.
        if self.events.len() > MAX_EVENTS / 2 {
            *self = Self::new(client);
        }
    }
}

impl LiveSubscriptions<'_> {
    pub(super) fn add_to_tally(&mut self, at: usize, event: &Event) {
        let Open { filters, tally, is_live, .. } = &mut self.open[at];
        let can_count = || self.client.offers_counts() && !has_sole_subscription(self.client);
        if tally.waiting_since.is_none() && !can_count() {
            *tally = Tally::new(self.client);
            return;
        }

        if *is_live {
            tally.waiting_since.get_or_insert_with(Instant::now);
            tally.last_event_at = unix_now();
        }

        let counts_event = |(_, filter): &(_, Filter)| {
            counted_kinds(filter).any(|kind| kind == event.kind) && filter.matches(event)
        };
        if filters.iter().any(counts_event) && tally.events.len() < MAX_EVENTS {
            tally.events.insert(event.id, (event.created_at, event.kind));
        }
    }

    /// When the relay is asked for the count of a subscription.
    pub(super) fn count_time(&self, open: &Open) -> Option<Instant> {
        let delay = match open.tally.events.len() {
            MAX_EVENTS.. => Duration::ZERO,
            _ if self.client.is_secondary() => SECONDARY_DELAY,
            _ => DELAY,
        };
        let waiting_since = open.tally.waiting_since?;
        self.test.is_none().then(|| waiting_since + delay)
    }

    pub(super) fn start_due_count(&mut self, now: Instant) {
        let is_due = |open: &&Open| self.count_time(open).is_some_and(|time| time <= now);
        let Some(open) = self.open.iter().find(is_due) else { return };

        // The events of the last minute may still be on their way to the relay.
        let counted_until = open.tally.counted_until;
        let until = unix_now().saturating_sub(OVERLAP).max(counted_until);
        let span = Span { from: counted_until + 1, until };
        let counted_part = |(_, filter): &(_, Filter)| {
            let kinds = Vec::from_iter(counted_kinds(filter));
            if kinds.is_empty() {
                return None;
            }
            Some(Filter { kinds: Some(kinds), ..within(filter, span)? })
        };
        let filters = Vec::from_iter(open.filters.iter().filter_map(counted_part));

        let (client, subscription) = (self.client, open.id);
        let received = open.tally.received_in(span);
        let dropped = dropped_events(client) - open.tally.earlier_dropped[0];
        self.test = Some(Box::pin(async move {
            let unreceived = count_unreceived(client, &filters, &received).await;
            let is_whole = unreceived.map(|events| events <= dropped);
            LiveEvent::Counted(Counted { subscription, span, is_whole })
        }));
    }

    pub(super) fn counted(&mut self, Counted { subscription, mut span, is_whole }: Counted) {
        self.test = None;
        let Some(open) = self.open.iter_mut().find(|open| open.id == subscription) else { return };

        // A look-back takes the place of the count, also for the last minute.
        if is_whole.is_none() {
            span.until = span.until.max(unix_now());
        }
        open.tally.finish(self.client, span.until);

        if is_whole != Some(true) {
            let (stream, url) = (&*self.relay.source.stream, &*self.relay.source.url);
            tracing::info!(stream, url, "live events may be missing; looking back");
            self.signals.withheld(span);
        }
    }
}

/// How many other events than the received ones the relay has for these filters. `None` if it does not tell.
async fn count_unreceived(
    client: &Connection,
    filters: &[Filter],
    received: &Filter,
) -> Option<u64> {
    if filters.is_empty() {
        return Some(0);
    }
    let all = match client.count(filters, Priority::Live).await.ok()? {
        Count::Events(all) => all,
        Count::Unknown => return None,
        // It has accepted the subscription, so it objects to counting.
        Count::Refused => {
            client.pause_counts();
            return None;
        }
    };
    let ids = |filter: &Filter| filter.ids.as_ref().map_or(0, Vec::len) as u64;
    if all == 0 || ids(received) == 0 {
        return Some(all);
    }

    // A received event that was deleted or replaced since must not make up for a withheld one.
    let mut still_stored = 0;
    for piece in client.fit(received) {
        still_stored += match client.count(slice::from_ref(&piece), Priority::Live).await.ok()? {
            Count::Events(events) => events,
            Count::Unknown => return None,
            // Some relays demand authors or tags in each filter.
            Count::Refused => ids(&piece),
        };
    }
    Some(all.saturating_sub(still_stored))
}

/// The events that have come on a connection, but are invalid, too long, or match no filter.
fn dropped_events(client: &Connection) -> u64 {
    let stats = client.stats();
    stats.malformed + stats.mismatched
}

/// The kinds of a filter that the relay keeps, and sends to everyone. Common ones stand in for all.
fn counted_kinds(filter: &Filter) -> impl Iterator<Item = u16> {
    let selected = filter.kinds.as_deref().unwrap_or(&PUBLIC_KINDS).iter().copied();
    selected.filter(|kind| is_countable(*kind) && kinds::class(*kind) != kinds::Class::Ephemeral)
}

//! Tests subscriptions that bring no events. A quiet relay looks like one that has dropped the subscription, or that
//! ignores its filter.
//!
//! The test asks the subscription's own filters for an event of the quiet time. If there is one, or the relay refuses,
//! the stream subscribes again and fetches what it has missed. Otherwise it replaces the subscription, because the
//! newest stored events of the new one show late events that were missed. Other late ones wait for the daily look-back.
//!
//! If a broad filter has never returned an event, the test asks for matching events in another shape: by the ids of
//! public events that are stored here, or by kind. If the relay has one, it ignores the filter. The stream is then not
//! live, and forgets its progress.

use std::{mem, sync::Arc, time::Duration};

use nostr_gateway_pipeline::{Role, Scope, Span, Target};
use nostr_gateway_protocol::{Event, Filter};
use nostr_gateway_sys::{backoff::doubled, clock::unix_now};
use tokio::time::Instant;

use super::{LiveEvent, LiveSubscriptions, OVERLAP, Open, within};
use crate::{
    backfill::PUBLIC_KINDS,
    receive::{UpstreamRelay, backfill::has_sole_subscription, relay_query::is_broad},
    relays::{Answer, Connection, Priority, RequestFailure, Subscription},
};

/// The silence before the first test of a connection, which doubles up to that before each later one.
const SILENCE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(300));
/// There are hundreds of secondary relays, and most authors are read at two of them.
const SECONDARY_SILENCE: (Duration, Duration) =
    (Duration::from_secs(1_800), Duration::from_secs(4 * 3_600));
/// An author's clock may be this far ahead, in seconds.
const MAX_CLOCK_ERROR_S: u64 = 900;
/// Stored events by which the relay is asked whether it has any that match.
const MAX_EXAMPLES: u64 = 20;
const IGNORED: &str = "it returns no events for the stream's filter, although it has some; \
                       name two of kinds, authors and tags";
/// Fewer lost subscriptions in a row are repaired without a problem.
const MIN_REPORTED_LOSSES: u32 = 3;
const KEEPS_LOSING: &str = "it keeps dropping the stream's subscriptions, so new events come late";

/// What shows that a subscription works.
pub(super) struct Signs {
    /// It has missed nothing up to this time, in Unix seconds.
    pub works_until: u64,
    events: u64,
    /// The highest `created_at` among them.
    newest: u64,
    /// Its filters are known to return events.
    is_served: bool,
    /// The relay has events that match, and returns none.
    pub is_ignored: bool,
    quiet_since: Instant,
}

impl Signs {
    pub fn new(since: u64) -> Self {
        Self {
            works_until: since,
            events: 0,
            newest: 0,
            is_served: false,
            is_ignored: false,
            quiet_since: Instant::now(),
        }
    }

    pub fn record_event(&mut self, event: &Event) {
        let now = unix_now();
        self.works_until = now;
        self.events += 1;
        self.newest = self.newest.max(event.created_at.min(now + MAX_CLOCK_ERROR_S));
        self.is_served = true;
        if !self.is_ignored {
            self.quiet_since = Instant::now();
        }
    }
}

/// A test that has ended.
pub(super) struct Test {
    subscription: u64,
    /// The events that the subscription had brought before it, and when it began.
    events: u64,
    started_at: u64,
    finding: Finding,
    /// A new subscription with the same filters. The relay may have lost the old one while no event came.
    replacement: Option<Subscription>,
}

enum Finding {
    /// Nothing was missed, and nothing shows whether the filters would return events.
    Quiet,
    /// Nothing was missed, and the filters return events.
    Served,
    Ignored,
    /// The relay has events that the subscription should have brought, or no longer answers its filters.
    Lost,
    /// The relay was busy.
    Unknown,
}

impl LiveSubscriptions<'_> {
    /// When a subscription is tested, unless an event comes first.
    pub(super) fn test_time(&self, open: &Open) -> Option<Instant> {
        let (first, max) = if self.client.is_secondary() { SECONDARY_SILENCE } else { SILENCE };
        let silence =
            if has_sole_subscription(self.client) { max } else { doubled(first, self.tests, max) };
        (open.is_live && self.test.is_none()).then(|| open.signs.quiet_since + silence)
    }

    pub(super) fn start_due_test(&mut self, now: Instant) {
        let is_due = |open: &Open| self.test_time(open).is_some_and(|time| time <= now);
        let Some(at) = self.open.iter().position(is_due) else { return };
        let Open { id, subscription, filters, signs, .. } = &self.open[at];

        // There is no room for a test. A backfill takes the place of the subscription, which is then opened again.
        if has_sole_subscription(self.client) {
            self.signals.missed(filters.iter().map(|(part, _)| *part));
            self.open[at].signs.quiet_since = now;
            return;
        }

        let tester = Tester {
            relay: self.relay,
            client: self.client,
            filters: filters.iter().map(|(_, filter)| filter.clone()).collect(),
            subscribed: subscription.filters().to_vec(),
            newest: signs.newest,
        };
        let (subscription, events, is_served) = (*id, signs.events, signs.is_served);
        let quiet = Span { from: signs.works_until.max(signs.newest) + 1, until: unix_now() };
        self.test = Some(Box::pin(async move {
            let (finding, replacement) = tester.run(quiet, is_served).await;
            let started_at = quiet.until;
            LiveEvent::Tested(Test { subscription, events, started_at, finding, replacement })
        }));
    }

    pub(super) async fn tested(&mut self, test: Test) {
        self.test = None;
        self.tests = self.tests.saturating_add(1);
        let Some(at) = self.open.iter().position(|open| open.id == test.subscription) else {
            return;
        };
        let Open { subscription, filters, signs, .. } = &mut self.open[at];
        signs.quiet_since = Instant::now();
        if let Some(replacement) = test.replacement.filter(|_| signs.events == test.events) {
            *subscription = replacement;
            self.signals.renewed(filters.iter().map(|(part, _)| *part));
        }

        let is_served = signs.is_served || matches!(test.finding, Finding::Served | Finding::Lost);
        match test.finding {
            _ if signs.is_ignored && is_served => {
                self.forget_progress(at).await;
                self.renew(at);
            }
            // An event that came during the test is better evidence.
            _ if signs.events != test.events => {}
            Finding::Quiet | Finding::Served => {
                signs.is_served = is_served;
                signs.works_until = signs.works_until.max(test.started_at.saturating_sub(OVERLAP));
            }
            Finding::Ignored => {
                signs.is_ignored = true;
                self.forget_progress(at).await;
                let notice =
                    self.client.last_notice().map(|text| format!("; its last notice: {text}"));
                self.report_partial(format!("{IGNORED}{}", notice.unwrap_or_default()));
            }
            Finding::Lost => {
                self.losses = self.losses.saturating_add(1);
                self.renew(at);
            }
            Finding::Unknown => {}
        }
    }

    /// Reports that the relay answers all subscriptions.
    pub(super) fn report_served(&self) {
        if self.losses < MIN_REPORTED_LOSSES {
            self.relay.status_tracker.serves();
        } else {
            self.relay.status_tracker.serves_in_part(Some(KEEPS_LOSING.to_owned()));
        }
    }

    /// Called for each live event.
    pub(super) fn end_losses(&mut self) {
        if mem::take(&mut self.losses) >= MIN_REPORTED_LOSSES {
            self.answered();
        }
    }

    /// Opens a subscription again, which also fetches what it has missed.
    fn renew(&mut self, at: usize) {
        let (stream, url) = (&*self.relay.source.stream, &*self.relay.source.url);
        tracing::info!(stream, url, "a subscription has missed events; resubscribing");
        let open = self.open.swap_remove(at);
        self.signals.lost(open.filters.iter().map(|(part, _)| *part), open.signs.works_until);
        self.again.get_or_insert_with(Instant::now);
    }

    /// The backfill has taken the empty answers to these filters as complete.
    async fn forget_progress(&mut self, at: usize) {
        let backfill = &self.relay.backfill;
        for part in Vec::from_iter(self.open[at].filters.iter().map(|(part, _)| *part)) {
            // A coverage that cannot be loaded is not extended either.
            let Ok(coverage) = backfill.coverage(part).await else { continue };
            let mut coverage = coverage.lock().await;
            coverage.cut_from(0);
            coverage.save(&*backfill.store).await;
        }
    }
}

struct Tester<'t> {
    relay: &'t UpstreamRelay,
    client: &'t Connection,
    filters: Vec<Filter>,
    /// The same as the subscription has sent them, and the highest `created_at` that it has brought.
    subscribed: Vec<Filter>,
    newest: u64,
}

impl Tester<'_> {
    /// Returns the finding, and a subscription that replaces the tested one.
    async fn run(self, quiet: Span, is_served: bool) -> (Finding, Option<Subscription>) {
        let finding = self.search(quiet, is_served).await.unwrap_or_else(|finding| finding);
        if !matches!(finding, Finding::Quiet | Finding::Served) {
            return (finding, None);
        }

        // Its stored events are the newest ones, also if they were created before the quiet time and came late.
        let subscribed = self.client.subscribe_again(self.subscribed).await;
        let (replacement, stored) = subscribed.ok().flatten().unzip();
        let stored = stored.unwrap_or_default();

        // An event that is dated far in the future would count as missed at each test.
        let unseen = self.newest + 1..=quiet.until + MAX_CLOCK_ERROR_S;
        if stored.iter().any(|event| unseen.contains(&event.created_at)) {
            (Finding::Lost, None)
        } else {
            (finding, replacement)
        }
    }

    /// Looks for events of the quiet time. An error is the finding after a request without an answer.
    async fn search(&self, quiet: Span, is_served: bool) -> Result<Finding, Finding> {
        if !self.fetch(self.within(quiet, 1)).await?.is_empty() {
            return Ok(Finding::Lost);
        }
        if is_served || !self.filters.iter().any(is_broad) {
            return Ok(Finding::Quiet);
        }

        // The relay may refuse these other shapes, which says nothing about the subscription.
        let examples = self.fetch(self.narrower().await).await.unwrap_or_default();
        let matches = |event: &&Event| self.filters.iter().any(|filter| filter.matches(event));
        let Some(at) = examples.iter().find(matches).map(|event| event.created_at) else {
            return Ok(Finding::Quiet);
        };

        // Only its time, because events that the relay hides could fill a wider answer.
        let around = Span { from: at.saturating_sub(1), until: at.saturating_add(1) };
        let found = self.fetch(self.within(around, MAX_EXAMPLES)).await?;
        Ok(if found.is_empty() { Finding::Ignored } else { Finding::Served })
    }

    fn within(&self, span: Span, limit: u64) -> Vec<Filter> {
        let bounded = self.filters.iter().filter_map(|filter| within(filter, span));
        bounded.map(|filter| Filter { limit: Some(limit), ..filter }).collect()
    }

    /// Filters that are not broad, for events that the broad ones should return.
    async fn narrower(&self) -> Vec<Filter> {
        let mut narrower = Vec::new();
        for filter in self.filters.iter().filter(|filter| is_broad(filter)) {
            let filter = Filter { limit: Some(MAX_EXAMPLES), ..filter.clone() };
            narrower.extend(self.of_stored_events(&filter).await);

            let by_kinds =
                Filter { kinds: Some(vec![PUBLIC_KINDS[0]]), limit: Some(1), ..filter.clone() };
            if filter.kinds.is_none() && !is_broad(&by_kinds) {
                narrower.push(by_kinds);
            }
        }
        narrower
    }

    /// Selects by id the newest public events here that match. Relays learn those from a reconciliation, too.
    async fn of_stored_events(&self, filter: &Filter) -> Option<Filter> {
        let UpstreamRelay { source, backfill, .. } = self.relay;
        if !source.is_public() || source.target == Target::FETCHED || filter.search.is_some() {
            return None;
        }

        let scope = source.topics.first().cloned().map_or(Scope::All, Scope::Topic);
        let viewer = Arc::new(Role::Relay { gets_local: false }.into());
        let scan = backfill.reader.scan(vec![filter.clone()], scope, viewer);
        let mut ids = scan.collect(|event| event.id).await.ok()?;
        ids.sort_unstable();
        (!ids.is_empty()).then(|| Filter {
            ids: Some(ids),
            limit: filter.limit,
            ..Filter::default()
        })
    }

    async fn fetch(&self, filters: Vec<Filter>) -> Result<Vec<Event>, Finding> {
        let mut events = Vec::new();
        let fetch = self.client.fetch(&filters, Priority::Live);
        match fetch.for_each(|event| events.push(event)).await {
            Ok(Answer::Complete { .. }) => Ok(events),
            Ok(Answer::Partial(_)) if !events.is_empty() => Ok(events),
            Ok(Answer::Refused(
                RequestFailure::Closed(_) | RequestFailure::Notice(_) | RequestFailure::Silent(_),
            )) => Err(Finding::Lost),
            Ok(Answer::Partial(_) | Answer::Refused(_)) | Err(_) => Err(Finding::Unknown),
        }
    }
}

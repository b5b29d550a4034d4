//! Reconciles local events with those of a relay (NIP-77).
//!
//! Each session covers a span of time with a bounded number of local ids, because that number decides the
//! cost: negentropy splits a set into 16 parts at a time, and lists the ids of differing parts with fewer
//! than 32. So a set of 16 × 16 × 16 × 6 ids ends with lists of six, and one of 100,000 with lists of 24.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, TryStreamExt, stream};
use nostr_gateway_pipeline::{EventReader, Role, Scope, Span, Viewer};
use nostr_gateway_protocol::{
    EventId, Filter, Prefix,
    id_set::{Difference, IdSet},
};
use nostr_gateway_sys::{clock::unix_now, tasks};
use tokio::{
    sync::{Mutex as AsyncMutex, mpsc},
    time::{Instant, timeout},
};

use super::{
    Backfill, BackfillError, Coverage, Listing,
    fetch::Fetch,
    probes::{self, NOSTR_EPOCH},
};
use crate::{
    receive::{intake::IntakeSource, relay_query::QueryPart},
    relays::{Connection, NegError},
};

/// Local ids in one session.
const MAX_SESSION_IDS: usize = 24_000;
/// Concurrent sessions with one relay.
const MAX_SESSIONS: usize = 2;
/// Local ids in memory for one relay.
const MAX_IDS_IN_MEMORY: usize = if cfg!(test) { 2_000 } else { 250_000 };
/// With fewer local ids, and nothing known about the relay, paging is better: it returns events at once.
const MIN_IDS: usize = 100;
/// A query with at least this many ids is fully reconciled at most once per [`LARGE_SET_INTERVAL`].
const LARGE_SET: usize = 100_000;
const LARGE_SET_INTERVAL: Duration = Duration::from_secs(600);
/// Sessions that may be added because the relay finds the sets too large.
const MAX_SPLITS: usize = 400;
/// Messages in one session.
const MAX_ROUNDS: usize = 4_096;
/// Total time that a relay may take for one session.
const SESSION_TIMEOUT: Duration = Duration::from_secs(300);
/// How long to wait for reconciliations with other relays, before paging instead.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Responses whose ids are waiting to be fetched.
const MAX_PENDING: usize = 2;
/// Our longest message, in bytes; twice that in hexadecimal.
const MAX_MESSAGE: usize = 64 * 1_024;
/// The smallest limit that negentropy allows.
const MIN_MAX_MESSAGE: usize = 4_096;
/// How far in the future events may be dated, in seconds, when a span without an end is split.
const MAX_FUTURE: u64 = 86_400;

/// How a reconciliation ended.
pub(super) enum ReconcileOutcome {
    Complete,
    /// Too little is stored yet: paging comes first.
    TooEarly,
    /// The relay lists only part of its events, or other reconciliations take too long.
    NotUseful,
}

/// What a reconciliation is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Backfill,
    /// Checks what paging has fetched. `is_cut`: that was not all, so the check needs a check of its own.
    Check {
        is_cut: bool,
    },
}

impl Backfill<'_> {
    /// Reconciles a query, and fetches what is missing.
    pub(super) async fn reconcile(
        &self,
        wanted: &QueryPart,
        since: u64,
        coverage: &AsyncMutex<Coverage>,
        purpose: Purpose,
    ) -> Result<ReconcileOutcome, BackfillError> {
        // The semaphore is never closed. Tasks that wait for it hold no ids.
        let permit = timeout(PERMIT_TIMEOUT, self.source.intake.comparing.acquire()).await;
        let Ok(_permit) = permit else { return Ok(ReconcileOutcome::NotUseful) };
        let started_at = unix_now();
        let (is_new, missing) = {
            let coverage = coverage.lock().await;
            (
                purpose == Purpose::Backfill && coverage.started_at().is_none(),
                coverage.missing(since),
            )
        };
        let whole = self.backfill.reconciled().whole.get(&wanted.part).copied();
        let was_lately =
            whole.is_some_and(|(at, ids)| ids >= LARGE_SET && at.elapsed() < LARGE_SET_INTERVAL);
        let mut open = to_compare(since, was_lately, missing);
        let from = open.first().map_or(since, |oldest| oldest.from);
        let mut total = 0;
        let mut fetch = Fetch::new(self, wanted);
        if purpose == Purpose::Backfill {
            self.status_tracker.catch_up(|status| status.way = Some("negentropy".into()));
        }
        let (client, source, reader) = (self.client, self.source, &*self.backfill.reader);
        let reconciler = Reconciler {
            client,
            source,
            reader,
            filter: &wanted.filter,
            gets_local: false,
            includes_hidden: true,
            may_split: purpose == Purpose::Backfill,
        };
        while let Some((window, ids)) = reconciler.next_window(&mut open).await? {
            total += ids.len();
            if is_new && open.is_empty() && total < MIN_IDS {
                return Ok(ReconcileOutcome::TooEarly);
            }
            let is_checked = purpose != (Purpose::Check { is_cut: false });
            let mut listing = Listing::new(window, if is_checked { &ids } else { &[] }, unix_now());
            let (found, mut differences) = mpsc::channel(MAX_PENDING);
            let fetching = async {
                while let Some(difference) = differences.recv().await {
                    fetch.ids(difference, &mut listing).await?;
                }
                fetch.remaining(&mut listing).await
            };
            // An error in either ends both.
            let reconciled = tokio::try_join!(reconciler.reconcile(window, ids, found), fetching);
            let is_complete = match reconciled {
                Ok(_) if !is_checked => Ok(true),
                Ok(_) => fetch.check(listing).await,
                Err(error) => Err(error),
            };
            if !matches!(is_complete, Ok(true)) {
                // Events in flight still count.
                fetch.finish().await;
                return is_complete.map(|_| ReconcileOutcome::NotUseful);
            }
            self.status_tracker.catch_up(|status| status.reached = Some(window.from));
        }
        self.status_tracker
            .catch_up(|status| status.withheld = status.withheld.max(fetch.withheld()));
        let failed = fetch.finish().await;
        if !was_lately {
            self.backfill.reconciled().whole.insert(wanted.part, (Instant::now(), total));
        }
        let mut coverage = coverage.lock().await;
        if purpose == (Purpose::Check { is_cut: true }) {
            // The seconds that paging has cut out are complete now.
            coverage.begin();
        }
        coverage.add(Span { from, until: started_at });
        // Only the times of failed events are fetched again.
        coverage.cut(&failed.times());
        coverage.save(&*self.backfill.store).await;
        failed.check_empty().map(|()| ReconcileOutcome::Complete)
    }
}

/// Finds the differences between the events of a relay and the local ones that match a filter.
pub(crate) struct Reconciler<'a> {
    pub client: &'a Connection,
    pub source: &'a IntakeSource,
    pub reader: &'a dyn EventReader,
    pub filter: &'a Filter,
    /// The relay may learn the ids of local events.
    pub gets_local: bool,
    /// Hidden events count as present, so that they are not fetched again. Only if nothing is sent.
    pub includes_hidden: bool,
    /// A set that the relay finds too large is split, which may take hundreds of sessions.
    pub may_split: bool,
}

impl Reconciler<'_> {
    /// Takes the last of these spans, or the newest part of it that has few enough local events, and their
    /// sorted ids.
    pub async fn next_window(
        &self,
        open: &mut Vec<Span>,
    ) -> Result<Option<(Span, Vec<(u64, EventId)>)>, BackfillError> {
        while let Some(span) = open.pop() {
            match self.local_ids(span).await? {
                Some(ids) => return Ok(Some((span, ids))),
                None => open.extend(halves(span, None)),
            }
        }
        Ok(None)
    }

    /// Ids of local events in a span that are in all topics of the source; `None` if there are too many.
    async fn local_ids(&self, span: Span) -> Result<Option<Vec<(u64, EventId)>>, BackfillError> {
        let filter = within(self.filter, span);
        let topics = &self.source.topics;
        let scopes: Vec<Scope> = if topics.is_empty() {
            vec![Scope::All]
        } else {
            topics.iter().cloned().map(Scope::Topic).collect()
        };
        let mut common: Option<Vec<(u64, EventId)>> = None;
        for scope in scopes {
            // The relay offers what is hidden from it; `IntakeSource::is_refused` skips that later.
            let viewer = Viewer::from(Role::Relay { gets_local: self.gets_local });
            let viewer = Arc::new(viewer.with_hidden(self.includes_hidden));
            let ids = self.reader.ids(filter.clone(), scope, viewer, MAX_IDS_IN_MEMORY).await?;
            let nostr_gateway_pipeline::IdSet::All(mut ids) = ids else {
                return if can_split(span) {
                    Ok(None)
                } else {
                    Err(BackfillError::Compare(format!(
                        "more than {MAX_IDS_IN_MEMORY} events of one second are stored"
                    )))
                };
            };
            ids.sort_unstable();
            common = Some(match common {
                None => ids,
                Some(mut common) => {
                    common.retain(|id| ids.binary_search(id).is_ok());
                    common
                }
            });
        }
        Ok(common)
    }

    /// Reconciles all local events of a span, and sends the differences as they are found. Ends early if the
    /// receiver is dropped.
    pub async fn reconcile(
        &self,
        window: Span,
        ids: Vec<(u64, EventId)>,
        found: mpsc::Sender<Difference>,
    ) -> Result<(), BackfillError> {
        let ids: Arc<[(u64, EventId)]> = ids.into();
        let mut splits = 0;
        let mut open = sessions(window, &ids);
        // A session that the relay finds too large is replaced by two.
        while !open.is_empty() {
            let refused: Vec<Vec<Span>> = stream::iter(std::mem::take(&mut open))
                .map(|span| self.session(span, window, &ids, found.clone()))
                .buffered(MAX_SESSIONS)
                .try_collect()
                .await?;
            open = refused.into_iter().flatten().collect();
            splits += open.len();
            if splits > MAX_SPLITS {
                let text = "the relay refuses sets of any size";
                return Err(BackfillError::Compare(text.to_owned()));
            }
        }
        Ok(())
    }

    /// Reconciles one span. Returns the spans to use instead if the relay finds it too large.
    async fn session(
        &self,
        span: Span,
        window: Span,
        all: &Arc<[(u64, EventId)]>,
        found: mpsc::Sender<Difference>,
    ) -> Result<Vec<Span>, BackfillError> {
        let permits = &self.source.intake.turns;
        let max_message = self.max_message();
        let ids = all.clone();
        // Sessions overlap, because some relays treat `since` or `until` as exclusive.
        let wide = probes::widened(span);
        let wide = if can_split(span) {
            Span { from: wide.from.max(window.from), until: wide.until.min(window.until) }
        } else {
            span
        };
        let starting = tasks::blocking_with_permit(permits, move || {
            let set = IdSet::new(part(&ids, wide), max_message)?;
            let first = set.first_message()?;
            Ok::<_, negentropy::Error>((Arc::new(set), first))
        });
        let (set, mut message) = starting.await.map_err(failed)?.map_err(failed)?;
        let mut session = self.client.negentropy(&within(self.filter, wide)).await?;
        let mut waited = Duration::ZERO;
        for _ in 0..MAX_ROUNDS {
            let (response, took) = match self.client.reconcile(&mut session, &message).await {
                Err(NegError::Refused(why))
                    if self.may_split && is_too_large(&why) && can_split(span) =>
                {
                    return Ok(halves(span, Some(part(all, span))));
                }
                response => response?,
            };
            waited += took;
            if waited > SESSION_TIMEOUT {
                let seconds = SESSION_TIMEOUT.as_secs();
                return Err(BackfillError::Compare(format!("not finished within {seconds} s")));
            }
            let set = set.clone();
            let processing = tasks::blocking_with_permit(permits, move || set.process(&response));
            let (next, new) = processing.await.map_err(failed)?.map_err(failed)?;
            if new.longest() > 0 && found.send(new).await.is_err() {
                return Ok(Vec::new());
            }
            match next {
                Some(next) => message = next,
                None => return Ok(Vec::new()),
            }
        }
        Err(BackfillError::Compare(format!("not finished after {MAX_ROUNDS} messages")))
    }

    /// The longest negentropy message that the relay accepts.
    fn max_message(&self) -> usize {
        let longest = self.client.announced().max_message_length.unwrap_or(2 * MAX_MESSAGE);
        (longest / 2).saturating_sub(1_024).clamp(MIN_MAX_MESSAGE, MAX_MESSAGE)
    }
}

fn failed(error: impl ToString) -> BackfillError {
    BackfillError::Compare(error.to_string())
}

/// The spans to reconcile, oldest first: everything since a time or, if that was done recently, only the
/// missing spans, which are given newest first.
fn to_compare(since: u64, was_lately: bool, mut missing: Vec<Span>) -> Vec<Span> {
    if !was_lately {
        return vec![Span { from: since, until: u64::MAX }];
    }
    missing.reverse();
    missing
}

/// Restricts a filter to a span.
fn within(filter: &Filter, span: Span) -> Filter {
    let since = span.from.max(filter.since.unwrap_or(0));
    let until = span.until.min(filter.until.unwrap_or(u64::MAX));
    Filter {
        since: (since > 0).then_some(since),
        until: (until != u64::MAX).then_some(until),
        limit: None,
        ..filter.clone()
    }
}

/// The sorted ids that are in the span.
fn part(ids: &[(u64, EventId)], span: Span) -> &[(u64, EventId)] {
    let from = ids.partition_point(|(at, _)| *at < span.from);
    let until = ids.partition_point(|(at, _)| *at <= span.until);
    &ids[from..until]
}

/// Splits a window into spans of about [`MAX_SESSION_IDS`] ids each, in whole seconds, newest first.
fn sessions(window: Span, ids: &[(u64, EventId)]) -> Vec<Span> {
    let count = ids.len().div_ceil(MAX_SESSION_IDS).max(1);
    let each = ids.len().div_ceil(count).max(1);
    let mut spans = Vec::new();
    let (mut from, mut first) = (window.from, 0);
    for end in (1..count).map(|n| n * each) {
        // All events of one second belong to the same session.
        let (Some((at, _)), Some((begin, _))) = (ids.get(end), ids.get(first)) else { continue };
        if at > begin {
            spans.push(Span { from, until: at - 1 });
            (from, first) = (*at, ids.partition_point(|(other, _)| other < at));
        }
    }
    spans.push(Span { from, until: window.until });
    spans.reverse();
    spans
}

const fn can_split(span: Span) -> bool {
    span.from < span.until
}

/// Splits a span in two, oldest first: at the median of our ids if there are any, else by time.
fn halves(span: Span, ids: Option<&[(u64, EventId)]>) -> Vec<Span> {
    let Span { from, until } = span;
    let middle = ids.and_then(|ids| ids.get(ids.len() / 2)).map(|(at, _)| *at);
    let end = until.min(unix_now().saturating_add(MAX_FUTURE)).max(from);
    let in_time = if from < NOSTR_EPOCH && NOSTR_EPOCH < end {
        NOSTR_EPOCH
    } else {
        from + (end - from) / 2 + 1
    };
    // The second part starts here. Both are at least one second long.
    let cut = middle.filter(|at| *at > from).unwrap_or(in_time).clamp(from + 1, until);
    vec![Span { from, until: cut - 1 }, Span { from: cut, until }]
}

/// Whether a relay refused a set because of its size. Relays word this differently.
fn is_too_large(why: &str) -> bool {
    let word = why.split_once(':').map(|(word, _)| word);
    let why = why.to_ascii_lowercase();
    word == Some(Prefix::Blocked.as_str())
        || ["too many", "too big", "too large", "max", "limit"]
            .iter()
            .any(|phrase| why.contains(phrase))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(count: u64, each: u64) -> Vec<(u64, EventId)> {
        let id = |n: u64| {
            let mut id = [0; 32];
            id[..8].copy_from_slice(&n.to_be_bytes());
            EventId(id)
        };
        (0..count).map(|n| (1_000 + n / each, id(n))).collect()
    }

    #[test]
    fn missing_spans_of_any_age_are_reconciled() {
        let [newest, old] = [(900, u64::MAX), (100, 200)].map(|(from, until)| Span { from, until });
        assert_eq!(to_compare(7, true, vec![newest, old]), [old, newest]);
        assert_eq!(to_compare(7, false, vec![newest, old]), [Span { from: 7, until: u64::MAX }]);
    }

    #[test]
    fn sessions_cover_the_window_once_in_whole_seconds() {
        let window = Span { from: 5, until: u64::MAX };
        for (count, each, expected) in
            [(0, 1, 1), (10, 1, 1), (100_000, 3, 5), (100_000, 60_000, 2), (30_000, 30_000, 1)]
        {
            let ids = ids(count, each);
            let spans = sessions(window, &ids);
            assert_eq!(spans.len(), expected, "{count} {each}");
            assert_eq!((spans[0].until, spans.last().unwrap().from), (u64::MAX, 5));
            assert!(spans.windows(2).all(|two| two[0].from == two[1].until + 1));
            let parts: usize = spans.iter().map(|span| part(&ids, *span).len()).sum();
            assert_eq!(parts, ids.len());
            if each < 1_000 {
                assert!(spans.iter().all(|span| part(&ids, *span).len() <= MAX_SESSION_IDS + 3));
            }
        }
    }

    #[test]
    fn a_span_can_be_split_down_to_one_second() {
        for ids in [Vec::new(), ids(1_000, 1), ids(1_000, 1_000)] {
            let mut open = vec![Span { from: 0, until: u64::MAX }];
            for _ in 0..200 {
                let newest = open.pop().unwrap();
                if !can_split(newest) {
                    break;
                }
                let two = halves(newest, Some(part(&ids, newest)));
                assert_eq!((two[0].from, two[1].until), (newest.from, newest.until));
                assert_eq!(two[0].until + 1, two[1].from);
                assert!(two[0].from <= two[0].until && two[1].from <= two[1].until);
                open.extend(two);
            }
        }
        let span = Span { from: 7, until: 8 };
        let two = [Span { from: 7, until: 7 }, Span { from: 8, until: 8 }];
        assert_eq!(halves(span, None), two);
    }

    #[test]
    fn refusals_of_large_sets_are_recognized() {
        for yes in ["blocked: too many query results", "Negentropy: set too large", "max_results"] {
            assert!(is_too_large(yes), "{yes}");
        }
        for no in ["unsupported", "auth-required: who are you"] {
            assert!(!is_too_large(no), "{no}");
        }
    }
}

//! Backfill: fetches events that a relay stored earlier and we missed. Reconciles by NIP-77 where the relay
//! supports that; otherwise pages back to where an earlier run had stopped.
//!
//! Either result is checked by a query of another shape before it counts as complete. The one-time sync uses
//! the same parts: [`Reconciler`], [`request_ids`], [`Listing`] and [`Pager`].

mod coverage;
mod fetch;
mod listing;
mod look_back;
mod missed_requests;
mod pager;
mod paging;
mod pending;
mod plan;
mod probes;
mod query;
mod reconcile;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::{
    EventReader, Span, StoreError, Target,
    traits::store::upstream::{QueryPartId, StreamRelay, UpstreamStore},
};
use nostr_gateway_sys::{clock::unix_now, plural::pluralize};
use parking_lot::Mutex;
use tokio::{sync::Mutex as AsyncMutex, time::Instant};

pub(super) use coverage::Coverage;
pub(super) use fetch::{Delivery, request_ids};
pub(super) use listing::Listing;
pub(super) use look_back::LOOK_BACK_S;
use look_back::LookBack;
pub(super) use pager::Pager;
use paging::ReadGap;
pub(super) use pending::Pending;
pub(super) use probes::{MIN_CAP, NOSTR_EPOCH, PUBLIC_KINDS};
pub(super) use query::Reply;
pub(super) use reconcile::Reconciler;
use reconcile::{Purpose, ReconcileOutcome};

use super::{
    config::History,
    relays::{Batch, Connection, NegError, RelayClientError, RequestFailure},
};
use crate::{
    receive::{
        intake::{IntakeBatch, IntakeResult, IntakeSource},
        relay_query::QueryPart,
    },
    streams::{quota::DailyQuota, relay_status::RelayStatusTracker},
};

/// After a failed reconciliation, only paging is used for this long.
const NEGENTROPY_RETRY_AFTER: Duration = Duration::from_secs(3_600);
/// With more events that could not be stored, the backfill stops and is retried later.
const MAX_FAILED: usize = 500;
/// What [`Backfill::newest`] fetches, in seconds.
const NEWEST_S: u64 = 2 * 86_400;
/// Makes the key of a mark differ from that of its query: see [`Backfill::distrust_wide_requests`].
const NARROWED: QueryPartId = 0x6e61_7272_6f77_6564;
/// The key under which [`accept_crowded`] saves its time.
const ACCEPTED_CROWDED: QueryPartId = 0x6163_6365_7074_6564;

/// Records that the operator accepts the gaps in this second and earlier ones, of which the relay returns only a part.
pub(super) async fn accept_crowded(
    store: &dyn UpstreamStore,
    relay: StreamRelay,
    second: u64,
) -> Result<(), StoreError> {
    store.save_covered_spans(relay, ACCEPTED_CROWDED, vec![Span { from: 0, until: second }]).await
}

/// Why a backfill ended early.
#[derive(Debug, thiserror::Error)]
pub(super) enum BackfillError {
    #[error(transparent)]
    Unanswered(#[from] RequestFailure),
    /// The relay's answers are unusable.
    #[error("{0}")]
    Misbehaved(String),
    #[error("could not store {0} of the events; see the log")]
    NotTaken(usize),
    #[error("{}", DailyQuota::REACHED)]
    OverQuota,
    #[error("NIP-77 reconciliation failed: {0}")]
    Compare(String),
    /// The relay refuses a reconciliation only for now.
    #[error("NIP-77 reconciliation refused: {0}")]
    RateLimited(String),
    #[error(transparent)]
    Client(#[from] RelayClientError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl BackfillError {
    /// Whether the cause is a rate limit or a read budget, which would have hit any request.
    pub const fn is_throttling(&self) -> bool {
        matches!(
            self,
            Self::Unanswered(RequestFailure::RateLimited(_) | RequestFailure::Cut)
                | Self::RateLimited(_)
        )
    }
}

impl From<NegError> for BackfillError {
    fn from(error: NegError) -> Self {
        match error {
            // Paging may get by with shorter messages.
            NegError::Client(error @ RelayClientError::TooLong { .. }) => {
                Self::Compare(error.to_string())
            }
            NegError::Client(error) => Self::Client(error),
            NegError::RateLimited(why) => Self::RateLimited(why),
            error => Self::Compare(error.to_string()),
        }
    }
}

/// Backfill state of a relay, kept across connections.
pub(super) struct BackfillState {
    pub key: StreamRelay,
    pub store: Arc<dyn UpstreamStore>,
    pub reader: Arc<dyn EventReader>,
    coverages: Mutex<HashMap<QueryPartId, Arc<AsyncMutex<Coverage>>>>,
    reconciled: Mutex<Reconciled>,
    look_backs: Mutex<HashMap<QueryPartId, LookBack>>,
    /// Shared by the relays of the stream.
    pub look_back_quota: Arc<DailyQuota>,
}

#[derive(Default)]
struct Reconciled {
    /// Queries that were reconciled as a whole: when, and with how many ids.
    whole: HashMap<QueryPartId, (Instant, usize)>,
    /// Until when the relay is not asked to reconcile.
    not_before: Option<Instant>,
}

impl BackfillState {
    pub fn new(
        key: StreamRelay,
        store: Arc<dyn UpstreamStore>,
        reader: Arc<dyn EventReader>,
        look_back_quota: Arc<DailyQuota>,
    ) -> Self {
        Self {
            key,
            store,
            reader,
            coverages: Mutex::default(),
            reconciled: Mutex::default(),
            look_backs: Mutex::default(),
            look_back_quota,
        }
    }

    /// The coverage of a query, loaded from the store on first use.
    pub async fn coverage(
        &self,
        part: QueryPartId,
    ) -> Result<Arc<AsyncMutex<Coverage>>, StoreError> {
        let known = self.coverages().get(&part).cloned();
        if let Some(coverage) = known {
            return Ok(coverage);
        }
        let coverage = Coverage::load(&*self.store, self.key.clone(), part).await?;
        let coverage = Arc::new(AsyncMutex::new(coverage));
        // Another task may have loaded and changed it meanwhile.
        Ok(self.coverages().entry(part).or_insert(coverage).clone())
    }

    /// Drops what is no longer wanted from memory; it stays in the store.
    pub fn retain(&self, wanted: &[QueryPart]) {
        let is_wanted = |part: &QueryPartId| wanted.iter().any(|wanted| wanted.part == *part);
        self.coverages().retain(|part, _| is_wanted(part));
        self.reconciled().whole.retain(|part, _| is_wanted(part));
        self.look_backs.lock().retain(|part, _| is_wanted(part));
    }

    fn coverages(
        &self,
    ) -> parking_lot::MutexGuard<'_, HashMap<QueryPartId, Arc<AsyncMutex<Coverage>>>> {
        self.coverages.lock()
    }

    fn reconciled(&self) -> parking_lot::MutexGuard<'_, Reconciled> {
        self.reconciled.lock()
    }

    fn may_reconcile(&self) -> bool {
        self.reconciled().not_before.is_none_or(|at| at <= Instant::now())
    }
}

/// What a backfill works with.
pub(super) struct Backfill<'a> {
    pub client: &'a Connection,
    pub source: &'a IntakeSource,
    pub backfill: &'a BackfillState,
    pub status_tracker: &'a RelayStatusTracker,
    /// The pages of all queries share their evidence.
    batch: Batch,
    /// The gaps that wait for it.
    read_gaps: Mutex<Vec<ReadGap>>,
    /// The queries whose gaps did not get it.
    refuted: Mutex<Vec<QueryPartId>>,
    /// For the status: the share of the work that is done, and that of the current query.
    shares: Mutex<(f64, f64)>,
}

impl<'a> Backfill<'a> {
    pub fn new(
        client: &'a Connection,
        source: &'a IntakeSource,
        backfill: &'a BackfillState,
        status_tracker: &'a RelayStatusTracker,
    ) -> Self {
        Self {
            client,
            source,
            backfill,
            status_tracker,
            batch: client.batch(),
            read_gaps: Mutex::default(),
            refuted: Mutex::default(),
            shares: Mutex::default(),
        }
    }

    pub fn set_shares(&self, done: f64, of_current_query: f64) {
        *self.shares.lock() = (done, of_current_query);
    }

    /// Fetches only the last days of a query.
    ///
    /// # Errors
    /// Those of [`Self::part`].
    pub async fn newest(&self, wanted: &QueryPart) -> Result<(), BackfillError> {
        let coverage = self.backfill.coverage(wanted.part).await?;
        let Some(since) = self.since(wanted, &coverage).await else { return Ok(()) };
        let since = since.max(unix_now().saturating_sub(NEWEST_S));
        self.pages(wanted, since, &coverage, &mut BTreeSet::new()).await
    }

    /// Fetches all missing events of a query. It is complete after [`Self::confirm`].
    ///
    /// # Errors
    /// When the relay does not send them, or they cannot be stored. Progress up to then is kept.
    pub async fn part(&self, wanted: &QueryPart) -> Result<(), BackfillError> {
        let coverage = self.backfill.coverage(wanted.part).await?;
        self.distrust_wide_requests(wanted, &coverage).await?;
        coverage.lock().await.begin();
        let Some(since) = self.since(wanted, &coverage).await else { return Ok(()) };
        self.missed_requests(wanted, since, &coverage).await?;

        // Wider limits then find that time missing, however often they are raised.
        coverage.lock().await.cut_before(self.kept_since_for(wanted));
        let outcome = self.try_reconcile(wanted, since, &coverage, Purpose::Backfill).await?;
        if matches!(outcome, ReconcileOutcome::Complete) {
            return Ok(self.backfill.cancel_look_back(wanted.part).await?);
        }
        let mut cut_seconds = BTreeSet::new();
        let mut result = self.pages(wanted, since, &coverage, &mut cut_seconds).await;
        if result.is_ok() && matches!(outcome, ReconcileOutcome::TooEarly) {
            // A reconciliation begins with the saved progress.
            result = self.confirm().await;
        }
        if result.is_ok() && matches!(outcome, ReconcileOutcome::TooEarly) {
            let purpose = Purpose::Check { is_cut: !cut_seconds.is_empty() };
            match self.try_reconcile(wanted, since, &coverage, purpose).await {
                Ok(ReconcileOutcome::Complete) => cut_seconds.clear(),
                checked => result = checked.map(drop),
            }
        }
        self.report_crowded(cut_seconds).await?;
        if let refused @ 1.. = self.client.refused_values(&wanted.filter) {
            let values = pluralize(refused as u64, "value", "values");
            self.status_tracker
                .report_gap(format!("the relay refuses {values} of the filter; the rest is read"));
        }
        result
    }

    /// Starts over, once, if the query has more values than the relay turns out to allow. Version 0.3.0 took the
    /// empty answers to such a request as complete.
    async fn distrust_wide_requests(
        &self,
        wanted: &QueryPart,
        coverage: &AsyncMutex<Coverage>,
    ) -> Result<(), StoreError> {
        let limits = self.client.limits();
        let filter = &wanted.filter;
        let is_too_wide = filter.kinds.as_ref().is_some_and(|kinds| kinds.len() > limits.kinds)
            || filter.tags.iter().any(|(_, values)| values.len() > limits.tag_values);
        let BackfillState { store, key, .. } = self.backfill;
        let mark = wanted.part ^ NARROWED;
        if !is_too_wide || !store.covered_spans(key.clone(), mark).await?.is_empty() {
            return Ok(());
        }
        let mut coverage = coverage.lock().await;
        coverage.cut_from(0);
        coverage.save(&**store).await;
        store.save_covered_spans(key.clone(), mark, vec![Span { from: 0, until: 0 }]).await
    }

    /// Reconciles if that is possible. Fails only for reasons that affect paging, too.
    async fn try_reconcile(
        &self,
        wanted: &QueryPart,
        since: u64,
        coverage: &AsyncMutex<Coverage>,
        purpose: Purpose,
    ) -> Result<ReconcileOutcome, BackfillError> {
        let is_simple = wanted.concerning.is_none() && wanted.filter.search.is_none();
        // Relays must learn nothing about a private topic or local events, not even their ids.
        // With `follow`, only the events that a relay sends show whose posts it has.
        let is_possible = is_simple
            && self.source.latest_posts.is_none()
            && self.source.is_public()
            && self.source.target != Target::FETCHED
            && self.client.announced().negentropy
            && self.backfill.may_reconcile();
        if !is_possible {
            return Ok(ReconcileOutcome::NotUseful);
        }
        match self.reconcile(wanted, since, coverage, purpose).await {
            // Paging has checked its result, too.
            Err(BackfillError::RateLimited(_) | BackfillError::Compare(_))
                if purpose != Purpose::Backfill => {}
            // The next backfill tries NIP-77 again.
            Err(BackfillError::RateLimited(why)) => {
                self.report_problem(format!("slowing down: {why}"));
            }
            Err(BackfillError::Compare(why)) => {
                let (stream, url) = (&*self.source.stream, &*self.source.url);
                tracing::warn!(stream, url, why, "NIP-77 reconciliation failed; paging instead");
                self.backfill.reconciled().not_before =
                    Some(Instant::now() + NEGENTROPY_RETRY_AFTER);
                self.report_problem(format!("NIP-77 reconciliation failed: {why}"));
            }
            outcome => return outcome,
        }
        Ok(ReconcileOutcome::NotUseful)
    }

    /// The earliest `created_at` to fetch; `None` if nothing is to be fetched.
    async fn since(&self, wanted: &QueryPart, coverage: &AsyncMutex<Coverage>) -> Option<u64> {
        let now = unix_now();
        let since = match wanted.history {
            // Only events that were missed since the stream started.
            History::None => {
                let mut coverage = coverage.lock().await;
                let Some(started_at) = coverage.started_at() else {
                    coverage.add(Span { from: now, until: now });
                    coverage.save(&*self.backfill.store).await;
                    return None;
                };
                started_at
            }
            history => history.since(now),
        };
        Some(since.max(self.kept_since_for(wanted)).max(wanted.filter.since.unwrap_or(0)))
    }

    fn kept_since_for(&self, wanted: &QueryPart) -> u64 {
        if wanted.selects_moderation() { self.source.takes_since() } else { self.kept_since() }
    }

    /// Events that all topics would evict, or that are too old to be accepted, are not fetched.
    fn kept_since(&self) -> u64 {
        let topics = self.source.topics.iter();
        let kept = topics.map(|topic| self.backfill.reader.streams_since(topic)).min().unwrap_or(0);
        kept.max(self.source.takes_since())
    }

    fn intake_batch(&self) -> IntakeBatch<'a> {
        IntakeBatch::new(self.source)
    }

    fn report_problem(&self, problem: String) {
        self.status_tracker.catch_up(|status| status.trouble = Some(problem));
    }

    async fn report_crowded(&self, seconds: BTreeSet<u64>) -> Result<(), StoreError> {
        if !seconds.is_empty() {
            let BackfillState { store, key, .. } = self.backfill;
            let accepted = store.covered_spans(key.clone(), ACCEPTED_CROWDED).await?.pop();
            let is_new = |second: &u64| accepted.is_none_or(|span| *second > span.until);
            seconds.into_iter().rev().filter(is_new).for_each(|second| self.crowded(second));
        }
        Ok(())
    }

    /// Reports a second of which the relay may have more events than it returns at once. Paging cannot split
    /// a second.
    fn crowded(&self, second: u64) {
        if self.status_tracker.crowded(second) {
            let (stream, url) = (&*self.source.stream, &*self.source.url);
            tracing::warn!(
                stream,
                url,
                second,
                "relay returns only part of the events of one second; fetch the rest with \
                 `nostr-gateway sync` and a narrower --filter"
            );
        }
    }

    /// Fails if nearly all events from the relay are forged.
    fn check_junk(&self) -> Result<(), BackfillError> {
        if self.source.taken.is_mostly_forged() {
            let text = "nearly all events it sends are forged";
            return Err(BackfillError::Misbehaved(text.to_owned()));
        }
        Ok(())
    }
}

/// Creation times of events that could not be stored. They are fetched again later; a few of them do not stop
/// the backfill.
#[derive(Debug, Default)]
struct Failed(Vec<u64>);

impl Failed {
    fn note(&mut self, settled: &[(u64, IntakeResult)]) {
        self.0.extend(settled.iter().filter_map(|(_, how)| how.failed()));
    }

    fn times(&self) -> BTreeSet<u64> {
        self.0.iter().copied().collect()
    }

    /// Fails if there are too many to continue.
    fn check_limit(&self) -> Result<(), BackfillError> {
        if self.0.len() > MAX_FAILED { self.check_empty() } else { Ok(()) }
    }

    /// Fails if there are any.
    fn check_empty(&self) -> Result<(), BackfillError> {
        match self.0.len() {
            0 => Ok(()),
            count => Err(BackfillError::NotTaken(count)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_failed_events_are_reported_only_at_the_end() {
        let mut failed = Failed::default();
        failed.note(&[(1, IntakeResult::Done)]);
        assert!(failed.check_empty().is_ok());
        failed.note(&[
            (1, IntakeResult::Failed(7)),
            (2, IntakeResult::Failed(7)),
            (2, IntakeResult::Failed(9)),
        ]);
        assert!(failed.check_limit().is_ok());
        assert!(matches!(failed.check_empty(), Err(BackfillError::NotTaken(3))));
        assert_eq!(failed.times(), BTreeSet::from([7, 9]));
        failed.note(&[(3, IntakeResult::Failed(1)); MAX_FAILED]);
        assert!(matches!(failed.check_limit(), Err(BackfillError::NotTaken(503))));
    }

    #[test]
    fn a_reconciliation_message_that_is_too_long_leads_to_paging() {
        let too_long = NegError::Client(RelayClientError::TooLong { bytes: 9_000, max: 4_000 });
        assert!(matches!(too_long.into(), BackfillError::Compare(_)));
        let ended = NegError::Client(RelayClientError::ClosedHere);
        assert!(matches!(ended.into(), BackfillError::Client(_)));
        let busy = NegError::RateLimited("rate-limited: try again later".to_owned());
        assert!(matches!(busy.into(), BackfillError::RateLimited(_)), "NIP-77 stays on");
    }
}

//! Runs the backfill of a relay, query by query, and repeats it after a failure or a gap.

use std::{
    collections::{HashMap, HashSet},
    mem,
    time::Duration,
};

use nostr_gateway_pipeline::{Span, traits::store::upstream::QueryPartId};
use nostr_gateway_sys::{backoff::doubled, clock::unix_now};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use super::{
    Signals, UpstreamRelay,
    relay_query::{QueryPart, RelayQuery},
};
use crate::{
    backfill::{Backfill, BackfillError},
    relays::{Connection, RelayClientError, RequestFailure},
    streams::progress::Stage,
};

/// The first delay after a failure; doubled after each further one.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// How often queries without a live subscription are fetched.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// How often a lasting connection looks back: for such queries, and at the whole history if that is due.
const LOOK_BACK_INTERVAL_S: u64 = 86_400;
/// A live event that a read budget has withheld may be dated this long before the cut, or come this long after it.
const CUT_MARGIN_S: u64 = 120;
/// A read budget is learned from a cut answer, so this many in a row are no problem.
pub(crate) const MAX_QUIET_CUTS: u32 = 3;
/// A query for posts takes about this many times as long as one for lists or deletions.
const WEIGHT_OF_POSTS: f64 = 10.0;

/// What is fetched next of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Job {
    /// Its last days, so that these come before the older events of other queries.
    Newest,
    Missed,
    LookBack,
}

/// A job that has failed.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct FailedJob {
    part: QueryPartId,
    is_look_back: bool,
}

impl FailedJob {
    /// Whether it has yet to succeed. A query fetches what it has missed before it looks back.
    fn is_among(self, jobs: &[(&QueryPart, Job)]) -> bool {
        let mut of_query = jobs.iter().filter(|(query, _)| query.part == self.part);
        of_query.any(|(_, job)| self.is_look_back || *job != Job::LookBack)
    }
}

/// The backfill of one connection.
struct BackfillRun<'r> {
    relay: &'r UpstreamRelay,
    signals: &'r Signals,
    backfill: Backfill<'r>,
    demand: watch::Receiver<RelayQuery>,
    lifted: watch::Receiver<u64>,
    /// Queries whose look-back is planned, and those whose context was started without a backfill.
    begun: HashSet<QueryPartId>,
    /// Queries that have no progress, and whose last days were not fetched yet.
    fresh: HashSet<QueryPartId>,
    /// Some of these may still wait for their evidence.
    done: HashSet<QueryPartId>,
    /// Queries that failed; they do not delay the others.
    later: HashSet<QueryPartId>,
    retry_at: Instant,
    failures: u32,
    /// A query was read since the last of them.
    has_succeeded: bool,
    /// The text of the last one, which is shown until the relay has recovered.
    failure: Option<String>,
    /// The job that failed first in the last attempt, unless the relay was throttling all of them.
    first_failed: Option<FailedJob>,
    /// All jobs that have failed for another reason than throttling, and have not succeeded since.
    failed: HashSet<FailedJob>,
    poll_at: Instant,
    looked_back_at: u64,
    /// The relay's count of cut answers, and when it was last compared, in Unix seconds.
    cuts: u64,
    cuts_compared_at: u64,
    is_busy: bool,
    /// Completion is logged once for each time that there was something to fetch.
    is_logged: bool,
    /// Until the gateway has authenticated: what was complete before this connection.
    earlier: Option<HashMap<QueryPartId, Vec<Span>>>,
}

impl UpstreamRelay {
    /// Returns when the connection is of no further use.
    pub(super) async fn run_backfill(
        &self,
        client: &Connection,
        signals: &Signals,
        delay: Duration,
    ) -> RelayClientError {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        if !has_sole_subscription(client) {
            // Live subscriptions first, so that no event is missed during the backfill.
            signals.ready().await;
        }

        let mut run = BackfillRun {
            relay: self,
            signals,
            backfill: self.backfill_on(client),
            demand: self.demand.clone(),
            lifted: self.source.intake.refetch().lifted(),
            begun: HashSet::new(),
            fresh: HashSet::new(),
            done: HashSet::new(),
            later: HashSet::new(),
            retry_at: Instant::now(),
            failures: 0,
            has_succeeded: false,
            failure: None,
            first_failed: None,
            failed: HashSet::new(),
            poll_at: Instant::now() + POLL_INTERVAL,
            looked_back_at: unix_now(),
            cuts: client.relay().cuts(),
            cuts_compared_at: unix_now(),
            is_busy: false,
            is_logged: false,
            earlier: Some(HashMap::new()),
        };
        loop {
            if let Err(why) = run.step().await {
                return why;
            }
        }
    }
}

impl BackfillRun<'_> {
    /// Does one job, or waits for one.
    async fn step(&mut self) -> Result<(), RelayClientError> {
        self.start_over_if_authenticated().await;
        let RelayQuery { wanted, answered, .. } = self.demand.borrow_and_update().clone();
        self.update(&wanted, &answered).await;

        let unconfirmed = self.backfill.unconfirmed();
        self.postpone(self.backfill.take_refuted());
        let jobs = self.jobs(&wanted);
        let next = jobs.iter().copied().find(|(query, _)| !self.later.contains(&query.part));
        if self.has_recovered(&jobs) && unconfirmed.is_empty() {
            self.end_failures(&jobs);
        }
        self.show_progress(&wanted, &jobs, next, unconfirmed.is_empty());

        // One probe covers all queries that were read in a row.
        let goes_on = next
            .is_some_and(|(query, job)| job == Job::LookBack || !unconfirmed.contains(&query.part));
        if !unconfirmed.is_empty() && !goes_on {
            let confirmed = self.backfill.confirm().await;
            return self.record_result(confirmed, unconfirmed, Job::Missed);
        }

        if jobs.is_empty() && !self.is_logged && !wanted.is_empty() {
            self.report_complete();
            // The store logs why it fails.
            let _ = self.relay.backfill.record_complete().await;
        }
        match next {
            Some((query, job)) => {
                let polled = self.relay.polled();
                self.is_logged &= jobs.iter().all(|(query, _)| polled.contains(&query.part));
                self.fetch(query, job).await
            }
            None => {
                self.wait(!jobs.is_empty()).await;
                Ok(())
            }
        }
    }

    /// The relay may have hidden events so far.
    async fn start_over_if_authenticated(&mut self) {
        let client = self.backfill.client;
        let Some(earlier) = self.earlier.take_if(|_| client.is_authenticated()) else { return };
        tracing::debug!("authenticated; the backfill starts over");
        self.backfill = self.relay.backfill_on(client);
        for (part, spans) in earlier {
            if let Ok(coverage) = self.relay.backfill.coverage(part).await {
                coverage.lock().await.restore(spans);
            }
        }
        self.done.clear();
        self.later.clear();
        self.begun.clear();
    }

    /// Takes in the present queries, their gaps, and what they must read again.
    async fn update(&mut self, wanted: &[QueryPart], answered: &[QueryPart]) {
        self.relay.backfill.retain(wanted);
        self.begin_queries(wanted, answered).await;

        let mut gaps = self.signals.take_gaps();
        // Gaps that wait for their evidence were read under the former rules, and must be saved first.
        if self.backfill.unconfirmed().is_empty() {
            let mut unwatched = self.signals.take_lost();
            let is_daily = unix_now().abs_diff(self.looked_back_at) >= LOOK_BACK_INTERVAL_S;
            if is_daily {
                unwatched.extend(self.daily_look_backs());
            }

            let has_lifted = self.lifted.has_changed().unwrap_or(false);
            let cuts = [self.time_of_new_cuts(), self.signals.take_withheld()];
            let around_cuts = cuts.into_iter().flatten().reduce(Span::including);
            if is_daily || has_lifted || !unwatched.is_empty() || around_cuts.is_some() {
                self.lifted.mark_unchanged();
                gaps.extend(self.plan_look_backs(wanted, &unwatched, around_cuts).await);
            }
            if has_lifted && let Some(context) = &self.relay.source.context {
                context.read_journal(self.relay).await;
            }
        }

        let is_wanted = |part: &QueryPartId| wanted.iter().any(|wanted| wanted.part == *part);
        self.done.retain(|part| is_wanted(part) && !gaps.contains(part));
        self.later.retain(is_wanted);
        self.fresh.retain(is_wanted);
        self.relay.fetched_once.lock().retain(is_wanted);
        if let Some(earlier) = &mut self.earlier {
            earlier.retain(|part, _| is_wanted(part));
        }
    }

    /// Prepares the queries that are new on this connection. If the store fails, the next call tries again.
    async fn begin_queries(&mut self, wanted: &[QueryPart], answered: &[QueryPart]) {
        self.begun.retain(|part| wanted.iter().chain(answered).any(|query| query.part == *part));
        let has_groups = wanted.iter().filter(|query| query.has_posts_of_group()).count() > 1;
        for query in wanted {
            if !self.begun.contains(&query.part)
                && let Ok(has_progress) = self.relay.backfill.plan_reconnect(query).await
            {
                self.begun.insert(query.part);
                if has_groups && query.has_posts_of_group() && !has_progress {
                    self.fresh.insert(query.part);
                }
            }
        }

        let Some(context) = &self.relay.source.context else { return };
        for QueryPart { part, .. } in answered {
            if self.begun.insert(*part) {
                context.mark_backfilled(*part);
            }
        }
    }

    /// The queries that may have missed late events unnoticed, each with the time of the last daily look-back.
    fn daily_look_backs(&mut self) -> Vec<(QueryPartId, u64)> {
        let since = mem::replace(&mut self.looked_back_at, unix_now());
        let mut parts = self.relay.polled();

        // No test of a subscription finds a missed event that is dated before the others. Most authors of a secondary
        // relay are read at another one, too, and a look-back that is behind needs the quota.
        let mut doubtful = self.signals.take_renewed();
        if self.backfill.client.is_secondary() {
            doubtful.clear();
        }

        // Nothing shows when another device has used up a read budget.
        if self.backfill.client.relay().read_budget().is_some() {
            doubtful.extend(self.demand.borrow().wanted.iter().map(|query| query.part));
        }

        doubtful.retain(|part| !self.relay.backfill.is_look_back_postponed(*part));
        parts.extend(doubtful);
        parts.into_iter().map(|part| (part, since)).collect()
    }

    /// A read budget that has cut an answer since the last call has also withheld live events.
    fn time_of_new_cuts(&mut self) -> Option<Span> {
        let now = unix_now();
        let since = mem::replace(&mut self.cuts_compared_at, now);
        let span = Span { from: since.saturating_sub(CUT_MARGIN_S), until: now + CUT_MARGIN_S };

        let cuts = self.backfill.client.relay().cuts();
        (mem::replace(&mut self.cuts, cuts) != cuts).then_some(span)
    }

    /// Returns the queries that must look back. They are backfilled first, because NIP-77 may make it needless.
    /// `unwatched` says since when no subscription may have seen the late events of a query.
    async fn plan_look_backs(
        &self,
        wanted: &[QueryPart],
        unwatched: &HashMap<QueryPartId, u64>,
        around_cuts: Option<Span>,
    ) -> Vec<QueryPartId> {
        let mut parts = Vec::new();
        for query in wanted {
            let from = unwatched.get(&query.part).map(|at| at.saturating_sub(query.look_back_s()));
            let span = from.map(|from| Span { from, until: unix_now() }).or(around_cuts);
            // The store logs why it fails.
            let _ = self.relay.backfill.plan_look_back(query, span).await;
            if self.relay.backfill.must_look_back(query.part) {
                parts.push(query.part);
            }
        }
        parts
    }

    /// One job for each query that is not complete, in order. What was missed comes before what may be late.
    fn jobs<'w>(&self, wanted: &'w [QueryPart]) -> Vec<(&'w QueryPart, Job)> {
        let job_of = |part: QueryPartId| match self.done.contains(&part) {
            false if self.fresh.contains(&part) => Some(Job::Newest),
            false => Some(Job::Missed),
            true if self.backfill.has_looked_back(part) => None,
            true => self.relay.backfill.must_look_back(part).then_some(Job::LookBack),
        };
        let mut jobs =
            Vec::from_iter(wanted.iter().filter_map(|query| Some((query, job_of(query.part)?))));

        // Queries keep their order otherwise, because other relays may wait for the lists among them.
        let last_newest = jobs.iter().rposition(|(_, job)| *job == Job::Newest).unwrap_or(0);
        if let Some(first) = jobs.get_mut(..=last_newest) {
            first.sort_by_key(|(query, job)| *job == Job::Missed && query.has_posts_of_group());
        }
        jobs.sort_by_key(|(_, job)| *job == Job::LookBack);
        jobs
    }

    fn show_progress(
        &self,
        wanted: &[QueryPart],
        jobs: &[(&QueryPart, Job)],
        next: Option<(&QueryPart, Job)>,
        is_confirmed: bool,
    ) {
        let weight = |query: &QueryPart| if query.has_posts() { WEIGHT_OF_POSTS } else { 1.0 };
        let total = wanted.iter().map(weight).sum::<f64>().max(1.0);
        let share = 1.0 - jobs.iter().map(|(query, _)| weight(query)).sum::<f64>() / total;
        let current = next.filter(|(_, job)| *job == Job::Missed);
        self.backfill.set_shares(share, current.map_or(0.0, |(query, _)| weight(query) / total));

        let open = jobs.len().max(usize::from(!is_confirmed));
        self.relay.status_tracker.catch_up(|status| {
            status.is_counted = true;
            status.parts = wanted.len();
            status.done = wanted.len().saturating_sub(open);
            if open == 0 {
                status.stage = Stage::default();
            } else {
                status.stage.advance(share);
            }
        });
    }

    /// Waits until there may be something to do.
    async fn wait(&mut self, has_failed_jobs: bool) {
        // A sole subscription can be used for live events now.
        self.is_busy = false;
        self.signals.set_idle(true);

        tokio::select! {
            () = changed(&mut self.demand) => {}
            () = self.signals.gap() => {}
            () = self.backfill.client.authenticated(), if self.earlier.is_some() => {}
            Ok(()) = self.lifted.changed() => self.lifted.mark_changed(),
            () = sleep_until(self.retry_at), if has_failed_jobs => self.later.clear(),
            // Queries without a live subscription are fetched again, even while others fail.
            () = sleep_until(self.poll_at) => {
                self.poll_at = Instant::now() + POLL_INTERVAL;
                // Read only now: a sole subscription opens only while nothing is fetched.
                let polled = self.relay.polled();
                self.done.retain(|part| !polled.contains(part));
            }
        }
    }

    async fn fetch(&mut self, query: &QueryPart, job: Job) -> Result<(), RelayClientError> {
        tracing::debug!(query = ?query.part, ?job, "backfill of a query started");
        if !mem::replace(&mut self.is_busy, true) {
            self.signals.set_fetched_at(unix_now());
        }
        self.signals.set_idle(false);
        if let Some(earlier) = &mut self.earlier
            && let Ok(coverage) = self.relay.backfill.coverage(query.part).await
        {
            let spans = coverage.lock().await.spans();
            earlier.entry(query.part).or_insert(spans);
        }

        let backfill = &self.backfill;
        // Boxed, because most of the time there is nothing to fetch.
        let fetching = Box::pin(async {
            match job {
                Job::Newest => backfill.newest(query).await,
                Job::Missed => backfill.part(query).await,
                Job::LookBack => backfill.look_back(query).await,
            }
        });
        let fetched = tokio::select! {
            fetched = fetching => fetched,
            () = until_unwanted(&mut self.demand, query) => return Ok(()),
            () = backfill.client.authenticated(), if self.earlier.is_some() => return Ok(()),
        };

        self.fresh.remove(&query.part);
        if fetched.is_ok() {
            if job != Job::Newest {
                self.record_fetched(query);
            }
            return Ok(());
        }

        // This lets the next query begin with a batch that has not failed.
        self.record_result(fetched, vec![query.part], job)?;
        let _ = self.backfill.confirm().await;
        Ok(())
    }

    /// Others go on with its events at once. Only its progress waits for the evidence.
    fn record_fetched(&mut self, query: &QueryPart) {
        self.has_succeeded = true;
        self.done.insert(query.part);
        self.relay.fetched_once.lock().insert(query.part);
        if let Some(context) = self.relay.source.context.as_ref().filter(|_| query.has_posts()) {
            context.mark_backfilled(query.part);
        }
        if self.relay.polled.lock().contains(&query.part) {
            // Counted from the end, so that a sole subscription is live in between.
            self.poll_at = Instant::now() + POLL_INTERVAL;
        }
    }

    /// Schedules these queries again after a failure.
    fn record_result(
        &mut self,
        result: Result<(), BackfillError>,
        parts: Vec<QueryPartId>,
        job: Job,
    ) -> Result<(), RelayClientError> {
        let error = match result {
            Ok(()) => return Ok(()),
            Err(BackfillError::Client(why)) if self.backfill.client.is_closed() => return Err(why),
            Err(BackfillError::Misbehaved(why)) if self.relay.source.taken.is_mostly_forged() => {
                return Err(RelayClientError::Misbehaved(why));
            }
            Err(error) => error,
        };

        // Throttling says nothing about the job that it has hit.
        let is_look_back = job == Job::LookBack;
        let at_fault = if error.is_throttling() { &[] } else { parts.as_slice() };
        let failed = Vec::from_iter(at_fault.iter().map(|&part| FailedJob { part, is_look_back }));
        if self.later.is_empty() {
            self.failures += 1;
            self.first_failed = failed.first().copied();
        }
        self.failed.extend(failed);

        let pause = doubled(MIN_BACKOFF, self.failures.saturating_sub(1), MAX_BACKOFF);
        self.retry_at = Instant::now() + pause;
        self.has_succeeded = false;
        self.postpone(parts);

        if !matches!(error, BackfillError::Unanswered(RequestFailure::Cut))
            || self.failures > MAX_QUIET_CUTS
        {
            let (stream, url) = (&*self.relay.source.stream, &*self.relay.source.url);
            let (why, pause_s) = (error.to_string(), pause.as_secs());
            tracing::warn!(stream, url, why, pause_s, "backfill failed; retrying");
            self.relay.status_tracker.report_gap(why.clone());
            self.failure = Some(why);
        }
        if matches!(&error, BackfillError::Unanswered(cause) if cause.demands_access()) {
            let demand = self.demand.borrow().clone();
            let mut of_events = demand.wanted.iter().filter(|query| query.concerning.is_none());
            let is_locked_out = of_events.all(|query| self.later.contains(&query.part));
            self.relay.status_tracker.catch_up(|status| status.is_locked_out = is_locked_out);
        }
        Ok(())
    }

    fn postpone(&mut self, parts: Vec<QueryPartId>) {
        self.done.retain(|part| !parts.contains(part));
        self.later.extend(parts);
    }

    /// Whether the backfill has got past the job at which it last failed.
    ///
    /// Other jobs do not show that, because a relay may serve them and always refuse this one. Jobs that failed after it
    /// are not waited for, so the delay stays short at a relay that serves a few in each attempt.
    fn has_recovered(&self, jobs: &[(&QueryPart, Job)]) -> bool {
        let is_stuck = self.first_failed.is_some_and(|failed| failed.is_among(jobs));
        self.has_succeeded && self.later.is_empty() && !is_stuck
    }

    /// Ends the backoff. The problem is shown until the last job that has failed succeeds.
    fn end_failures(&mut self, jobs: &[(&QueryPart, Job)]) {
        self.failures = 0;
        self.first_failed = None;

        self.failed.retain(|failed| failed.is_among(jobs));
        if self.failure.is_none() {
            return;
        }

        let ended = self.failure.take_if(|_| self.failed.is_empty());
        self.relay.status_tracker.catch_up(|status| {
            status.trouble.take_if(|trouble| Some(&*trouble) == ended.as_ref());
            status.gap.take_if(|gap| Some(&*gap) == ended.as_ref());
            status.is_locked_out = false;
        });
    }

    fn report_complete(&mut self) {
        self.is_logged = true;
        let (stream, url) = (&*self.relay.source.stream, &*self.relay.source.url);
        let mut summary = None;
        self.relay.status_tracker.catch_up(|status| {
            status.completed_at = Some(unix_now());
            let way = status.way.as_deref().unwrap_or("nothing").to_owned();
            summary = status.crowded_at.is_none().then_some((way, status.fetched));
        });
        if let Some((way, fetched)) = summary {
            tracing::info!(stream, url, way, fetched, "backfill complete");
        }
    }
}

/// Whether the relay allows only one subscription; then live events come after the backfill.
pub(super) fn has_sole_subscription(client: &Connection) -> bool {
    client.limits().subscriptions == Some(1)
}

/// Waits for a change of the demand; forever if there is no sender.
pub(super) async fn changed(demand: &mut watch::Receiver<RelayQuery>) {
    if demand.changed().await.is_err() {
        std::future::pending().await
    }
}

/// Waits until a query is no longer wanted.
async fn until_unwanted(demand: &mut watch::Receiver<RelayQuery>, part: &QueryPart) {
    loop {
        changed(demand).await;
        if !demand.borrow_and_update().wanted.contains(part) {
            return;
        }
    }
}

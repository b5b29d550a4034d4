//! Runs the backfill of a relay, query by query, and repeats it after a failure or a gap.

use std::{
    collections::{HashMap, HashSet},
    mem,
    time::Duration,
};

use nostr_gateway_pipeline::{Span, upstream_store::QueryPartId};
use nostr_gateway_sys::{backoff::doubled, clock::unix_now};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use super::{Signals, UpstreamRelay};
use crate::{
    backfill::{BackfillError, LOOK_BACK_S},
    relay_query::{QueryPart, RelayQuery},
    relays::{Connection, RelayClientError},
};

/// The first delay after a failure; doubled after each further one.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// How often queries without a live subscription are fetched.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// How often a lasting connection looks back: for such queries, and at the whole history if that is due.
const LOOK_BACK_INTERVAL_S: u64 = 86_400;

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
        let mut demand = self.demand.clone();
        let mut done: HashSet<QueryPartId> = HashSet::new();
        // Queries that failed, and when they are retried; they do not delay the others.
        let mut later: HashSet<QueryPartId> = HashSet::new();
        let mut again = Instant::now();
        let mut poll_at = Instant::now() + POLL_INTERVAL;
        // Queries whose look-back is planned, and those whose context was started without a backfill.
        let mut begun: HashSet<QueryPartId> = HashSet::new();
        let mut looked_back_at = unix_now();
        let mut lifted = self.source.intake.moderation().lifted();
        let mut failures = 0;
        // The text of the last one, which is shown until nothing fails any more.
        let mut failure: Option<String> = None;
        let mut is_busy = false;
        // Completion is logged once for each time that there was something to fetch.
        let mut is_logged = false;
        // Until the gateway has authenticated: what was complete before this connection.
        let mut earlier: Option<HashMap<QueryPartId, Vec<Span>>> = Some(HashMap::new());
        loop {
            if let Some(earlier) = earlier.take_if(|_| client.is_authenticated()) {
                // The relay may have hidden events so far.
                for (part, spans) in earlier {
                    if let Ok(coverage) = self.backfill.coverage(part).await {
                        coverage.lock().await.restore(spans);
                    }
                }
                done.clear();
                later.clear();
                begun.clear();
            }
            let is_anonymous = earlier.is_some();
            let RelayQuery { wanted, answered, .. } = demand.borrow_and_update().clone();
            self.backfill.retain(&wanted);
            self.begin_queries(&wanted, &answered, &mut begun).await;
            let mut gaps = signals.take_gaps();
            let is_daily = unix_now().abs_diff(looked_back_at) >= LOOK_BACK_INTERVAL_S;
            let has_lifted_ban = lifted.has_changed().unwrap_or(false);
            if is_daily || has_lifted_ban {
                lifted.mark_unchanged();
                let since = if is_daily {
                    Some(mem::replace(&mut looked_back_at, unix_now()))
                } else {
                    None
                };
                gaps.extend(self.plan_look_backs(&wanted, since).await);
            }
            if has_lifted_ban && let Some(context) = &self.source.context {
                context.look_back();
            }
            let is_wanted = |part: &QueryPartId| wanted.iter().any(|wanted| wanted.part == *part);
            done.retain(|part| is_wanted(part) && !gaps.contains(part));
            later.retain(is_wanted);
            self.fetched_once.lock().retain(is_wanted);
            // What was missed comes before what may be late.
            let (fetched, mut todo): (Vec<&QueryPart>, Vec<&QueryPart>) =
                wanted.iter().partition(|wanted| done.contains(&wanted.part));
            todo.extend(fetched.iter().filter(|wanted| self.backfill.must_look_back(wanted.part)));
            self.status_tracker.catch_up(|status| {
                status.parts = wanted.len();
                status.done = wanted.len() - todo.len();
            });
            if todo.is_empty() && !is_logged && !wanted.is_empty() {
                self.report_complete();
                is_logged = true;
            }
            let Some(next) = todo.iter().find(|wanted| !later.contains(&wanted.part)) else {
                // A sole subscription can be used for live events now.
                is_busy = false;
                signals.set_idle(true);
                tokio::select! {
                    () = changed(&mut demand) => {}
                    () = signals.gap() => {}
                    () = client.authenticated(), if is_anonymous => {}
                    Ok(()) = lifted.changed() => lifted.mark_changed(),
                    () = sleep_until(again), if !todo.is_empty() => later.clear(),
                    // Queries without a live subscription are fetched again, even while others fail.
                    () = sleep_until(poll_at) => {
                        poll_at = Instant::now() + POLL_INTERVAL;
                        // Read only now: a sole subscription opens only while nothing is fetched.
                        let polled = self.polled();
                        done.retain(|part| !polled.contains(part));
                    }
                }
                continue;
            };
            if !mem::replace(&mut is_busy, true) {
                signals.set_fetched_at(unix_now());
            }
            signals.set_idle(false);
            let polled = self.polled();
            is_logged &= todo.iter().all(|wanted| polled.contains(&wanted.part));
            if let Some(earlier) = &mut earlier {
                earlier.retain(|part, _| is_wanted(part));
                if let Ok(coverage) = self.backfill.coverage(next.part).await {
                    let spans = coverage.lock().await.spans();
                    earlier.entry(next.part).or_insert(spans);
                }
            }
            let backfill = self.backfill_on(client);
            let is_looking_back = done.contains(&next.part);
            // Boxed, because most of the time there is nothing to fetch.
            let fetching = Box::pin(async {
                if is_looking_back {
                    backfill.look_back(next).await
                } else {
                    backfill.part(next).await
                }
            });
            let fetched = tokio::select! {
                fetched = fetching => fetched,
                () = until_unwanted(&mut demand, next) => continue,
                () = client.authenticated(), if is_anonymous => continue,
            };
            match fetched {
                Ok(()) => {
                    done.insert(next.part);
                    self.fetched_once.lock().insert(next.part);
                    if let Some(context) = self.source.context.as_ref().filter(|_| next.has_posts())
                    {
                        context.mark_backfilled(next.part);
                    }
                    if self.polled.lock().contains(&next.part) {
                        // Counted from the end, so that a sole subscription is live in between.
                        poll_at = Instant::now() + POLL_INTERVAL;
                    }
                    if later.is_empty() {
                        failures = 0;
                        self.status_tracker.catch_up(|status| {
                            status.trouble.take_if(|trouble| Some(&*trouble) == failure.as_ref());
                            status.gap.take_if(|gap| Some(&*gap) == failure.as_ref());
                        });
                    }
                }
                Err(BackfillError::Client(why)) if client.is_closed() => return why,
                Err(BackfillError::Misbehaved(why)) if self.source.taken.is_mostly_forged() => {
                    return RelayClientError::Misbehaved(why);
                }
                Err(error) => {
                    if later.is_empty() {
                        failures += 1;
                    }
                    let pause = doubled(MIN_BACKOFF, failures - 1, MAX_BACKOFF);
                    again = Instant::now() + pause;
                    later.insert(next.part);
                    self.report_failure(&error, pause);
                    failure = Some(error.to_string());
                }
            }
        }
    }

    /// Prepares the queries that are new on this connection. If the store fails, the next call tries again.
    async fn begin_queries(
        &self,
        wanted: &[QueryPart],
        answered: &[QueryPart],
        begun: &mut HashSet<QueryPartId>,
    ) {
        begun.retain(|part| wanted.iter().chain(answered).any(|query| query.part == *part));
        for query in wanted {
            if !begun.contains(&query.part) && self.backfill.plan_reconnect(query).await.is_ok() {
                begun.insert(query.part);
            }
        }
        let Some(context) = &self.source.context else { return };
        for QueryPart { part, .. } in answered {
            if begun.insert(*part) {
                context.mark_backfilled(*part);
            }
        }
    }

    /// Returns the queries that must look back. They are backfilled first, because NIP-77 may make it needless.
    /// Those without a live subscription read the time again that they have polled since `polled_since`.
    async fn plan_look_backs(
        &self,
        wanted: &[QueryPart],
        polled_since: Option<u64>,
    ) -> Vec<QueryPartId> {
        let polled = self.polled();
        let span = polled_since
            .map(|since| Span { from: since.saturating_sub(LOOK_BACK_S), until: unix_now() });
        let mut parts = Vec::new();
        for query in wanted {
            let span = if polled.contains(&query.part) { span } else { None };
            // The store logs why it fails.
            let _ = self.backfill.plan_look_back(query, span).await;
            if self.backfill.must_look_back(query.part) {
                parts.push(query.part);
            }
        }
        parts
    }

    fn report_complete(&self) {
        let (stream, url) = (&*self.source.stream, &*self.source.url);
        let mut summary = None;
        self.status_tracker.catch_up(|status| {
            status.completed_at = Some(unix_now());
            let way = status.way.as_deref().unwrap_or("nothing").to_owned();
            summary = status.crowded_at.is_none().then_some((way, status.fetched));
        });
        if let Some((way, fetched)) = summary {
            tracing::info!(stream, url, way, fetched, "backfill complete");
        }
    }

    fn report_failure(&self, error: &BackfillError, pause: Duration) {
        let (stream, url) = (&*self.source.stream, &*self.source.url);
        let (why, pause_s) = (error.to_string(), pause.as_secs());
        tracing::warn!(stream, url, why, pause_s, "backfill failed; retrying");
        self.status_tracker.report_gap(why);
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

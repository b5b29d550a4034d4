//! Runs the backfill of a relay, query by query, and repeats it after a failure or a gap.

use std::{
    collections::{HashMap, HashSet},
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
    backfill::{Backfill, BackfillError},
    relay_query::{QueryPart, RelayQuery},
    relays::{Connection, RelayClientError},
};

/// The first delay after a failure; doubled after each further one.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// How often queries without a live subscription are fetched.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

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
            }
            let is_anonymous = earlier.is_some();
            let wanted = demand.borrow_and_update().wanted.clone();
            self.backfill.retain(&wanted);
            let gaps = signals.take_gaps();
            done.retain(|part| {
                !gaps.contains(part) && wanted.iter().any(|wanted| wanted.part == *part)
            });
            later.retain(|part| wanted.iter().any(|wanted| wanted.part == *part));
            let todo: Vec<&QueryPart> =
                wanted.iter().filter(|wanted| !done.contains(&wanted.part)).collect();
            self.status_tracker.catch_up(|status| {
                status.parts = wanted.len();
                status.done = wanted.len() - todo.len();
            });
            if todo.is_empty() {
                if !is_logged && !wanted.is_empty() {
                    self.report_complete();
                    is_logged = true;
                }
                is_busy = false;
                signals.set_idle(true);
                tokio::select! {
                    () = changed(&mut demand) => {}
                    () = signals.gap() => {}
                    () = client.authenticated(), if is_anonymous => {}
                    () = sleep_until(poll_at) => poll(&mut poll_at, signals, &mut done),
                }
                continue;
            }
            let Some(next) = todo.iter().find(|wanted| !later.contains(&wanted.part)) else {
                // Meanwhile, a sole subscription can be used for live events.
                is_busy = false;
                signals.set_idle(true);
                tokio::select! {
                    () = changed(&mut demand) => {}
                    () = signals.gap() => {}
                    () = client.authenticated(), if is_anonymous => {}
                    () = sleep_until(again) => later.clear(),
                    () = sleep_until(poll_at) => poll(&mut poll_at, signals, &mut done),
                }
                continue;
            };
            if !std::mem::replace(&mut is_busy, true) {
                signals.set_fetched_at(unix_now());
            }
            signals.set_idle(false);
            is_logged &= todo.iter().all(|wanted| signals.not_live().contains(&wanted.part));
            if let Some(earlier) = &mut earlier {
                earlier.retain(|part, _| wanted.iter().any(|wanted| wanted.part == *part));
                if let Ok(coverage) = self.backfill.coverage(next.part).await {
                    let spans = coverage.lock().await.spans();
                    earlier.entry(next.part).or_insert(spans);
                }
            }
            let catch_up = Backfill {
                client,
                source: &self.source,
                backfill: &self.backfill,
                status_tracker: &self.status_tracker,
            };
            // Boxed, because most of the time there is nothing to fetch.
            let fetching = Box::pin(catch_up.part(next));
            let fetched = tokio::select! {
                fetched = fetching => fetched,
                () = until_unwanted(&mut demand, next) => continue,
                () = client.authenticated(), if is_anonymous => continue,
            };
            match fetched {
                Ok(()) => {
                    done.insert(next.part);
                    if let Some(context) = self.source.context.as_ref().filter(|_| next.has_posts())
                    {
                        context.mark_backfilled(next.part);
                    }
                    if signals.not_live().contains(&next.part) {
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

/// Queries without a live subscription are fetched again, even while others fail.
fn poll(at: &mut Instant, signals: &Signals, done: &mut HashSet<QueryPartId>) {
    *at = Instant::now() + POLL_INTERVAL;
    // Read only now: a sole subscription opens only while nothing is fetched.
    let not_live = signals.not_live();
    done.retain(|part| !not_live.contains(part));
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

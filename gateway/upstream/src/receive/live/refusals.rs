//! Decides when to subscribe again after the relay has refused or ended a live subscription.

use std::time::Duration;

use nostr_gateway_pipeline::traits::store::upstream::QueryPartId;
use nostr_gateway_sys::backoff::doubled;
use nostr_gateway_sys::clock::unix_now;
use tokio::time::Instant;

use super::{LiveEvent, LiveSubscriptions, Open};
use crate::relays::{Diagnosis, RequestFailure};

/// The first delay after the relay closed a subscription; doubled after each further time.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// A subscription that was open this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// Refusals in a row that are not shown, because a narrower or repeated request may well succeed.
const MAX_QUIET_RETRIES: u32 = 4;

/// A subscription that the relay has refused, with the query of each filter.
pub(super) struct Refusal {
    parts: Vec<QueryPartId>,
    cause: RequestFailure,
}

impl LiveSubscriptions<'_> {
    pub(super) fn closed(&mut self, at: usize, cause: RequestFailure) {
        let Open { subscription, filters, opened, is_live, .. } = self.open.swap_remove(at);
        if opened.elapsed() >= STABLE_AFTER {
            self.ends = 0;
        }
        let parts: Vec<QueryPartId> = filters.iter().map(|(part, _)| *part).collect();
        // It may take long until it is open again; events that are missed until then are fetched afterwards.
        self.signals.missed(parts.iter().copied());
        if is_live {
            // Late events may be among them. The daily look-back finds those that come after this one.
            self.signals.lost(parts.iter().copied(), unix_now());
            self.signals.renewed(parts.iter().copied());
            self.refused(describe(&cause));
        } else if self.diagnosis.is_none() {
            let client = self.client;
            self.diagnosis = Some(Box::pin(async move {
                let diagnosis = client.diagnose(subscription, cause.clone()).await;
                LiveEvent::Diagnosed(Refusal { parts, cause }, diagnosis)
            }));
        }
    }

    pub(super) fn diagnosed(&mut self, Refusal { parts, cause }: Refusal, diagnosis: Diagnosis) {
        self.diagnosis = None;
        let may_succeed = match diagnosis {
            Diagnosis::Narrowed | Diagnosis::Passed => true,
            Diagnosis::FilterRefused(at) => {
                self.apart.insert(parts[at]) && parts.iter().any(|part| *part != parts[at])
            }
            Diagnosis::RefusesAll | Diagnosis::Unknown => false,
        };
        if may_succeed && self.quiet_retries < MAX_QUIET_RETRIES {
            self.quiet_retries += 1;
            self.again.get_or_insert_with(Instant::now);
        } else {
            self.refused(describe(&cause));
        }
    }

    /// When a subscription is replaced whose stored events have no end. A relay that has stalled may have
    /// dropped it. The delay grows, because some relays never send an EOSE.
    pub(super) fn renewal_time(&self, open: &Open) -> Option<Instant> {
        let delay = doubled(self.client.answer_timeout(), self.renewals, MAX_BACKOFF);
        Some(open.subscription.unfinished_since()? + delay)
    }

    pub(super) fn renew_unfinished(&mut self, now: Instant) {
        let is_due = |open: &Open| self.renewal_time(open).is_some_and(|time| time <= now);
        if self.open.iter().any(is_due) {
            self.open.retain(|open| open.subscription.unfinished_since().is_none());
            self.renewals = self.renewals.saturating_add(1);
            self.again.get_or_insert(now);
        }
    }

    /// Schedules another attempt to subscribe.
    pub(super) fn refused(&mut self, why: String) {
        let pause = doubled(MIN_BACKOFF, self.ends, MAX_BACKOFF);
        self.ends = self.ends.saturating_add(1);
        let again = (Instant::now() + pause).max(self.client.next_request_at());
        self.again = Some(self.again.map_or(again, |at| at.max(again)));
        let stream = &*self.relay.source.stream;
        let url = &*self.relay.source.url;
        tracing::warn!(
            stream,
            url,
            why,
            pause_s = pause.as_secs(),
            "no live events from the relay; resubscribing"
        );
        self.report_partial(why);
        self.signals.set_ready();
    }
}

pub(super) fn describe(cause: &RequestFailure) -> String {
    match cause {
        RequestFailure::Silent(timeout) => {
            format!("the relay did not answer the subscription within {} s", timeout.as_secs())
        }
        RequestFailure::Notice(text) => {
            format!("the relay closed the subscription: notice: {text}")
        }
        RequestFailure::RateLimited(text) | RequestFailure::Closed(text) => {
            format!("the relay closed the subscription: {text}")
        }
        cause => cause.to_string(),
    }
}

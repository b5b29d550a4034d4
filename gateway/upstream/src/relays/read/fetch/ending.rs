//! Decides at its EOSE whether an answer is whole: by the relay's count, by its marker, or by a probe.

use nostr_gateway_protocol::Filter;

use super::{Evidence, Fetch, MAX_RESTARTS};
use crate::relays::{
    Count, Priority, RelayClientError, RequestFailure,
    read::{evidence::Verdict, request::EndedRequest},
};

/// With so many events of a cut answer, the caller does better to ask for the rest.
const MIN_USEFUL_EVENTS: u64 = 10;

impl Fetch<'_> {
    /// Goes on after an EOSE.
    pub(super) async fn end_request(
        &mut self,
        is_exhaustive: bool,
    ) -> Result<(), RelayClientError> {
        let Some(request) = self.request.take() else { return Ok(()) };
        self.mismatched += request.subscription.mismatched();

        // The request is closed first, because a probe may need its place.
        let request = request.end();
        let sent = request.max_sent_events;
        match self.count {
            Count::Events(counted) if self.counted_events >= counted => {
                self.connection.relay().meter.lock().record_evidence();
                self.connection.relay().save_limits().await;
                self.record_whole(request.filters.len(), sent < request.lowest_limit);
                return Ok(());
            }
            Count::Events(counted) if sent < counted => {
                // Events may have been deleted or replaced since the count.
                let again = self.connection.count_answer(&request.filters, Priority::Probe).await?;
                if !matches!(again, Count::Events(now) if now <= sent) {
                    // Boxed, because it is large and rare.
                    return Box::pin(self.end_short_of_count(request, counted - sent)).await;
                }
            }
            // The relay has answered the same filters, so it objects to counting.
            Count::Refused => self.connection.pause_counts(),
            Count::Events(_) | Count::Unknown => {}
        }
        self.end_by_other_evidence(request, is_exhaustive).await
    }

    async fn end_short_of_count(
        &mut self,
        request: EndedRequest,
        missing: u64,
    ) -> Result<(), RelayClientError> {
        // Without counts, the same request gets other evidence.
        self.connection.record_shortfall(&request.filters, missing);
        if !self.connection.offers_counts() {
            return Ok(());
        }

        // A wrong budget would slow down all reading, so one is learned only if a probe fails, too.
        let relay = self.connection.relay();
        let cuts = relay.cuts();
        if relay.meter.lock().may_be_used_up() {
            let _ = self.probe_alone(request.filters, request.events).await?;
        }
        if relay.cuts() == cuts {
            relay.meter.lock().record_unexplained_cut();
        }

        self.repeat_or_give_up(request.events);
        Ok(())
    }

    /// Goes on after an answer that no count shows to be whole or cut.
    async fn end_by_other_evidence(
        &mut self,
        request: EndedRequest,
        is_exhaustive: bool,
    ) -> Result<(), RelayClientError> {
        let EndedRequest { filters, unmatched, events, marker, .. } = request;
        let (count, has_marker) = (filters.len(), marker.is_some());
        let verdict = match marker {
            _ if is_exhaustive || request.is_full => Ok(()),
            Some(marker) if !request.has_marker_come => {
                Box::pin(self.connection.explain_missing(marker)).await?;
                Err(RequestFailure::Cut)
            }
            Some(_) if !self.may_have_gap() => {
                self.connection.relay().meter.lock().record_evidence();
                Ok(())
            }
            _ => self.require_evidence(filters, events).await?,
        };

        if verdict == Err(RequestFailure::Cut) && has_marker {
            self.repeat_or_give_up(events);
        } else if let Err(cause) = verdict {
            self.give_up(cause);
        } else if self.connection.find_silent_limit(&unmatched, self.priority).await? {
            self.fit_again();
        } else {
            self.connection.relay().save_limits().await;
            self.record_whole(count, is_exhaustive);
        }
        Ok(())
    }

    /// After an answer that is known to be cut. If the batch has no other answer in doubt, only this one is requested
    /// again, after the relay's pause.
    fn repeat_or_give_up(&mut self, events: u64) {
        let may_repeat = events < MIN_USEFUL_EVENTS
            && self.restarts < MAX_RESTARTS
            && self.batch().failure().is_none();
        if may_repeat { self.restarts += 1 } else { self.give_up(RequestFailure::Cut) }
    }

    /// strfry answers in parts, and a budget cuts each part by itself. So short events, and the marker, can follow a cut.
    fn may_have_gap(&self) -> bool {
        self.connection.uses_markers() && self.connection.relay().meter.lock().may_be_used_up()
    }

    /// Leaves a short answer to the batch, unless it may well be cut. Then only this fetch fails, and not the batch.
    async fn require_evidence(
        &self,
        filters: Vec<Filter>,
        events: u64,
    ) -> Result<Verdict, RelayClientError> {
        if let Some(cause) = self.batch().failure() {
            return Ok(Err(cause));
        }

        // The caller asks for what follows, but not for a gap. An answer that ends at the relay's limit has none.
        if let Evidence::Deferred { full, .. } = self.evidence
            && (full == 0 || events == full || events > full && !self.may_have_gap())
        {
            return Ok(Ok(()));
        }

        if !self.connection.relay().meter.lock().is_nearly_used_up() {
            self.batch().add(filters, events);
            return Ok(Ok(()));
        }

        self.probe_alone(filters, events).await
    }

    async fn probe_alone(
        &self,
        filters: Vec<Filter>,
        events: u64,
    ) -> Result<Verdict, RelayClientError> {
        let alone = self.connection.batch();
        alone.add(filters, events);
        alone.confirm().await
    }
}

//! The times that a reconciliation covers, given the budgets and limits.
//!
//! Ids carry no author, so only the recent history that is wanted of strangers is fetched by id. A peer that
//! wants more gets the older events that are stored here, but those are compared rarely, because the peer may
//! have many that this gateway would be offered each time.

use iroh::EndpointId;
use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{TopicName, kinds::TopicPart};
use nostr_gateway_sys::clock::unix_now;

use super::{
    context::{SyncContext, SyncError},
    topic_state::TopicSyncState,
};
use crate::peer_id;

/// The spans of a gateway that takes nothing at the moment. Every version ends such a reconciliation at once.
pub const NOTHING: [Span; 3] = [Span { from: 1, until: 0 }; 3];
/// The ages at which ranges are cut, so that a limited budget is spent on recent events first.
const STEPS_S: [u64; 3] = [3_600, 86_400, 7 * 86_400];

/// What this gateway fetches in a topic.
#[derive(Debug, Clone, Copy)]
pub struct Window {
    /// By part: older events are not fetched.
    since: [u64; 3],
}

impl Window {
    pub fn since(&self, part: TopicPart) -> u64 {
        self.since[usize::from(part.number())]
    }

    /// Whether older events are left out.
    pub fn is_limited(&self) -> bool {
        self.since != [0; 3]
    }

    /// Limits spans to what is fetched.
    pub fn limit(&self, spans: [Span; 3]) -> [Span; 3] {
        std::array::from_fn(|n| Span { from: spans[n].from.max(self.since[n]), ..spans[n] })
    }

    /// Cuts a span that has both wanted and older events.
    pub fn within(&self, part: TopicPart, span: Span) -> Span {
        let since = Some(self.since(part)).filter(|since| *since <= span.until);
        Span { from: span.from.max(since.unwrap_or(0)), ..span }
    }

    /// The newest part of a span that the initiator makes one range.
    pub fn newest_range(&self, part: TopicPart, span: Span, now: u64) -> Span {
        let steps = STEPS_S.iter().filter(|_| self.is_limited() && part == TopicPart::Rest);
        let cuts = steps.map(|age| now.saturating_sub(*age)).filter(|cut| *cut <= span.until);
        Span { from: cuts.fold(self.within(part, span).from, u64::max), ..span }
    }
}

impl SyncContext {
    pub fn may_fetch(&self, topic_sync: &TopicSyncState, peer: EndpointId) -> bool {
        topic_sync.state.may_fetch(self.start.ingest.budgets(), &peer)
    }

    /// Charges the ids that a peer has sent.
    pub fn charge(
        &self,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
        bytes: usize,
    ) -> Result<(), SyncError> {
        self.bytes("ids in", bytes);
        let fits = topic_sync.state.private_topic().is_some()
            || self.start.ingest.budgets().spend(topic_sync.topic(), peer_id(&peer), bytes);
        if fits { Ok(()) } else { Err(SyncError::OverBudget) }
    }

    pub fn window(&self, topic_sync: &TopicSyncState) -> Window {
        let accepted = self.accepted_since(topic_sync.topic());
        Window { since: self.window_of_budgets(topic_sync).since.map(|since| since.max(accepted)) }
    }

    /// What the budgets leave of strangers' events.
    pub fn window_of_budgets(&self, topic_sync: &TopicSyncState) -> Window {
        if topic_sync.state.private_topic().is_some() {
            return Window { since: [0; 3] };
        }
        let history = self.start.ingest.budgets().history_since(topic_sync.topic(), unix_now());
        let evicted = self.start.reader.strangers_since(topic_sync.topic());
        Window {
            since: TopicPart::ALL.map(|part| match part {
                TopicPart::Requests => history,
                TopicPart::Profiles | TopicPart::Rest => history.max(evicted),
            }),
        }
    }

    /// New events that are older than this are refused. Stored ones are still offered.
    fn accepted_since(&self, topic: &TopicName) -> u64 {
        // A replica needs all that the relay has accepted at any time.
        if self.start.max_past_s == 0 || self.replica_services(topic).is_some() {
            return 0;
        }
        unix_now().saturating_sub(self.start.max_past_s)
    }

    /// The window and the spans of one reconciliation. Events before the window are offered, but not fetched.
    pub async fn coverage(
        &self,
        topic_sync: &TopicSyncState,
        offers_history: bool,
    ) -> Result<(Window, [Span; 3]), SyncError> {
        let mut window = self.window(topic_sync);
        let all = self.spans(topic_sync.topic());
        let mut spans = if offers_history { all } else { window.limit(all) };

        // Limits take owed events last, so their cutoff can pass some. This reconciliation will confirm those too.
        if let Some(oldest) = self.start.reader.oldest_owed(topic_sync.topic().clone()).await? {
            let rest = usize::from(TopicPart::Rest.number());
            window.since[rest] = window.since[rest].max(spans[rest].from);
            spans[rest].from = spans[rest].from.min(oldest);
        }
        Ok((window, spans))
    }

    /// The time of each part in which events are fetched.
    pub fn fetched_spans(&self, topic_sync: &TopicSyncState) -> [Span; 3] {
        self.window(topic_sync).limit(self.spans(topic_sync.topic()))
    }

    /// The `created_at` from which on all parts of a topic are fetched.
    pub fn fetches_since(&self, topic: &TopicName) -> u64 {
        let spans = self.topic(topic).into_iter().flat_map(|open| self.fetched_spans(&open));
        spans.map(|span| span.from).max().unwrap_or(u64::MAX)
    }

    /// Whether a peer with these spans wants events that are stored here and older than the window.
    pub async fn has_history_for(
        &self,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
        remote: [Span; 3],
    ) -> Result<bool, SyncError> {
        if topic_sync.has_shared_history(peer) {
            return Ok(false);
        }
        let (window, local) = (self.window(topic_sync), self.spans(topic_sync.topic()));
        for ((part, local), remote) in TopicPart::ALL.into_iter().zip(local).zip(remote) {
            let (from, since) = (local.from.max(remote.from), window.since(part));
            if from < since && remote.from <= remote.until {
                let (topic, older) = (topic_sync.topic().clone(), Span { from, until: since - 1 });
                if !self.start.reader.topic_ids(topic, part, older, 1).await?.ids.is_empty() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_go_from_recent_to_old_and_none_crosses_the_window() {
        let (now, day) = (100 * 86_400, 86_400);
        let starts = |window: Window, part| {
            let (mut starts, mut until) = (Vec::new(), Some(now + 900));
            while let Some(end) = until {
                let from = window.newest_range(part, Span { from: 0, until: end }, now).from;
                starts.push(from);
                until = from.checked_sub(1);
            }
            starts
        };
        let limited = Window { since: [70 * day; 3] };
        assert_eq!(
            starts(limited, TopicPart::Rest),
            [now - 3_600, 99 * day, 93 * day, 70 * day, 0]
        );
        assert_eq!(starts(limited, TopicPart::Profiles), [70 * day, 0]);
        assert_eq!(starts(Window { since: [0; 3] }, TopicPart::Rest), [0]);
    }
}

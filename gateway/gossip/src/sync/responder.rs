//! The responder of a reconciliation.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt;
use iroh::{
    EndpointId,
    endpoint::{RecvStream, SendStream},
};
use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{
    EventId, TopicName,
    id_set::{self, IdSet},
    kinds::TopicPart,
};
use nostr_gateway_sys::{clock::unix_now, tasks};
use tokio::{
    sync::{OwnedSemaphorePermit, SemaphorePermit},
    time::timeout,
};

use super::{
    context::{Ids, MAX_DIFFERENCES, SyncContext, SyncError},
    fetch::FetchTotals,
    initiator::{SESSION_TIMEOUT, violation},
    keep_alive::with_keep_alive,
    schedule::OLD_S,
    topic_state::{ReceivedCounter, SessionGuard, SyncTrigger, TopicSyncState},
    window::NOTHING,
    wire::{self, Frame},
};
use crate::{fetch::wire::WireError, topics::state::Activity};

/// Timeout for the initiator's next frame.
const FRAME_TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest time between two reconciliations that a peer initiates.
const MIN_SESSION_INTERVAL: Duration = Duration::from_millis(500);
/// The most messages about one range, including restarts after a split.
const ROUNDS: usize = 250;
/// The most ranges in one reconciliation.
const RANGES: usize = 5_000;

/// Detects whether a reconciliation found both sides equal. The responder does not learn which ids differ,
/// but the first answer about each range tells whether any do.
struct Agreement {
    /// The oldest time to compare in each part, until a range has reached it.
    unreached: [Option<u64>; 3],
    differs: bool,
}

impl Agreement {
    fn new(local: &[Span; 3], remote: &[Span; 3]) -> Self {
        let unreached = std::array::from_fn(|part| {
            let (local, remote) = (local[part], remote[part]);
            let from = local.from.max(remote.from);
            (from <= local.until.min(remote.until)).then_some(from)
        });
        Self { unreached, differs: false }
    }

    /// Records the first answer about a range that begins at `from`.
    fn compared(&mut self, part: TopicPart, from: u64, is_equal: bool) {
        self.differs |= !is_equal;
        if let Some(oldest) = self.unreached.get_mut(usize::from(part.number())) {
            oldest.take_if(|oldest| from <= *oldest);
        }
    }

    /// Whether the ranges covered the common time.
    fn is_covered(&self) -> bool {
        self.unreached.iter().all(Option::is_none)
    }

    /// Whether the ranges covered the common time without a difference.
    fn is_complete(&self) -> bool {
        !self.differs && self.is_covered()
    }
}

/// The range being compared.
struct Range {
    part: TopicPart,
    span: Span,
    set: Arc<IdSet>,
    rounds: usize,
    /// We asked for a later start, so the same range may be opened again.
    split: bool,
    offered: Vec<EventId>,
}

impl SyncContext {
    /// Responds to a reconciliation. A topic that we are not in gets the same answer as a lack of capacity.
    ///
    /// # Errors
    /// If the peer violates the protocol, or the connection fails.
    pub async fn respond(
        &self,
        peer: EndpointId,
        topic: &TopicName,
        is_joined: bool,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<(), WireError> {
        let topic_sync = self.topic(topic).filter(|_| is_joined);
        let mut talk = ResponderSession { sync_context: self, send, receive };
        let Frame::Hello { state, spans } = talk.read().await? else {
            return Err(WireError::Malformed("no hello frame"));
        };
        let Some(topic_sync) = topic_sync else { return talk.reply_busy().await };
        if !topic_sync.wait_until_ready_for(&peer).await {
            return talk.reply_busy().await;
        }
        let Some(_place) = self.try_acquire(&topic_sync, peer) else {
            tracing::debug!(%topic, peer = %peer.fmt_short(), "too busy to synchronize");
            return talk.reply_busy().await;
        };
        tracing::debug!(%topic, peer = %peer.fmt_short(), "another gateway synchronizes with us");
        topic_sync.state.set_supports_sync(peer, true);
        // Only reconciliations with neighbors count as activity of the topic.
        let is_neighbor = topic_sync.state.neighbors().contains(&peer);
        let _busy = is_neighbor.then(|| topic_sync.state.busy(Activity::Sync));
        let gained = ReceivedCounter::new(&topic_sync, peer);
        let offered = self.offered_position(&topic_sync);
        let followed = tokio::select! {
            followed = timeout(SESSION_TIMEOUT, talk.session(&topic_sync, peer, (state, spans), &gained)) => {
                followed.unwrap_or(Err(SyncError::Slow))
            }
            () = topic_sync.closed.cancelled() => Err(SyncError::Broken("the topic was left".to_owned())),
        };
        self.ended(match &followed {
            Ok(_) => "followed",
            Err(failure) => failure.label(),
        });
        match followed {
            Ok((pulled, deep)) => {
                if pulled.gained > 0 {
                    tracing::info!(
                        %topic, peer = %peer.fmt_short(), gained = pulled.gained,
                        "fetched missing events that another gateway offered"
                    );
                }
                if is_neighbor {
                    self.confirm(&topic_sync, offered, deep);
                }
                if let Some(replicas) = &topic_sync.replicas {
                    if pulled.lost == 0 {
                        replicas.record_reconciled(peer, deep);
                    } else {
                        replicas.record_loss(peer, deep);
                    }
                }
                let _ = topic_sync.calls.try_send(SyncTrigger::Followed(peer, deep));
                Ok(())
            }
            Err(SyncError::Violation(error)) => Err(error),
            Err(error) => {
                tracing::debug!(%error, peer = %peer.fmt_short(), "synchronization failed");
                if let Some(replicas) = &topic_sync.replicas
                    && matches!(error, SyncError::NotTaken | SyncError::OverBudget)
                {
                    replicas.record_loss(peer, false);
                }

                let kind = match error {
                    SyncError::Slow => std::io::ErrorKind::TimedOut,
                    _ => std::io::ErrorKind::Other,
                };
                Err(WireError::Io(kind.into()))
            }
        }
    }
}

/// The permits for a reconciliation that a peer initiates. Released when dropped.
pub struct ResponderPermit<'a> {
    _stranger: Option<SemaphorePermit<'a>>,
    _of_peer: OwnedSemaphorePermit,
    _following: SemaphorePermit<'a>,
    _turn: SessionGuard<'a>,
}

impl SyncContext {
    /// Acquires the permits for a reconciliation that a peer initiates. Failure changes nothing: neither our
    /// own reconciliation with the peer, nor when it may try again.
    pub fn try_acquire<'a>(
        &'a self,
        topic_sync: &'a TopicSyncState,
        peer: EndpointId,
    ) -> Option<ResponderPermit<'a>> {
        // Peers that are not neighbors have their own limit, because anybody can create endpoint ids.
        let is_neighbor = topic_sync.state.neighbors().contains(&peer);
        Some(ResponderPermit {
            _stranger: (!is_neighbor).then(|| self.strangers.try_acquire()).transpose().ok()?,
            _of_peer: self.followed_by.try_acquire(peer)?,
            _following: self.following.try_acquire().ok()?,
            // Last, because it replaces a reconciliation that we initiate.
            _turn: topic_sync.follow(self.start.me, peer, MIN_SESSION_INTERVAL)?,
        })
    }
}

pub struct ResponderSession<'a> {
    pub sync_context: &'a SyncContext,
    pub send: &'a mut SendStream,
    pub receive: &'a mut RecvStream,
}

impl ResponderSession<'_> {
    /// Returns what was fetched, and whether the reconciliation covered the whole topic.
    async fn session(
        &mut self,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
        (remote_state, remote): ([u8; 16], [Span; 3]),
        gained: &ReceivedCounter<'_>,
    ) -> Result<(FetchTotals, bool), SyncError> {
        let context = self.sync_context;
        let mut state = context.state(topic_sync.topic());
        topic_sync.note_state(peer, remote_state);
        if !context.may_fetch(topic_sync, peer) {
            // Not `NotNow`, which makes a peer retry. A state of its own keeps it from taking the sides for equal.
            self.write(&Frame::Hello { state: rand::random(), spans: NOTHING }).await?;
            self.next().await?;
            return Err(SyncError::OverBudget);
        }
        let offers_history = context.has_history_for(topic_sync, peer, remote).await?;
        let (window, spans) = context.coverage(topic_sync, offers_history).await?;
        // A state that never recurs makes the peer compare again, until it accepts those events.
        let has_early_events = context.has_early_events(topic_sync.topic(), spans, remote).await?;
        if has_early_events {
            rand::fill(&mut state[8..]);
        }
        self.write(&Frame::Hello { state, spans }).await?;
        let mut agreement = Agreement::new(&spans, &remote);
        let since = unix_now().saturating_sub(OLD_S);
        let recent_spans = spans.map(|span| Span { from: span.from.max(since), ..span });
        let mut recent = Agreement::new(&recent_spans, &remote);
        let mut sum = FetchTotals::default();
        let mut range: Option<Range> = None;
        let mut ranges = 0;
        while let Some(frame) = self.next().await? {
            context.charge(topic_sync, peer, wire::encode(&frame).len())?;
            match frame {
                Frame::Pulling => {}
                Frame::Open { part, span, message } => {
                    ranges += 1;
                    let number = usize::from(part.number());
                    let both = spans.get(number).zip(remote.get(number));
                    let inside = both.is_some_and(|(local, remote)| {
                        span.from >= local.from.max(remote.from)
                            && span.until <= local.until.min(remote.until)
                    });
                    if ranges > RANGES || !inside || !follows(range.as_ref(), part, span) {
                        return Err(violation("unexpected range"));
                    }
                    let rounds =
                        range.as_ref().filter(|r| r.part == part && r.span.until == span.until);
                    let rounds = rounds.map_or(0, |range| range.rounds);
                    let newest = window.within(part, span);
                    let (set, from) =
                        context.set(topic_sync, peer, part, newest, Ids::Settled).await?;
                    let open = Range { part, span, set, rounds, split: false, offered: vec![] };
                    let open = range.insert(open);
                    if from > span.from {
                        open.span.from = from;
                        open.rounds += 1;
                        open.split = true;
                        self.write(&Frame::Split(from)).await?;
                    } else {
                        let is_equal = self.compare(open, message).await?;
                        agreement.compared(part, span.from, is_equal);
                        recent.compared(part, span.from, is_equal);
                    }
                }
                Frame::Compare(message) => {
                    let open = range.as_mut().ok_or_else(|| violation("no range is open"))?;
                    self.compare(open, message).await?;
                }
                Frame::Offer(ids) => {
                    let open = range.as_mut().ok_or_else(|| violation("no range is open"))?;
                    if open.offered.len() + ids.len() > MAX_DIFFERENCES {
                        return Err(violation("more ids than a range can hold"));
                    }
                    open.offered.extend(ids);
                }
                Frame::Settle => {
                    let open = range.as_mut().ok_or_else(|| violation("no range is open"))?;
                    let mut offered = std::mem::take(&mut open.offered);
                    offered.retain(|_| open.span.until >= window.since(open.part));
                    let pulled = self.settle(topic_sync, peer, open.part, offered, gained).await?;
                    sum.merge(&pulled);
                    self.write(&Frame::Settled).await?;
                }
                _ => return Err(violation("unexpected frame")),
            }
        }
        if offers_history && agreement.is_covered() {
            topic_sync.mark_history_shared(peer);
        }
        // Otherwise each side would compare everything once more after every change.
        if recent.is_complete() && topic_sync.state.neighbors().contains(&peer) {
            topic_sync.mark_in_sync(peer, state, remote_state, agreement.is_complete());
        }
        Ok((sum, agreement.is_covered()))
    }

    /// Answers a negentropy message. For the first one about a range, returns whether both sides are equal.
    async fn compare(&mut self, open: &mut Range, message: Vec<u8>) -> Result<bool, SyncError> {
        open.rounds += 1;
        if open.rounds > ROUNDS {
            return Err(violation("too many messages"));
        }
        self.sync_context.start.metrics.sync_rounds.inc();
        let set = open.set.clone();
        let responding = tasks::blocking_with_permit(&self.sync_context.turns, move || {
            let response = set.respond(&message)?;
            let is_equal = id_set::are_equal(&message, &response);
            Ok::<_, negentropy::Error>((response, is_equal))
        });
        let (response, is_equal) = responding.await??;
        self.write(&Frame::Compare(response)).await?;
        Ok(is_equal)
    }

    /// Fetches the offered events, and sends keep-alive frames meanwhile.
    async fn settle(
        &mut self,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
        part: TopicPart,
        mut offered: Vec<EventId>,
        gained: &ReceivedCounter<'_>,
    ) -> Result<FetchTotals, SyncError> {
        offered.sort_unstable();
        offered.dedup();
        let sync_context = self.sync_context;
        let on_result = |pulled: &FetchTotals| gained.add(pulled);
        let pull = sync_context.fetch(topic_sync, peer, part, offered, &on_result);
        let pulled =
            with_keep_alive(pull, self, |talk| talk.write(&Frame::Pulling).boxed()).await?;
        sync_context.events("fetched", pulled.fetched);
        sync_context.events("gone there", pulled.gone);
        Ok(pulled)
    }

    pub async fn write(&mut self, frame: &Frame) -> Result<(), SyncError> {
        let written = timeout(FRAME_TIMEOUT, wire::write(self.send, frame)).await;
        let bytes = written.map_err(|_| SyncError::Slow)??;
        self.sync_context.bytes("ids out", bytes);
        Ok(())
    }

    pub async fn next(&mut self) -> Result<Option<Frame>, SyncError> {
        let read = timeout(FRAME_TIMEOUT, wire::read(self.receive)).await;
        Ok(read.map_err(|_| SyncError::Slow)??)
    }

    /// The peer may read this slowly; no permits are held meanwhile.
    pub async fn reply_busy(&mut self) -> Result<(), WireError> {
        let _ = self.write(&Frame::NotNow).await;
        Ok(())
    }

    async fn read(&mut self) -> Result<Frame, WireError> {
        let read = timeout(FRAME_TIMEOUT, wire::read(self.receive)).await;
        let slow = || WireError::Io(std::io::ErrorKind::TimedOut.into());
        read.map_err(|_| slow())??.ok_or(WireError::Malformed("no frame"))
    }
}

/// Whether a range may be opened now. Parts come in order, and the ranges of each from the newest to the
/// oldest. Only after a split, the same range may be opened again.
fn follows(before: Option<&Range>, part: TopicPart, span: Span) -> bool {
    let Some(before) = before else { return span.from <= span.until };
    let older = span.until < before.span.from;
    let again = before.split && span == before.span;
    span.from <= span.until && (part > before.part || (part == before.part && (older || again)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_are_equal_if_the_ranges_cover_everything_without_difference() {
        let span = |from, until| Span { from, until };
        let (local, remote) = ([span(0, 9), span(0, 9), span(4, 9)], [span(0, 9); 3]);
        let compared = |ranges: &[(TopicPart, u64, bool)]| {
            let mut agreement = Agreement::new(&local, &remote);
            ranges.iter().for_each(|(part, from, equal)| agreement.compared(*part, *from, *equal));
            agreement.is_complete()
        };
        let [requests, profiles] = [(TopicPart::Requests, 0, true), (TopicPart::Profiles, 0, true)];
        assert!(compared(&[
            requests,
            profiles,
            (TopicPart::Rest, 7, true),
            (TopicPart::Rest, 4, true)
        ]));
        assert!(
            !compared(&[requests, profiles, (TopicPart::Rest, 7, true)]),
            "older ranges are missing"
        );
        assert!(!compared(&[
            requests,
            profiles,
            (TopicPart::Rest, 7, false),
            (TopicPart::Rest, 4, true)
        ]));
        assert!(!compared(&[]), "no range was compared");
    }

    #[test]
    fn a_range_can_be_opened_again_only_after_a_split() {
        let span = Span { from: 5, until: 9 };
        let before = |split| {
            let set = Arc::new(IdSet::new(&[], wire::MAX_MESSAGE).unwrap());
            Range { part: TopicPart::Rest, span, set, rounds: 1, split, offered: Vec::new() }
        };
        assert!(follows(Some(&before(true)), TopicPart::Rest, span));
        assert!(!follows(Some(&before(false)), TopicPart::Rest, span), "it costs a store query");
        assert!(follows(Some(&before(false)), TopicPart::Rest, Span { from: 0, until: 4 }));
        assert!(!follows(Some(&before(true)), TopicPart::Rest, Span { from: 4, until: 9 }));
    }
}

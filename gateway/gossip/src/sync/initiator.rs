//! The initiator of a reconciliation. It compares each part of a topic from the newest range to the oldest.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::FutureExt;
use iroh::{
    EndpointId,
    endpoint::{Connection, RecvStream, SendStream},
};
use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{
    EventId,
    id_set::{Difference, IdSet},
    kinds::TopicPart,
};
use nostr_gateway_sys::{clock::unix_now, tasks};
use tokio::time::timeout;

use super::{
    context::{Ids, MAX_DIFFERENCES, SyncContext, SyncError},
    fetch::{FetchTotals, MAX_UNSTORABLE},
    keep_alive::with_keep_alive,
    schedule::RECENT_S,
    topic_state::{ReceivedCounter, TopicSyncState},
    window::NOTHING,
    wire::{self, Frame, MAX_OFFERED},
};
use crate::fetch::{
    DialError, request,
    wire::{RECONCILE, WireError, encode_opening},
};

/// Timeout for the responder's next frame.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of a whole reconciliation. The next one finds what is still missing.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(900);
/// The most messages about one range.
const ROUNDS: usize = 200;

/// The result of a reconciliation.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct SessionReport {
    pub pulled: FetchTotals,
    pub offered: usize,
    pub ranges: usize,
    /// Nothing had changed on either side.
    pub unchanged: bool,
}

impl SyncContext {
    /// Reconciles with one peer, and fetches what is missing here while the peer does the same. Unless
    /// `deep`, this covers only the last [`RECENT_S`] seconds.
    ///
    /// # Errors
    /// If the reconciliation fails. Events received before are kept.
    pub async fn initiate(
        &self,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
        deep: bool,
    ) -> Result<SessionReport, SyncError> {
        // In this order, so that waiting for a busy peer takes no capacity from other peers. The peer itself
        // may start a reconciliation with us meanwhile.
        let _place = self.leading_to.acquire(peer).await;
        let _permit = self.leading.acquire().await;
        let gained = ReceivedCounter::new(topic_sync, peer);
        let initiated = async {
            if !self.may_fetch(topic_sync, peer) {
                return Err(SyncError::OverBudget);
            }
            // Connect before taking the session lock: a peer that we cannot reach may still reach us.
            let connection = self.reach(peer).await?;
            let _turn = topic_sync.lead(peer).ok_or(SyncError::NotNow)?;
            let session = self.session(topic_sync, &connection, deep, &gained);
            timeout(SESSION_TIMEOUT, session).await.unwrap_or(Err(SyncError::Slow))
        };
        let initiated = initiated.await;
        if let Err(SyncError::Violation(_)) = initiated {
            self.start.trust.report_violation(peer, "comparison");
        }
        self.ended(match &initiated {
            Ok(report) if report.unchanged => "unchanged",
            Ok(_) => "led",
            Err(failure) => failure.label(),
        });
        initiated
    }

    /// The first negentropy message about a range.
    async fn first_message(&self, set: &Arc<IdSet>) -> Result<Vec<u8>, SyncError> {
        let set = set.clone();
        let message = tasks::blocking_with_permit(&self.turns, move || set.first_message());
        Ok(message.await??)
    }

    pub async fn reach(&self, peer: EndpointId) -> Result<Connection, SyncError> {
        if self.start.trust.is_banned(&peer) {
            return Err(SyncError::NotNow);
        }
        self.start.connections.connect(peer).await.map_err(|error| match error {
            DialError::GossipOnly => SyncError::GossipOnly,
            error => broken(error),
        })
    }

    async fn session(
        &self,
        topic_sync: &TopicSyncState,
        connection: &Connection,
        deep: bool,
        gained: &ReceivedCounter<'_>,
    ) -> Result<SessionReport, SyncError> {
        let peer = connection.remote_id();
        let opened = request::open(&topic_sync.state, connection).await;
        let (send, receive) = opened.map_err(SyncError::Broken)?;
        let mut talk = InitiatorSession {
            sync_context: self,
            topic_sync,
            peer,
            gained,
            ids: Ids::Settled,
            send,
            receive,
        };
        let local = self.state(topic_sync.topic());
        let all = self.spans(topic_sync.topic());
        // The peer's wishes are not known yet. If both sides offer their history, neither fetches it.
        let offers_history = deep && self.has_history_for(topic_sync, peer, all).await?;
        let (window, spans) = self.coverage(topic_sync, offers_history).await?;
        talk.send
            .write_all(&encode_opening(RECONCILE, topic_sync.state.wire_name()))
            .await
            .map_err(broken)?;
        talk.write(&Frame::Hello { state: local, spans }).await?;
        let (remote, other) = match talk.read().await? {
            Frame::Hello { state, spans } => (state, spans),
            Frame::NotNow => return Err(SyncError::NotNow),
            _ => return Err(violation("no hello frame")),
        };
        // Record this now, not at the end: fetched events are rebroadcast for gossip-only neighbors.
        topic_sync.state.set_supports_sync(peer, true);
        if other == NOTHING {
            let _ = talk.send.finish();
            return Err(SyncError::PeerOverBudget);
        }
        topic_sync.note_state(peer, remote);
        let since = self.window_of_budgets(topic_sync).since(TopicPart::Rest);
        topic_sync.update_watchers(peer, |progress| progress.since = (since > 0).then_some(since));
        let mut report = SessionReport::default();
        let whole = topic_sync.state.pause().is_none();
        let is_requested = topic_sync.watched().contains(&peer);
        if !offers_history && !is_requested && topic_sync.is_unchanged(peer, local, remote, deep) {
            report.unchanged = true;
            let _ = talk.send.finish();
            return Ok(report);
        }
        let now = unix_now();
        let since = if deep { 0 } else { now.saturating_sub(RECENT_S) };
        for ((part, local_span), remote_span) in TopicPart::ALL.into_iter().zip(spans).zip(other) {
            let from = local_span.from.max(remote_span.from).max(since);
            let mut until = local_span.until.min(remote_span.until);
            while from <= until {
                let span = window.newest_range(part, Span { from, until }, now);
                let reached =
                    talk.range(part, span, until >= window.since(part), &mut report).await?;
                let Some(next) = reached.checked_sub(1).filter(|_| reached > from) else { break };
                until = next;
            }
        }
        let _ = talk.send.finish();
        if offers_history {
            topic_sync.mark_history_shared(peer);
        }
        if whole
            && report.pulled.lost == 0
            && !self.has_early_events(topic_sync.topic(), spans, other).await?
        {
            topic_sync.mark_in_sync(peer, local, remote, deep);
        }
        Ok(report)
    }
}

pub struct InitiatorSession<'a> {
    pub sync_context: &'a SyncContext,
    pub topic_sync: &'a TopicSyncState,
    pub peer: EndpointId,
    /// Counts new events.
    pub gained: &'a ReceivedCounter<'a>,
    pub send: SendStream,
    pub receive: RecvStream,
    pub ids: Ids,
}

impl InitiatorSession<'_> {
    /// Reconciles the newest range of a span, and exchanges the missing events; only offers them unless
    /// `fetches`. Returns the start of the range.
    async fn range(
        &mut self,
        part: TopicPart,
        span: Span,
        fetches: bool,
        report: &mut SessionReport,
    ) -> Result<u64, SyncError> {
        let Self { topic_sync, peer, .. } = *self;
        let (from, mut found) = self.compare(part, span).await?;
        if topic_sync.state.pause().is_some() {
            found.have.clear();
        }
        if !fetches {
            found.need.clear();
        }
        let (needed, offered) = (found.need.len(), found.have.len());
        topic_sync.update_watchers(peer, |progress| {
            progress.needed += needed;
            progress.offered += offered;
        });
        self.sync_context.events("offered", offered);
        let pulled = self.exchange(part, found).await?;
        self.sync_context.events("fetched", pulled.fetched);
        self.sync_context.events("gone there", pulled.gone);
        report.ranges += 1;
        report.offered += offered;
        report.pulled.merge(&pulled);
        if report.pulled.gained == 0 && report.pulled.lost > MAX_UNSTORABLE {
            return Err(SyncError::NotTaken);
        }
        topic_sync.update_watchers(peer, |progress| progress.ranges_done += 1);
        Ok(from)
    }

    pub async fn compare(
        &mut self,
        part: TopicPart,
        mut span: Span,
    ) -> Result<(u64, Difference), SyncError> {
        let Self { sync_context, topic_sync, peer, .. } = *self;
        let mut found = Difference::default();
        let (mut set, from) = sync_context.set(topic_sync, peer, part, span, self.ids).await?;
        span.from = from;
        let message = sync_context.first_message(&set).await?;
        self.write(&Frame::Open { part, span, message }).await?;
        for _ in 0..ROUNDS {
            sync_context.start.metrics.sync_rounds.inc();
            let next = match self.read().await? {
                Frame::Compare(response) => {
                    let set = set.clone();
                    let processing = tasks::blocking_with_permit(&sync_context.turns, move || {
                        set.process(&response)
                    });
                    let (next, new) = processing.await??;
                    found.extend(new);
                    // A correct peer may report the ids that it lacks repeatedly, hence the higher limit.
                    if found.need.len() > MAX_DIFFERENCES || found.have.len() > 2 * MAX_DIFFERENCES
                    {
                        return Err(violation("more ids than a range can hold"));
                    }
                    let Some(next) = next else {
                        let sorted = tasks::blocking_with_permit(&sync_context.turns, move || {
                            found.deduplicate();
                            found
                        });
                        return Ok((span.from, sorted.await?));
                    };
                    Frame::Compare(next)
                }
                // The responder has too many ids in this range, so open a smaller one.
                Frame::Split(from) if from > span.from && from <= span.until => {
                    span.from = from;
                    found = Difference::default();
                    set = sync_context.set(topic_sync, peer, part, span, self.ids).await?.0;
                    let message = sync_context.first_message(&set).await?;
                    Frame::Open { part, span, message }
                }
                _ => return Err(violation("unexpected frame while comparing ids")),
            };
            self.write(&next).await?;
        }
        Err(violation("too many messages"))
    }

    /// Both sides fetch at the same time.
    async fn exchange(
        &mut self,
        part: TopicPart,
        found: Difference,
    ) -> Result<FetchTotals, SyncError> {
        let Self { sync_context, topic_sync, peer, gained, .. } = *self;
        let on_result = |pulled: &FetchTotals| {
            gained.add(pulled);
            topic_sync.update_watchers(peer, |progress| {
                progress.fetched += pulled.fetched;
                progress.failed_events += pulled.failed;
            });
        };
        let mut pull = pin!(sync_context.fetch(topic_sync, peer, part, found.need, &on_result));
        if !found.have.is_empty() {
            let mut settle = pin!(self.settle(&found.have));
            tokio::select! {
                settled = &mut settle => settled?,
                pulled = &mut pull => {
                    let pulled = pulled?;
                    settle.await?;
                    return Ok(pulled);
                }
            };
        }
        with_keep_alive(pull, self, |talk| talk.write(&Frame::Pulling).boxed()).await
    }

    /// Offers the ids that the responder lacks, and waits until it has fetched the events.
    async fn settle(&mut self, have: &[EventId]) -> Result<(), SyncError> {
        for ids in have.chunks(MAX_OFFERED) {
            self.write(&Frame::Offer(ids.to_vec())).await?;
        }
        self.write(&Frame::Settle).await?;
        loop {
            match self.read().await? {
                Frame::Pulling => {}
                Frame::Settled => return Ok(()),
                _ => return Err(violation("unexpected frame after an offer")),
            }
        }
    }

    async fn write(&mut self, frame: &Frame) -> Result<(), SyncError> {
        let written = timeout(FRAME_TIMEOUT, wire::write(&mut self.send, frame)).await;
        let bytes = written.map_err(|_| SyncError::Slow)??;
        self.sync_context.bytes("ids out", bytes);
        Ok(())
    }

    pub async fn read(&mut self) -> Result<Frame, SyncError> {
        let read = timeout(FRAME_TIMEOUT, wire::read(&mut self.receive)).await;
        match read.map_err(|_| SyncError::Slow)?? {
            Some(frame) if self.ids != Ids::Settled => Ok(frame),
            Some(frame) => {
                self.sync_context.charge(self.topic_sync, self.peer, wire::encode(&frame).len())?;
                Ok(frame)
            }
            None => Err(SyncError::Broken("the stream ended early".to_owned())),
        }
    }
}

pub fn violation(what: &'static str) -> SyncError {
    SyncError::Violation(WireError::Malformed(what))
}

pub fn broken(error: impl std::fmt::Display) -> SyncError {
    SyncError::Broken(error.to_string())
}

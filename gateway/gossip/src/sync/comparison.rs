//! Compares the stored events of a topic with those of each neighbor, and fetches nothing.
//!
//! A reconciliation cannot show that two sides are equal, because it counts discarded events as present. A
//! comparison costs 32 bytes for each difference, so it runs only for `topic sync`.

use std::{collections::HashSet, sync::Arc};

use futures_util::future::join_all;
use iroh::{
    EndpointId,
    endpoint::{RecvStream, SendStream},
};
use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{EventId, TopicName, kinds::TopicPart};
use nostr_gateway_sys::tasks;
use tokio::time::{sleep, timeout};

use super::{
    context::{Ids, SyncContext, SyncError},
    initiator::{InitiatorSession, SESSION_TIMEOUT, broken, violation},
    responder::ResponderSession,
    topic_state::{ReceivedCounter, TopicSyncState},
    wire::{self, Frame},
};
use crate::fetch::{
    reputation::TransferDirection,
    request,
    wire::{COMPARE, PLACEMENTS, WireError, encode_opening},
};

/// A period is not compared further after this many differences.
const MAX_COUNTED: usize = 50_000;
/// Bytes of the peer's quota that a frame uses up at least.
const FRAME_COST: usize = 1_000;

/// The events that only this gateway or only a neighbor stores.
#[derive(Debug, Default)]
pub struct Comparison {
    pub missing_here: HashSet<EventId>,
    /// Those of `missing_here` that a neighbor would not send, because they are too large or have expired.
    pub unsent: HashSet<EventId>,
    pub missing_there: HashSet<EventId>,
    /// Missing on one side, which does not fetch events of that time.
    pub outside_window: HashSet<EventId>,
    /// How many of this gateway's events the most complete neighbor lacks. `None` if that is unknown.
    pub fewest_lacked: Option<usize>,
    /// Counting stopped at a limit, so there may be more differences.
    pub is_cut: bool,
    /// Neighbors that were compared, and those that do not support it or have failed.
    pub compared: usize,
    pub not_compared: usize,
}

impl Comparison {
    fn add_neighbor(&mut self, one: Self) {
        self.missing_here.extend(one.missing_here);
        self.unsent.extend(one.unsent);
        self.missing_there.extend(one.missing_there);
        self.outside_window.extend(one.outside_window);
        self.fewest_lacked = [self.fewest_lacked, one.fewest_lacked].into_iter().flatten().min();
        self.is_cut |= one.is_cut;
        self.compared += 1;
    }
}

/// The differences in one period.
#[derive(Default)]
struct PeriodDifferences {
    only_here: Vec<EventId>,
    only_there: Vec<EventId>,
    is_cut: bool,
}

/// Compares a period from its end backwards. One round covers only its newest part if it has too many events.
async fn compare_period(
    session: &mut InitiatorSession<'_>,
    part: TopicPart,
    mut rest: Span,
) -> Result<PeriodDifferences, SyncError> {
    let mut found = PeriodDifferences::default();
    loop {
        let (compared_from, difference) = session.compare(part, rest).await?;
        found.only_here.extend(difference.have);
        found.only_there.extend(difference.need);
        if compared_from <= rest.from {
            return Ok(found);
        }
        if found.only_here.len() + found.only_there.len() >= MAX_COUNTED {
            found.is_cut = true;
            return Ok(found);
        }
        rest.until = compared_from - 1;
    }
}

/// Cuts all time at the bounds of two spans. Each period is then wholly inside or outside of each span.
fn periods(one: Span, other: Span) -> Vec<Span> {
    let ends = [one.until, other.until].into_iter().filter_map(|until| until.checked_add(1));
    let mut starts = Vec::from_iter(ends.chain([0, one.from, other.from]));
    starts.sort_unstable();
    starts.dedup();
    let untils = starts.iter().skip(1).map(|next| next - 1).chain([u64::MAX]);
    starts.iter().zip(untils).map(|(from, until)| Span { from: *from, until }).collect()
}

impl SyncContext {
    /// Compares with all neighbors that are not gossip-only.
    pub async fn compare(&self, topic: &TopicName) -> Comparison {
        let mut all = Comparison::default();
        let Some(topic_sync) = self.topic(topic) else { return all };
        let mut peers = topic_sync.state.neighbors();
        peers.retain(|peer| topic_sync.state.supports_sync(peer) != Some(false));
        let compare = |peer| timeout(SESSION_TIMEOUT, self.compare_with(&topic_sync, peer));
        for result in join_all(peers.into_iter().map(compare)).await {
            match result.unwrap_or(Err(SyncError::Slow)) {
                Ok(one) => all.add_neighbor(one),
                Err(error) => {
                    tracing::debug!(%topic, %error, "not compared with a neighbor");
                    all.not_compared += 1;
                }
            }
        }
        all.outside_window.retain(|id| !all.missing_there.contains(id));
        all
    }

    /// Begins a comparison of stored ids or placements. Also returns the spans that the peer fetches.
    pub(super) async fn open_comparison<'a>(
        &'a self,
        topic_sync: &'a TopicSyncState,
        peer: EndpointId,
        ids: Ids,
        gained: &'a ReceivedCounter<'a>,
    ) -> Result<(InitiatorSession<'a>, [Span; 3]), SyncError> {
        let connection = self.reach(peer).await?;
        let opened = request::open(&topic_sync.state, &connection).await;
        let (mut send, receive) = opened.map_err(SyncError::Broken)?;
        let kind = if ids == Ids::Placements { PLACEMENTS } else { COMPARE };
        send.write_all(&encode_opening(kind, topic_sync.state.wire_name()))
            .await
            .map_err(broken)?;

        let mut session =
            InitiatorSession { sync_context: self, topic_sync, peer, gained, ids, send, receive };
        let Frame::Hello { spans, .. } = session.read().await? else {
            return Err(SyncError::NotNow);
        };
        Ok((session, spans))
    }

    async fn compare_with(
        &self,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
    ) -> Result<Comparison, SyncError> {
        if !self.start.connections.serves_updates(&peer) {
            return Err(broken("it runs an older version"));
        }
        let gained = &ReceivedCounter::new(topic_sync, peer);
        let (mut session, remote) =
            self.open_comparison(topic_sync, peer, Ids::Stored, gained).await?;
        let local = self.fetched_spans(topic_sync);
        let mut found = Comparison::default();
        let mut lacked = 0;
        for ((part, local), remote) in TopicPart::ALL.into_iter().zip(local).zip(remote) {
            for period in periods(local, remote) {
                let differences = compare_period(&mut session, part, period).await?;
                lacked += differences.only_here.len();
                found.is_cut |= differences.is_cut;
                let is_inside = |window: Span| (window.from..=window.until).contains(&period.from);
                if is_inside(local) {
                    found.missing_here.extend(differences.only_there);
                } else {
                    found.outside_window.extend(differences.only_there);
                }
                if is_inside(remote) {
                    found.missing_there.extend(differences.only_here);
                } else {
                    found.outside_window.extend(differences.only_here);
                }
            }
        }
        let _ = session.send.finish();
        // A comparison that was cut cannot show that the neighbor lacks nothing.
        if lacked > 0 || !found.is_cut {
            found.fewest_lacked = Some(lacked);
        }
        let missing = Vec::from_iter(found.missing_here.iter().copied());
        found.unsent = topic_sync.gone_at(peer, &missing).into_iter().map(|(_, id)| id).collect();
        Ok(found)
    }

    /// Responds to the comparison of a neighbor. Other peers get the answer of a busy gateway.
    ///
    /// # Errors
    /// If the peer violates the protocol, or the connection fails.
    pub async fn respond_to_comparison(
        &self,
        peer: EndpointId,
        topic: Option<&TopicName>,
        ids: Ids,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<(), WireError> {
        let mut session = ResponderSession { sync_context: self, send, receive };
        let topic_sync = topic.and_then(|topic| self.topic(topic));
        let topic_sync = topic_sync.filter(|open| open.state.neighbors().contains(&peer));
        let Some(topic_sync) = topic_sync else { return session.reply_busy().await };
        // A comparison takes the same permits as the response to a reconciliation.
        let Some(_of_peer) = self.followed_by.try_acquire(peer) else {
            return session.reply_busy().await;
        };
        let Ok(_of_total) = self.following.try_acquire() else { return session.reply_busy().await };
        let answering = timeout(SESSION_TIMEOUT, self.answer(&mut session, &topic_sync, peer, ids));
        match topic_sync.closed.run_until_cancelled(answering).await {
            Some(Ok(Ok(()))) => Ok(()),
            Some(Ok(Err(SyncError::Violation(error)))) => Err(error),
            _ => Err(WireError::Io(std::io::ErrorKind::Other.into())),
        }
    }

    /// No budget applies, so that what a budget leaves out can be counted. The peer's byte quota bounds the work.
    async fn answer(
        &self,
        session: &mut ResponderSession<'_>,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
        ids: Ids,
    ) -> Result<(), SyncError> {
        let trust = &self.start.trust;
        let mut open = None;
        let spans = self.fetched_spans(topic_sync);
        session.write(&Frame::Hello { state: [0; 16], spans }).await?;
        while let Some(frame) = session.next().await? {
            sleep(trust.throttle_delay(peer, TransferDirection::Out)).await;
            let message = match frame {
                Frame::Open { part, span, message } => {
                    let (set, from) = self.set(topic_sync, peer, part, span, ids).await?;
                    if from > span.from {
                        session.write(&Frame::Split(from)).await?;
                        continue;
                    }
                    open = Some(set);
                    message
                }
                Frame::Compare(message) => message,
                _ => return Err(violation("unexpected frame")),
            };
            let set = Arc::clone(open.as_ref().ok_or_else(|| violation("no range is open"))?);
            let received = message.len();
            let response = tasks::blocking_with_permit(&self.turns, move || set.respond(&message));
            let response = Frame::Compare(response.await??);
            let cost = FRAME_COST.max(received + wire::encode(&response).len());
            trust.record_bytes(peer, TransferDirection::Out, cost);
            session.write(&response).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_cover_all_time_once() {
        let cut = periods(Span { from: 10, until: 50 }, Span { from: 0, until: u64::MAX });
        let cut = Vec::from_iter(cut.iter().map(|span| (span.from, span.until)));
        assert_eq!(cut, [(0, 9), (10, 50), (51, u64::MAX)]);
    }
}

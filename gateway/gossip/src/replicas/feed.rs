//! Sends this replica's decisions, placements and state to another one that follows it.

use std::{collections::BTreeSet, io};

use iroh::{
    EndpointId,
    endpoint::{RecvStream, SendStream},
};
use nostr_gateway_pipeline::{
    Audience, LogEntry, LogTail, event::origin::is_from_replica, replicas::DecisionPage,
};
use nostr_gateway_protocol::EventId;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::wire::{self, Follow, UPDATE_INTERVAL, Update};
use crate::{
    fetch::wire::WireError,
    private::{PrivateTopic, member},
    sync::SyncContext,
};

/// Serves one follower until it leaves. Returns false at once if this gateway is no replica in that topic.
///
/// # Errors
/// If the connection or the store fails, or the request is malformed.
pub async fn serve(
    context: &SyncContext,
    topic: &PrivateTopic,
    peer: EndpointId,
    send: &mut SendStream,
    receive: &mut RecvStream,
) -> Result<bool, WireError> {
    let is_marked = context.start.ingest.private_topics().is_for_replicas(topic.name());
    let Some(services) = context.start.replicas.as_ref().filter(|_| is_marked) else {
        return Ok(false);
    };
    if !topic.is_member(member(&peer)) {
        return Ok(false);
    }

    // Its tasks may be about to start. A refusal would say that this is no replica.
    let topic_sync = context.topic(topic.name()).ok_or_else(|| io::Error::other("not started"))?;
    let Some(replicas) = &topic_sync.replicas else { return Ok(false) };

    let Follow { mut after } = wire::read(receive).await?;
    tracing::debug!(peer = %peer.fmt_short(), "a replica follows this one");

    let mut decided = services.reader.decision_changes();
    let mut log = LogTail::new(&*context.start.reader);
    let mut ticks = interval(UPDATE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        let placed = tokio::select! {
            () = topic_sync.closed.cancelled() => return Ok(true),
            _ = ticks.tick() => {
                // A disk that cannot be written is a problem of its own, and must not end the stream.
                let _ = services.rules.record_rooms().await;
                Vec::new()
            }
            Ok(()) = decided.changed() => Vec::new(),
            entries = log.read() => placed_here(&entries),
        };
        if !topic.is_member(member(&peer)) {
            return Ok(true);
        }

        // During a pause, the follower may be a member that was removed.
        let (mut page, mut placements) =
            (DecisionPage { end: after, ..Default::default() }, vec![]);
        let mut lag = None;
        if topic.is_confirmed() {
            lag = Some(replicas.0.borrow().lag(Instant::now()));
            page = services.reader.decisions_after(after).await.map_err(io::Error::other)?;
            if !placed.is_empty() {
                let items = services.reader.placement_items_of(placed);
                placements = items.await.map_err(io::Error::other)?;
            }
        }

        after = page.end;
        if page.has_more {
            decided.mark_changed();
        }

        let update = Update { page, placements, lag, settings: services.rules.settings() };
        wire::write(send, &update).await?;
    }
}

/// The public events that this gateway has placed itself. A replica that has one already would not fetch it again.
fn placed_here(entries: &[LogEntry]) -> Vec<EventId> {
    let is_own = |entry: &&LogEntry| {
        entry.reach.audience == Audience::Public && !is_from_replica(&entry.origin)
    };
    let ids = BTreeSet::from_iter(entries.iter().filter(is_own).map(|entry| entry.event.id));
    Vec::from_iter(ids)
}

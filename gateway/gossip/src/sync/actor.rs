//! Runs the reconciliations of one topic, with each neighbor when its schedule says so.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::EndpointId;
use nostr_gateway_pipeline::{LogEntry, LogPage, Seq, event::origin::swarm_name};
use nostr_gateway_sys::clock::unix_now;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    context::{SyncContext, SyncError},
    initiator::SessionReport,
    schedule::{OLD_S, SessionOutcome, SyncSchedule},
    topic_state::{SyncTrigger, TopicSyncState, WatchedOutcome},
};
use crate::topics::state::Activity;

/// A neighbor that was busy this many times in a row is reported as failed to watching clients.
const BUSY: u32 = 3;
/// Log entries read at a time.
const PAGE: usize = 500;

/// The actor that reconciles one topic.
pub struct TopicSync {
    pub sync_context: Arc<SyncContext>,
    pub topic_sync: Arc<TopicSyncState>,
}

impl SyncContext {
    /// The log position up to which a reconciliation that begins now offers events. A paused topic offers none.
    pub(super) fn offered_position(&self, topic_sync: &TopicSyncState) -> Option<Seq> {
        let head = *self.start.reader.head().borrow();
        topic_sync.state.pause().is_none().then_some(head)
    }

    /// Records that this reconciliation with a neighbor is complete, so that the topic no longer owes those events.
    pub(super) fn confirm(&self, topic_sync: &TopicSyncState, offered: Option<Seq>, deep: bool) {
        if let Some(seq) = offered {
            let since = if deep { 0 } else { unix_now().saturating_sub(OLD_S) };
            self.start.ingest.record_confirmed(topic_sync.topic(), seq, since);
        }
    }
}

impl TopicSync {
    /// Runs until shutdown or until the topic is left.
    pub async fn run(self, mut calls: mpsc::Receiver<SyncTrigger>, token: CancellationToken) {
        let this = &self;
        let mut plans =
            SyncSchedule::new(self.sync_context.start.me, self.sync_context.start.interval);
        let mut running = FuturesUnordered::new();
        let mut hints = FuturesUnordered::new();
        let mut releases = self.sync_context.start.ingest.retries().released();
        let mut old_events = pin!(this.report_old_events());
        loop {
            let now = Instant::now();
            self.follow_neighbors(&mut plans, now);
            while let Some((peer, deep)) = plans.start(now, &mut rand::rng()) {
                let deep = deep || self.topic_sync.watched().contains(&peer);
                running.push(async move { (peer, deep, this.initiate(peer, deep).await) });
            }
            while let Some(peer) = plans.schedule_hint(now) {
                hints.push(this.sync_context.hint(peer, this.topic_sync.topic()));
            }
            let wake = plans.wake();
            tokio::select! {
                () = token.cancelled() => break,
                Some((peer, deep, initiated)) = running.next(), if !running.is_empty() => {
                    self.ended(&mut plans, peer, deep, initiated);
                }
                Some(()) = hints.next(), if !hints.is_empty() => {}
                () = &mut old_events => {}
                released = releases.recv() => {
                    let topic = self.topic_sync.topic().as_str();
                    let oldest = released.map_or(Some(0), |all| all.topics.get(topic).copied());
                    if let Some(oldest) = oldest {
                        plans.released(unix_now().saturating_sub(oldest), Instant::now());
                    }
                }
                (arrived, lagged) = self.topic_sync.state.wait_for_sync_trigger() => {
                    let now = Instant::now();
                    for peer in arrived {
                        self.topic_sync.forget_shared_history(Some(peer));
                        plans.arrived(peer, now);
                    }
                    if lagged {
                        plans.lagged(now);
                    }
                }
                call = calls.recv() => {
                    let Some(call) = call else { break };
                    self.call(&mut plans, call);
                }
                () = sleep_until(wake.unwrap_or(now)), if wake.is_some() => {}
            }
        }
        self.sync_context.close(&self.topic_sync);
    }

    /// Reports old events that entered the topic at this gateway, at most once per interval. They are gossiped,
    /// but periodic rounds would not find those that gossip loses. Never returns.
    async fn report_old_events(&self) {
        let (start, topic) = (&self.sync_context.start, self.topic_sync.topic());
        let position = || {
            let head = *start.reader.head().borrow();
            (head, start.reader.version(topic))
        };
        let (mut cursor, mut checked) = position();
        loop {
            sleep(start.interval).await;
            let (head, version) = position();
            if version != checked && self.has_old_event(cursor, head).await {
                self.topic_sync.forget_shared_history(None);
                let _ = self.topic_sync.calls.send(SyncTrigger::Gained(start.me, OLD_S)).await;
            }
            (cursor, checked) = (head, version);
        }
    }

    /// Searches this part of the log for an old event of the topic that did not come from its swarm.
    async fn has_old_event(&self, mut cursor: Seq, head: Seq) -> bool {
        let (reader, topic) = (&self.sync_context.start.reader, self.topic_sync.topic());
        let (swarm, until) = (swarm_name(topic), unix_now().saturating_sub(OLD_S));
        let is_old = |entry: &LogEntry| {
            entry.topic.as_ref() == Some(topic)
                && entry.event.created_at <= until
                && *entry.origin != *swarm
        };
        while cursor < head {
            let Ok(page) = LogPage::read(&**reader, cursor, head, PAGE).await else {
                // The hourly deep round finds the events.
                return false;
            };
            if page.entries.iter().any(is_old) {
                return true;
            }
            cursor = page.end;
        }
        false
    }

    fn follow_neighbors(&self, plans: &mut SyncSchedule, now: Instant) {
        plans.follow(&self.topic_sync.state.neighbors().into_iter().collect(), now);
        for peer in self.topic_sync.watched() {
            if !plans.has(&peer) {
                self.topic_sync.finish_watched(peer, WatchedOutcome::Failed);
            }
        }
    }

    async fn initiate(&self, peer: EndpointId, deep: bool) -> Result<SessionReport, SyncError> {
        if !self.topic_sync.wait_until_ready_for(&peer).await {
            return Err(SyncError::NotNow);
        }

        tracing::debug!(peer = %peer.fmt_short(), deep, "synchronizing");
        let _busy = self.topic_sync.state.busy(Activity::Sync);
        let offered = self.sync_context.offered_position(&self.topic_sync);
        let report = self.sync_context.initiate(&self.topic_sync, peer, deep).await?;
        self.sync_context.confirm(&self.topic_sync, offered, deep);
        Ok(report)
    }

    fn ended(
        &self,
        plans: &mut SyncSchedule,
        peer: EndpointId,
        deep: bool,
        initiated: Result<SessionReport, SyncError>,
    ) {
        let now = Instant::now();
        let busy = matches!(initiated, Err(SyncError::NotNow)) && plans.failures(&peer) < BUSY;
        // A client that began to watch during this session waits for the deep one that follows.
        let partial = !deep && initiated.as_ref().is_ok_and(|report| report.pulled.lost == 0);
        let is_pending = (busy || partial) && plans.has(&peer);
        if !is_pending {
            self.topic_sync.finish_watched(
                peer,
                match initiated {
                    Ok(_) => WatchedOutcome::Compared,
                    Err(SyncError::GossipOnly) => WatchedOutcome::GossipOnly,
                    Err(SyncError::OverBudget | SyncError::PeerOverBudget) => {
                        WatchedOutcome::OverBudget
                    }
                    Err(_) => WatchedOutcome::Failed,
                },
            );
        }
        let ended = match &initiated {
            Ok(SessionReport { pulled, .. }) => {
                SessionOutcome::Done { gained: pulled.gained > 0, lost: pulled.lost > 0 }
            }
            Err(SyncError::NotTaken | SyncError::OverBudget | SyncError::PeerOverBudget) => {
                SessionOutcome::Done { gained: false, lost: true }
            }
            Err(SyncError::GossipOnly) => SessionOutcome::GossipOnly,
            Err(_) => SessionOutcome::Failed,
        };
        if matches!(ended, SessionOutcome::Done { lost: false, .. }) {
            self.record_reconciled(peer, deep);
            if let Some(replicas) = &self.topic_sync.replicas {
                replicas.record_reconciled(peer, deep);
            }
        }
        if let Some(replicas) = &self.topic_sync.replicas
            && matches!(ended, SessionOutcome::Done { lost: true, .. })
            && !matches!(initiated, Err(SyncError::PeerOverBudget))
        {
            replicas.record_loss(peer, deep);
        }
        plans.ended(&peer, ended, now, &mut rand::rng());
        let supports_sync = match &initiated {
            Ok(_) | Err(SyncError::NotNow | SyncError::NotTaken | SyncError::PeerOverBudget) => {
                Some(true)
            }
            Err(SyncError::GossipOnly) => Some(false),
            Err(_) => None,
        };
        supports_sync
            .into_iter()
            .for_each(|yes| self.topic_sync.state.set_supports_sync(peer, yes));
        match initiated {
            Ok(report) if report.pulled.gained > 0 || report.offered > 0 => tracing::info!(
                peer = %peer.fmt_short(),
                gained = report.pulled.gained,
                offered = report.offered,
                gone_there = report.pulled.gone,
                "synchronized with another gateway"
            ),
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(peer = %peer.fmt_short(), %error, "synchronization failed");
            }
        }
    }

    fn record_reconciled(&self, peer: EndpointId, deep: bool) {
        if deep && let Some(private) = self.topic_sync.state.private_topic() {
            private.record_reconciled(&peer);
        }
    }

    fn call(&self, plans: &mut SyncSchedule, call: SyncTrigger) {
        let now = Instant::now();
        match call {
            SyncTrigger::Hint(peer) => {
                self.topic_sync.state.set_supports_sync(peer, true);
                plans.hinted(&peer, now, &mut rand::rng());
            }
            SyncTrigger::Followed(peer, deep) => {
                self.topic_sync.state.set_supports_sync(peer, true);
                plans.followed(&peer, deep, now);
                self.record_reconciled(peer, deep);
            }
            SyncTrigger::Gained(from, age_s) => {
                if self.topic_sync.has_echoed.swap(false, Ordering::AcqRel) {
                    self.sync_context.start.ingest.retries().next_generation();
                }
                let supports_sync =
                    |peer: &EndpointId| self.topic_sync.state.supports_sync(peer) != Some(false);
                plans.gained(&from, age_s, now, supports_sync);
            }
            SyncTrigger::All => {
                self.topic_sync.forget_shared_history(None);
                plans.all(now);
            }
        }
    }
}

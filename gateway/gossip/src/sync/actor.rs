//! Runs the reconciliations of one topic, with each neighbor when its schedule says so.

use std::sync::Arc;

use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::EndpointId;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    context::{SyncContext, SyncError},
    initiator::SessionReport,
    schedule::{SessionOutcome, SyncSchedule},
    topic_state::{SyncTrigger, TopicSyncState, WatchedOutcome},
};
use crate::topics::state::Activity;

/// A neighbor that was busy this many times in a row is reported as failed to watching clients.
const BUSY: u32 = 3;

/// The actor that reconciles one topic.
pub struct TopicSync {
    pub sync_context: Arc<SyncContext>,
    pub topic_sync: Arc<TopicSyncState>,
}

impl TopicSync {
    /// Runs until shutdown or until the topic is left.
    pub async fn run(self, mut calls: mpsc::Receiver<SyncTrigger>, token: CancellationToken) {
        let this = &self;
        let mut plans =
            SyncSchedule::new(self.sync_context.start.me, self.sync_context.start.interval);
        let mut running = FuturesUnordered::new();
        let mut hints = FuturesUnordered::new();
        loop {
            let now = Instant::now();
            self.follow_neighbors(&mut plans, now);
            while let Some((peer, deep)) = plans.start(now, &mut rand::rng()) {
                running.push(async move { (peer, this.initiate(peer, deep).await) });
            }
            while let Some(peer) = plans.schedule_hint(now) {
                hints.push(this.sync_context.hint(peer, this.topic_sync.topic()));
            }
            let wake = plans.wake();
            tokio::select! {
                () = token.cancelled() => break,
                Some((peer, initiated)) = running.next(), if !running.is_empty() => {
                    self.ended(&mut plans, peer, initiated);
                }
                Some(()) = hints.next(), if !hints.is_empty() => {}
                (arrived, lagged) = self.topic_sync.state.wait_for_sync_trigger() => {
                    let now = Instant::now();
                    arrived.into_iter().for_each(|peer| plans.arrived(peer, now));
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

    fn follow_neighbors(&self, plans: &mut SyncSchedule, now: Instant) {
        plans.follow(&self.topic_sync.state.neighbors().into_iter().collect(), now);
        for peer in self.topic_sync.watched() {
            if !plans.has(&peer) {
                self.topic_sync.finish_watched(peer, WatchedOutcome::Failed);
            }
        }
    }

    async fn initiate(&self, peer: EndpointId, deep: bool) -> Result<SessionReport, SyncError> {
        tracing::debug!(peer = %peer.fmt_short(), deep, "synchronizing");
        let _busy = self.topic_sync.state.busy(Activity::Sync);
        self.sync_context.initiate(&self.topic_sync, peer, deep).await
    }

    fn ended(
        &self,
        plans: &mut SyncSchedule,
        peer: EndpointId,
        initiated: Result<SessionReport, SyncError>,
    ) {
        let now = Instant::now();
        let busy = matches!(initiated, Err(SyncError::NotNow)) && plans.failures(&peer) < BUSY;
        if !busy || !plans.has(&peer) {
            self.topic_sync.finish_watched(
                peer,
                match initiated {
                    Ok(_) => WatchedOutcome::Compared,
                    Err(SyncError::GossipOnly) => WatchedOutcome::GossipOnly,
                    Err(_) => WatchedOutcome::Failed,
                },
            );
        }
        let (ended, gained) = match &initiated {
            Ok(report) => {
                let (gained, lost) = (report.pulled.gained, report.pulled.lost > 0);
                (SessionOutcome::Done { gained: gained > 0, lost }, gained)
            }
            Err(SyncError::NotTaken) => (SessionOutcome::Done { gained: false, lost: true }, 0),
            Err(SyncError::GossipOnly) => (SessionOutcome::GossipOnly, 0),
            Err(_) => (SessionOutcome::Failed, 0),
        };
        plans.ended(&peer, ended, now, &mut rand::rng());
        let supports_sync = match &initiated {
            Ok(_) | Err(SyncError::NotNow | SyncError::NotTaken) => Some(true),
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
        self.notify_others(plans, &peer, gained);
    }

    fn notify_others(&self, plans: &mut SyncSchedule, from: &EndpointId, gained: usize) {
        if gained > 0 {
            let supports_sync =
                |peer: &EndpointId| self.topic_sync.state.supports_sync(peer) != Some(false);
            plans.hint_others(from, Instant::now(), supports_sync);
        }
    }

    fn call(&self, plans: &mut SyncSchedule, call: SyncTrigger) {
        let now = Instant::now();
        match call {
            SyncTrigger::Hint(peer) => {
                self.topic_sync.state.set_supports_sync(peer, true);
                plans.hinted(&peer, now, &mut rand::rng());
            }
            SyncTrigger::Followed(peer, gained) => {
                self.topic_sync.state.set_supports_sync(peer, true);
                plans.followed(&peer, now, &mut rand::rng());
                self.notify_others(plans, &peer, gained);
            }
            SyncTrigger::Gained(peer, gained) => self.notify_others(plans, &peer, gained),
            SyncTrigger::All => plans.all(now),
        }
    }
}

//! Signals between the two halves of a connection: live subscriptions and backfill.

use std::{
    collections::{HashMap, HashSet},
    sync::atomic::{AtomicU64, Ordering},
};

use nostr_gateway_pipeline::{Span, traits::store::upstream::QueryPartId};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

#[derive(Default)]
pub(super) struct Signals {
    /// The live subscriptions are open, or known to be unavailable.
    ready: watch::Sender<bool>,
    /// Nothing is being fetched: all missed events are here, or have to wait.
    idle: watch::Sender<bool>,
    /// Start of the current or last backfill, in Unix seconds.
    fetched_at: AtomicU64,
    /// Queries whose events may have been missed since.
    gaps: Mutex<HashSet<QueryPartId>>,
    gap: Notify,
    /// Queries whose subscription the relay has lost, each with a time before that, in Unix seconds.
    lost: Mutex<HashMap<QueryPartId, u64>>,
    /// Queries whose subscription was quiet, and was replaced.
    renewed: Mutex<HashSet<QueryPartId>>,
    /// The time in which the relay has withheld live events.
    withheld: Mutex<Option<Span>>,
}

impl Signals {
    pub fn set_ready(&self) {
        self.ready.send_if_modified(|ready| !std::mem::replace(ready, true));
    }

    pub fn is_ready(&self) -> bool {
        *self.ready.borrow()
    }

    pub async fn ready(&self) {
        // Never fails: `self` holds the sender.
        let _ = self.ready.subscribe().wait_for(|ready| *ready).await;
    }

    pub fn set_idle(&self, idle: bool) {
        self.idle.send_if_modified(|now| std::mem::replace(now, idle) != idle);
    }

    pub async fn idle(&self) {
        let _ = self.idle.subscribe().wait_for(|idle| *idle).await;
    }

    /// Waits until there is something to fetch.
    pub async fn busy(&self) {
        let _ = self.idle.subscribe().wait_for(|idle| !idle).await;
    }

    /// Events created after this time may be missing.
    pub fn set_fetched_at(&self, at: u64) {
        self.fetched_at.store(at, Ordering::Relaxed);
    }

    pub fn fetched_at(&self) -> u64 {
        self.fetched_at.load(Ordering::Relaxed)
    }

    /// Reports that events of these queries may have been missed.
    pub fn missed(&self, parts: impl IntoIterator<Item = QueryPartId>) {
        self.set_idle(false);
        self.gaps.lock().extend(parts);
        self.gap.notify_one();
    }

    /// Like [`Self::missed`], but for so long that late events may be among them.
    pub fn lost(&self, parts: impl Iterator<Item = QueryPartId> + Clone, since: u64) {
        let mut lost = self.lost.lock();
        for part in parts.clone() {
            lost.entry(part).or_insert(since);
        }
        drop(lost);
        self.missed(parts);
    }

    pub fn take_lost(&self) -> HashMap<QueryPartId, u64> {
        std::mem::take(&mut *self.lost.lock())
    }

    /// Reports that the subscription of these queries may have been lost, although no test has found that.
    pub fn renewed(&self, parts: impl Iterator<Item = QueryPartId>) {
        self.renewed.lock().extend(parts);
    }

    pub fn take_renewed(&self) -> HashSet<QueryPartId> {
        std::mem::take(&mut *self.renewed.lock())
    }

    /// Reports that the relay has not sent all live events that were created in this time.
    pub fn withheld(&self, span: Span) {
        let mut withheld = self.withheld.lock();
        *withheld = Some(withheld.map_or(span, |earlier| earlier.including(span)));
        self.gap.notify_one();
    }

    pub fn take_withheld(&self) -> Option<Span> {
        self.withheld.lock().take()
    }

    pub fn take_gaps(&self) -> HashSet<QueryPartId> {
        std::mem::take(&mut *self.gaps.lock())
    }

    /// Waits until events may have been missed.
    pub async fn gap(&self) {
        self.gap.notified().await;
    }
}

//! Schedule of one topic: when to reconcile with which neighbor, and which neighbors get hints about new
//! events. It only decides; callers provide the time, the random numbers and the network.
//!
//! A *deep* reconciliation covers the whole topic, any other only the last [`RECENT_S`] seconds. Periodic rounds
//! go to one neighbor in turn, and one of them per hour is deep.
//!
//! | Cause | With | Covers |
//! |---|---|---|
//! | a new neighbor, or its hint | that neighbor | all |
//! | `topic sync` | all neighbors | all |
//! | an ended refusal | all neighbors | at least the time of the refused events |
//! | a periodic round | the neighbor whose turn it is | recent; all once an hour, and once after missed gossip |
//! | missed gossip, or more announcements than can be fetched | all neighbors | recent |
//! | a reconciliation has brought only recent events | the other neighbors | recent |
//!
//! Old events cause hints instead: at once if a reconciliation has brought them, and otherwise within the interval.

use std::{
    collections::{BTreeMap, HashSet},
    time::Duration,
};

use iroh::EndpointId;
use nostr_gateway_sys::backoff::doubled;
use rand::RngExt;
use tokio::time::Instant;

/// The seconds of `created_at` that a reconciliation covers unless it is deep.
pub const RECENT_S: u64 = 3_600;
/// Events of this age need a deep reconciliation. The margin is for delays and clocks that differ.
pub const OLD_S: u64 = RECENT_S / 2;
/// Gossip may still be delivering events that are younger than this.
pub const IN_FLIGHT_S: u64 = 20;
/// Such events are passed on only if none were gained for this time. While events stream in, each
/// reconciliation finds some, and passing them on would cause endless reconciliations.
const IN_FLIGHT_QUIET_TIME: Duration = Duration::from_secs(300);
/// The time between two deep periodic rounds.
const DEEP_INTERVAL: Duration = Duration::from_secs(3_600);
/// Concurrent reconciliations of one topic that we initiate. A slow neighbor must not delay the others.
const MAX_CONCURRENT_SESSIONS: usize = 5;
/// Of two new neighbors, the one with the lower endpoint id initiates at once. The other one initiates after
/// this time, if no reconciliation succeeded.
const HIGHER_ID_DELAY: Duration = Duration::from_secs(3);
/// After a hint, wait for a random time up to this: other neighbors get hints, too.
const MAX_HINT_JITTER: Duration = Duration::from_millis(200);
/// The shortest time between two reconciliations with one peer.
const MIN_SESSION_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two hints to one peer. It doubles with each hint, at most [`MAX_BACKOFF_STEPS`]
/// times. While old events stream in, each reconciliation finds some that gossip is just delivering, and a hint
/// for each would cause endless reconciliations.
const MIN_HINT_INTERVAL: Duration = Duration::from_secs(1);
/// The same applies to reconciliations that were caused by hints and found nothing.
const MAX_BACKOFF_STEPS: u32 = 5;
/// After this time without hints, a backoff starts from the beginning.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(30);
/// The delay after a failure. It doubles up to the interval.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The longest delay while the received events cannot be stored.
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// A gossip-only neighbor is tried again after this time.
const UNSUPPORTED_RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// Exponential backoff for repeated events.
#[derive(Default)]
struct Backoff {
    count: u32,
    last: Option<Instant>,
}

impl Backoff {
    /// Records an occurrence. After a quiet time, the backoff starts from the beginning.
    fn touch(&mut self, now: Instant) {
        if self.last.is_some_and(|last| now >= last + BACKOFF_RESET_AFTER) {
            self.count = 0;
        }
        self.last = Some(now);
    }

    fn grow(&mut self) {
        self.count = (self.count + 1).min(MAX_BACKOFF_STEPS);
    }

    fn times(&self, pause: Duration) -> Duration {
        pause * (1 << self.count)
    }
}

/// A reconciliation in flight that we initiated.
struct Session {
    deep: bool,
    on_hint: bool,
    periodic: bool,
}

/// The schedule of one neighbor.
#[derive(Default)]
struct PeerSchedule {
    /// When to reconcile next, apart from the periodic rounds.
    due: Option<Instant>,
    /// When the last reconciliation ended.
    last: Option<Instant>,
    running: Option<Session>,
    /// The next reconciliation covers the whole topic.
    deep: bool,
    /// A reconciliation that the peer initiates does not replace ours: it may miss changes, or a user waits.
    has_changes: bool,
    failures: u32,
    /// When to send a hint to the neighbor.
    hint: Option<Instant>,
    hinted: Option<Instant>,
    /// Backoff of hints to the neighbor.
    hint_backoff: Backoff,
    /// Backoff of reconciliations that its hints caused and that found nothing.
    empty_syncs: Backoff,
    /// Backoff of reconciliations of recent events that gossip has missed.
    catch_up_backoff: Backoff,
    /// A hint caused the next reconciliation.
    hint_pending: bool,
    /// Its events could not be stored here. Until then, only a user's request starts a reconciliation.
    paused_until: Option<Instant>,
}

impl PeerSchedule {
    fn new(due: Instant) -> Self {
        Self { due: Some(due), deep: true, ..Self::default() }
    }

    /// Schedules a reconciliation for `at`, or later if the last one was too recent. An earlier one stays.
    fn soon(&mut self, at: Instant, apart: Duration) {
        let earliest = self.last.map_or(at, |last| at.max(last + apart));
        let earliest = self.paused_until.map_or(earliest, |until| earliest.max(until));
        self.due = Some(self.due.map_or(earliest, |due| due.min(earliest)));
    }

    /// Schedules a reconciliation of recent events, later each time. A hint would cause a deep one.
    fn next_catch_up(&mut self, now: Instant) {
        self.catch_up_backoff.touch(now);
        let apart = self.catch_up_backoff.times(MIN_SESSION_INTERVAL);
        if self.due.is_none() {
            self.catch_up_backoff.grow();
        }
        self.soon(now, apart);
        self.has_changes = true;
    }

    fn next_hint(&mut self, now: Instant) {
        self.hint_backoff.touch(now);
        let apart = self.hint_backoff.times(MIN_HINT_INTERVAL);
        let earliest = self.hinted.map_or(now, |hinted| now.max(hinted + apart));
        self.hint.get_or_insert(earliest);
    }
}

/// The result of a reconciliation that we initiated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionOutcome {
    /// Completed, with or without new events. `lost` means that offered events did not arrive or could not be
    /// stored.
    Done { gained: bool, lost: bool },
    /// The peer supports only gossip.
    GossipOnly,
    /// Failed, or refused by a peer that is busy or initiates a reconciliation itself.
    Failed,
}

/// The schedule of one topic.
pub struct SyncSchedule {
    me: EndpointId,
    interval: Duration,
    plans: BTreeMap<EndpointId, PeerSchedule>,
    /// When the next periodic round is due. `None` without neighbors.
    next_round: Option<Instant>,
    /// The first periodic round from this time on is deep.
    next_deep: Option<Instant>,
    /// When we last gained only events that gossip may still have been delivering.
    gained_in_flight: Option<Instant>,
}

impl SyncSchedule {
    /// `interval` is the time between two periodic rounds.
    pub const fn new(me: EndpointId, interval: Duration) -> Self {
        Self {
            me,
            interval,
            plans: BTreeMap::new(),
            next_round: None,
            next_deep: None,
            gained_in_flight: None,
        }
    }

    /// Updates the neighbors.
    pub fn follow(&mut self, neighbors: &HashSet<EndpointId>, now: Instant) {
        self.plans.retain(|peer, plan| plan.running.is_some() || neighbors.contains(peer));
        for peer in neighbors {
            self.plans.entry(*peer).or_insert_with(|| PeerSchedule::new(now + HIGHER_ID_DELAY));
        }
    }

    pub fn has(&self, peer: &EndpointId) -> bool {
        self.plans.contains_key(peer)
    }

    /// Returns the number of failures in a row with a peer.
    pub fn failures(&self, peer: &EndpointId) -> u32 {
        self.plans.get(peer).map_or(0, |plan| plan.failures)
    }

    /// Starts the next reconciliation that is due. Returns the peer, and whether to cover the whole topic.
    pub fn start(&mut self, now: Instant, random: &mut impl RngExt) -> Option<(EndpointId, bool)> {
        if self.plans.is_empty() {
            self.next_round = None;
            return None;
        }
        if !self.has_room() {
            return None;
        }
        let periodic = self.start_round(now, random);
        let (peer, plan) = self.plans.iter_mut().find(|(peer, plan)| match periodic {
            Some(chosen) => **peer == chosen,
            None => plan.running.is_none() && plan.due.is_some_and(|due| due <= now),
        })?;
        // Triggers that arrive from here on are not lost.
        plan.due = None;
        plan.has_changes = false;
        let deep = std::mem::take(&mut plan.deep);
        let on_hint = std::mem::take(&mut plan.hint_pending);
        plan.running = Some(Session { deep, on_hint, periodic: periodic.is_some() });
        Some((*peer, deep))
    }

    /// Starts the periodic round if it is due. Returns the neighbor whose last reconciliation is the oldest.
    fn start_round(&mut self, now: Instant, random: &mut impl RngExt) -> Option<EndpointId> {
        if self.next_round.is_some_and(|at| now < at) {
            return None;
        }
        let next_deep = *self.next_deep.get_or_insert(now + DEEP_INTERVAL);
        let next_round = now + self.interval(random);
        // The first neighbor only starts the timer.
        self.next_round.replace(next_round)?;
        // After a failure, a neighbor has a retry of its own.
        let ready =
            self.plans.iter_mut().filter(|(_, plan)| plan.running.is_none() && plan.failures == 0);
        let (peer, plan) = ready.min_by_key(|(_, plan)| plan.last)?;
        if next_deep <= now {
            self.next_deep = Some(now + DEEP_INTERVAL);
            plan.deep = true;
        }
        Some(*peer)
    }

    /// Returns the next peer that needs a hint.
    pub fn schedule_hint(&mut self, now: Instant) -> Option<EndpointId> {
        let mut due =
            self.plans.iter_mut().filter(|(_, plan)| plan.hint.is_some_and(|at| at <= now));
        let (peer, plan) = due.next()?;
        plan.hint = None;
        // The second hint may follow soon.
        if plan.hinted.is_some() {
            plan.hint_backoff.grow();
        }
        plan.hinted = Some(now);
        Some(*peer)
    }

    /// Returns when the next reconciliation or hint is due.
    pub fn wake(&self) -> Option<Instant> {
        let has_room = self.has_room();
        let pending = self.plans.values().filter(|plan| plan.running.is_none());
        let compare =
            pending.filter_map(|plan| plan.due).chain(self.next_round).filter(|_| has_room);
        compare.chain(self.plans.values().filter_map(|plan| plan.hint)).min()
    }

    pub fn arrived(&mut self, peer: EndpointId, now: Instant) {
        let at = if self.me < peer { now } else { now + HIGHER_ID_DELAY };
        let plan = self.plans.entry(peer).or_insert_with(|| PeerSchedule::new(at));
        plan.soon(at, MIN_SESSION_INTERVAL);
        plan.deep = true;
    }

    /// Handles missed gossip messages. Most are recent; the next periodic round finds the old ones.
    pub fn lagged(&mut self, now: Instant) {
        self.next_deep = Some(now);
        self.plans.values_mut().for_each(|plan| plan.next_catch_up(now));
    }

    /// Handles a neighbor's hint that it has new events.
    pub fn hinted(&mut self, peer: &EndpointId, now: Instant, random: &mut impl RngExt) {
        if let Some(plan) = self.plans.get_mut(peer) {
            plan.empty_syncs.touch(now);
            let apart = plan.empty_syncs.times(MIN_SESSION_INTERVAL);
            plan.soon(now + MAX_HINT_JITTER.mul_f64(random.random()), apart);
            plan.deep = true;
            // A reconciliation in progress may miss them.
            plan.has_changes = true;
            plan.hint_pending = true;
        }
    }

    /// Records that a neighbor reconciled with us. That replaces a pending reconciliation that covers no more.
    pub fn followed(&mut self, peer: &EndpointId, deep: bool, now: Instant) {
        if let Some(plan) = self.plans.get_mut(peer) {
            plan.last = Some(now);
            plan.failures = 0;
            if !plan.has_changes && (deep || !plan.deep) {
                plan.due = None;
                plan.deep = false;
            }
        }
    }

    /// Schedules a deep reconciliation with all neighbors now.
    pub fn all(&mut self, now: Instant) {
        self.plans.values_mut().for_each(|plan| {
            plan.due = Some(now);
            plan.has_changes = true;
            plan.paused_until = None;
            plan.deep = true;
        });
    }

    /// Schedules reconciliations with all neighbors, because refused events up to this age are wanted again.
    pub fn released(&mut self, age_s: u64, now: Instant) {
        for plan in self.plans.values_mut() {
            plan.paused_until = None;
            plan.soon(now, MIN_SESSION_INTERVAL);
            plan.has_changes = true;
            plan.deep |= age_s >= OLD_S;
        }
    }

    /// Records the end of a reconciliation that we initiated.
    pub fn ended(
        &mut self,
        peer: &EndpointId,
        ended: SessionOutcome,
        now: Instant,
        random: &mut impl RngExt,
    ) {
        let interval = self.interval(random);
        let Some(plan) = self.plans.get_mut(peer) else { return };
        let Some(session) = plan.running.take() else { return };
        plan.last = Some(now);
        // Keep a trigger that arrived during the session.
        plan.due = plan.due.map(|due| due.max(now + MIN_SESSION_INTERVAL));
        let retry = match ended {
            SessionOutcome::Done { gained, lost } => {
                if gained {
                    plan.empty_syncs.count = 0;
                } else if session.on_hint {
                    plan.empty_syncs.grow();
                }
                if !lost {
                    plan.failures = 0;
                    plan.paused_until = None;
                    return;
                }
                // Otherwise the same events would be fetched again and again.
                let retry = now + doubled(RETRY_DELAY, plan.failures, MAX_BACKOFF);
                plan.paused_until = Some(retry);
                retry
            }
            SessionOutcome::GossipOnly => now + UNSUPPORTED_RETRY_INTERVAL,
            SessionOutcome::Failed => {
                plan.has_changes = true;
                let retry = now + doubled(RETRY_DELAY, plan.failures, interval);
                plan.due.map_or(retry, |due| due.min(retry))
            }
        };

        plan.due = Some(retry);
        plan.failures += 1;
        tracing::debug!(peer = %peer.fmt_short(), ?ended, delay = ?retry.saturating_duration_since(now), "reconciliation will be repeated");
        plan.deep |= session.deep;
        if session.periodic {
            // Another neighbor takes this turn.
            self.next_round = self.next_round.map(|at| at.min(now + RETRY_DELAY));
        }
    }

    /// Passes new events on to the other neighbors that may support our protocol: old ones by a hint, recent
    /// ones by a reconciliation. `age_s` is the age of the oldest.
    pub fn gained(
        &mut self,
        from: &EndpointId,
        age_s: u64,
        now: Instant,
        supports_sync: impl Fn(&EndpointId) -> bool,
    ) {
        if age_s < IN_FLIGHT_S {
            let before = self.gained_in_flight.replace(now);
            if before.is_some_and(|at| now < at + IN_FLIGHT_QUIET_TIME) {
                return;
            }
        }
        for (_, plan) in
            self.plans.iter_mut().filter(|(peer, _)| *peer != from && supports_sync(peer))
        {
            if age_s >= OLD_S {
                plan.next_hint(now);
            } else {
                plan.next_catch_up(now);
            }
        }
    }

    fn has_room(&self) -> bool {
        self.plans.values().filter(|plan| plan.running.is_some()).count() < MAX_CONCURRENT_SESSIONS
    }

    /// Varies the interval by up to a fifth, so that gateways do not act at the same time.
    fn interval(&self, random: &mut impl RngExt) -> Duration {
        self.interval.mul_f64(0.8 + 0.4 * random.random::<f64>())
    }
}

#[cfg(test)]
mod tests;

//! Schedule of one topic: when to reconcile with which neighbor, and which neighbors get hints about new
//! events. It only decides; callers provide the time, the random numbers and the network.

use std::{
    collections::{BTreeMap, HashSet},
    time::Duration,
};

use iroh::EndpointId;
use nostr_gateway_sys::backoff::doubled;
use rand::Rng;
use tokio::time::Instant;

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
/// times. While events stream in, each reconciliation finds some that gossip is just delivering, and a hint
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
/// At least one in this many reconciliations covers the whole topic.
const SYNCS_PER_FULL_SYNC: u32 = 10;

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

/// The schedule of one neighbor.
struct PeerSchedule {
    /// When to reconcile next.
    due: Instant,
    /// When the last reconciliation ended.
    last: Option<Instant>,
    running: bool,
    /// The next reconciliation covers the whole topic.
    deep: bool,
    /// There are changes that a reconciliation initiated by the peer may have missed.
    has_changes: bool,
    /// A user waits for the result of a reconciliation that we initiate.
    requested: bool,
    count: u32,
    failures: u32,
    /// When to send a hint to the neighbor.
    hint: Option<Instant>,
    hinted: Option<Instant>,
    /// Backoff of hints to the neighbor.
    hint_backoff: Backoff,
    /// Backoff of reconciliations that its hints caused and that found nothing.
    empty_syncs: Backoff,
    /// A hint caused the next reconciliation, or the one in progress.
    hint_pending: bool,
    on_hint: bool,
    /// Its events could not be stored here. Until then, only a user's request starts a reconciliation.
    paused_until: Option<Instant>,
}

impl PeerSchedule {
    fn new(due: Instant) -> Self {
        Self {
            due,
            last: None,
            running: false,
            deep: true,
            has_changes: false,
            requested: false,
            count: 0,
            failures: 0,
            hint: None,
            hinted: None,
            hint_backoff: Backoff::default(),
            empty_syncs: Backoff::default(),
            hint_pending: false,
            on_hint: false,
            paused_until: None,
        }
    }

    /// Schedules a reconciliation for `at`, or later if the last one was too recent. An earlier one stays.
    fn soon(&mut self, at: Instant, apart: Duration) {
        let earliest = self.last.map_or(at, |last| at.max(last + apart));
        let earliest = self.paused_until.map_or(earliest, |until| earliest.max(until));
        self.due = self.due.min(earliest);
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
}

impl SyncSchedule {
    /// `interval` is the time between two reconciliations with a neighbor if nothing else causes one.
    pub const fn new(me: EndpointId, interval: Duration) -> Self {
        Self { me, interval, plans: BTreeMap::new() }
    }

    /// Updates the neighbors.
    pub fn follow(&mut self, neighbors: &HashSet<EndpointId>, now: Instant) {
        self.plans.retain(|peer, plan| plan.running || neighbors.contains(peer));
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
    pub fn start(&mut self, now: Instant, random: &mut impl Rng) -> Option<(EndpointId, bool)> {
        if !self.has_room() {
            return None;
        }
        let interval = self.interval(random);
        let mut due = self.plans.iter_mut().filter(|(_, plan)| !plan.running && plan.due <= now);
        let (peer, plan) = due.next()?;
        plan.running = true;
        plan.has_changes = false;
        plan.on_hint = std::mem::take(&mut plan.hint_pending);
        // Triggers that arrive from here on are not lost.
        plan.due = now + interval;
        plan.count += 1;
        let deep = std::mem::take(&mut plan.deep) || plan.count % SYNCS_PER_FULL_SYNC == 0;
        Some((*peer, deep))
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
        let pending = self.plans.values().filter(|plan| has_room && !plan.running);
        let compare = pending.map(|plan| plan.due);
        compare.chain(self.plans.values().filter_map(|plan| plan.hint)).min()
    }

    pub fn arrived(&mut self, peer: EndpointId, now: Instant) {
        let at = if self.me < peer { now } else { now + HIGHER_ID_DELAY };
        let plan = self.plans.entry(peer).or_insert_with(|| PeerSchedule::new(at));
        plan.soon(at, MIN_SESSION_INTERVAL);
        plan.deep = true;
    }

    /// Gossip messages were missed. They are recent, so the whole topic need not be covered.
    pub fn lagged(&mut self, now: Instant) {
        for plan in self.plans.values_mut() {
            plan.soon(now, MIN_SESSION_INTERVAL);
            plan.has_changes = true;
        }
    }

    /// Handles a neighbor's hint that it has new events.
    pub fn hinted(&mut self, peer: &EndpointId, now: Instant, random: &mut impl Rng) {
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

    /// Records that a neighbor reconciled with us.
    pub fn followed(&mut self, peer: &EndpointId, now: Instant, random: &mut impl Rng) {
        let interval = self.interval(random);
        if let Some(plan) = self.plans.get_mut(peer) {
            plan.last = Some(now);
            plan.failures = 0;
            if !plan.has_changes && !plan.requested {
                plan.due = now + interval;
            }
        }
    }

    /// Schedules a complete reconciliation with all neighbors now.
    pub fn all(&mut self, now: Instant) {
        self.plans.values_mut().for_each(|plan| {
            plan.due = plan.due.min(now);
            plan.requested = true;
            plan.paused_until = None;
            plan.deep = true;
        });
    }

    /// Records the end of a reconciliation that we initiated.
    pub fn ended(
        &mut self,
        peer: &EndpointId,
        ended: SessionOutcome,
        now: Instant,
        random: &mut impl Rng,
    ) {
        let interval = self.interval(random);
        let Some(plan) = self.plans.get_mut(peer) else { return };
        plan.running = false;
        plan.requested &= ended == SessionOutcome::Failed;
        plan.last = Some(now);
        match ended {
            SessionOutcome::Done { gained, lost } => {
                if gained {
                    plan.empty_syncs.count = 0;
                } else if plan.on_hint {
                    plan.empty_syncs.grow();
                }
                if lost {
                    // Otherwise the same events would be fetched again and again.
                    let pause = doubled(RETRY_DELAY, plan.failures, MAX_BACKOFF);
                    plan.failures += 1;
                    plan.deep = true;
                    plan.due = now + pause;
                    plan.paused_until = Some(plan.due);
                } else {
                    plan.failures = 0;
                    plan.paused_until = None;
                    // Keep a trigger that arrived meanwhile.
                    plan.due = plan.due.max(now + MIN_SESSION_INTERVAL);
                }
            }
            SessionOutcome::GossipOnly => plan.due = now + UNSUPPORTED_RETRY_INTERVAL,
            SessionOutcome::Failed => {
                let pause = doubled(RETRY_DELAY, plan.failures, interval);
                plan.failures += 1;
                plan.deep = true;
                // Keep a trigger that arrived meanwhile.
                plan.due = (now + pause).min(plan.due.max(now + MIN_SESSION_INTERVAL));
            }
        }
    }

    /// Schedules hints about the events of one neighbor to all others that may support our protocol.
    pub fn hint_others(
        &mut self,
        from: &EndpointId,
        now: Instant,
        supports_sync: impl Fn(&EndpointId) -> bool,
    ) {
        for (_, plan) in
            self.plans.iter_mut().filter(|(peer, _)| *peer != from && supports_sync(peer))
        {
            plan.next_hint(now);
        }
    }

    fn has_room(&self) -> bool {
        self.plans.values().filter(|plan| plan.running).count() < MAX_CONCURRENT_SESSIONS
    }

    /// Varies the interval by up to a fifth, so that gateways do not act at the same time.
    fn interval(&self, random: &mut impl Rng) -> Duration {
        self.interval.mul_f64(0.8 + 0.4 * random.random::<f64>())
    }
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::StdRng};

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(60);
    const QUICK: Duration = Duration::from_millis(100);

    fn plans(random: &mut StdRng) -> (SyncSchedule, EndpointId, Instant) {
        let (me, peer) = (key(), key());
        let (mut plans, start) = (SyncSchedule::new(me, INTERVAL), Instant::now());
        plans.follow(&HashSet::from([peer]), start);
        let now = start + HIGHER_ID_DELAY;
        assert_eq!(plans.start(now, random), Some((peer, true)));
        plans.ended(&peer, SessionOutcome::Done { gained: false, lost: false }, now, random);
        (plans, peer, now)
    }

    fn key() -> EndpointId {
        iroh::SecretKey::generate().public()
    }

    #[test]
    fn hints_about_a_steady_stream_of_events_become_rarer() {
        let random = &mut StdRng::seed_from_u64(1);
        let (mut plans, peer, mut now) = plans(random);
        let from = key();
        let mut hint_backoff = Vec::new();
        let start = now;
        while now < start + Duration::from_secs(100) {
            plans.hint_others(&from, now, |_| true);
            hint_backoff.extend(plans.schedule_hint(now).map(|_| now - start));
            now += QUICK;
        }
        assert_eq!(hint_backoff.first(), Some(&Duration::ZERO), "the first goes at once");
        assert!(hint_backoff.len() <= 8, "{hint_backoff:?}");
        now += BACKOFF_RESET_AFTER;
        plans.hint_others(&from, now, |_| true);
        assert_eq!(plans.schedule_hint(now), Some(peer), "after a quiet time at once again");
    }

    #[test]
    fn hints_that_bring_nothing_cause_fewer_reconciliations() {
        let random = &mut StdRng::seed_from_u64(2);
        let run = |gained, random: &mut StdRng| {
            let (mut plans, peer, start) = plans(random);
            let (mut now, mut count) = (start, 0);
            while now < start + Duration::from_secs(100) {
                plans.hinted(&peer, now, random);
                if plans.start(now, random).is_some() {
                    count += 1;
                    plans.ended(&peer, SessionOutcome::Done { gained, lost: false }, now, random);
                }
                now += QUICK;
            }
            count
        };
        let (empty_syncs, fruitful) = (run(false, random), run(true, random));
        assert!(empty_syncs <= 9 && fruitful > 50, "{empty_syncs} {fruitful}");
    }

    #[test]
    fn events_that_cannot_be_stored_are_fetched_rarely() {
        let random = &mut StdRng::seed_from_u64(3);
        let (mut plans, peer, start) = plans(random);
        let (mut now, mut count) = (start, 0);
        while now < start + Duration::from_secs(3_600) {
            plans.hinted(&peer, now, random);
            if plans.start(now, random).is_some() {
                count += 1;
                plans.ended(&peer, SessionOutcome::Done { gained: false, lost: true }, now, random);
            }
            now += Duration::from_secs(1);
        }
        assert!((8..20).contains(&count), "{count}");
        // A user can still request a reconciliation.
        plans.all(now);
        assert!(plans.start(now, random).is_some());
    }

    #[test]
    fn a_request_survives_a_reconciliation_that_the_peer_initiated() {
        let random = &mut StdRng::seed_from_u64(5);
        let (mut plans, peer, mut now) = plans(random);
        plans.all(now);
        plans.followed(&peer, now, random);
        assert_eq!(plans.start(now, random), Some((peer, true)));
        // Refused, because the peer's own session is running.
        plans.ended(&peer, SessionOutcome::Failed, now, random);
        plans.followed(&peer, now, random);
        now += RETRY_DELAY;
        assert_eq!(plans.start(now, random), Some((peer, true)));
        plans.ended(&peer, SessionOutcome::Done { gained: false, lost: false }, now, random);
        now += INTERVAL * 2;
        plans.followed(&peer, now, random);
        assert_eq!(plans.start(now, random), None, "the request is done");
    }

    #[test]
    fn a_trigger_survives_a_failed_reconciliation_and_lag_needs_no_full_one() {
        let random = &mut StdRng::seed_from_u64(4);
        let (mut plans, peer, mut now) = plans(random);
        for _ in 0..5 {
            now += INTERVAL * 2;
            assert!(plans.start(now, random).is_some());
            plans.ended(&peer, SessionOutcome::Failed, now, random);
        }
        now += INTERVAL * 2;
        assert!(plans.start(now, random).is_some());
        plans.arrived(peer, now);
        plans.ended(&peer, SessionOutcome::Failed, now, random);
        assert_eq!(plans.start(now + HIGHER_ID_DELAY, random), Some((peer, true)));
        plans.ended(
            &peer,
            SessionOutcome::Done { gained: false, lost: false },
            now + HIGHER_ID_DELAY,
            random,
        );
        plans.lagged(now + HIGHER_ID_DELAY);
        let again = plans.start(now + HIGHER_ID_DELAY + MIN_SESSION_INTERVAL, random);
        assert_eq!(again, Some((peer, false)));
    }
}

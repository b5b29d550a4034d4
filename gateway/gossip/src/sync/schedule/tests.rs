//! Tests of the schedule of reconciliations and hints.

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

/// Returns a schedule with six neighbors, after the first reconciliation with each.
fn six_neighbors(random: &mut StdRng) -> (SyncSchedule, Vec<EndpointId>, Instant) {
    let peers: Vec<_> = (0..6).map(|_| key()).collect();
    let (mut plans, mut now) = (SyncSchedule::new(key(), INTERVAL), Instant::now());
    plans.follow(&peers.iter().copied().collect(), now);
    let first = run_for(&mut plans, &mut now, HIGHER_ID_DELAY * 2, random);
    assert_eq!((first.len(), count_deep(&first)), (6, 6));
    (plans, peers, now)
}

/// Completes the reconciliations of this time, and returns them.
fn run_for(
    plans: &mut SyncSchedule,
    now: &mut Instant,
    time: Duration,
    random: &mut StdRng,
) -> Vec<(EndpointId, bool)> {
    let (end, mut sessions) = (*now + time, Vec::new());
    while *now < end {
        while let Some((peer, deep)) = plans.start(*now, random) {
            plans.ended(&peer, SessionOutcome::Done { gained: false, lost: false }, *now, random);
            sessions.push((peer, deep));
        }
        assert!(plans.wake().is_some_and(|at| at > *now), "the actor sleeps");
        *now += QUICK;
    }
    sessions
}

fn count_deep(sessions: &[(EndpointId, bool)]) -> usize {
    sessions.iter().filter(|(_, deep)| *deep).count()
}

#[test]
fn periodic_rounds_go_to_one_neighbor_in_turn_and_one_per_hour_is_deep() {
    let random = &mut StdRng::seed_from_u64(6);
    let (mut plans, _, mut now) = six_neighbors(random);
    let rounds = run_for(&mut plans, &mut now, INTERVAL * 150, random);
    assert!((140..=160).contains(&rounds.len()), "{}", rounds.len());
    assert_eq!(count_deep(&rounds), 2);
    for turn in rounds.windows(6) {
        assert_eq!(turn.iter().map(|(peer, _)| *peer).collect::<HashSet<_>>().len(), 6);
    }
    plans.follow(&HashSet::new(), now);
    assert_eq!((plans.start(now, random), plans.wake()), (None, None));
}

#[test]
fn a_failed_round_is_retried_and_another_neighbor_takes_its_turn() {
    let random = &mut StdRng::seed_from_u64(7);
    let (mut plans, _, mut now) = six_neighbors(random);
    now += INTERVAL * 2;
    let (failed, _) = plans.start(now, random).unwrap();
    plans.ended(&failed, SessionOutcome::Failed, now, random);
    let next = run_for(&mut plans, &mut now, RETRY_DELAY * 2, random);
    assert!(
        matches!(next[..], [(other, false), (again, false)] if other != failed && again == failed)
    );
}

#[test]
fn recent_events_are_offered_and_old_ones_cause_hints() {
    let random = &mut StdRng::seed_from_u64(8);
    let (mut plans, peers, mut now) = six_neighbors(random);
    // The second gain of events in flight indicates a stream that gossip is delivering.
    for (age_s, expected) in [(0, 5), (0, 0), (IN_FLIGHT_S, 5)] {
        plans.gained(&peers[0], age_s, now, |_| true);
        assert_eq!(plans.schedule_hint(now), None);
        let offers = run_for(&mut plans, &mut now, MIN_SESSION_INTERVAL * 5, random);
        assert_eq!((offers.len(), count_deep(&offers)), (expected, 0), "{age_s}");
    }
    plans.gained(&peers[0], OLD_S, now, |_| true);
    assert_eq!(std::iter::from_fn(|| plans.schedule_hint(now)).count(), 5);
    plans.hinted(&peers[1], now, random);
    assert_eq!(run_for(&mut plans, &mut now, RETRY_DELAY, random), [(peers[1], true)]);
}

#[test]
fn lag_causes_recent_reconciliations_at_once_and_one_deep_round() {
    let random = &mut StdRng::seed_from_u64(9);
    let (mut plans, _, mut now) = six_neighbors(random);
    plans.lagged(now);
    let at_once = run_for(&mut plans, &mut now, RETRY_DELAY, random);
    assert_eq!((at_once.len(), count_deep(&at_once)), (6, 0));
    assert_eq!(count_deep(&run_for(&mut plans, &mut now, INTERVAL * 5, random)), 1);
}

#[test]
fn constant_lag_causes_few_reconciliations_and_one_after_its_end() {
    let random = &mut StdRng::seed_from_u64(9);
    let (mut plans, peer, mut now) = plans(random);
    plans.arrived(peer, now);
    let mut count = 0;
    for _ in 0..40 {
        count += run_for(&mut plans, &mut now, MIN_SESSION_INTERVAL, random).len();
        plans.lagged(now);
    }
    assert!((3..=8).contains(&count), "{count}");
    assert!(plans.plans[&peer].due.is_some_and(|due| due <= now + Duration::from_secs(32)));
}

#[test]
fn only_a_deep_reconciliation_of_a_new_neighbor_replaces_ours() {
    let random = &mut StdRng::seed_from_u64(10);
    for (deep, expected) in [(true, 0), (false, 1)] {
        let (mut plans, peer, mut now) = plans(random);
        plans.arrived(peer, now);
        plans.followed(&peer, deep, now);
        let sessions = run_for(&mut plans, &mut now, HIGHER_ID_DELAY * 2, random);
        assert_eq!(sessions, vec![(peer, true); expected]);
    }
}

#[test]
fn hints_about_a_steady_stream_of_events_become_rarer() {
    let random = &mut StdRng::seed_from_u64(1);
    let (mut plans, peer, mut now) = plans(random);
    let from = key();
    let mut hint_backoff = Vec::new();
    let start = now;
    while now < start + Duration::from_secs(100) {
        plans.gained(&from, OLD_S, now, |_| true);
        hint_backoff.extend(plans.schedule_hint(now).map(|_| now - start));
        now += QUICK;
    }
    assert_eq!(hint_backoff.first(), Some(&Duration::ZERO), "the first goes at once");
    assert!(hint_backoff.len() <= 8, "{hint_backoff:?}");
    now += BACKOFF_RESET_AFTER;
    plans.gained(&from, OLD_S, now, |_| true);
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
    plans.followed(&peer, true, now);
    assert_eq!(plans.start(now, random), Some((peer, true)));
    // Refused, because the peer's own session is running.
    plans.ended(&peer, SessionOutcome::Failed, now, random);
    plans.followed(&peer, true, now);
    now += RETRY_DELAY;
    assert_eq!(plans.start(now, random), Some((peer, true)));
    plans.ended(&peer, SessionOutcome::Done { gained: false, lost: false }, now, random);
    now += INTERVAL / 2;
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

//! Tests of the fetch schedule: fairness between peers, bounded queues, retries and excluded peers.

use iroh::SecretKey;
use nostr_gateway_pipeline::event::refusals::Cause;
use nostr_gateway_protocol::Reason;

use super::*;

fn peer(n: u8) -> EndpointId {
    SecretKey::from_bytes(&[n; 32]).public()
}

fn id(n: usize) -> EventId {
    let mut id = [0; 32];
    id[..8].copy_from_slice(&n.to_be_bytes());
    EventId(id)
}

fn many(from: usize) -> Vec<EventId> {
    (from..from + MAX_IDS).map(id).collect()
}

fn schedule() -> Schedule {
    Schedule::new(Arc::default())
}

/// Ends a request that returned nothing.
fn fails(schedule: &mut Schedule, job: FetchRequest, now: Instant) {
    schedule.ended(job, now);
}

#[test]
fn a_slow_peer_holds_up_only_itself() {
    let mut schedule = schedule();
    let now = Instant::now();
    (0..10).for_each(|n| schedule.add(peer(1), many(n * MAX_IDS), now));
    let slow = [schedule.start(&[], now).unwrap(), schedule.start(&[], now).unwrap()];
    assert!(schedule.start(&[], now).is_none());
    schedule.add(peer(2), vec![id(100_000)], now);
    let job = schedule.start(&[], now).unwrap();
    assert_eq!((job.peer(), job.ids()), (peer(2), &[id(100_000)][..]));
    let [first, _second] = slow;
    fails(&mut schedule, first, now);
    assert_eq!(schedule.start(&[], now).unwrap().peer(), peer(1));
}

#[test]
fn peers_get_new_requests_while_their_events_are_being_stored() {
    let mut schedule = schedule();
    let now = Instant::now();
    (0..3).for_each(|n| schedule.add(peer(1), many(n * MAX_IDS), now));
    let mut first = schedule.start(&[], now).unwrap();
    let _second = schedule.start(&[], now).unwrap();
    assert!(schedule.start(&[], now).is_none());
    schedule.answered(&mut first);
    let third = schedule.start(&[], now).unwrap();
    assert!(!schedule.take_overflow());
    assert!(schedule.start(&[], now).is_none());
    // Events that are being stored are not requested again.
    schedule.add(peer(2), many(0), now);
    assert!(schedule.start(&[], now).is_none());
    // Each request is counted once, and removed completely.
    schedule.ended(first, now);
    schedule.ended(third, now);
    assert_eq!((schedule.first, schedule.busy[&peer(1)]), (1, 1));
}

#[test]
fn a_thousand_bogus_announcements_leave_room_for_a_new_one() {
    let mut schedule = schedule();
    let mut now = Instant::now();
    let neighbors = [peer(1), peer(2), peer(3)];
    for n in 0..1_000 {
        schedule.add(peer(1), many(n * MAX_IDS), now);
        while let Some(job) = schedule.start(&neighbors, now) {
            fails(&mut schedule, job, now);
        }
        now += Duration::from_millis(10);
    }
    assert!(schedule.retries.len() <= RETRIES && schedule.fresh.is_empty());
    assert!(schedule.in_flight.len() <= MAX_IDS_IN_FLIGHT, "{}", schedule.in_flight.len());
    // All retries are in flight and return nothing.
    now += Duration::from_secs(60);
    let running: Vec<_> = std::iter::from_fn(|| schedule.start(&neighbors, now)).collect();
    assert_eq!(running.len(), MAX_RETRY_REQUESTS);
    schedule.add(peer(4), vec![id(1_000_000)], now);
    assert_eq!(schedule.start(&neighbors, now).unwrap().ids(), [id(1_000_000)]);
}

#[test]
fn excess_announcements_of_one_peer_become_retries() {
    let mut schedule = schedule();
    let now = Instant::now();
    for n in 0..150 {
        schedule.add(peer(1), many(n * MAX_IDS), now);
    }
    assert_eq!(
        (schedule.fresh.len(), schedule.retries.len()),
        (MAX_NEW_PER_PEER, 150 - MAX_NEW_PER_PEER)
    );
    for n in 150..1_000 {
        schedule.add(peer(n as u8), many(n * MAX_IDS), now);
    }
    assert_eq!([(); 2].map(|()| schedule.take_overflow()), [true, false]);
    assert!(schedule.fresh.len() <= MAX_NEW && schedule.retries.len() <= RETRIES);
    assert!(schedule.in_flight.len() <= MAX_IDS_IN_FLIGHT);
    let held = schedule.fresh.iter().chain(schedule.retries.iter().map(|(_, pull)| pull));
    assert_eq!(held.map(|pull| pull.ids.len()).sum::<usize>(), schedule.in_flight.len());
}

#[test]
fn small_announcements_of_one_peer_share_a_request() {
    let mut schedule = schedule();
    let now = Instant::now();
    schedule.add(peer(1), many(0), now);
    for n in [1_000, 1_001, 1_001] {
        schedule.add(peer(1), vec![id(n)], now);
    }
    schedule.add(peer(2), vec![id(1_002)], now);
    let ids: Vec<_> =
        std::iter::from_fn(|| schedule.start(&[], now)).map(|job| job.ids().len()).collect();
    assert_eq!(ids, [MAX_IDS, 2, 1]);
}

#[test]
fn retries_alternate_between_peers_and_then_stop() {
    let mut schedule = schedule();
    let mut now = Instant::now();
    schedule.add(peer(9), vec![id(1)], now);
    let (mut asked, mut waited) = (Vec::new(), Duration::ZERO);
    loop {
        while let Some(job) = schedule.start(&[peer(1), peer(9)], now) {
            asked.push(job.peer());
            fails(&mut schedule, job, now);
        }
        let Some(due) = schedule.wake(now) else { break };
        waited += due - now;
        now = due;
    }
    assert_eq!(asked.len(), RETRY_DELAYS.len() + 1);
    assert_eq!(asked[..4], [peer(9), peer(1), peer(9), peer(1)]);
    assert_eq!(waited, RETRY_DELAYS.iter().sum::<Duration>());
    assert!(schedule.in_flight.is_empty(), "it may be announced again");
}

#[test]
fn an_invalid_copy_excludes_only_the_peer_that_sent_it() {
    let mut schedule = schedule();
    let now = Instant::now();
    schedule.add(peer(1), vec![id(1), id(2), id(3)], now);
    let mut job = schedule.start(&[], now).unwrap();
    let invalid = Outcome::Forged(Reason::invalid("a bad signature"));
    job.record_outcome(id(1), &invalid);
    job.record_outcome(id(2), &Outcome::Refused(Cause::Plugin, Reason::blocked("no")));
    job.record_outcome(id(3), &Outcome::Refused(Cause::Store, Reason::error("the disk is full")));
    schedule.ended(job, now);
    assert!(schedule.refused.contains(&id(2)) && !schedule.refused.contains(&id(1)));

    // There are no other neighbors: the last hop is asked again, but not for its invalid copy.
    let now = now + RETRY_DELAYS[0];
    let mut job = schedule.start(&[], now).unwrap();
    assert_eq!(job.wanted(), [id(3)]);
    job.record_outcome(id(3), &Outcome::Stored(1));
    schedule.ended(job, now);
    let now = now + RETRY_DELAYS[1];
    let mut job = schedule.start(&[], now).unwrap();
    assert!(job.wanted().is_empty());
    schedule.ended(job, now);

    // A new neighbor arrives and violates the protocol.
    let now = now + RETRY_DELAYS[2];
    let mut job = schedule.start(&[peer(2)], now).unwrap();
    assert_eq!((job.peer(), job.wanted()), (peer(2), vec![id(1)]));
    job.exclude_peer();
    schedule.ended(job, now);
    let now = now + RETRY_DELAYS[3];
    assert!(schedule.start(&[peer(2)], now).is_none());
    assert!(schedule.retries.is_empty() && schedule.in_flight.is_empty());
    schedule.add(peer(1), vec![id(1), id(2)], now);
    assert_eq!(
        schedule.start(&[], now).unwrap().ids(),
        [id(1)],
        "only the invalid one is asked for"
    );
}

//! When messages get their turn.

use futures_util::future::join_all;

use super::*;

fn request(priority: Priority, secondary_filters: usize) -> Ticket {
    Ticket { lane: Lane::Requests, priority, secondary_filters }
}

const EVENT: Ticket =
    Ticket { lane: Lane::Events, priority: Priority::Owner, secondary_filters: 0 };

/// The milliseconds after which each of these messages, which wait together, is sent.
async fn delays(pacing: &Pacing, tickets: &[Ticket]) -> Vec<u128> {
    let started_at = Instant::now();
    join_all(tickets.iter().map(|ticket| async move {
        pacing.wait(*ticket).await;
        started_at.elapsed().as_millis()
    }))
    .await
}

#[tokio::test(start_paused = true)]
async fn only_secondary_connections_wait_before_the_relay_objects() {
    let pacing = Pacing::new();
    assert_eq!(delays(&pacing, &[request(Priority::History, 0); 500]).await, [0; 500]);
    pacing.set_software(Some("https://github.com/fiatjaf/pyramid"), true);
    assert_eq!(delays(&pacing, &[request(Priority::History, 10); 6]).await, [0; 6]);
    let [history, owner] = [Priority::History, Priority::Owner].map(|rank| request(rank, 1));
    let found = delays(&pacing, &[history, owner, EVENT, request(Priority::History, 0)]).await;
    assert!((9_990..10_010).contains(&found[0]) && found[1..] == [0; 3], "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn after_a_pause_the_owner_is_first_and_history_is_last() {
    let pacing = Pacing::new();
    pacing.record_objection(Lane::All, Instant::now());
    let tickets = [request(Priority::History, 0), request(Priority::Live, 0), EVENT];
    assert_eq!(delays(&pacing, &tickets).await, [1_500, 1_250, 1_000]);
}

#[tokio::test(start_paused = true)]
async fn live_reading_does_not_starve_history() {
    let (pacing, live) = (Pacing::new(), request(Priority::Live, 5));
    pacing.set_software(Some("pyramid"), true);
    pacing.wait(request(Priority::Live, 60)).await;
    let busy = async {
        loop {
            pacing.wait(live).await;
        }
    };
    let started_at = Instant::now();
    tokio::select! {
        () = busy => {}
        () = pacing.wait(request(Priority::History, 1)) => {}
    }
    assert!((60..=120).contains(&started_at.elapsed().as_secs()), "{:?}", started_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn pauses_double_and_messages_in_flight_together_count_once() {
    let (pacing, ticket) = (Pacing::new(), request(Priority::Live, 0));
    for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
        let sent_at = Instant::now();
        let pauses = (0..64).filter_map(|_| pacing.record_objection(Lane::Requests, sent_at));
        assert_eq!(Vec::from_iter(pauses.map(|pause| pause.as_millis())), [seconds * 1_000]);
        assert_eq!(pacing.events_paused_until(), None);
        assert_eq!(delays(&pacing, &[ticket]).await, [seconds * 1_000]);
    }
    for _ in 0..160 {
        pacing.wait(ticket).await;
        pacing.record_answer(Lane::Requests, Instant::now());
    }
    assert_eq!(delays(&pacing, &[ticket; 3]).await, [0; 3], "the speed is back");
}

#[tokio::test(start_paused = true)]
async fn a_pause_that_has_helped_is_repeated_after_few_events() {
    let pacing = Pacing::new();
    for (accepted, seconds) in [(0, 1), (0, 2), (0, 4), (3, 4), (0, 8), (10, 1)] {
        (0..accepted).for_each(|_| pacing.record_answer(Lane::Events, Instant::now()));
        pacing.record_objection(Lane::Events, Instant::now());
        let until = pacing.events_paused_until().unwrap();
        assert_eq!(until - Instant::now(), Duration::from_secs(seconds));
        sleep_until(until).await;
    }
}

/// Sends requests for two hours to a relay that allows a burst and a rate. Returns the answers per minute
/// and all refusals of the second hour.
async fn settled_pace(ticket: Ticket, burst: f64, per_minute: f64) -> (u32, u32) {
    let (pacing, started_at) = (Pacing::new(), Instant::now());
    let mut relay = nostr_gateway_sys::pacer::Pacer::new(per_minute / 60.0, burst, started_at);
    let (mut answered, mut refused) = (0, 0);
    while started_at.elapsed() < Duration::from_secs(7_200) {
        pacing.wait(ticket).await;
        let counts = u32::from(started_at.elapsed() >= Duration::from_secs(3_600));
        if relay.try_record(1.0, Instant::now()) {
            pacing.record_answer(Lane::Requests, Instant::now());
            answered += counts;
        } else {
            pacing.record_objection(Lane::Requests, Instant::now());
            refused += counts;
        }
    }
    (answered / 60, refused)
}

#[tokio::test(start_paused = true)]
async fn the_pace_widens_again_but_stays_below_a_limit_that_it_has_hit_repeatedly() {
    for (secondary_filters, burst, per_minute) in
        [(1, 100.0, 20.0), (1, 30.0, 5.0), (1, 120.0, 80.0), (0, 120.0, 80.0), (0, 1.0, 120.0)]
    {
        let ticket = request(Priority::History, secondary_filters);
        let (rate, refused) = settled_pace(ticket, burst, per_minute).await;
        assert!(
            refused == 0 && f64::from(rate) >= per_minute / 2.0,
            "{per_minute}: {rate}, {refused}"
        );
    }
}

use super::*;

const BLOCKED: PublishRefusal = PublishRefusal::Blocked;

fn id(n: u8) -> EventId {
    EventId([n; 32])
}

fn refuse(
    sends: &mut RefusedSends,
    n: u8,
    refusal: PublishRefusal,
    text: &str,
    now: Instant,
) -> bool {
    let attempt = sends.record_sent(id(n), 0);
    sends.record_refusal(attempt, refusal, text, now)
}

fn accept(sends: &mut RefusedSends, n: u8, now: Instant) -> bool {
    let attempt = sends.record_sent(id(n), 0);
    sends.record_accepted(attempt, now)
}

#[test]
fn only_an_event_that_arrived_later_makes_a_refusal_final() {
    for (is_sent_later, link, is_final) in [(false, 0, false), (true, 1, false), (true, 0, true)] {
        let (mut sends, now) = (RefusedSends::new(), Instant::now());
        let earlier = sends.record_sent(id(0), link);
        let refused = sends.record_sent(id(1), 0);
        let later = sends.record_sent(id(2), link);
        sends.record_refusal(refused, BLOCKED, "blocked: no", now);
        sends.record_accepted(if is_sent_later { later } else { earlier }, now);
        assert_eq!(refuse(&mut sends, 1, BLOCKED, "blocked: no", now), is_final);
    }
}

#[test]
fn a_refusal_is_final_only_after_another_event_was_accepted() {
    let (mut sends, mut now) = (RefusedSends::new(), Instant::now());
    assert!(!refuse(&mut sends, 1, BLOCKED, "blocked: no", now));
    for seconds in [2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600] {
        assert_eq!(sends.due(&id(1)), Some(now + Duration::from_secs(seconds)));
        assert_eq!(sends.due(&id(2)), None, "new events pass");
        now += Duration::from_secs(seconds);
        sends.record_admitted(&id(1), now);
        assert!(!refuse(&mut sends, 1, BLOCKED, "blocked: no", now));
    }
    assert!(accept(&mut sends, 2, now));
    assert_eq!(sends.due(&id(1)), Some(now + MIN_RETRY_DELAY));
    assert!(refuse(&mut sends, 1, BLOCKED, "blocked: no", now));
}

#[test]
fn a_duplicate_does_not_show_that_a_ban_is_over() {
    let (mut sends, now) = (RefusedSends::new(), Instant::now());
    assert!(!refuse(&mut sends, 1, BLOCKED, "blocked: no", now));
    let attempt = sends.record_sent(id(2), 0);
    assert!(!sends.record_duplicate(attempt, now));
    assert!(!refuse(&mut sends, 1, BLOCKED, "blocked: no", now));
    let attempt = sends.record_sent(id(1), 0);
    assert!(sends.record_duplicate(attempt, now));
}

#[test]
fn a_new_connection_allows_one_probe() {
    let (mut sends, now) = (RefusedSends::new(), Instant::now());
    refuse(&mut sends, 1, BLOCKED, "blocked: no", now);
    sends.allow_probe(now);
    assert_eq!(sends.due(&id(1)), Some(now));
    sends.record_admitted(&id(1), now);
    assert_eq!(sends.due(&id(1)), Some(now + 2 * MIN_RETRY_DELAY));
}

#[test]
fn words_that_were_temporary_once_are_never_final() {
    let (mut sends, now) = (RefusedSends::new(), Instant::now());
    for n in 0..10 {
        assert!(!refuse(&mut sends, n, BLOCKED, "blocked: 5 events used", now));
    }
    for n in 0..9 {
        accept(&mut sends, n, now);
        assert!(!refuse(&mut sends, 9, BLOCKED, &format!("blocked: {n} events used"), now));
    }
}

#[test]
fn an_error_is_final_the_third_time_between_accepted_events() {
    let (mut sends, now) = (RefusedSends::new(), Instant::now());
    let found = [1, 2, 3, 4].map(|other| {
        accept(&mut sends, other, now);
        refuse(&mut sends, 0, PublishRefusal::Error, "error: cannot store it", now)
    });
    assert_eq!(found, [false, false, false, true]);
}

#[test]
fn new_events_pause_after_many_refusals_and_later_if_the_relay_has_worked() {
    let now = Instant::now();
    for (has_worked, expected) in [(false, 20), (true, 200)] {
        let mut sends = RefusedSends::new();
        if has_worked {
            accept(&mut sends, 255, now);
        }
        let paused_after = (1..255).find(|n| {
            refuse(&mut sends, *n, BLOCKED, "blocked: no", now);
            sends.is_paused(now)
        });
        assert_eq!((paused_after, sends.due(&id(0))), (Some(expected), Some(now + MIN_PAUSE)));
    }
}

//! What happens to events after the relay's answers.

use nostr_gateway_pipeline::{Audience, Previous, Reach};
use nostr_gateway_protocol::test_events::Author;

use super::*;

fn entry(seq: Seq, origin: &str) -> LogEntry {
    let event = Arc::new(Author::new(1).sign(seq, 1, &[], "note"));
    let reach = Reach::first(Audience::Public);
    LogEntry { seq, event, topic: None, reach, origin: origin.into() }
}

/// A queue with events at these positions.
fn publish_queue(seqs: std::ops::RangeInclusive<Seq>, now: Instant) -> PublishQueue {
    let mut publish_queue = PublishQueue::new("wss://a".into(), 0);
    for seq in seqs.clone() {
        publish_queue.take(&entry(seq, "client"), now);
    }
    publish_queue.read_to(*seqs.end());
    publish_queue
}

fn sent(publish_queue: &mut PublishQueue, now: Instant) -> Vec<Seq> {
    let mut seqs = Vec::new();
    while let QueueAction::Send(queued_event) = publish_queue.next(now) {
        seqs.push(queued_event.seq);
    }
    seqs
}

fn answer(publish_queue: &mut PublishQueue, seq: Seq, text: &str, now: Instant) {
    let answer = crate::publish::ok_message::read(text.is_empty(), text);
    publish_queue.answered(seq, answer, text, (now, 1));
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn events_in_flight_are_limited_and_answers_move_the_position() {
    let now = Instant::now();
    let mut publish_queue = publish_queue(1..=100, now);
    assert_eq!(sent(&mut publish_queue, now), (1..=64).collect::<Vec<_>>());
    answer(&mut publish_queue, 2, "", now);
    answer(&mut publish_queue, 3, "duplicate: have it", now);
    assert_eq!(
        (publish_queue.watermark().position(), sent(&mut publish_queue, now)),
        (0, vec![65, 66])
    );
    answer(&mut publish_queue, 1, "", now);
    assert_eq!(publish_queue.watermark().position(), 3);
    assert_eq!((publish_queue.sent.taken, publish_queue.sent.known), (2, 1));
    publish_queue.skip(4);
    assert_eq!(publish_queue.watermark().position(), 4);
}

#[test]
fn events_from_topics_are_delayed() {
    let now = Instant::now();
    let mut publish_queue = PublishQueue::new("wss://a".into(), 0);
    publish_queue.take(&entry(1, "topic/x"), now);
    publish_queue.take(&entry(2, "client"), now);
    publish_queue.read_to(2);
    assert_eq!(sent(&mut publish_queue, now), [2]);
    assert!(
        matches!(publish_queue.next(now), QueueAction::At(at) if TOPIC_EVENT_DELAY.contains(&(at - now)))
    );
    assert_eq!(sent(&mut publish_queue, now + TOPIC_EVENT_DELAY.end), [1]);
}

#[test]
fn unanswered_events_are_sent_again_after_a_reconnect() {
    let now = Instant::now();
    let mut publish_queue = publish_queue(1..=3, now);
    assert_eq!(sent(&mut publish_queue, now), [1, 2, 3]);
    answer(&mut publish_queue, 2, "", now);
    publish_queue.disconnected((now, 1));
    // A late answer from the previous connection is ignored.
    answer(&mut publish_queue, 1, "invalid: no", now);
    assert_eq!((publish_queue.watermark().position(), publish_queue.dropped()), (0, vec![]));
    assert_eq!(sent(&mut publish_queue, now), [1, 3]);
}

#[test]
fn a_stream_gives_up_an_event_that_ends_the_connection() {
    let start = Instant::now();
    for (len, lost) in crate::tests::LOST_CONNECTIONS {
        let mut publish_queue = PublishQueue::new("wss://a".into(), 0);
        let event = Arc::new(Author::new(1).sign(1, 1, &[], &"x".repeat(len)));
        publish_queue.take(&LogEntry { event, ..entry(1, "client") }, start + seconds(1));
        for attempt in 1..=lost {
            let now = start + seconds(60 * attempt);
            // Another event is due first, and is answered.
            publish_queue.take(&entry(1 + attempt, "client"), start);
            assert!(matches!(publish_queue.next(now), QueueAction::Send(_)));
            answer(&mut publish_queue, 1 + attempt, "", now);
            assert_eq!(sent(&mut publish_queue, now), [1]);
            publish_queue.disconnected((now, 1));
            let dropped = publish_queue.dropped().len();
            assert_eq!(dropped, usize::from(attempt == lost), "{len}: attempt {attempt}");
        }
    }
}

#[test]
fn a_rate_limiting_relay_is_sent_fewer_events() {
    let now = Instant::now();
    let mut publish_queue = publish_queue(1..=200, now);
    assert_eq!(sent(&mut publish_queue, now).len(), 64);
    for seq in 1..=64 {
        answer(&mut publish_queue, seq, "rate-limited: slow down", now);
    }
    assert_eq!(
        publish_queue.current_pause(),
        Some(&PublishPause::RateLimited { until: now + seconds(1) })
    );
    assert!(sent(&mut publish_queue, now).is_empty());
    let later = now + seconds(1);
    assert_eq!(
        sent(&mut publish_queue, later),
        (1..=32).collect::<Vec<_>>(),
        "the same again, half of it"
    );
    answer(&mut publish_queue, 1, "rate-limited: slow down", later);
    assert_eq!(
        publish_queue.current_pause(),
        Some(&PublishPause::RateLimited { until: later + seconds(2) })
    );
    answer(&mut publish_queue, 2, "", later);
    answer(&mut publish_queue, 3, "rate-limited: slow down", later + seconds(3));
    assert_eq!(publish_queue.watermark().position(), 0, "nothing was dropped");
    assert!(publish_queue.sent.refused.is_empty());
}

#[test]
fn events_are_retried_after_errors_and_then_dropped() {
    let mut now = Instant::now();
    let mut publish_queue = publish_queue(1..=1, now);
    for pause in RETRY_DELAYS {
        assert_eq!(sent(&mut publish_queue, now), [1]);
        answer(&mut publish_queue, 1, "error: disk full", now);
        assert!(sent(&mut publish_queue, now).is_empty());
        now += pause;
    }
    assert_eq!(sent(&mut publish_queue, now), [1]);
    answer(&mut publish_queue, 1, "error: disk full", now);
    assert_eq!(publish_queue.watermark().position(), 1);
    let [dropped] = &publish_queue.dropped()[..] else { panic!("one") };
    assert_eq!((&*dropped.reason, dropped.at), ("error: disk full", 1));
    assert_eq!(publish_queue.sent.refused, BTreeMap::from([("error", 1)]));
}

#[test]
fn a_silent_relay_is_paused_and_loses_nothing() {
    let mut now = Instant::now();
    let mut publish_queue = publish_queue(1..=100, now);
    for pause in [10, 20, 40, 80, 160, 320, 600, 600] {
        let all = sent(&mut publish_queue, now);
        assert!(!all.is_empty());
        all.iter().for_each(|seq| publish_queue.unanswered(*seq, (now, 1)));
        let until = now + seconds(pause);
        assert!(
            matches!(publish_queue.current_pause(), Some(PublishPause::Paused { until: at, .. }) if *at == until)
        );
        assert!(sent(&mut publish_queue, now).is_empty());
        now = until;
    }
    assert_eq!((publish_queue.watermark().position(), publish_queue.dropped().len()), (0, 0));
    assert!(publish_queue.sent.refused.is_empty());
    // The relay answers again.
    loop {
        let few = sent(&mut publish_queue, now);
        if few.is_empty() {
            break;
        }
        few.iter().for_each(|seq| answer(&mut publish_queue, *seq, "", now));
    }
    assert_eq!((publish_queue.watermark().position(), publish_queue.sent.taken), (100, 100));
    assert_eq!(publish_queue.current_pause(), None);
}

#[test]
fn a_single_unanswered_event_is_finally_dropped() {
    let mut now = Instant::now();
    let mut publish_queue = publish_queue(1..=10, now);
    let mut tries = 0;
    while publish_queue.watermark().position() == 0 {
        publish_queue.take(&entry(11 + tries, "client"), now);
        let all = sent(&mut publish_queue, now);
        assert!(all.contains(&1), "it is tried again");
        for seq in all.into_iter().filter(|seq| *seq != 1) {
            answer(&mut publish_queue, seq, "", now);
        }
        publish_queue.unanswered(1, (now, 7));
        tries += 1;
        now += seconds(60);
    }
    assert_eq!(tries, 4);
    let [dropped] = &publish_queue.dropped()[..] else { panic!("one") };
    assert_eq!((&*dropped.reason, dropped.at), ("no answer", 7));
    assert_eq!(publish_queue.sent.refused, BTreeMap::from([("silent", 1)]));
}

/// Plugin failures say nothing about the relay, however long they last.
#[test]
fn a_failing_plugin_delays_events_and_loses_none() {
    let mut now = Instant::now();
    let mut publish_queue = publish_queue(1..=100, now);
    for round in 0..50 {
        let all = sent(&mut publish_queue, now);
        assert!(!all.is_empty(), "{round}");
        all.iter().for_each(|seq| publish_queue.defer(*seq, "error: plugin p failed", (now, 1)));
        let Some(PublishPause::Hindered { until, .. }) = publish_queue.current_pause() else {
            panic!("{round}")
        };
        assert!(*until <= now + seconds(60), "{round}");
        now = *until;
    }
    assert_eq!((publish_queue.watermark().position(), publish_queue.dropped().len()), (0, 0));
    let mut gone = Vec::new();
    loop {
        let few = sent(&mut publish_queue, now);
        if few.is_empty() {
            break;
        }
        for seq in &few {
            publish_queue.plugin_accepted();
            answer(&mut publish_queue, *seq, "", now);
        }
        gone.extend(few);
    }
    assert_eq!((gone.len(), publish_queue.watermark().position()), (100, 100));
    assert!(publish_queue.sent.refused.is_empty());
}

#[test]
fn an_event_on_which_a_plugin_always_fails_is_finally_dropped() {
    let mut now = Instant::now();
    let mut publish_queue = publish_queue(1..=1, now);
    let mut next = 2;
    for _ in 0..=STUCK_AFTER.as_secs() / 60 {
        assert_eq!(publish_queue.watermark().position(), 0, "it may be mended yet");
        publish_queue.take(&entry(next, "client"), now);
        publish_queue.read_to(next);
        next += 1;
        for seq in sent(&mut publish_queue, now) {
            if seq == 1 {
                publish_queue.defer(1, "error: plugin p failed", (now, 1));
            } else {
                publish_queue.plugin_accepted();
                answer(&mut publish_queue, seq, "", now);
            }
        }
        now += seconds(60);
    }
    assert_eq!(publish_queue.watermark().position(), next - 1);
    assert_eq!(publish_queue.sent.refused, BTreeMap::from([("plugin", 1)]));
    assert_eq!(publish_queue.current_pause(), None);
}

#[test]
fn refusals_about_the_event_are_final() {
    let now = Instant::now();
    let mut publish_queue = publish_queue(1..=2, now);
    sent(&mut publish_queue, now);
    answer(&mut publish_queue, 1, "blocked: spam", now);
    answer(&mut publish_queue, 2, "no", now);
    assert_eq!(publish_queue.watermark().position(), 2);
    let reasons: Vec<_> = publish_queue.dropped().into_iter().map(|event| event.reason).collect();
    assert_eq!(reasons, ["blocked: spam", "no"]);
}

#[test]
fn a_relay_that_refuses_us_is_paused_and_loses_nothing_at_first() {
    let mut now = Instant::now();
    let mut publish_queue = publish_queue(1..=30, now);
    let text = "restricted: pay first";
    for seq in sent(&mut publish_queue, now) {
        answer(&mut publish_queue, seq, text, now);
    }
    let pause = PublishPause::Paused { until: now + seconds(30), reason: text.into() };
    assert_eq!(publish_queue.current_pause(), Some(&pause));
    assert_eq!((publish_queue.watermark().position(), publish_queue.dropped().len()), (0, 0));
    now += seconds(30);
    // The relay was paid.
    let mut again = Vec::new();
    loop {
        let few = sent(&mut publish_queue, now);
        if few.is_empty() {
            break;
        }
        few.iter().for_each(|seq| answer(&mut publish_queue, *seq, "", now));
        again.extend(few);
    }
    assert_eq!(again, (1..=30).collect::<Vec<_>>());
    assert_eq!((publish_queue.watermark().position(), publish_queue.sent.taken), (30, 30));
    assert!(publish_queue.sent.refused.is_empty());
}

#[test]
fn repeated_refusals_lengthen_the_pause_and_drop_events() {
    let mut now = Instant::now();
    let mut publish_queue = publish_queue(1..=40, now);
    let mut dropped = 0;
    for (pause, lost) in [(30, 0), (60, 13), (120, 13), (240, 13)] {
        loop {
            let sent = sent(&mut publish_queue, now);
            if sent.is_empty() {
                break;
            }
            for seq in sent {
                answer(&mut publish_queue, seq, "restricted: no", now);
            }
        }
        let until = now + seconds(pause);
        let paused = publish_queue.current_pause().map(|pause| pause.until());
        assert_eq!(paused, Some(until), "{pause}");
        let more = publish_queue.dropped().len();
        assert!(more <= lost, "{more}");
        dropped += more;
        assert_eq!(publish_queue.watermark().position(), dropped as Seq);
        now = until;
    }
    assert!(dropped >= 30, "it goes on in the end: {dropped}");
}

#[test]
fn a_refusal_about_us_is_final_after_a_delay_or_when_others_are_accepted() {
    let now = Instant::now();
    let mut publish_queue = publish_queue(1..=3, now);
    sent(&mut publish_queue, now);
    answer(&mut publish_queue, 1, "restricted: old events", now);
    assert_eq!(publish_queue.watermark().position(), 0);
    answer(&mut publish_queue, 2, "", now);
    assert_eq!((publish_queue.watermark().position(), publish_queue.dropped().len()), (2, 1));
    answer(&mut publish_queue, 3, "auth-required: who are you", now);
    assert_eq!(publish_queue.watermark().position(), 2);
    assert!(
        matches!(publish_queue.next(now), QueueAction::At(at) if at == now + REFUSAL_CONFIRM_TIME)
    );
    assert!(matches!(publish_queue.next(now + REFUSAL_CONFIRM_TIME), QueueAction::Nothing));
    assert_eq!((publish_queue.watermark().position(), publish_queue.dropped().len()), (3, 1));
}

#[test]
fn refusing_one_kind_of_event_does_not_stop_the_others() {
    let now = Instant::now();
    let mut publish_queue = publish_queue(1..=100, now);
    for seq in sent(&mut publish_queue, now) {
        let text = if seq == 1 { "" } else { "blocked: this kind" };
        answer(&mut publish_queue, seq, text, now);
    }
    assert_eq!(publish_queue.current_pause(), None, "it accepted one not long ago");
    assert_eq!(sent(&mut publish_queue, now).len(), 36);
}

#[test]
fn events_dropped_locally_do_not_count_against_the_relay() {
    let now = Instant::now();
    let mut publish_queue = publish_queue(1..=30, now);
    for seq in sent(&mut publish_queue, now) {
        publish_queue.ruled_out(seq, PublishRefusal::TooLong, "too long".to_owned(), (now, 1));
    }
    assert_eq!(
        (
            publish_queue.watermark().position(),
            publish_queue.dropped().len(),
            publish_queue.current_pause()
        ),
        (30, 30, None)
    );
    assert_eq!(publish_queue.sent.refused, BTreeMap::from([("too-long", 30)]));
}

#[test]
fn an_event_in_several_topics_is_sent_once() {
    let now = Instant::now();
    let mut publish_queue = publish_queue(1..=1, now);
    let again = LogEntry {
        seq: 2,
        reach: Reach::after(Previous::Same, Audience::Public),
        ..entry(1, "topic/y")
    };
    publish_queue.take(&again, now);
    publish_queue.read_to(2);
    assert_eq!(sent(&mut publish_queue, now), [1]);
    answer(&mut publish_queue, 1, "", now);
    assert_eq!(publish_queue.watermark().position(), 2);
}

#[test]
fn the_log_is_read_ahead_within_bounds() {
    let now = Instant::now();
    let mut publish_queue = publish_queue(1..=2_047, now);
    assert!(publish_queue.has_room());
    publish_queue.take(&entry(2_048, "client"), now);
    assert!(!publish_queue.has_room());
    sent(&mut publish_queue, now);
    answer(&mut publish_queue, 1, "", now);
    assert!(publish_queue.has_room());
}

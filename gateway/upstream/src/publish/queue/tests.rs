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
    let mut publish_queue = PublishQueue::new("wss://a".into(), 0, SharedProgress::default());
    for seq in seqs.clone() {
        publish_queue.take(&entry(seq, "client"), now);
    }
    publish_queue.read_to(*seqs.end());
    publish_queue
}

fn sent(publish_queue: &mut PublishQueue, now: Instant) -> Vec<Seq> {
    let mut seqs = Vec::new();
    while let QueueAction::Send(queued_event) = publish_queue.next(now, |_| None) {
        seqs.push(queued_event.seq);
    }
    seqs
}

const ACCEPTED: SendResult = SendResult::Accepted { is_new: true };

fn later(cause: Delay, text: &str) -> SendResult {
    SendResult::Later { cause, text: text.to_owned(), retry_after: Duration::ZERO }
}

fn plugin_failed() -> SendResult {
    later(Delay::PluginFailed, "error: plugin p failed")
}

fn blocked() -> SendResult {
    later(Delay::Unclear(PublishRefusal::Blocked), "blocked: no")
}

fn answer(publish_queue: &mut PublishQueue, seq: Seq, result: SendResult, now: Instant) {
    publish_queue.finish(seq, result, (now, 1));
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn dropped(queue: &PublishQueue) -> Vec<DroppedEvent> {
    std::mem::take(&mut queue.progress.lock().unsaved.dropped)
}

#[test]
fn reading_waits_while_many_dropped_events_are_unsaved() {
    let queue = publish_queue(1..=1, Instant::now());
    for _ in 0..10_500 {
        queue.record_dropped(EventId([1; 32]), DropCause::Failed, String::new(), 1);
    }

    assert!(!queue.has_room());
    assert_eq!(dropped(&queue).len(), 10_500);
    assert!(queue.has_room());
}

#[test]
fn events_in_flight_are_limited_and_answers_move_the_position() {
    let now = Instant::now();
    let mut publish_queue = publish_queue(1..=100, now);
    assert_eq!(sent(&mut publish_queue, now), (1..=64).collect::<Vec<_>>());
    answer(&mut publish_queue, 2, ACCEPTED, now);
    answer(&mut publish_queue, 3, SendResult::Accepted { is_new: false }, now);
    assert_eq!((publish_queue.position(), sent(&mut publish_queue, now)), (0, vec![65, 66]));
    answer(&mut publish_queue, 1, ACCEPTED, now);
    assert_eq!(publish_queue.position(), 3);
    assert_eq!((publish_queue.sent.taken, publish_queue.sent.known), (2, 1));
    publish_queue.skip(4);
    assert_eq!(publish_queue.position(), 4);
}

#[test]
fn events_from_topics_are_delayed() {
    let now = Instant::now();
    let mut publish_queue = PublishQueue::new("wss://a".into(), 0, SharedProgress::default());
    publish_queue.take(&entry(1, "topic/x"), now);
    publish_queue.take(&entry(2, "client"), now);
    publish_queue.read_to(2);
    assert_eq!(sent(&mut publish_queue, now), [2]);
    assert!(
        matches!(publish_queue.next(now, |_| None), QueueAction::At(at) if TOPIC_EVENT_DELAY.contains(&(at - now)))
    );
    assert_eq!(sent(&mut publish_queue, now + TOPIC_EVENT_DELAY.end), [1]);
}

#[test]
fn events_keep_their_order_when_the_connection_is_lost_or_the_relay_is_busy() {
    let now = Instant::now();
    for cause in [Delay::ConnectionLost, Delay::RateLimited, Delay::RefusesAll] {
        let mut publish_queue = publish_queue(1..=3, now);
        assert_eq!(sent(&mut publish_queue, now), [1, 2, 3]);
        publish_queue.take(&entry(4, "client"), now + seconds(1));
        answer(&mut publish_queue, 2, ACCEPTED, now + seconds(2));
        for seq in [3, 1] {
            answer(&mut publish_queue, seq, later(cause, ""), now + seconds(2));
        }
        assert_eq!((publish_queue.position(), dropped(&publish_queue)), (0, vec![]));
        assert_eq!(sent(&mut publish_queue, now + seconds(2)), [1, 3, 4]);
    }
}

#[test]
fn refused_events_delay_no_new_ones_and_are_dropped_after_a_week() {
    let now = Instant::now();
    let mut publish_queue = publish_queue(1..=1, now);
    sent(&mut publish_queue, now);
    answer(&mut publish_queue, 1, blocked(), now);
    assert_eq!(publish_queue.stuck_on().as_deref(), Some("blocked: no"));
    publish_queue.take(&entry(2, "client"), now);
    assert_eq!(publish_queue.stuck_on(), None);
    let probe_at = now + GIVE_UP_AFTER;
    let send_due = |refused: Option<&EventId>| refused.map(|_| probe_at);
    assert!(matches!(publish_queue.next(now, send_due), QueueAction::Send(new) if new.seq == 2));
    assert!(matches!(publish_queue.next(now, send_due), QueueAction::At(at) if at == probe_at));
    assert_eq!(sent(&mut publish_queue, probe_at), [1]);
    answer(&mut publish_queue, 1, blocked(), probe_at);
    assert_eq!(publish_queue.sent.refused, BTreeMap::from([("blocked", 1)]));
}

/// Plugin failures say nothing about the relay, however long they last.
#[test]
fn a_failing_plugin_delays_events_and_loses_none() {
    let mut now = Instant::now();
    let mut publish_queue = publish_queue(1..=100, now);
    for round in 0..50 {
        let all = sent(&mut publish_queue, now);
        assert!(!all.is_empty(), "{round}");
        all.iter().for_each(|seq| answer(&mut publish_queue, *seq, plugin_failed(), now));
        let Some(PluginPause { until, .. }) = publish_queue.plugin_pause() else {
            panic!("{round}")
        };
        assert!(*until <= now + seconds(60), "{round}");
        now = *until;
    }
    assert_eq!((publish_queue.position(), dropped(&publish_queue).len()), (0, 0));
    let mut gone = Vec::new();
    loop {
        let few = sent(&mut publish_queue, now);
        if few.is_empty() {
            break;
        }
        for seq in &few {
            answer(&mut publish_queue, *seq, ACCEPTED, now);
        }
        gone.extend(few);
    }
    assert_eq!((gone.len(), publish_queue.position()), (100, 100));
    assert!(publish_queue.sent.refused.is_empty());
}

#[test]
fn an_event_on_which_a_plugin_always_fails_is_finally_dropped() {
    let mut now = Instant::now();
    let mut publish_queue = publish_queue(1..=1, now);
    let mut next = 2;
    for _ in 0..=STUCK_AFTER.as_secs() / 60 {
        assert_eq!(publish_queue.position(), 0, "it may be mended yet");
        publish_queue.take(&entry(next, "client"), now);
        publish_queue.read_to(next);
        next += 1;
        for seq in sent(&mut publish_queue, now) {
            if seq == 1 {
                answer(&mut publish_queue, 1, plugin_failed(), now);
            } else {
                answer(&mut publish_queue, seq, ACCEPTED, now);
            }
        }
        now += seconds(60);
    }
    assert_eq!(publish_queue.position(), next - 1);
    assert_eq!(publish_queue.sent.refused, BTreeMap::from([("plugin", 1)]));
    assert_eq!(publish_queue.plugin_pause(), None);
}

#[test]
fn a_final_refusal_drops_the_event() {
    let now = Instant::now();
    let mut publish_queue = publish_queue(1..=1, now);
    sent(&mut publish_queue, now);
    let text = "invalid: too new".to_owned();
    answer(
        &mut publish_queue,
        1,
        SendResult::Refused { refusal: PublishRefusal::Invalid, text },
        now,
    );
    assert_eq!(publish_queue.position(), 1);
    let [dropped] = &dropped(&publish_queue)[..] else { panic!("one") };
    assert_eq!((&*dropped.reason, dropped.at), ("invalid: too new", 1));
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
    answer(&mut publish_queue, 1, ACCEPTED, now);
    assert_eq!(publish_queue.position(), 2);
}

#[test]
fn the_log_is_read_ahead_within_bounds() {
    let now = Instant::now();
    let mut publish_queue = publish_queue(1..=2_047, now);
    assert!(publish_queue.has_room());
    publish_queue.take(&entry(2_048, "client"), now);
    assert!(!publish_queue.has_room());
    sent(&mut publish_queue, now);
    answer(&mut publish_queue, 1, ACCEPTED, now);
    assert!(publish_queue.has_room());
}

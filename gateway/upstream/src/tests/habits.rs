//! Crosses habits of real relays with streams, `sync` and `owner bring`: each gets all events, or says that
//! it did not.

use std::time::Duration;

use nostr_gateway_pipeline::problems::{ProblemCode, ProblemSource};
use nostr_gateway_protocol::Filter;
use nostr_sdk::{Event, Keys};
use serde_json::json;
use tokio::time::sleep;

use super::{
    Gateway, Relay,
    context::{Thread, answer, bridge, complete},
    events,
    evidence::truly_complete,
    new_notes, notes,
    scripted::{Auth, Habits, Script},
    stream,
    sync::{down, sync_as, up},
};
use crate::one_time_sync::{RelaySyncError, SyncRequest};

const CAP: usize = 25;
const MAX_MESSAGE: usize = 100_000;

type Habit = (&'static str, fn(&mut Script));

const HABITS: [Habit; 7] = [
    ("cap", |script| (script.max_limit, script.habits.caps_negentropy) = (CAP, true)),
    ("hidden", |script| (script.max_limit, script.habits.hidden_kind) = (CAP, Some(4))),
    ("bounds", |script| (script.max_limit, script.habits.has_exclusive_bounds) = (CAP, true)),
    ("order", |script| (script.max_limit, script.habits.takes_oldest) = (CAP, true)),
    ("auth", |script| {
        script.auth = Auth { to_read: true, to_write: true };
        script.habits.hides_auth = true;
    }),
    ("size", |script| script.habits.max_message = Some(MAX_MESSAGE)),
    ("rate", |script| script.habits.req_interval = Duration::from_millis(500)),
];

/// Each habit, each pair of those that shape answers, and all together; with and without NIP-77.
fn scripts() -> Vec<(String, Script)> {
    let mut sets: Vec<Vec<Habit>> = HABITS.iter().map(|habit| vec![*habit]).collect();
    for (at, first) in HABITS[..4].iter().enumerate() {
        sets.extend(HABITS[at + 1..4].iter().map(|second| vec![*first, *second]));
    }
    sets.push(HABITS.to_vec());
    let mut scripts = Vec::new();
    for set in sets {
        for (way, mut script) in
            [("paging", Script::default()), ("nip77", Script::with_negentropy())]
        {
            set.iter().for_each(|(_, apply)| apply(&mut script));
            let names: Vec<&str> = set.iter().map(|(name, _)| *name).collect();
            let name = if names.len() > 2 { "all".to_owned() } else { names.join("-") };
            scripts.push((format!("{way}-{name}"), script));
        }
    }
    scripts
}

/// Notes of one author, three per second, and in their middle more direct messages than fit into an answer.
fn history(keys: &Keys) -> (Vec<Event>, Vec<Event>) {
    let now = events::now();
    let note = |n: u64| {
        let at = now - 10_000 - n / 3 * 10 - if n < 30 { 0 } else { 2_000 };
        events::event(keys, 1, &n.to_string(), &[], at)
    };
    let message = |n: u64| events::event(keys, 4, "cipher", &[], now - 11_000 - n);
    ((0..70).map(note).collect(), (0..60).map(message).collect())
}

fn relay_with(script: Script, (notes, messages): &(Vec<Event>, Vec<Event>)) -> Relay {
    let messages: &[Event] = if script.habits.hidden_kind.is_some() { &messages[..] } else { &[] };
    Relay::new(script, &[&notes[..], messages].concat())
}

#[tokio::test(start_paused = true)]
async fn streams_are_complete_with_every_habit() {
    let scripts = scripts();
    let names: Vec<&str> = scripts.iter().map(|(name, _)| name.as_str()).collect();
    let gateway = Gateway::with_topics(&names).await;
    let history = history(&Keys::generate());
    let (mut relays, mut streams) = (Vec::new(), Vec::new());
    for (name, script) in &scripts {
        let relay = relay_with(script.clone(), &history);
        streams.push(stream(name, &relay, json!({"topics": [name], "auth": true})));
        relays.push(relay);
    }
    gateway.apply(&streams).await;
    for name in names {
        let status =
            gateway.wait_for_relay(name, |relay| relay["catch_up"]["completed_at"].is_u64()).await;
        assert!(status["catch_up"]["crowded_at"].is_null(), "{name}: {status}");
        assert_eq!(gateway.ids(name, json!({})).await, events::ids(&history.0), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn context_is_complete_and_live_with_every_habit() {
    let mut scripts = scripts();
    // Context does not use NIP-77.
    scripts.retain(|(name, _)| name.starts_with("paging"));
    let with = |habits| Script { habits, ..Script::default() };
    scripts.extend(
        [
            ("values", with(Habits { max_values: Some(10), ..Habits::default() })),
            ("short", with(Habits { max_message: Some(4_000), ..Habits::default() })),
            ("three", with(Habits { max_subscriptions: Some(3), ..Habits::default() })),
            ("sole", Script::default().limits(json!({"max_subscriptions": 1}))),
            (
                "narrow",
                Script::default().limits(
                    json!({"max_subscriptions": 2, "max_filters": 1, "max_message_length": 2_000}),
                ),
            ),
        ]
        .map(|(name, script)| (name.to_owned(), script)),
    );
    let names: Vec<&str> = scripts.iter().map(|(name, _)| name.as_str()).collect();
    let gateway = Gateway::with_topics(&names).await;
    let threads = Vec::from_iter((0..40).map(|n| Thread::new(10_000 + n)));
    let mut wanted = Vec::from_iter(threads.iter().flat_map(Thread::wanted));
    let fan = Keys::generate();
    wanted.extend((0..60).map(|n| answer(&fan, 7, &threads[0].note, 5_000 + n)));
    let all =
        Vec::from_iter(wanted.iter().chain(threads.iter().flat_map(|t| &t.unrelated)).cloned());
    for (name, script) in &scripts {
        let relay = Relay::new(script.clone(), &all);
        gateway.apply(&[bridge(&relay, json!({"topics": [name], "auth": true}))]).await;
        let status = complete(&gateway).await;
        assert!(gateway.ids(name, json!({})).await == events::ids(&wanted), "{name}: {status}");
        assert_eq!(status["context"]["polling"], name == "sole", "{name}");
        let late = answer(&fan, 1, &threads[39].note, 0);
        relay.publish(&late);
        gateway.has_exactly(name, &[&wanted[..], &[late]].concat()).await;
    }
}

/// `owner bring` is a sync of one author's events, which stay local.
#[tokio::test(start_paused = true)]
async fn sync_and_bring_are_complete_with_every_habit() {
    let gateway = Gateway::start().await;
    for (name, script) in scripts() {
        for is_bring in [false, true] {
            let keys = Keys::generate();
            let relay = relay_with(script.clone(), &history(&keys));
            let authors = json!({"authors": [keys.public_key().to_hex()]}).to_string();
            let request = if is_bring {
                let filter = Filter::parse(&authors).unwrap();
                SyncRequest { filter, topic: None, local: true, ..down(&relay) }
            } else {
                down(&relay)
            };
            let (result, counts) =
                sync_as(&gateway, request, Some(nostr_sdk::Keys::generate())).await;
            assert!(result.is_ok() && counts["added"] == 70, "{name}: {result:?} {counts}");
            if name == "nip77-hidden" {
                assert_eq!(counts["withheld"], 60, "{counts}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_with_more_events_than_the_cap_is_reported() {
    let gateway = Gateway::start().await;
    for script in [Script::default(), Script::with_negentropy()] {
        let (keys, at) = (Keys::generate(), events::now() - 10_000);
        let crowd = (0..40).map(|n: u32| events::event(&keys, 1, &n.to_string(), &[], at));
        let all: Vec<Event> = crowd.chain(notes(5, at + 100)).collect();
        let habits = Habits { caps_negentropy: true, ..Habits::default() };
        let relay = Relay::new(Script { max_limit: CAP, habits, ..script }, &all);
        let (result, counts) =
            sync_as(&gateway, down(&relay), Some(nostr_sdk::Keys::generate())).await;
        assert!(
            matches!(result, Err(RelaySyncError::Truncated { seconds: 1 })),
            "{result:?} {counts}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_capped_history_of_a_single_second_is_reported() {
    let gateway = Gateway::start().await;
    for script in [Script::default(), Script::with_negentropy()] {
        let (keys, at) = ([Keys::generate(), Keys::generate()], events::now() - 10_000);
        let note = |n: usize| events::event(&keys[n % 2], 1, &n.to_string(), &[], at);
        let all: Vec<Event> = (0..40).map(note).collect();
        let habits = Habits { caps_negentropy: true, ..Habits::default() };
        let relay = Relay::new(Script { max_limit: CAP, habits, ..script }, &all);
        let (result, counts) =
            sync_as(&gateway, down(&relay), Some(nostr_sdk::Keys::generate())).await;
        assert!(
            matches!(result, Err(RelaySyncError::Truncated { seconds: 1 })),
            "{result:?} {counts}"
        );
    }
}

/// The earlier notes are too old for the look-back, so the burst is all that the relay has for the missed time.
#[tokio::test(start_paused = true)]
async fn a_burst_while_a_stream_is_stopped_is_complete_or_reported() {
    for (earlier, burst) in [(6, 40), (60, 40), (6, 20), (60, 20)] {
        let row = format!("{earlier} notes, then {burst} in one second");
        let gateway = Gateway::start().await;
        let old = notes(earlier, events::now() - 3 * 86_400);
        let relay = Relay::new(Script { max_limit: CAP, ..Script::default() }, &old);
        let streams = [stream("s", &relay, json!({}))];
        gateway.apply(&streams).await;
        truly_complete(&gateway, &old, &row).await;
        gateway.apply(&[]).await;

        sleep(Duration::from_secs(600)).await;
        let keys = Keys::generate();
        let at = events::now();
        let new =
            Vec::from_iter((0..burst).map(|n| events::event(&keys, 1, &n.to_string(), &[], at)));
        new.iter().for_each(|note| relay.store(note));
        sleep(Duration::from_secs(600)).await;
        gateway.apply(&streams).await;
        sleep(Duration::from_secs(600)).await;

        let problems = gateway.streams.problems().await.unwrap();
        let is_reported = problems.iter().any(|one| one.code == ProblemCode::StreamIncomplete);
        assert_eq!(is_reported, new.len() > CAP, "{row}: {}", gateway.status("s"));
        assert_eq!(gateway.count_stored(&new).await, new.len().min(CAP), "{row}");
    }
}

#[tokio::test(start_paused = true)]
async fn checks_add_at_most_a_tenth_to_the_requests_for_a_long_history() {
    let gateway = Gateway::with_topics(&["paging", "nip77"]).await;
    let all = notes(1_000, events::now() - 10_000);
    // Each page repeats one event. Two more requests find the end, and one is for live events.
    let unchecked = 1_000_u64.div_ceil(CAP as u64 - 1) + 3;
    for (name, script) in [("paging", Script::default()), ("nip77", Script::with_negentropy())] {
        let relay = Relay::new(Script { max_limit: CAP, ..script }, &all);
        gateway.apply(&[stream(name, &relay, json!({"topics": [name]}))]).await;
        gateway.wait_for_relay(name, |relay| relay["catch_up"]["completed_at"].is_u64()).await;
        gateway.has_exactly(name, &all).await;
        let counts = relay.counts();
        let requests = counts.verb("REQ") + counts.verb("NEG-OPEN");
        assert!(requests * 10 <= unchecked * 11, "{name}: {requests} instead of {unchecked}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_event_that_ends_the_connection_is_given_up() {
    let gateway = Gateway::start().await;
    let mut script = Script::default();
    HABITS.iter().for_each(|(_, apply)| apply(&mut script));
    let (streamed, synced) = (Relay::new(script.clone(), &[]), Relay::new(script, &[]));
    gateway.apply(&[stream("s", &streamed, json!({"direction": "up", "auth": true}))]).await;
    let short = new_notes(5);
    gateway.publish(&[events::note(&Keys::generate(), &"x".repeat(MAX_MESSAGE))]).await;
    gateway.publish(&short).await;
    let status = gateway.wait_for_relay("s", |relay| relay["up"]["refused"]["too-long"] == 1).await;
    streamed.has_exactly(&short).await;
    assert!(streamed.counts().connections <= 5, "{status}");

    let (result, counts) =
        sync_as(&gateway, up(&synced, None), Some(nostr_sdk::Keys::generate())).await;
    assert!(matches!(result, Err(RelaySyncError::Rejected { events: 1 })), "{result:?}");
    assert!(counts["sent"] == 5 && counts["not_taken"] == 1, "{counts}");
}

#[tokio::test(start_paused = true)]
async fn an_event_that_is_too_long_for_the_gateway_is_refused() {
    let gateway = Gateway::start().await;
    let short = notes(5, events::now() - 10_000);
    let long = events::note(&Keys::generate(), &"x".repeat(2_200_000));
    let relay = Relay::new(Script::default(), &[short.clone(), vec![long]].concat());
    gateway.apply(&[stream("s", &relay, json!({}))]).await;
    gateway.has_exactly("town", &short).await;
    gateway.wait_for("s", |status| status["refused"]["invalid"].is_u64()).await;
}

//! Tests publishing to relays: which events are sent, how fast, and what follows a rejection.

use std::time::Duration;

use futures_util::future::join_all;
use nostr_gateway_pipeline::{
    metrics::StreamOutcomeLabels,
    problems::{ProblemCode, ProblemSource},
    sending::{DropCause, DropState},
};
use nostr_gateway_sys::clock;
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    Gateway, Relay, events, eventually, new_notes, notes,
    scripted::{Auth, OnEvent, Script},
    stream, until,
};

/// Publishing is finished when nothing was sent for this long. Longer than the delay before a third attempt.
const QUIET_PERIOD: Duration = Duration::from_secs(12);

fn refusing(reason: &str) -> Script {
    Script::on_event(OnEvent::Refuse(reason.to_owned()))
}

fn is_connected(relay: &Value) -> bool {
    relay["connected_since"].is_u64()
}

/// Creates the request of an author to delete a note.
fn deletion(keys: &Keys, note: &Event) -> Event {
    events::event(keys, 5, "", &[&["e", &note.id.to_hex()], &["k", "1"]], events::now())
}

#[tokio::test(start_paused = true)]
async fn new_events_are_sent_from_the_start_of_the_stream() {
    let (gateway, relay) = (Gateway::start().await, Relay::empty());
    gateway.publish(&new_notes(5)).await;
    gateway.apply(&[stream("s", &relay, json!({"direction": "up", "topics": []}))]).await;
    gateway.wait_for_relay("s", is_connected).await;
    let new = new_notes(50);
    gateway.publish(&new).await;
    relay.has_exactly(&new).await;
    let status = gateway.wait_for("s", |status| status["waiting"] == 0).await;
    assert_eq!([&status["sent"], &status["received"]], [50, 0], "{status}");
    let labels = StreamOutcomeLabels { stream: "s".to_owned(), outcome: "taken" };
    assert_eq!(gateway.setup.metrics.upstream_sent.get_or_create(&labels).get(), 50);
}

/// Some relays take a reply only after its note. The lookups before sending run on several threads. These notes are too
/// few to widen the window, where events also wait for the connection.
#[tokio::test(start_paused = true)]
async fn events_leave_in_the_order_of_the_log() {
    let (gateway, relay) = (Gateway::start().await, Relay::empty());
    relay.go_offline();
    gateway.apply(&[stream("s", &relay, json!({"direction": "up"}))]).await;
    let notes = new_notes(100);
    for note in notes.chunks(1) {
        gateway.publish(note).await;
    }

    relay.go_online();
    relay.has_exactly(&notes).await;
    assert_eq!(relay.counts().arrivals, Vec::from_iter(notes.iter().map(|note| note.id.to_hex())));
}

#[tokio::test(start_paused = true)]
async fn history_selects_older_events_to_send() {
    let (gateway, relay) = (Gateway::start().await, Relay::empty());
    let recent = new_notes(3);
    gateway.publish(&notes(1, events::now() - 7_200)).await;
    gateway.publish(&recent).await;
    let settings = json!({"direction": "up", "topics": [], "history": "1h"});
    gateway.apply(&[stream("s", &relay, settings)]).await;
    relay.has_exactly(&recent).await;
    assert_eq!(relay.events_when_quiet(QUIET_PERIOD).await, 3);
}

fn shift_clock(days: i64) {
    clock::freeze_at(events::now().saturating_add_signed(days * 86_400));
    clock::follow_tokio();
}

#[tokio::test(start_paused = true)]
async fn history_is_sent_when_a_clock_that_was_ahead_is_corrected() {
    for is_restarted in [false, true] {
        let (gateway, relay) = (Gateway::start().await, Relay::empty());
        let recent = new_notes(3);
        gateway.publish(&notes(1, events::now() - 7_200)).await;
        gateway.publish(&recent).await;
        shift_clock(1);
        let settings = json!({"direction": "up", "topics": [], "history": "1h"});
        gateway.apply(&[stream("s", &relay, settings)]).await;
        assert_eq!(relay.events_when_quiet(QUIET_PERIOD).await, 0);
        if is_restarted {
            gateway.streams.pause("s").await.unwrap();
        }
        shift_clock(-1);
        if is_restarted {
            gateway.streams.resume("s").await.unwrap();
        }
        relay.has_exactly(&recent).await;
        assert_eq!(relay.events_when_quiet(QUIET_PERIOD).await, 3);
    }
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_falls_behind_sends_no_older_events() {
    let (gateway, relay) = (Gateway::start().await, Relay::empty());
    gateway.publish(&notes(3, events::now() - 7_200)).await;
    let settings = json!({"direction": "up", "topics": [], "history": "1h"});
    gateway.apply(&[stream("s", &relay, settings)]).await;
    assert_eq!(relay.events_when_quiet(QUIET_PERIOD).await, 0);
    shift_clock(-365);
    assert_eq!(relay.events_when_quiet(Duration::from_secs(90)).await, 0);
}

#[tokio::test(start_paused = true)]
async fn events_of_one_relay_go_only_to_the_others() {
    let gateway = Gateway::start().await;
    let stored = new_notes(30);
    let (a, b) = (Relay::new(Script::default(), &stored), Relay::empty());
    let settings = json!({"direction": "both", "urls": [a.url(), b.url()]});
    gateway.apply(&[stream("s", &a, settings)]).await;
    b.has_exactly(&stored).await;
    let (live, local) = (new_notes(30), new_notes(10));
    live.iter().for_each(|event| a.publish(event));
    gateway.publish(&local).await;
    let all = [stored, live, local].concat();
    a.has_exactly(&all).await;
    b.has_exactly(&all).await;
    let status = gateway.wait_for("s", |status| status["waiting"] == 0).await;
    let (to_a, to_b) = (&status["relays"][0]["up"], &status["relays"][1]["up"]);
    assert_eq!([&to_a["sent"], &to_a["known"]], [10, 0], "events were sent back: {status}");
    assert_eq!([&to_b["sent"], &to_b["known"]], [70, 0], "{status}");
}

#[tokio::test(start_paused = true)]
async fn relays_of_one_stream_converge() {
    let gateway = Gateway::start().await;
    let old = notes(200, events::now() - 5_000);
    let one = Relay::new(Script::default(), &old[..100]);
    let two = Relay::new(Script::default(), &old[100..]);
    let settings = json!({"direction": "both", "urls": [one.url(), two.url()], "history": "all"});
    gateway.apply(&[stream("s", &one, settings)]).await;
    let new = new_notes(150);
    for three in new.chunks(3) {
        one.publish(&three[0]);
        two.publish(&three[1]);
        gateway.publish(&three[2..]).await;
        sleep(Duration::from_millis(10)).await;
    }
    let all = [old, new].concat();
    gateway.has_exactly("town", &all).await;
    // Each relay gets only missing events, once: 150 of the other relay, and 50 of the gateway.
    for relay in [&one, &two] {
        relay.has_exactly(&all).await;
        assert_eq!(relay.events_when_quiet(QUIET_PERIOD).await, 200);
    }
    // An event that is published at both relays causes no loop.
    let shared = events::note(&Keys::generate(), "at both");
    one.publish(&shared);
    two.publish(&shared);
    for relay in [&one, &two] {
        let sent = relay.events_when_quiet(QUIET_PERIOD).await;
        assert!((200..=201).contains(&sent), "{sent}");
    }
}

/// These requests are sent like the events that they refer to, although the filter lacks their kinds.
#[tokio::test(start_paused = true)]
async fn deletion_and_vanish_requests_cross_both_ways() {
    let (gateway, relay) = (Gateway::start().await, Relay::empty());
    let settings = json!({"direction": "both", "filter": {"kinds": [1]}});
    gateway.apply(&[stream("s", &relay, settings)]).await;
    gateway.wait_for_relay("s", is_connected).await;
    let [local, remote, leaving] = [(); 3].map(|()| Keys::generate());
    let mut all = [&local, &leaving, &remote].map(|keys| events::note(keys, "note")).to_vec();
    gateway.publish(&all[..2]).await;
    relay.publish(&all[2]);
    relay.has_exactly(&all).await;
    gateway.has_exactly("town", &all).await;

    let now = events::now();
    let reaction = events::event(&local, 7, "+", &[&["e", &all[0].id.to_hex()]], now);
    let requests = [
        deletion(&local, &all[0]),
        events::event(&leaving, 62, "", &[&["relay", "ALL_RELAYS"]], now),
        deletion(&remote, &all[2]),
    ];
    gateway.publish(&[reaction]).await;
    gateway.publish(&requests[..2]).await;
    relay.publish(&requests[2]);
    // A scripted relay deletes nothing. The filter excludes the reaction.
    all.extend(requests);
    relay.has_exactly(&all).await;
    gateway.has_matching("town", json!({"kinds": [1]}), &[]).await;
    assert_eq!(gateway.count_stored(&all[..3]).await, 0);
}

/// Waits until 60 events have arrived, at most ten per second.
async fn arrive_at_limited_rate(mut count: impl AsyncFnMut() -> usize) {
    let mut samples: Vec<(Instant, usize)> = Vec::new();
    eventually(async || {
        let (now, arrived) = (Instant::now(), count().await);
        for &(then, earlier) in &samples {
            // Allows for a burst of one second, and for a few events in flight.
            let max = 10.0 * (now - then).as_secs_f64() + 15.0;
            let new = arrived - earlier;
            assert!(new as f64 <= max, "{new} events in {:?}", now - then);
        }
        samples.push((now, arrived));
        if arrived == 60 { Ok(()) } else { Err(format!("{arrived} events")) }
    })
    .await;
    assert!(samples[0].1 <= 17, "{} events at once", samples[0].1);
}

#[tokio::test(start_paused = true)]
async fn stream_rates_limit_both_directions() {
    let gateway = Gateway::start().await;
    let remote = notes(60, events::now() - 1_000);
    let relay = Relay::new(Script::default(), &remote);
    let rates = json!({"up_events_per_s": 10, "down_events_per_s": 10});
    gateway.apply(&[stream("s", &relay, json!({"direction": "both", "rates": rates}))]).await;
    gateway.publish(&new_notes(60)).await;
    let filter = json!({"authors": [remote[0].pubkey.to_hex()]});
    tokio::join!(
        arrive_at_limited_rate(async || gateway.ids("town", filter.clone()).await.len()),
        arrive_at_limited_rate(async || relay.counts().events.len()),
    );
    assert_eq!(relay.counts().verb("EVENT"), 60);
}

#[tokio::test(start_paused = true)]
async fn ephemeral_events_respect_the_upstream_rate() {
    let (gateway, relay) = (Gateway::start().await, Relay::empty());
    let settings = json!({"direction": "up", "topics": [], "rates": {"up_events_per_s": 5}});
    gateway.apply(&[stream("s", &relay, settings)]).await;
    gateway.wait_for_relay("s", is_connected).await;
    let keys = Keys::generate();
    let ephemeral = |n: u32| events::event(&keys, 20_001, &n.to_string(), &[], events::now());
    gateway.publish(&(0..60).map(ephemeral).collect::<Vec<_>>()).await;
    let sent = relay.events_when_quiet(QUIET_PERIOD).await;
    assert!((1..=10).contains(&sent), "{sent} of 60");
}

/// The events are deleted or expire while the relay is unreachable.
#[tokio::test(start_paused = true)]
async fn deleted_and_expired_events_are_not_sent() {
    let (gateway, relay) = (Gateway::start().await, Relay::empty());
    relay.go_offline();
    gateway.apply(&[stream("s", &relay, json!({"direction": "up"}))]).await;
    let (keys, now) = (Keys::generate(), events::now());
    // Far enough ahead that the store, whose threads read the real clock, does not expire it first.
    let expiration = (now + 60).to_string();
    let expiring = events::event(&keys, 1, "soon gone", &[&["expiration", &expiration]], now);
    let (deleted, kept) = (events::note(&keys, "a mistake"), events::note(&keys, "for good"));
    gateway.publish(&[expiring, deleted.clone(), kept.clone()]).await;
    sleep(Duration::from_secs(61)).await;
    let wanted = [kept, deletion(&keys, &deleted)];
    gateway.publish(&wanted[1..]).await;
    relay.go_online();
    relay.has_exactly(&wanted).await;
    assert_eq!(relay.events_when_quiet(QUIET_PERIOD).await, 2);
    assert_eq!(gateway.status("s")["relays"][0]["up"]["waiting"], 0);

    // A paused stream shows its pending events.
    gateway.streams.pause("s").await.unwrap();
    gateway.publish(&new_notes(3)).await;
    let paused = gateway.status("s");
    assert_eq!(paused["state"], "paused", "{paused}");
    assert_eq!(paused["waiting"], 3, "{paused}");
}

/// Four events are unanswered when all are hidden. The next one has its turn 90 ms later.
#[tokio::test(start_paused = true)]
async fn an_event_that_has_just_been_read_is_not_sent_once_it_is_hidden() {
    let gateway = Gateway::start().await;
    let relay = Relay::new(Script { delay: Duration::from_millis(100), ..Script::default() }, &[]);
    gateway.apply(&[stream("s", &relay, json!({"direction": "up"}))]).await;
    gateway.wait_for_relay("s", is_connected).await;

    gateway.publish(&new_notes(20)).await;
    sleep(Duration::from_millis(10)).await;
    gateway.hide_all("filter");

    assert_eq!(relay.events_when_quiet(QUIET_PERIOD).await, 4);
}

/// Tests `OK false` with each prefix, repeated OKs and missing OKs.
#[tokio::test(start_paused = true)]
async fn each_kind_of_rejection_is_handled() {
    const EVENTS: u64 = 12;
    let gateway = Gateway::start().await;
    // A clear rejection is final at once. After another, some events are sent again as probes.
    let rejections = [
        ("blocked", "blocked: not here", 2),
        ("invalid", "invalid: too new", 1),
        ("restricted", "restricted: members only", 2),
        ("pow", "pow: 30 bits at least", 1),
        ("unprefixed", "I do not like it", 2),
    ];
    let auth = Auth { to_write: true, to_read: false };
    let limited_until = (Instant::now() + Duration::from_secs(12)).into_std();
    // With the most messages per event.
    let mut cases = vec![
        ("error", refusing("error: the disk is full"), 6),
        ("duplicate", Script::on_event(OnEvent::Duplicate), 1),
        ("false-duplicate", refusing("duplicate: have it"), 1),
        ("thrice", Script::on_event(OnEvent::Thrice), 1),
        ("silent", Script::on_event(OnEvent::Silence), 4),
        ("limited", Script::on_event(OnEvent::RateLimitedUntil(limited_until)), 4),
        ("auth", Script { auth, ..Script::default() }, 2),
        ("no-auth", Script { auth, ..Script::default() }, 2),
    ];
    cases.extend(rejections.map(|(name, reason, max)| (name, refusing(reason), max)));
    let (mut relays, mut streams) = (Vec::new(), Vec::new());
    for (name, script, _) in &cases {
        let (relay, may_authenticate) = (Relay::new(script.clone(), &[]), *name == "auth");
        streams.push(stream(name, &relay, json!({"direction": "up", "auth": may_authenticate})));
        relays.push(relay);
    }
    let at = |name: &str| cases.iter().position(|case| case.0 == name).unwrap();
    gateway.apply(&streams).await;
    let all = new_notes(EVENTS);
    gateway.publish(&all).await;
    // Accepted events arrive, also after the rate limit and after authentication.
    for name in ["thrice", "silent", "limited", "auth"] {
        relays[at(name)].has_exactly(&all).await;
    }
    let sent = join_all(relays.iter().map(|relay| relay.events_when_quiet(QUIET_PERIOD))).await;
    let counts = relays[at("auth")].counts();
    assert!(counts.auth_failures.is_empty() && !counts.authenticated.is_empty(), "{counts:?}");
    // Authentication reveals the gateway's key, so it needs permission.
    assert_eq!(relays[at("no-auth")].counts().verb("AUTH"), 0);

    // The relay's reason is shown in the status, or with the dropped events.
    for (name, reason, _) in rejections {
        eventually(async || {
            let dropped = gateway.setup.sending.dropped(name.into()).await.unwrap();
            let shown = format!("{} {dropped:?}", gateway.status(name));
            if shown.contains(reason) { Ok(()) } else { Err(shown) }
        })
        .await;
    }
    for name in ["duplicate", "false-duplicate"] {
        let status = gateway.wait_for_relay(name, |relay| relay["up"]["waiting"] == 0).await;
        assert_eq!(status["up"]["refused"], json!({}), "{name}");
    }
    // Errors are retried, but only a few times.
    for (((name, _, max), relay), sent) in cases.iter().zip(&relays).zip(sent) {
        assert!(sent <= EVENTS * *max, "{name}: {sent} messages for {EVENTS} events");
        assert!(relay.counts().connections <= 12, "{name}: {:?}", relay.counts());
    }
    for name in ["error", "limited"] {
        assert!(relays[at(name)].counts().verb("EVENT") > EVENTS, "{name} is retried");
    }
}

#[tokio::test(start_paused = true)]
async fn publishing_pauses_when_a_relay_rejects_everything() {
    let gateway = Gateway::start().await;
    let relay = Relay::new(refusing("blocked: read only"), &[]);
    gateway.apply(&[stream("s", &relay, json!({"direction": "up"}))]).await;
    gateway.publish(&new_notes(300)).await;
    let status = gateway.wait_for_relay("s", |relay| relay["up"]["state"] == "paused").await;
    assert!(status["up"]["reason"].as_str().unwrap().contains("blocked: read only"), "{status}");
    let sent = relay.events_when_quiet(QUIET_PERIOD).await;
    assert!(sent < 200, "{sent} were sent to a relay that accepts nothing");
    until("the relay is tried again", || relay.counts().verb("EVENT") > sent).await;
}

#[tokio::test(start_paused = true)]
async fn a_retried_event_waits_until_the_relay_has_accepted_it() {
    let (gateway, relay) = (Gateway::start().await, Relay::new(refusing("invalid: no"), &[]));
    gateway.apply(&[stream("s", &relay, json!({"direction": "up"}))]).await;
    gateway.wait_for_relay("s", is_connected).await;
    let new = new_notes(3);
    gateway.publish(&new).await;
    assert_eq!(relay.events_when_quiet(QUIET_PERIOD).await, 3);

    relay.go_offline();
    gateway.wait_for_relay("s", |relay| !is_connected(relay)).await;
    let saved = gateway.streams.saved();
    saved.store.resolve_dropped("s".into(), DropCause::Failed, DropState::Retry).await.unwrap();
    gateway.wait_for("s", |status| status["waiting"] == 3).await;

    relay.change(|script| script.event = OnEvent::Store);
    relay.go_online();
    gateway.wait_for("s", |status| status["waiting"] == 0).await;
    let relays = saved.all_relays().await.unwrap();
    assert_eq!(saved.account(&relays[0]).owed().next().await.unwrap().len(), 0);
    relay.has_exactly(&new).await;
}

/// The check after a first reconnect gets events from the relay. Its empty answers then look cut for some minutes.
#[tokio::test(start_paused = true)]
async fn lost_events_are_reported_however_many_the_relay_has_kept() {
    for (reconnects, kept) in [(0, 0), (0, 1), (1, 0), (1, 1), (1, 3)] {
        let row = format!("{kept} kept after {reconnects} reconnects");
        let (gateway, relay) = (Gateway::start().await, Relay::empty());
        gateway.apply(&[stream("s", &relay, json!({"direction": "up"}))]).await;
        gateway.wait_for_relay("s", is_connected).await;
        let sent = new_notes(3);
        gateway.publish(&sent).await;
        assert_eq!(relay.events_when_quiet(QUIET_PERIOD).await, 3, "{row}");
        for _ in 0..reconnects {
            relay.hang_up();
            sleep(Duration::from_secs(60)).await;
        }

        sent[kept..].iter().for_each(|note| relay.delete(note));
        relay.hang_up();
        sleep(Duration::from_secs(600)).await;

        let lost = gateway.streams.saved().store.dropped("s".into()).await.unwrap();
        assert_eq!(lost.len(), sent.len() - kept, "{row}");
        let problems = gateway.streams.problems().await.unwrap();
        let is_reported = problems.iter().any(|one| one.code == ProblemCode::RelayLostEvents);
        assert_eq!(is_reported, kept < sent.len(), "{row}");
        gateway.apply(&[]).await;
    }
}

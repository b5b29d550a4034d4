//! Tests live subscriptions: gaps between two of them, relays that allow only one or send no EOSE, and
//! authentication.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use nostr_sdk::Keys;
use serde_json::json;
use tokio::time::sleep;

use super::{
    Gateway, Relay,
    context::FailingPlugin,
    events, new_notes, notes, realistic_events,
    scripted::{Auth, Document, Habits, OnReq, Script},
    stream, until,
};

fn live_requests(relay: &Relay) -> usize {
    relay.counts().requests.iter().filter(|request| request[2]["limit"] == 1).count()
}

#[tokio::test(start_paused = true)]
async fn events_between_two_subscriptions_are_backfilled() {
    let gateway = Gateway::start().await;
    let mut all = notes(10, events::now() - 3_600);
    let relay = Relay::new(Script::default(), &all);
    gateway.apply(&[stream("s", &relay, json!({}))]).await;
    gateway.has_exactly("town", &all).await;
    relay.close_subscriptions("error: restarting");
    // After the immediate backfill, and before the next subscription.
    sleep(Duration::from_millis(500)).await;
    assert_eq!(gateway.status("s")["relays"][0]["state"], "refusing");
    // Two events, because the new subscription returns the newest one.
    let missed = notes(2, events::now());
    missed.iter().for_each(|event| relay.store(event));
    all.extend(missed);
    gateway.has_exactly("town", &all).await;
    let live = events::note(&Keys::generate(), "live");
    relay.publish(&live);
    all.push(live);
    gateway.has_exactly("town", &all).await;
}

#[tokio::test(start_paused = true)]
async fn the_last_live_event_is_fetched_again_soon_if_it_could_not_be_stored() {
    let is_failing = Arc::new(AtomicBool::new(true));
    let gateway = Gateway::with_policy(FailingPlugin(is_failing.clone())).await;
    let relay = Relay::empty();
    gateway.apply(&[stream("s", &relay, json!({}))]).await;
    sleep(Duration::from_secs(30)).await;
    let profile = [events::event(&Keys::generate(), 0, "{}", &[], events::now())];
    relay.publish(&profile[0]);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(gateway.count_stored(&profile).await, 0);
    is_failing.store(false, Ordering::SeqCst);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(gateway.count_stored(&profile).await, 1);
}

/// The stream's own filter for deletions is broad. With so many authors, so is its first choice for context.
#[tokio::test(start_paused = true)]
async fn a_narrow_stream_and_its_context_work_at_a_relay_that_limits_scrapers() {
    let about_cats = |age_s: u64| {
        events::event(&Keys::generate(), 1, "", &[&["t", "cats"]], events::now() - age_s)
    };
    let mut all = Vec::from_iter((1..=120).map(about_cats));
    let habits = Habits { limits_scrapers: true, ..Habits::default() };
    let script = Script { habits, ..Script::default() };
    let limits = json!({"max_subscriptions": 4, "max_filters": 2, "max_message_length": 2_048});
    let relay = Relay::new(script.limits(limits), &all);
    let gateway = Gateway::start().await;
    let settings = json!({"filter": {"kinds": [1], "#t": ["cats"]}, "context": true});
    gateway.apply(&[stream("s", &relay, settings)]).await;
    gateway.has_exactly("town", &all).await;
    sleep(Duration::from_secs(120)).await;

    let target = all[0].id.to_hex();
    let reply = events::event(&Keys::generate(), 1, "", &[&["e", &target]], events::now());
    for event in [about_cats(0), reply] {
        relay.publish(&event);
        all.push(event);
        gateway.has_exactly("town", &all).await;
    }
}

#[tokio::test(start_paused = true)]
async fn events_that_were_too_early_are_fetched_once_they_are_valid() {
    let gateway = Gateway::start().await;
    let mut all = notes(1, events::now() - 3_600);
    let relay = Relay::new(Script::default(), &all);
    gateway.apply(&[stream("s", &relay, json!({}))]).await;
    gateway.has_exactly("town", &all).await;
    // The limit is 900 seconds.
    let early = [1_000, 1_300].map(|ahead| notes(1, events::now() + ahead).remove(0));
    early.iter().for_each(|event| relay.publish(event));
    all.push(early[0].clone());
    gateway.has_exactly("town", &all).await;
    sleep(Duration::from_secs(200)).await;
    all.push(early[1].clone());
    gateway.has_exactly("town", &all).await;
}

/// The relay allows one subscription with one filter. Events that do not fit into it are still fetched, and
/// none is missed meanwhile.
#[tokio::test(start_paused = true)]
async fn a_single_allowed_subscription_is_shared() {
    let gateway = Gateway::start().await;
    let keys = Keys::generate();
    let deleted = events::event(&keys, 1, "a mistake", &[], events::now() - 3_600);
    let mut all = notes(9, events::now() - 3_600);
    let script = Script::default().limits(json!({"max_subscriptions": 1, "max_filters": 1}));
    let stored = [all.clone(), vec![deleted.clone()]].concat();
    let relay = Relay::new(script, &stored);
    // Deletion requests need another filter than notes.
    gateway.apply(&[stream("s", &relay, json!({"filter": {"kinds": [1]}}))]).await;
    gateway.has_exactly("town", &stored).await;
    let id = deleted.id.to_hex();
    let deletion = events::event(&keys, 5, "", &[&["e", &id], &["k", "1"]], events::now());
    relay.publish(&deletion);
    all.push(deletion);
    for n in 0..60 {
        let note = events::note(&keys, &format!("live {n}"));
        relay.publish(&note);
        all.push(note);
        sleep(Duration::from_millis(100)).await;
    }
    gateway.has_exactly("town", &all).await;
    // Live events arrive again.
    for note in new_notes(3) {
        relay.publish(&note);
        all.push(note);
    }
    sleep(Duration::from_secs(5)).await;
    assert_eq!(gateway.ids("town", json!({})).await, events::ids(&all));
    let counts = relay.counts();
    assert_eq!(counts.subscriptions, 1);
    assert!(counts.verb("REQ") < 40, "{:?}", counts.verbs);
}

/// The relay sends no EOSE, and the stream wants no stored events.
#[tokio::test(start_paused = true)]
async fn live_events_arrive_from_a_relay_without_eose() {
    let gateway = Gateway::start().await;
    let relay = Relay::new(Script::on_req(OnReq::LiveNoEose), &notes(10, events::now() - 3_600));
    gateway.apply(&[stream("s", &relay, json!({"history": "none"}))]).await;
    until("a subscription", || live_requests(&relay) > 0).await;
    sleep(Duration::from_secs(1)).await;
    let new = new_notes(1);
    relay.publish(&new[0]);
    gateway.has_exactly("town", &new).await;
}

/// Relays require authentication (NIP-42) for paging and for reconciliation. If the stream does not allow
/// it, the refusal is shown.
#[tokio::test(start_paused = true)]
async fn the_gateway_authenticates_only_if_the_stream_allows_it() {
    let gateway = Gateway::with_topics(&["town", "reconciled", "anonymous"]).await;
    let auth = Auth { to_read: true, to_write: false };
    // With a single subscription the backfill comes first, by reconciliation if enough events are stored.
    let document = Document::Json(json!({
        "supported_nips": [1, 11, 42, 77], "limitation": {"max_subscriptions": 1},
    }));
    let all = realistic_events(160, events::now() - 3_600);
    let mut some = all[..50].to_vec();
    let paged = Relay::new(Script { auth, ..Script::default() }, &some);
    let reconciled = Relay::new(Script { auth, document, ..Script::with_negentropy() }, &all);
    let anonymous = Relay::new(Script { auth, ..Script::default() }, &some);
    gateway.import("reconciled", &all[..130]).await;
    let streams = [
        stream("paged", &paged, json!({"auth": true})),
        stream("reconciled", &reconciled, json!({"auth": true, "topics": ["reconciled"]})),
        stream("anonymous", &anonymous, json!({"topics": ["anonymous"]})),
    ];
    gateway.apply(&streams).await;
    gateway.has_exactly("town", &some).await;
    gateway.has_exactly("reconciled", &all).await;
    let live = events::note(&Keys::generate(), "live");
    paged.publish(&live);
    some.push(live);
    gateway.has_exactly("town", &some).await;
    let (a, b) = (paged.counts(), reconciled.counts());
    for counts in [&a, &b] {
        assert!(counts.auth_failures.is_empty() && !counts.authenticated.is_empty(), "{counts:?}");
        assert_eq!(counts.authenticated[0], a.authenticated[0], "the gateway has one key");
    }
    assert_eq!(b.requests[0][0], "NEG-OPEN", "{:?}", b.requests[0]);
    assert_eq!(gateway.status("reconciled")["relays"][0]["catch_up"]["way"], "negentropy");

    gateway
        .wait_for_relay("anonymous", |relay| {
            let error = relay["error"].as_str().unwrap_or_default();
            relay["state"] == "refusing" && error.contains("auth-required: who are you?")
        })
        .await;
    assert_eq!(anonymous.counts().verb("AUTH"), 0);
    gateway.has_exactly("anonymous", &[]).await;
}

//! Tests what learning the limits of a relay costs, and how long and for which work they hold.

use nostr_gateway_pipeline::{Span, StreamRelay, budget::Pool};
use nostr_gateway_protocol::Filter;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    DAY, HOUR, MINUTE, callers, habits::Habit, restart::restart, samples::TIMELINE_KINDS,
    scene::Scene,
};
use crate::{
    receive::relay_query::fingerprint,
    tests::{
        Gateway, Relay,
        context::{Thread, bridge, complete},
        events,
        gateway::topic,
        notes,
        scripted::{Auth, Script},
        stream,
        sync::{down, sync_as},
    },
};

/// Runs a stream with more kinds than khatru allows until it is complete. Returns the status of its relay.
async fn read_wide(gateway: &Gateway, relay: &Relay, name: &str, auth: bool) -> Value {
    let settings = json!({"filter": {"kinds": TIMELINE_KINDS}, "auth": auth});
    gateway.apply(&[stream(name, relay, settings)]).await;
    gateway.wait_for_relay(name, |relay| relay["catch_up"]["completed_at"].is_u64()).await
}

/// The filters of all requests, from the request at this position on.
fn filters_since(relay: &Relay, position: usize) -> Vec<Value> {
    let requests = relay.counts().requests.split_off(position);
    requests.iter().flat_map(|request| request.as_array().unwrap()[2..].to_vec()).collect()
}

fn max_kinds_since(relay: &Relay, position: usize) -> Option<usize> {
    filters_since(relay, position)
        .iter()
        .filter_map(|filter| Some(filter["kinds"].as_array()?.len()))
        .max()
}

#[tokio::test(start_paused = true)]
async fn tight_limits_cost_at_most_five_times_the_requests() {
    let mut costs = Vec::new();
    for is_tight in [false, true] {
        // The habit sets the number of notes, which must be the same for both relays.
        let scene = Scene::new(Habit::khatru_sql()).await;
        if !is_tight {
            scene.relay.change(|script| *script = Habit::none().script);
        }
        callers::timeline(&scene).await;
        sleep(HOUR).await;
        let counts = scene.relay.counts();
        costs.push([counts.verb("REQ"), counts.filters]);
    }
    let is_bounded = costs[0].iter().zip(costs[1]).all(|(wide, tight)| tight <= 5 * wide);
    assert!(is_bounded, "requests and filters, without and with limits: {costs:?}");
}

#[tokio::test(start_paused = true)]
async fn learned_limits_outlive_a_restart_and_end_after_three_days() {
    let mut gateway = Gateway::start().await;
    let all = notes(3, events::now() - 10_000);
    let relay = Relay::new(Habit::khatru_sql().script, &all);
    let status = read_wide(&gateway, &relay, "first", false).await;
    assert_eq!(status["learned_limits"], json!({"kinds": 10}), "{status}");
    gateway.has_exactly("town", &all).await;

    restart(&mut gateway).await;
    sleep(2 * DAY).await;
    let position = relay.counts().requests.len();
    let status = read_wide(&gateway, &relay, "second", false).await;
    assert_eq!(status["learned_limits"], json!({"kinds": 10}), "{status}");
    assert!(max_kinds_since(&relay, position).is_some_and(|kinds| kinds <= 10));

    gateway.apply(&[]).await;
    relay.change(|script| *script = Script::default());
    sleep(DAY + MINUTE).await;
    let position = relay.counts().requests.len();
    let status = read_wide(&gateway, &relay, "third", false).await;
    assert_eq!(status["learned_limits"], json!({}), "{status}");
    assert_eq!(max_kinds_since(&relay, position), Some(TIMELINE_KINDS.len()));
}

#[tokio::test(start_paused = true)]
async fn limits_that_were_learned_with_authentication_do_not_apply_to_anonymous_work() {
    let mut gateway = Gateway::start().await;
    let auth = Auth { to_read: true, to_write: false };
    let script = Script { auth, ..Habit::khatru_sql().script };
    let relay = Relay::new(script, &notes(3, events::now() - 10_000));
    let status = read_wide(&gateway, &relay, "member", true).await;
    assert_eq!(status["learned_limits"], json!({"kinds": 10}), "{status}");

    relay.change(|script| *script = Script::default());
    for name in ["anonymous", "anonymous-after-restart"] {
        let position = relay.counts().requests.len();
        let status = read_wide(&gateway, &relay, name, false).await;
        assert_eq!(status["learned_limits"], json!({}), "{status}");
        assert_eq!(max_kinds_since(&relay, position), Some(TIMELINE_KINDS.len()), "{name}");
        restart(&mut gateway).await;
    }
    let status = read_wide(&gateway, &relay, "member-after-restart", true).await;
    assert_eq!(status["learned_limits"], json!({"kinds": 10}), "{status}");
}

#[tokio::test(start_paused = true)]
async fn a_filter_without_kinds_is_reported_where_the_relay_needs_them() {
    let gateway = Gateway::start().await;
    let habit = Habit::new("needs kinds", |habits| habits.needs_kinds = true);
    let relay = Relay::new(habit.script, &notes(3, events::now() - 10_000));
    let (result, counts) = sync_as(&gateway, down(&relay), None).await;
    assert!(format!("{result:?}").contains("needs a kind"), "{result:?} {counts}");

    gateway.apply(&[stream("s", &relay, json!({}))]).await;
    sleep(HOUR).await;
    let status = gateway.status("s")["relays"][0].clone();
    assert!(status["catch_up"]["completed_at"].is_null(), "{status}");
    assert!(status.to_string().contains("needs a kind"), "{status}");
}

#[tokio::test(start_paused = true)]
async fn context_progress_of_version_0_3_0_is_checked_again() {
    let (gateway, thread) = (Gateway::start().await, Thread::new(20 * 86_400));
    let relay = Relay::new(Script::default(), &thread.wanted());
    gateway.import("town", std::slice::from_ref(&thread.note)).await;

    let filter = Filter::parse(r##"{"#t":["cats"]}"##).unwrap();
    let limits = gateway.setup.ingest.budgets().limits();
    let budget_bytes = [Pool::Known, Pool::Strangers]
        .into_iter()
        .filter_map(|pool| limits.max_bytes(pool, Some(&topic("town"))))
        .fold(0, u64::wrapping_add);
    let part = |mask: u64| (fingerprint(&filter) ^ mask).wrapping_add(budget_bytes);
    let key = StreamRelay { stream: "s".into(), url: relay.url().into() };
    let (store, all_time) = (&gateway.setup.store, Span { from: 0, until: events::now() });
    store
        .save_covered_spans(key.clone(), part(0x0063_6f6e_7465_7874), vec![all_time])
        .await
        .unwrap();

    gateway.apply(&[bridge(&relay, json!({}))]).await;
    complete(&gateway).await;
    gateway.has_exactly("town", &thread.wanted()).await;
    // The new key differs only in its version and the budget, which shows that the old one was computed correctly.
    let saved =
        store.covered_spans(key, fingerprint(&filter) ^ 0x0163_6f6e_7465_7874).await.unwrap();
    assert!(!saved.is_empty());
}

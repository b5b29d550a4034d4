//! Tests that a part of the backfill that keeps failing stays a problem and is retried rarely, while others succeed.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    Gateway, Relay, events, notes,
    scripted::{Habits, Script},
    stream,
};

const HOUR_S: u64 = 3_600;
const MAX_BACKOFF: Duration = Duration::from_secs(300);

/// The relay answers slowly, so that the status can be read during a retry.
fn slow_relay() -> Relay {
    let script = Script { delay: Duration::from_secs(1), ..Script::counting_strfry() };
    Relay::new(script, &notes(20, events::now() - HOUR_S))
}

fn has_trouble(relay: &Value) -> bool {
    relay["catch_up"]["trouble"].is_string()
}

/// Watches the stream `s` for an hour, then lets the relay serve everything. `is_retry` gets each request's first filter.
async fn check_retries(gateway: &Gateway, relay: &Relay, is_retry: impl Fn(&Value) -> bool) {
    gateway.wait_for_relay("s", has_trouble).await;

    let (mut retries, mut seconds_without_trouble) = (0, 0);
    for second in 0..HOUR_S {
        let before = relay.counts().verb("REQ");
        sleep(Duration::from_secs(1)).await;

        let counts = relay.counts();
        let new = counts.requests.iter().rev().take((counts.verb("REQ") - before) as usize);
        retries += new.filter(|request| is_retry(&request[2])).count();
        seconds_without_trouble += u64::from(!has_trouble(&gateway.status("s")["relays"][0]));

        // The gateway subscribes again, and successfully asks for what it may have missed.
        if second % 100 == 0 {
            relay.close_subscriptions("error: shutting down");
        }
    }

    // The delay doubles from 2 to 256 seconds, and then stays at 300.
    assert!((17..=19).contains(&retries), "{retries} retries");
    assert_eq!(seconds_without_trouble, 0);

    relay.change(|script| script.habits = Habits::default());
    sleep(MAX_BACKOFF).await;
    gateway.wait_for_relay("s", |relay| !has_trouble(relay)).await;
}

#[tokio::test(start_paused = true)]
async fn reading_another_query_does_not_end_a_failure() {
    let (gateway, relay) = (Gateway::start().await, slow_relay());

    // The query for deletions still works.
    relay.change(|script| script.habits.restricted_kind = Some(7));
    gateway.apply(&[stream("s", &relay, json!({"filter": {"kinds": [7]}}))]).await;

    let is_retry = |filter: &Value| filter["kinds"] == json!([7]) && filter["limit"] == 500;
    check_retries(&gateway, &relay, is_retry).await;
}

#[tokio::test(start_paused = true)]
async fn reading_new_events_does_not_end_the_failure_of_a_look_back() {
    let (gateway, relay) = (Gateway::start().await, slow_relay());
    gateway.apply(&[stream("s", &relay, json!({"filter": {"kinds": [1]}}))]).await;
    gateway.wait_for_relay("s", |relay| relay["state"] == "live").await;

    // A new connection looks back six hours.
    let earliest = events::now() - 5 * HOUR_S;
    relay.change(|script| script.habits.earliest_since = Some(earliest));
    relay.hang_up();

    let is_retry = |filter: &Value| {
        let is_old = filter["since"].as_u64().is_some_and(|since| since < earliest);
        is_old && filter["kinds"] == json!([1]) && filter["limit"] == 500
    };
    check_retries(&gateway, &relay, is_retry).await;
}

#[tokio::test(start_paused = true)]
async fn a_problem_lasts_until_all_failed_queries_have_recovered() {
    for kind in [5, 7] {
        // First the queries for reactions and for deletions both fail, and then only one of them.
        let (gateway, relay) = (Gateway::start().await, slow_relay());
        relay.change(|script| script.habits.earliest_since = Some(events::now() - HOUR_S));
        let settings = json!({"filter": {"kinds": [7]}, "history": "1d"});
        gateway.apply(&[stream("s", &relay, settings)]).await;
        gateway.wait_for_relay("s", has_trouble).await;
        sleep(Duration::from_secs(60)).await;
        relay.change(|script| {
            script.habits = Habits { restricted_kind: Some(kind), ..Habits::default() };
        });

        for _ in 0..2 * 4 * MAX_BACKOFF.as_secs() {
            sleep(Duration::from_millis(250)).await;
            let status = gateway.status("s");
            assert!(has_trouble(&status["relays"][0]), "kind {kind}: {status}");
        }
    }
}

//! Tests that a stream finds events which have reached its relay late, within its limit of bytes.

use std::time::Duration;

use nostr_gateway_pipeline::{
    problems::{ProblemCode, ProblemSource},
    rights::moderation::{Change, RuleList},
};
use nostr_sdk::Keys;
use serde_json::json;
use tokio::time::sleep;

use super::{
    Gateway, Relay,
    context::{Thread, aged, answer, bridge, complete},
    events, notes,
    scripted::Script,
    stream,
};

const HOUR_S: u64 = 3_600;
const DAY_S: u64 = 24 * HOUR_S;

#[tokio::test(start_paused = true)]
async fn a_reconnect_looks_back_six_hours_and_at_everything_monthly() {
    let gateway = Gateway::start().await;
    let relay = Relay::empty();
    let streams = [stream("s", &relay, json!({}))];
    gateway.apply(&streams).await;
    gateway.wait_for_relay("s", |relay| relay["state"] == "live").await;
    gateway.apply(&[]).await;
    let late = [5 * HOUR_S, 9 * DAY_S].map(|age_s| aged(&Keys::generate(), 1, &[], age_s));
    late.iter().for_each(|note| relay.store(note));

    sleep(Duration::from_secs(3 * DAY_S)).await;
    gateway.apply(&streams).await;
    gateway.wait_for_relay("s", |relay| relay["state"] == "live").await;
    gateway.has_exactly("town", &late[..1]).await;
    gateway.apply(&[]).await;

    // It becomes due while the connection lasts.
    sleep(Duration::from_secs(26 * DAY_S + 12 * HOUR_S)).await;
    gateway.apply(&streams).await;
    sleep(Duration::from_secs(HOUR_S)).await;
    gateway.has_exactly("town", &late[..1]).await;
    sleep(Duration::from_secs(DAY_S)).await;
    gateway.has_exactly("town", &late).await;
}

#[tokio::test(start_paused = true)]
async fn each_end_of_a_live_subscription_is_followed_by_a_look_back() {
    let hang_up: fn(&Relay) = |relay| relay.hang_up();
    let close: fn(&Relay) = |relay| relay.close_subscriptions("error: idle subscription");
    // When the notes reach the relay after that end, in milliseconds, and how soon they are fetched.
    for (name, end, delay_ms, within_s) in [
        ("closed connection", hang_up, 0, 300),
        ("CLOSED", close, 0, 300),
        ("CLOSED, notes just before the next subscription", close, 500, DAY_S + HOUR_S),
    ] {
        let gateway = Gateway::start().await;
        let relay = Relay::new(Script::default(), &notes(10, events::now() - 30));
        gateway.apply(&[stream("s", &relay, json!({}))]).await;
        sleep(Duration::from_secs(120)).await;
        assert_eq!(gateway.status("s")["relays"][0]["state"], "live", "{name}");

        let late = [1, 3, 5].map(|hours| aged(&Keys::generate(), 1, &[], hours * HOUR_S));
        end(&relay);
        if delay_ms > 0 {
            sleep(Duration::from_millis(delay_ms)).await;
        }
        late.iter().for_each(|note| relay.store(note));
        sleep(Duration::from_secs(within_s)).await;
        assert_eq!(gateway.count_stored(&late).await, late.len(), "{name}");
        gateway.apply(&[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn looking_back_stops_at_the_daily_limit_says_so_and_goes_on_the_next_day() {
    let gateway = Gateway::start().await;
    let mut all = notes(300, events::now() - HOUR_S);
    let relay = Relay::new(Script { max_limit: 50, ..Script::default() }, &all);
    let limit = 200 * events::json(&all[0]).len();
    let streams = [stream("s", &relay, json!({"rates": {"look_back_bytes_per_day": limit}}))];
    gateway.apply(&streams).await;
    gateway.wait_for_relay("s", |relay| relay["state"] == "live").await;
    gateway.apply(&[]).await;
    all.push(aged(&Keys::generate(), 1, &[], 2 * HOUR_S));
    relay.store(all.last().unwrap());

    gateway.apply(&streams).await;
    gateway.wait_for("s", |status| status["look_back_limited"] == true).await;
    let problems = gateway.streams.problems().await.unwrap();
    assert_eq!(problems[0].code, ProblemCode::StreamIncomplete);
    gateway.has_exactly("town", &all[..300]).await;
    sleep(Duration::from_secs(DAY_S)).await;
    gateway.has_exactly("town", &all).await;
    assert!(gateway.streams.problems().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn bans_that_are_lifted_while_a_stream_is_stopped_bring_their_events_back() {
    let gateway = Gateway::start().await;
    let all = [(); 2].map(|()| aged(&Keys::generate(), 1, &[], 9 * DAY_S));
    let relay = Relay::new(Script::default(), &all);
    let (author, id) = (all[0].pubkey.to_hex(), all[1].id.to_hex());
    gateway.set_banned(&author, true).await;
    gateway.change_rules(Change::moving(&id, None, RuleList::BannedEvents, "")).await;
    let streams = [stream("s", &relay, json!({}))];
    gateway.apply(&streams).await;
    gateway
        .wait_for_relay("s", |relay| {
            relay["refused"]["blocked"].as_u64() >= Some(2) && relay["state"] == "live"
        })
        .await;
    gateway.apply(&[]).await;
    gateway.set_banned(&author, false).await;
    gateway.change_rules(Change::taking(&id, &[RuleList::BannedEvents])).await;
    gateway.apply(&streams).await;
    gateway.has_exactly("town", &all).await;
}

#[tokio::test(start_paused = true)]
async fn a_bridge_asks_daily_for_new_answers_to_old_notes() {
    let gateway = Gateway::start().await;
    let thread = Thread::new(20 * DAY_S);
    let mut wanted = thread.wanted();
    let relay = Relay::new(Script::default(), &wanted);
    gateway.apply(&[bridge(&relay, json!({}))]).await;
    complete(&gateway).await;
    wanted.push(answer(&Keys::generate(), 1, &thread.note, 2 * HOUR_S));
    relay.publish(wanted.last().unwrap());
    sleep(Duration::from_secs(DAY_S)).await;
    gateway.has_exactly("town", &wanted).await;
}

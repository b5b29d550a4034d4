//! Tests live subscriptions: events between two of them, relays that allow only one, and relays without EOSE.

use std::time::Duration;

use nostr_gateway_tests::{
    RawClient, ScriptedRelay, events, poll_until,
    scripted::{OnReq, Script},
};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::{
    bridge::{assert_has_exactly, stream},
    common::bridge::{FLOW, builder},
};

fn notes(keys: &Keys, count: u64, until: u64) -> Vec<Event> {
    (0..count).map(|n| events::event(keys, 1, &format!("{n}"), &[], until - n)).collect()
}

/// Number of requests for live events.
fn live(relay: &ScriptedRelay) -> usize {
    relay.counts().asked.iter().filter(|asked| asked[2]["limit"] == 1).count()
}

/// Events that the relay receives between two subscriptions must not be missed.
#[tokio::test(flavor = "multi_thread")]
async fn events_between_two_subscriptions_are_backfilled() {
    let keys = Keys::generate();
    let mut all = notes(&keys, 10, events::now() - 3_600);
    let relay = ScriptedRelay::holding(Script::default(), &all).await;
    let gateway = builder("A").table(&stream("s", &relay.url(), "down", "")).start().await;
    assert_has_exactly("the topic", &gateway.topic_url("town"), &all, FLOW).await;
    // The delay before the next subscription grows each time. Repeat if it was too short for the test.
    for times in 2..=6 {
        relay.close_subscriptions("error: restarting");
        // Let the immediate backfill finish first.
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        // Two events, because the new subscription would return the newest one.
        let missed = notes(&keys, 2, events::now());
        missed.iter().for_each(|event| relay.hold(event));
        all.extend(missed);
        if live(&relay) < times {
            break;
        }
        assert!(times < 6, "no pause was long enough");
    }
    assert_has_exactly("the topic", &gateway.topic_url("town"), &all, FLOW).await;
    let live = events::note(&keys, "live");
    relay.tell(&live);
    all.push(live);
    assert_has_exactly("the topic", &gateway.topic_url("town"), &all, FLOW).await;
}

/// The relay allows one subscription with one filter. Events that do not fit into it are still fetched, and
/// none is missed meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_allowed_subscription_is_shared() {
    let keys = Keys::generate();
    let mut all = notes(&keys, 10, events::now() - 3_600);
    let script = Script::default().limits(json!({"max_subscriptions": 1, "max_filters": 1}));
    let relay = ScriptedRelay::holding(script, &all).await;
    // Deletion requests need another filter than notes.
    let table = stream("s", &relay.url(), "down", "filter = { kinds = [1] }");
    let gateway = builder("A").table(&table).start().await;
    assert_has_exactly("the topic", &gateway.topic_url("town"), &all, FLOW).await;
    let deleted = all.remove(3);
    let id = deleted.id.to_hex();
    let deletion = events::event(&keys, 5, "", &[&["e", &id], &["k", "1"]], events::now());
    relay.tell(&deletion);
    for n in 0..60 {
        let note = events::note(&keys, &format!("live {n}"));
        relay.tell(&note);
        all.push(note);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    all.push(deletion);
    assert_has_exactly("the topic", &gateway.topic_url("town"), &all, 2 * FLOW).await;
    // Live events arrive again.
    for n in 0..3 {
        let note = events::note(&keys, &format!("afterwards {n}"));
        relay.tell(&note);
        all.push(note);
    }
    assert_has_exactly("the topic", &gateway.topic_url("town"), &all, Duration::from_secs(60))
        .await;
    let counts = relay.counts();
    assert_eq!(counts.subscriptions, 1);
    assert!(counts.verb("REQ") < 40, "{:?}", counts.verbs);
}

/// The relay sends no EOSE, and the stream wants no stored events.
#[tokio::test(flavor = "multi_thread")]
async fn live_events_arrive_from_a_relay_without_eose() {
    let keys = Keys::generate();
    let past = notes(&keys, 10, events::now() - 3_600);
    let relay = ScriptedRelay::holding(Script::on_req(OnReq::LiveNoEose), &past).await;
    let table = stream("s", &relay.url(), "down", "history = \"none\"");
    let gateway = builder("A").table(&table).start().await;
    poll_until("a subscription", FLOW, async || (live(&relay) > 0).then_some(())).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let new = events::note(&keys, "new");
    relay.tell(&new);
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    poll_until("the new one", Duration::from_secs(60), async || {
        (client.stored_ids(&[json!({})]).await == [new.id.to_hex()]).then_some(())
    })
    .await;
}

//! Tests what the backfill requests, by paging and by reconciliation (NIP-77).

use std::time::Duration;

use nostr_gateway_pipeline::config::LimitsConfig;
use nostr_gateway_protocol::limits::Limits;
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use super::{
    Gateway, Relay, events, eventually, gateway::PRIVATE_TOPIC, new_notes, notes, realistic_events,
    scripted::Script, stream, until,
};

/// Whether the backfill of a relay's only query is complete on the current connection.
fn is_caught_up(relay: &Value) -> bool {
    relay["catch_up"]["parts"] == 1 && relay["catch_up"]["done"] == 1
}

/// Creates a note whose id has at least eight leading zero bits (NIP-13), or has fewer.
fn mined(keys: &Keys, text: &str, has_work: bool) -> Event {
    let mut candidates = (0..).map(|n: u32| events::note(keys, &format!("{text} {n}")));
    candidates.find(|event| (event.id.to_bytes()[0] == 0) == has_work).unwrap()
}

#[tokio::test(start_paused = true)]
async fn limits_of_the_relay_document_are_respected() {
    let gateway = Gateway::start().await;
    let all = realistic_events(600, events::now() - 3_600);
    let limitation = json!({
        "max_limit": 30, "max_subscriptions": 2, "max_filters": 1, "max_message_length": 4_096,
        "min_pow_difficulty": 8,
    });
    let relay = Relay::new(Script { max_limit: 30, ..Script::default() }.limits(limitation), &all);
    // More authors than fit into a message.
    let keys = Keys::generate();
    let others = (0..149).map(|_| Keys::generate());
    let authors: Vec<String> =
        others.chain([keys.clone()]).map(|keys| keys.public_key().to_hex()).collect();
    let many = json!({"direction": "both", "filter": {"authors": authors}});
    gateway.apply(&[stream("all", &relay, json!({})), stream("many", &relay, many)]).await;
    gateway.has_exactly("town", &all).await;

    // Events that are too long for this relay or lack proof of work are not sent; others are.
    let fits = mined(&keys, "short", true);
    let long = mined(&keys, &"long ".repeat(2_000), true);
    gateway.publish(&[long, mined(&keys, "hardly any work", false), fits.clone()]).await;
    until("the fitting event is sent", || relay.ids().contains(&fits.id.to_hex())).await;
    let refused = json!({"pow": 1, "too-long": 1});
    gateway.wait_for_relay("many", |relay| relay["up"]["refused"] == refused).await;
    // The reasons are saved every few seconds.
    eventually(async || {
        let dropped = format!("{:?}", gateway.setup.sending.dropped("many".into()).await.unwrap());
        let has_both = dropped.contains("is less than 8") && dropped.contains("limit of 4096");
        if has_both { Ok(()) } else { Err(dropped) }
    })
    .await;
    let counts = relay.counts();
    assert_eq!(counts.verb("EVENT"), 1, "{:?}", counts.events);
    assert!(counts.subscriptions <= 2, "{} subscriptions at once", counts.subscriptions);
    assert!(counts.max_message_len <= 4_096, "a message of {} bytes", counts.max_message_len);
    for request in counts.requests.iter().filter(|request| request[0] == "REQ") {
        assert!(request[3].is_null(), "more than one filter: {request}");
        assert!(request[2]["limit"].as_u64().is_none_or(|limit| limit <= 30), "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_fills_a_topic_that_it_gets_later() {
    let gateway = Gateway::with_topics(&["town", "market", "harbor"]).await;
    let old = notes(30, events::now() - 3 * 86_400);
    let relay = Relay::new(Script::default(), &old);
    let into = |topics: &[&str]| [stream("news", &relay, json!({ "topics": topics }))];
    gateway.apply(&into(&["town"])).await;
    gateway.wait_for_relay("news", is_caught_up).await;

    gateway.apply(&into(&["town", "market"])).await;
    gateway.has_exactly("market", &old).await;
    gateway.wait_for_relay("news", is_caught_up).await;

    gateway.apply(&[]).await;
    gateway.apply(&into(&["harbor"])).await;
    gateway.has_exactly("harbor", &old).await;
}

/// Events that are missed later are always fetched.
#[tokio::test(start_paused = true)]
async fn history_limits_the_first_backfill() {
    let cases = [
        ("hour-paged", "1h", "paging"),
        ("none-paged", "none", "paging"),
        ("hour-reconciled", "1h", "negentropy"),
        ("none-reconciled", "none", "negentropy"),
    ];
    let gateway = Gateway::with_topics(&cases.map(|(name, ..)| name)).await;
    let recent = notes(140, events::now() - 600);
    let stored = [notes(20, events::now() - 7_200), recent.clone()].concat();
    let (mut relays, mut streams) = (Vec::new(), Vec::new());
    for (name, history, way) in cases {
        let script = if way == "paging" { Script::default() } else { Script::with_negentropy() };
        let relay = Relay::new(script, &stored);
        streams.push(stream(name, &relay, json!({"topics": [name], "history": history})));
        relays.push(relay);
    }
    // With few local events, the gateway would use paging.
    gateway.import("hour-reconciled", &recent[..120]).await;
    gateway.apply(&streams).await;
    for (name, ..) in cases {
        gateway.wait_for_relay(name, |relay| relay["state"] == "live").await;
    }
    let wanted = |history: &str, later: &[Event]| match history {
        "none" => later.to_vec(),
        _ => [&recent[..], later].concat(),
    };
    let mut later = new_notes(1);
    relays.iter().for_each(|relay| relay.publish(&later[0]));
    for (name, history, _) in cases {
        gateway.has_exactly(name, &wanted(history, &later)).await;
    }
    later.extend(new_notes(1));
    for relay in &relays {
        relay.store(&later[1]);
        relay.hang_up();
    }
    for (name, history, way) in cases {
        gateway.has_exactly(name, &wanted(history, &later)).await;
        gateway.wait_for_relay(name, |relay| relay["catch_up"]["way"] == way).await;
    }
    assert!(relays[2].counts().verb("NEG-OPEN") >= 2);
}

/// Events that the gateway's own limits reject do not end the connection.
#[tokio::test(start_paused = true)]
async fn locally_rejected_events_are_fetched_only_once() {
    const DAY: u64 = 86_400;
    let limits = Limits { max_past_s: 30 * DAY, ..Limits::from(&LimitsConfig::default()) };
    let gateway = Gateway::with_limits(&["paging", "negentropy"], limits).await;
    let (keys, now) = (Keys::generate(), events::now());
    let yesterday = (now - DAY).to_string();
    let expired = (0..1_500)
        .map(|n| events::event(&keys, 1, "", &[&["expiration", &yesterday]], now - 2_000 - n));
    // Nearly all of these are older than the expired events.
    let good: Vec<Event> =
        (0..50).map(|n| events::event(&keys, 1, "good", &[], now - n * 1_000)).collect();
    let stored: Vec<Event> =
        expired.chain(notes(200, now - 40 * DAY)).chain(good.clone()).collect();
    // With few local events, the gateway would use paging.
    let local = notes(120, now - 100);
    gateway.import("negentropy", &local).await;
    let cases = [
        ("paging", Relay::new(Script::default(), &stored), good.clone()),
        ("negentropy", Relay::new(Script::with_negentropy(), &stored), [good, local].concat()),
    ];
    let streams: Vec<Value> = cases
        .iter()
        .map(|(name, relay, _)| stream(name, relay, json!({"topics": [name]})))
        .collect();
    gateway.apply(&streams).await;
    for (name, relay, wanted) in &cases {
        gateway.has_exactly(name, wanted).await;
        let status = gateway.wait_for_relay(name, is_caught_up).await;
        assert_eq!(status["catch_up"]["way"], *name, "{status}");
        let counts = relay.counts();
        assert_eq!(counts.connections, 1, "{status}");
        // Events that are too old are not requested. Probes read up to an eighth again.
        assert!(status["catch_up"]["fetched"].as_u64() <= Some(1_550), "{name}: {status}");
        assert!(counts.events_sent < 1_650 * 9 / 8, "{name}: {} were sent", counts.events_sent);
    }

    // Right after a large download, probes would be long.
    tokio::time::sleep(Duration::from_secs(300)).await;
    let missed = notes(1, now - 50);
    for (name, relay, wanted) in &cases {
        let before = relay.counts().events_sent;
        relay.store(&missed[0]);
        relay.hang_up();
        gateway.has_exactly(name, &[&wanted[..], &missed[..]].concat()).await;
        gateway.wait_for_relay(name, is_caught_up).await;
        let again = relay.counts().events_sent - before;
        // Without NIP-77, looking back reads the last six hours again, and probes up to a quarter more.
        let max = if *name == "paging" { 1_550 * 5 / 4 } else { 10 };
        assert!(again <= max, "{name}: {again} were sent for one that was missing");
    }
}

#[tokio::test(start_paused = true)]
async fn events_newer_than_the_filter_are_not_requested() {
    let gateway = Gateway::start().await;
    let all = notes(100, events::now() - 10_000);
    let relay = Relay::new(Script::default(), &all);
    let end = all[90].created_at.as_secs();
    let settings = json!({"topics": [], "filter": {"kinds": [1], "until": end}});
    gateway.apply(&[stream("s", &relay, settings)]).await;
    gateway.wait_for("s", |status| status["new"] == 10).await;
    // One second more, for relays that treat `until` as exclusive.
    let is_wide = |filter: &Value| {
        filter["kinds"] == json!([1]) && filter["until"].as_u64().is_none_or(|at| at > end + 1)
    };
    for request in relay.counts().requests {
        assert!(!request.as_array().unwrap()[2..].iter().any(is_wide), "{request}");
    }
}

/// Reconciliation would reveal the ids of events in a private topic.
#[tokio::test(start_paused = true)]
async fn private_topics_are_never_reconciled_with_relays() {
    let gateway = Gateway::with_topics(&[PRIVATE_TOPIC]).await;
    let relay = Relay::new(Script::with_negentropy(), &notes(120, events::now() - 10_000));
    gateway.apply(&[stream("s", &relay, json!({"topics": [PRIVATE_TOPIC]}))]).await;
    gateway.wait_for("s", |status| status["new"] == 120).await;
    gateway.wait_for_relay("s", |relay| relay["catch_up"]["completed_at"].is_u64()).await;
    relay.hang_up();
    until("the gateway has reconnected", || relay.counts().connections == 2).await;
    let again = gateway
        .wait_for_relay("s", |relay| {
            relay["state"] == "live" && relay["catch_up"]["way"].is_string()
        })
        .await;
    assert_eq!(again["catch_up"]["way"], "paging", "{again}");
    assert_eq!(relay.counts().verb("NEG-OPEN"), 0);
    // It fetches new events and a small overlap, but not everything.
    assert!(again["catch_up"]["fetched"].as_u64().unwrap() < 120, "{again}");
}

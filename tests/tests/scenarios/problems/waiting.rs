//! Tests the view of waiting events, which `waiting`, `where`, `delete` and `ban` share.

use nostr_gateway::pipeline::problems::ProblemCode;
use nostr_gateway_tests::{
    Gateway, RawClient, ScriptedRelay,
    events::{self, now},
    poll_until,
};
use nostr_sdk::{Event, Keys, ToBech32};
use serde_json::{Value, json};

use super::{
    plugins::with_holding_plugins,
    support::{
        DAY_S, MINUTE, arrives, codes, publish, relay_list, run, stopped_relay, with_outbox,
    },
    topics::{moved, reply_to_unknown},
};
use crate::{
    bridge::stream,
    common::plugin_host::note,
    plugin_jobs::{ask, connect, hold, wait_until_stored},
    sharing::locate,
    sync_differences::with_clock,
};

/// The entries of `waiting` for one event.
async fn waits(gateway: &Gateway, event: &Event) -> Vec<Value> {
    let reply = gateway.command(&["waiting", "--json"]).await.json();
    let all = reply["events"].as_array().unwrap();
    assert_eq!(reply["total"], all.len());
    all.iter().filter(|wait| wait["id"] == event.id.to_hex()).cloned().collect()
}

/// Waits until the event is in a queue, and its cause has these words.
async fn wait_in(gateway: &Gateway, event: &Event, queue: &str, words: &str) -> Value {
    poll_until(&format!("it waits in {queue} for {words}"), MINUTE, async || {
        let has_words = |wait: &Value| wait["waits_for"].as_str().unwrap().contains(words);
        waits(gateway, event)
            .await
            .into_iter()
            .find(|wait| wait["queue"] == queue && has_words(wait))
    })
    .await
}

/// A gateway with all five queues, whose relays are away.
struct Queues {
    gateway: Gateway,
    owner: Keys,
    own: ScriptedRelay,
    bridged: ScriptedRelay,
}

impl Queues {
    async fn start() -> Self {
        let (own, bridged, owner) =
            (stopped_relay().await, stopped_relay().await, Keys::generate());
        let bridge = stream("bridge", &bridged.url(), "up", "filter = { kinds = [7] }");
        let mut gateway = moved(with_outbox(&owner).table(&bridge)).await;
        gateway.interrupt().await;
        let gateway = gateway.restart_with(with_holding_plugins).await;
        publish(&gateway, &relay_list(&owner, &[&own])).await;
        Self { gateway, owner, own, bridged }
    }

    /// Puts a new event into each queue. Returns them with the queue's name, and words of the cause.
    async fn fill(&self, text: &str) -> [(Event, &'static str, String); 5] {
        let Self { gateway, owner, own, bridged } = self;
        let like = events::event(&Keys::generate(), 7, text, &[], now());
        let all = [
            (note(&format!("hold {text}")), "review", "ask".to_owned()),
            (note(&format!("wait {text}")), "job", "one".to_owned()),
            (reply_to_unknown(owner), "sharing", "den".to_owned()),
            // With the reason for the failed attempt, after which the entry stays the same.
            (events::note(owner, text), "delivery", format!("{} (", own.url())),
            (like, "stream", bridged.url()),
        ];
        for (event, queue, words) in &all {
            let url = if event.pubkey == owner.public_key() {
                gateway.url()
            } else {
                gateway.topic_url("town")
            };
            RawClient::connect(&url).await.publish(event).await;
            wait_in(gateway, event, queue, words).await;
        }
        all
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_queue_says_what_an_event_waits_for_and_what_ends_it() {
    let mut queues = Queues::start().await;
    let all = queues.fill("gate").await;
    let gateway = &queues.gateway;
    let text = run(gateway, "waiting").await;
    for (event, queue, words) in &all {
        let wait = wait_in(gateway, event, queue, words).await;
        let since = wait["since"].as_u64().unwrap();
        assert!((event.created_at.as_secs()..=now()).contains(&since), "{wait}");
        let place = gateway.command(&["where", &event.id.to_hex()]).await;
        let is_held = matches!(*queue, "review" | "job");
        assert_eq!(place.code, Some(is_held.into()), "{place:?}");
        let said = if is_held { &place.stderr } else { &place.stdout };
        for part in ["has waited", words, wait["ends"].as_str().unwrap()] {
            assert!(said.contains(part) && text.contains(part), "{part}: {said}\n{text}");
        }
        if !is_held {
            let waits = locate(gateway, event).await["waits"].take();
            assert_eq!(waits.as_array().unwrap().len(), 1, "{waits}");
            for field in ["id", "queue", "ends"] {
                assert_eq!(waits[0][field], wait[field]);
            }
        }
    }

    run(gateway, &format!("review approve {}", all[0].0.id)).await;
    ask(&mut connect(gateway).await, "now set gate release").await;
    run(gateway, "topic confirm --share-answers den").await;
    queues.own.restart().await;
    queues.bridged.restart().await;
    poll_until("no event is waiting", MINUTE, async || {
        (run(gateway, "waiting").await == "no event is waiting\n").then_some(())
    })
    .await;
    for (event, ..) in &all {
        assert_eq!(locate(gateway, event).await["waits"], json!([]));
    }
    assert!(all[2..4].iter().all(|(event, ..)| queues.own.ids().contains(&event.id.to_hex())));
    assert_eq!(queues.bridged.ids(), events::ids([&all[4].0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_and_ban_end_every_wait_at_once() {
    let mut queues = Queues::start().await;
    let gateway = &queues.gateway;
    let remove = async |event: &Event, command: String| {
        run(gateway, &command).await;
        assert_eq!(json!(waits(gateway, event).await), json!([]), "{command}");
        let place = gateway.command(&["where", &event.id.to_hex()]).await;
        assert!(place.code == Some(1) && !place.stderr.contains("waited"), "{command}: {place:?}");
    };
    let kept = queues.fill("kept").await;
    for (event, ..) in queues.fill("deleted").await {
        remove(&event, format!("delete {} --yes", json!({"ids": [event.id]}))).await;
    }
    for (event, ..) in queues.fill("banned").await {
        remove(&event, format!("ban {} --event", event.id)).await;
    }
    for (event, queue, words) in &kept {
        wait_in(gateway, event, queue, words).await;
        if event.pubkey != queues.owner.public_key() {
            remove(event, format!("ban {}", event.pubkey.to_bech32().unwrap())).await;
        }
    }

    run(gateway, "topic confirm --share-answers den").await;
    queues.own.restart().await;
    for (event, ..) in &kept[2..4] {
        arrives(&queues.own, event).await;
    }
    assert_eq!(queues.own.ids().len(), 3, "these two and the relay list");
    assert_eq!(gateway.command(&["waiting", "--json"]).await.json()["failed"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs faketime"]
async fn a_week_with_the_gateway_off_counts_against_no_event() {
    let (mut own, owner) = (stopped_relay().await, Keys::generate());
    let mut gateway = with_holding_plugins(with_outbox(&owner)).start().await;
    let (for_review, for_job) = (note("hold this"), note("wait gate"));
    let for_relay = events::note(&owner, "before the holidays");
    let mut client = connect(&gateway).await;
    client.publish_rejected(&for_review, "blocked").await;
    hold(&mut client, &for_job).await;
    publish(&gateway, &relay_list(&owner, &[&own])).await;
    publish(&gateway, &for_relay).await;
    let before = wait_in(&gateway, &for_relay, "delivery", &own.url()).await;
    gateway.sigkill().await;

    let gateway = gateway.restart_with(|builder| with_clock(builder, 8 * DAY_S)).await;
    // The job runs again without a decision, which is when an old event is rejected.
    let mut client = connect(&gateway).await;
    ask(&mut client, "now set gate undecided").await;
    poll_until("the job has run", MINUTE, async || {
        ask(&mut client, "now get wait gate").await.contains("undecided").then_some(())
    })
    .await;
    let after = wait_in(&gateway, &for_relay, "delivery", &own.url()).await;
    assert_eq!(after["since"], before["since"]);
    wait_in(&gateway, &for_review, "review", "").await;
    // An owner's relay has only seconds, which a slow machine may have used up.
    let codes = codes(&gateway).await;
    assert!(codes.iter().all(|code| *code == ProblemCode::DeliveryWaiting), "{codes:?}");

    ask(&mut client, "now set gate release").await;
    own.restart().await;
    wait_until_stored(&mut client, &for_job).await;
    arrives(&own, &for_relay).await;
}

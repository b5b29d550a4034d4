//! Tests what must stay out of the list.

use std::fs;

use nostr_gateway::pipeline::problems::ProblemCode;
use nostr_gateway_tests::{
    ScriptedRelay,
    events::{event, note, now},
    free_port,
    plugins::replace,
    poll_until,
    scripted::{OnEvent, OnReq, Script},
};
use nostr_sdk::Keys;
use serde_json::json;

use super::support::{
    DAY_S, Ended, MINUTE, after_running_for, arrives, codes, listed, problems, publish, relay,
    relay_list, run, stopped_relay, with_outbox,
};
use crate::{
    bridge::stream,
    common::sharing::{builder, npub},
    sharing::locate,
};

pub async fn an_offline_machine_has_one_line() -> [Ended; 1] {
    let mut relays = [stopped_relay().await, stopped_relay().await, stopped_relay().await];
    let ([own, first, second], owner) = (&relays, Keys::generate());
    let lists = format!("lists = ['http://127.0.0.1:{}/list']", free_port());
    let gateway = with_outbox(&owner)
        .table(&stream("first", &first.url(), "both", ""))
        .table(&stream("second", &second.url(), "both", ""))
        .install_shipped_plugin("blocklist", &lists, &["downloads"])
        .start()
        .await;
    let written = note(&owner, "on the train");
    publish(&gateway, &relay_list(&owner, &[own])).await;
    publish(&gateway, &written).await;

    let mut offline = listed(&gateway, ProblemCode::Offline, "", "offline").await;
    // By now, the delivery and both streams would have their own lines.
    poll_until("the note has waited long", MINUTE, async || {
        assert_eq!(codes(&gateway).await, [ProblemCode::Offline]);
        (now() > written.created_at.as_secs() + 22).then_some(())
    })
    .await;
    assert!(offline.run_command(&gateway).await.contains("offline"));
    run(&gateway, "plugin disable blocklist").await;
    for relay in &mut relays {
        relay.restart().await;
    }
    for relay in &relays {
        arrives(relay, &written).await;
    }
    [offline.ends(&gateway).await]
}

async fn refusing(text: &str) -> ScriptedRelay {
    let (req, event) = (OnReq::Closed(text.to_owned()), OnEvent::Refuse(text.to_owned()));
    ScriptedRelay::start(Script { req, event, ..Script::default() }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_relays_of_mentioned_people_show_only_in_where() {
    let (own, owner, friend) = (relay().await, Keys::generate(), Keys::generate());
    // Two dead relays would be taken for a missing network, if they counted.
    let (dead, closed) = (stopped_relay().await, stopped_relay().await);
    let (paid, strict) = (refusing("restricted: pay").await, refusing("invalid: no").await);
    own.store(&relay_list(&friend, &[&dead, &closed, &paid, &strict]));
    let gateway = with_outbox(&owner).start().await;
    let mention = event(&owner, 1, "hello", &[&["p", &friend.public_key().to_hex()]], now());
    publish(&gateway, &relay_list(&owner, &[&own])).await;
    publish(&gateway, &mention).await;
    poll_until("each relay was tried", MINUTE, async || {
        let place = locate(&gateway, &mention).await;
        let deliveries = place["deliveries"].as_array().unwrap().iter();
        (deliveries.filter(|delivery| delivery["detail"] != "").count() == 4).then_some(())
    })
    .await;

    let gateway = after_running_for(gateway, 2 * DAY_S).await;
    assert_eq!(problems(&gateway).await, []);
    let place = run(&gateway, &format!("where {}", mention.id)).await;
    for words in [&dead.url(), "restricted: pay", "invalid: no"] {
        assert!(place.contains(words), "{place}");
    }
    // Nor do they count when the gateway gives up.
    let gateway = after_running_for(gateway, 6 * DAY_S).await;
    poll_until("the deliveries have ended", MINUTE, async || {
        (gateway.command(&["waiting", "--json"]).await.json()["total"] == 0).then_some(())
    })
    .await;
    assert_eq!(problems(&gateway).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_relays_of_followed_people_and_an_empty_topic_show_only_in_details() {
    let (own, owner, friend) = (relay().await, Keys::generate(), Keys::generate());
    let (dead, paid) = (stopped_relay().await, refusing("restricted: pay").await);
    own.store(&relay_list(&owner, &[&own]));
    own.store(&relay_list(&friend, &[&dead, &paid]));
    own.store(&event(&owner, 3, "", &[&["p", &friend.public_key().to_hex()]], now() - 60));
    let gateway = builder("A").start().await;
    let on = format!("timeline on {} --allow-private-relays --relay {}", npub(&owner), own.url());
    run(&gateway, &on).await;
    let timeline =
        async || gateway.command_after_edit(&["timeline", "status", "--json"]).await.json();
    poll_until("the details name both relays", MINUTE, async || {
        let details = timeline().await["details"].to_string();
        [&dead, &paid].iter().all(|relay| details.contains(&relay.url())).then_some(())
    })
    .await;

    // A bridge that fails later shows when the timeline's relays would have been listed.
    let control = stream("control", &stopped_relay().await.url(), "down", "");
    let config = fs::read_to_string(gateway.config_file()).unwrap();
    replace(&gateway.config_file(), format!("{config}\n{control}").as_bytes());
    let away = listed(&gateway, ProblemCode::StreamAway, "control", "").await;
    assert_eq!(problems(&gateway).await.len(), 1, "only {:?}", away.problem);
    assert_eq!(timeline().await["problems"], json!([]));
    assert_eq!(gateway.topic_status("town").await["state"], "alone");
}

//! Tests that what waited to be sent or reviewed still waits after a restore.

use nostr_gateway_tests::{
    Gateway, REPLY_TIMEOUT, RawClient,
    events::{self, event, note, now},
    poll_until,
    scripted::OnEvent,
};
use nostr_sdk::Keys;
use serde_json::json;

use super::support::{
    admin_on, answer_to, in_review, json_of, publish_waiting, restore_in_place, waiting_in,
};
use crate::{
    plugin_review::with_plugin,
    private_people::run,
    private_topics::{self, becomes},
    problems::support::{arrives, backup, publish, relay, relay_list, with_outbox},
    sharing::{in_topic, wait_until_located},
};

async fn wait_until_relays_are_chosen(gateway: &Gateway) {
    poll_until("no event waits for relay lists", REPLY_TIMEOUT, async || {
        let waiting = run(gateway, "waiting").await;
        (!waiting.contains("the relay lists of")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deliveries_go_on_after_a_restore_and_ended_ones_are_not_repeated() {
    let mut own = relay().await;
    let owner = Keys::generate();
    let mut gateway = with_outbox(&owner).start().await;
    let list = relay_list(&owner, &[&own]);
    let [sent, deleted, regretted, failed, pending, marker] =
        ["sent", "deleted", "regretted", "failed", "pending", "marker"]
            .map(|text| note(&owner, text));
    let deletion = event(&owner, 5, "", &[&["e", &regretted.id.to_hex()]], now());
    publish(&gateway, &list).await;
    publish(&gateway, &regretted).await;
    wait_until_located(&gateway, &regretted, "/deliveries/0/state", "delivered").await;
    own.stop();
    publish(&gateway, &sent).await;
    publish(&gateway, &deleted).await;
    let file = backup(&gateway, "").await;

    run(&gateway, &format!("delete {} --yes", json!({"ids": [deleted.id]}))).await;
    own.restart().await;
    wait_until_located(&gateway, &sent, "/deliveries/0/state", "delivered").await;
    own.change(|script| script.event = OnEvent::Refuse("invalid: not today".to_owned()));
    publish(&gateway, &failed).await;
    wait_until_located(&gateway, &failed, "/deliveries/0/state", "failed").await;
    own.stop();
    own.change(|script| script.event = OnEvent::Store);
    publish(&gateway, &pending).await;
    publish(&gateway, &deletion).await;

    restore_in_place(&mut gateway, &file).await;
    let mut gateway = gateway.restart().await;
    let undelivered = events::ids([&pending, &deletion]);
    // The outbox queues an event for its relays before it ends the wait for their lists, so both can be listed.
    let mut waiting = waiting_in(&gateway, "delivery").await;
    waiting.dedup();
    assert_eq!(waiting, undelivered);
    wait_until_relays_are_chosen(&gateway).await;
    assert_eq!(waiting_in(&gateway, "delivery").await, undelivered);

    restore_in_place(&mut gateway, &file).await;
    own.restart().await;
    let gateway = gateway.restart().await;
    arrives(&own, &pending).await;
    arrives(&own, &deletion).await;
    let failures = json_of(&gateway, "waiting").await["failed"].take();
    assert_eq!(failures.as_array().unwrap().len(), 1, "{failures}");
    assert_eq!(failures[0]["id"], failed.id.to_hex());
    run(&gateway, "problem retry delivery_failed").await;
    arrives(&own, &failed).await;
    publish(&gateway, &marker).await;
    arrives(&own, &marker).await;
    let received = own.counts().events;
    assert_eq!(received.get(&sent.id.to_hex()), Some(&1));
    assert_eq!(received.get(&deleted.id.to_hex()), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn held_events_and_waiting_answers_outlive_a_restore() {
    let mut gateway = admin_on(with_plugin("").default_sharing("town")).await;
    let owner = Keys::generate();
    gateway.add_owner(&owner).await;
    let [old_target, new_target, old_held, new_held, deferred] =
        ["old", "new", "hold old", "hold new", "deferred"]
            .map(|text| note(&Keys::generate(), text));
    let answers = [&old_target, &new_target].map(|target| answer_to(&owner, target));
    let mut root = RawClient::connect(&gateway.url()).await;
    publish_waiting(&mut root, &answers[0]).await;
    let mut town = RawClient::connect(&gateway.topic_url("town")).await;
    town.publish_rejected(&old_held, "blocked").await;
    let file = backup(&gateway, "").await;
    publish_waiting(&mut root, &answers[1]).await;
    let mut den = RawClient::connect(&gateway.topic_url("den")).await;
    den.publish_rejected(&new_held, "blocked").await;
    // The first note of an author is shared after five seconds.
    root.publish_accepted(&deferred).await;
    gateway.sigkill().await;

    for _ in 0..2 {
        restore_in_place(&mut gateway, &file).await;
    }
    let gateway = gateway.restart().await;
    wait_until_located(&gateway, &deferred, "/topics/0/name", "town").await;
    assert_eq!(waiting_in(&gateway, "sharing").await, events::ids(&answers));
    in_review(&gateway, &[&old_held, &new_held]).await;

    run(&gateway, &format!("review approve {} {}", old_held.id, new_held.id)).await;
    let targets = [old_target, new_target];
    private_topics::publish(&gateway, &targets).await;
    becomes(&gateway, &[&targets[..], &answers, &[new_held]].concat()).await;
    assert_eq!(in_topic(&gateway, "town").await, events::ids([&old_held, &deferred]));
}

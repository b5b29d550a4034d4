//! Tests queries to neighbors: events of followed authors, lookups of clients, and what is never asked for.

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    common::sync::{SOON, held, notes},
    obsolete_copies::has,
    sync::knowing,
};

const LONG_AGO_S: u64 = 40 * 86_400;

fn builder(name: &str, topics: &[&str]) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name).topics(topics)
}

/// A gateway in `town` and `cats`, with these events in `cats`.
async fn holder(name: &str, events: &[Event]) -> Gateway {
    let gateway = builder(name, &["town", "cats"]).start().await;
    publish(&gateway, "cats", events).await;
    gateway
}

async fn start_beside(builder: GatewayBuilder, neighbors: &[&Gateway]) -> Gateway {
    let gateway = knowing(builder, neighbors).await.start().await;
    gateway.wait_for_neighbors("town", neighbors.len(), SOON).await;
    gateway
}

fn owned_by(owner: &Keys) -> GatewayBuilder {
    let owners = format!(r#"["{}"]"#, owner.public_key().to_hex());
    builder("asker", &["town"]).set("relay", "owners", &owners)
}

async fn publish(gateway: &Gateway, topic: &str, events: &[Event]) {
    let mut client = RawClient::connect(&gateway.topic_url(topic)).await;
    for event in events {
        client.publish_accepted(event).await;
    }
}

fn by_id(event: &Event) -> Value {
    json!({"ids": [event.id.to_hex()]})
}

fn profile_of(keys: &Keys) -> Value {
    json!({"authors": [keys.public_key().to_hex()], "kinds": [0]})
}

/// Counts the stored events of an author. A count causes no lookup.
async fn count(gateway: &Gateway, author: &Keys) -> u64 {
    let filter = json!({"authors": [author.public_key().to_hex()]});
    RawClient::connect(&gateway.url()).await.count(&[filter]).await
}

async fn wait_for_count(gateway: &Gateway, author: &Keys, expected: u64) {
    poll_until("the author's events are there", SOON, async || {
        (count(gateway, author).await == expected).then_some(())
    })
    .await;
}

/// Looks up the events one by one until one is found, because a new neighbor may still refuse the first.
async fn wait_for_lookups(gateway: &Gateway, author: &Keys, events: &[Event]) {
    let (mut client, mut events) = (RawClient::connect(&gateway.url()).await, events.iter());
    poll_until("a lookup succeeds", SOON, async || {
        if let Some(event) = events.next() {
            client.stored_ids(&[by_id(event)]).await;
        }
        (count(gateway, author).await > 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn following_brings_all_events_from_a_topic_that_is_not_joined() {
    let [owner, friend, stranger] = [(); 3].map(|()| Keys::generate());
    // More than one page.
    let mut all = notes(&friend, 600, "cat");
    all.push(events::event(&friend, 1, "old", &[], events::now() - LONG_AGO_S));
    all.push(events::note(&stranger, "not followed"));
    let holder = holder("holder", &all).await;
    let asker = start_beside(owned_by(&owner), &[&holder]).await;

    let list =
        events::event(&owner, 3, "", &[&["p", &friend.public_key().to_hex()]], events::now());
    publish(&asker, "town", std::slice::from_ref(&list)).await;
    wait_for_count(&asker, &friend, 601).await;
    assert_eq!(count(&asker, &stranger).await, 0);
    assert_eq!(held(&asker).await, [list.id.to_hex()], "nothing found has entered `town`");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_gets_the_old_follow_list_of_its_owner_and_then_the_follows() {
    let (owner, friend, at) = (Keys::generate(), Keys::generate(), events::now() - LONG_AGO_S);
    let list = events::event(&owner, 3, "", &[&["p", &friend.public_key().to_hex()]], at);
    let all = [list, events::event(&friend, 0, "{}", &[], at)];
    let holder = holder("holder", &[]).await;
    publish(&holder, "town", &all).await;
    let asker = start_beside(owned_by(&owner), &[&holder]).await;
    wait_for_count(&asker, &friend, 1).await;
    assert_eq!(held(&asker).await, held(&holder).await, "they are in the shared topic");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_parent_and_profile_reach_the_open_subscription() {
    let (author, other) = (Keys::generate(), Keys::generate());
    let first = notes(&other, 200, "first");
    let parent = events::event(&author, 1, "parent", &[], events::now() - LONG_AGO_S);
    let profile = events::event(&author, 0, "{}", &[], events::now() - LONG_AGO_S);
    let holder = holder("holder", &first).await;
    publish(&holder, "cats", &[parent.clone(), profile.clone()]).await;
    let asker = start_beside(builder("asker", &["town"]), &[&holder]).await;
    wait_for_lookups(&asker, &other, &first).await;

    let mut client = RawClient::connect(&asker.url()).await;
    for (name, filter, event) in
        [("parent", by_id(&parent), &parent), ("profile", profile_of(&author), &profile)]
    {
        assert!(client.req(name, &[filter]).await.is_empty());
        assert_eq!(client.live(name).await["id"], event.id.to_hex());
    }
    assert!(held(&asker).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_private_is_asked_for_or_answered() {
    let [secret, first, last] = [(); 3].map(|()| Keys::generate());
    let [tagged, mentioned, at_url, hidden] =
        ["tagged", "mentioned", "at the URL", "hidden"].map(|text| events::note(&secret, text));
    let profile = events::event(&secret, 0, "{}", &[], events::now());
    let (firsts, marker) = (notes(&first, 200, "first"), events::note(&last, "last"));
    let holder = holder("holder", &firsts).await;
    let public = [tagged.clone(), mentioned.clone(), at_url.clone(), profile, marker.clone()];
    publish(&holder, "cats", &public).await;
    holder.command(&["topic", "create", "attic", "--private"]).await.assert_success();
    publish(&holder, "attic", std::slice::from_ref(&hidden)).await;
    let imported = events::note(&secret, "imported without topics");
    let file = holder.config_file().with_extension("jsonl");
    std::fs::write(&file, events::json(&imported)).unwrap();
    holder.command(&["import", file.to_str().unwrap(), "--no-topics"]).await.assert_success();
    assert!(has(&holder.url(), &imported).await);

    let asker = start_beside(builder("asker", &["town"]), &[&holder]).await;
    asker.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let (id, key) = (tagged.id.to_hex(), secret.public_key().to_hex());
    let text = format!("see {}", mentioned.id.to_hex());
    let reply =
        events::event(&Keys::generate(), 1, &text, &[&["e", &id], &["p", &key]], events::now());
    publish(&asker, "den", &[reply]).await;
    wait_for_lookups(&asker, &first, &firsts).await;

    RawClient::connect(&asker.topic_url("den")).await.stored_ids(&[by_id(&at_url)]).await;
    let mut client = RawClient::connect(&asker.url()).await;
    for filter in
        [by_id(&tagged), by_id(&mentioned), profile_of(&secret), by_id(&hidden), by_id(&imported)]
    {
        client.stored_ids(&[filter]).await;
    }
    // Lookups are answered in order.
    client.stored_ids(&[by_id(&marker)]).await;
    wait_for_count(&asker, &last, 1).await;
    assert_eq!(count(&asker, &secret).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_side_can_be_turned_off() {
    let owner = Keys::generate();
    let open = holder("open", &[events::note(&owner, "open")]).await;
    let closed = builder("closed", &["town", "dogs"]).set("sync", "answer_neighbors", "false");
    let closed = closed.start().await;
    publish(&closed, "dogs", &[events::note(&owner, "closed")]).await;
    let silent =
        start_beside(owned_by(&owner).set("sync", "ask_neighbors", "false"), &[&open]).await;

    // It starts last, so its result marks the time by which the others would have theirs.
    let asker = start_beside(owned_by(&owner), &[&closed, &open]).await;
    wait_for_count(&asker, &owner, 1).await;
    RawClient::connect(&asker.url()).await.expect_silence().await;
    assert_eq!((count(&asker, &owner).await, count(&silent, &owner).await), (1, 0));
}

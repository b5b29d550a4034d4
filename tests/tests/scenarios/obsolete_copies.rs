//! Tests that requests and newer versions reach every copy, and no further audience.

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, ReferenceRelay, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::{
    GATEWAY,
    common::sync::{SOON, publish},
    sync::{becomes, knowing},
};

/// With an owner, other local authors stay strangers, so no query for follows brings their events.
pub fn builder(name: &str, owner: &Keys) -> GatewayBuilder {
    let owners = format!("[{:?}]", owner.public_key().to_hex());
    GatewayBuilder::new(GATEWAY, name).default_sharing("town").set("relay", "owners", &owners)
}

/// A new author, and her gateway in `town` and `cats`.
async fn home() -> (Keys, Gateway) {
    let alice = Keys::generate();
    let gateway = builder("A", &alice).set("topics", "join", r#"["town", "cats"]"#).start().await;
    (alice, gateway)
}

/// Another owner's gateway, which shares the first of its topics.
async fn neighbor(of: &Gateway, topics: &[&str]) -> Gateway {
    let gateway =
        knowing(builder("B", &Keys::generate()).topics(topics), &[of]).await.start().await;
    gateway.wait_for_neighbors(topics[0], 1, SOON).await;
    gateway
}

pub async fn create_den(gateway: &Gateway) {
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
}

pub fn deletion(author: &Keys, target: &Event) -> Event {
    events::event(author, 5, "", &[&["e", &target.id.to_hex()]], events::now())
}

pub fn profile(author: &Keys, age_s: u64) -> Event {
    events::event(author, 0, "{}", &[], events::now() - age_s)
}

/// Publishes an event that must be accepted, and returns the text of the OK.
pub async fn send(url: &str, event: &Event) -> String {
    let (is_accepted, text) = RawClient::connect(url).await.publish(event).await;
    assert!(is_accepted, "{text}");
    text
}

/// A count causes no lookup.
pub async fn has(url: &str, event: &Event) -> bool {
    RawClient::connect(url).await.count(&[json!({"ids": [event.id.to_hex()]})]).await == 1
}

pub async fn wait_for(gateway: &Gateway, present: &[&Event], absent: &[&Event]) {
    for (all, is_stored) in [(present, true), (absent, false)] {
        for event in all {
            let what = format!("stored is {is_stored}: {}", events::json(event));
            poll_until(&what, SOON, async || {
                (has(&gateway.url(), event).await == is_stored).then_some(())
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn looked_up_copies_are_deleted_and_replaced() {
    let (alice, a) = home().await;
    let (b, cats) = (neighbor(&a, &["town"]).await, a.topic_url("cats"));
    // A answers only peers that it knows as neighbors.
    a.wait_for_neighbors("town", 1, SOON).await;
    b.command(&["topic", "sync", "town"]).await.assert_success();
    let (note, old, new) = (events::note(&alice, "oops"), profile(&alice, 60), profile(&alice, 0));
    send(&cats, &note).await;
    send(&cats, &old).await;
    let filters = [
        json!({"ids": [note.id.to_hex()]}),
        json!({"kinds": [0], "authors": [alice.public_key().to_hex()]}),
    ];
    let mut client = RawClient::connect(&b.url()).await;
    // Lookups begin up to a second after the first neighbor.
    poll_until("the note is looked up", SOON, async || {
        client.stored_ids(&filters).await.contains(&note.id.to_hex()).then_some(())
    })
    .await;
    wait_for(&b, &[&note, &old], &[]).await;
    send(&cats, &deletion(&alice, &note)).await;
    send(&cats, &new).await;
    wait_for(&b, &[&new], &[&note, &old]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_from_before_the_window_reach_a_returning_holder() {
    let ((alice, a), leaver) = (home().await, Keys::generate());
    let age_s = 40 * 86_400;
    let at = events::now() - age_s;
    let [note, kept, vanished] = [(&alice, "oops"), (&alice, "kept"), (&leaver, "bye")]
        .map(|(author, text)| events::event(author, 1, text, &[], at - 60));
    let (old, new) = (profile(&alice, age_s + 60), profile(&alice, age_s));
    let holder = builder("B", &Keys::generate());
    let mut b = holder.clone().start().await;
    publish(&b, &[&note, &kept, &vanished, &old].map(Event::clone)).await;
    assert!(b.interrupt().await.success());
    let request = events::event(&alice, 5, "", &[&["e", &note.id.to_hex()]], at);
    let vanish = events::event(&leaver, 62, "", &[&["relay", "ALL_RELAYS"]], at);
    publish(&a, &[request, vanish, new.clone()]).await;
    let b = knowing(holder, &[&a]).await.start().await;
    wait_for(&b, &[&new], &[&note, &old, &vanished]).await;
    assert!(has(&b.url(), &kept).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_arrives_after_its_update_is_deleted() {
    let (alice, a) = home().await;
    let b = neighbor(&a, &["town", "dogs"]).await;
    let [late, marker] = ["late", "marker"].map(|text| events::note(&alice, text));
    send(&b.topic_url("dogs"), &marker).await;
    for note in [&late, &marker] {
        send(&a.topic_url("cats"), &deletion(&alice, note)).await;
    }
    // Updates arrive in order.
    wait_for(&b, &[], &[&marker]).await;
    send(&b.topic_url("dogs"), &late).await;
    wait_for(&b, &[], &[&late]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_device_deletes_a_note_of_a_topic_that_it_has_not_joined() {
    let (alice, desktop) = home().await;
    let note = events::note(&alice, "oops");
    send(&desktop.topic_url("cats"), &note).await;
    let laptop = knowing(builder("laptop", &alice), &[&desktop]).await.start().await;
    wait_for(&laptop, &[&note], &[]).await;
    send(&laptop.url(), &deletion(&alice, &note)).await;
    wait_for(&desktop, &[], &[&note]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_after_leaving_reaches_the_topic_after_rejoining() {
    let ((_, a), bob) = (home().await, Keys::generate());
    let b = knowing(builder("B", &bob).default_sharing("dogs"), &[&a]).await.start().await;
    b.command(&["topic", "join", "cats"]).await.assert_success();
    let note = events::note(&bob, "oops");
    send(&b.topic_url("cats"), &note).await;
    wait_for(&a, &[&note], &[]).await;
    b.command(&["topic", "leave", "cats"]).await.assert_success();
    let text = send(&b.url(), &deletion(&bob, &note)).await;
    assert!(text.ends_with("this gateway is not in one of their topics"), "{text}");
    b.command(&["topic", "join", "cats"]).await.assert_success();
    wait_for(&a, &[], &[&note]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_with_mixed_targets_stays_private_and_the_ok_says_so() {
    let (alice, a) = home().await;
    create_den(&a).await;
    let [public, private] = ["public", "private"].map(|text| events::note(&alice, text));
    send(&a.topic_url("town"), &public).await;
    send(&a.topic_url("den"), &private).await;
    let ids = events::ids([&public, &private]);
    let request = events::event(&alice, 5, "", &[&["e", &ids[0]], &["e", &ids[1]]], events::now());
    assert_eq!(
        send(&a.url(), &request).await,
        "the request does not reach all copies of its targets: it would reveal private events; \
         send a separate request for each event"
    );
    wait_for(&a, &[], &[&public, &private]).await;
    assert!(has(&a.topic_url("den"), &request).await);
    assert!(!has(&a.topic_url("town"), &request).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn edits_within_the_wait_for_a_private_copy_reach_the_topic() {
    let (alice, a) = home().await;
    let (b, start) = (neighbor(&a, &["cats"]).await, events::now() - 10);
    let version =
        |name: &str, n: u64| events::event(&alice, 30_023, "", &[&["d", name]], start + n);
    let [edited, deleted] = ["edited", "deleted"].map(|name| version(name, 1));
    send(&a.topic_url("cats"), &edited).await;
    send(&a.topic_url("cats"), &deleted).await;
    wait_for(&b, &[&edited, &deleted], &[]).await;
    // From now on, this program's events on `/` wait.
    create_den(&a).await;
    send(&a.topic_url("den"), &events::note(&alice, "hello")).await;
    let address = format!("30023:{}:deleted", alice.public_key().to_hex());
    let request = events::event(&alice, 5, "", &[&["a", &address]], events::now());
    let (newest, mut client) = (version("edited", 3), RawClient::connect(&a.url()).await);
    for event in [&version("edited", 2), &newest, &version("deleted", 2), &request] {
        client.publish_accepted(event).await;
    }
    wait_for(&b, &[&newest, &request], &[&edited, &deleted]).await;
    assert!(has(&a.topic_url("cats"), &newest).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_requests_of_a_stranger_stay_out_of_a_private_topic() {
    let (alice, a) = home().await;
    let (outside, den) = (neighbor(&a, &["town"]).await, a.topic_url("den"));
    create_den(&a).await;
    let (old, new) = (profile(&alice, 60), profile(&alice, 0));
    for (topic, event) in [("town", &old), ("den", &old), ("town", &new)] {
        send(&a.topic_url(topic), event).await;
    }
    for request in [&old, &new].map(|target| deletion(&Keys::generate(), target)) {
        send(&outside.topic_url("town"), &request).await;
        wait_for(&a, &[&request], &[]).await;
        assert!(!has(&den, &request).await);
    }
    assert!(has(&den, &new).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_brought_profile_stays_public_in_a_private_topic() {
    let (alice, a) = home().await;
    let (b, brought) = (neighbor(&a, &["town"]).await, profile(&alice, 86_400));
    let relay = ReferenceRelay::start(std::slice::from_ref(&brought)).await;
    a.command(&["owner", "bring", &alice.public_key().to_hex(), &relay.url()])
        .await
        .assert_success();
    create_den(&a).await;
    send(&a.topic_url("den"), &brought).await;
    let mut page = RawClient::connect_from_page(&a.url(), "https://client.example").await;
    assert_eq!(page.stored_ids(&[json!({"kinds": [0]})]).await, [brought.id.to_hex()]);
    page.publish_accepted(&brought).await;
    becomes(&b, &[brought.id.to_hex()]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_request_with_an_unknown_target_does_not_follow_a_public_one() {
    let (alice, a) = home().await;
    create_den(&a).await;
    let [public, unknown] = ["public", "private"].map(|text| events::note(&alice, text));
    send(&a.topic_url("town"), &public).await;
    let ids = events::ids([&public, &unknown]);
    let request = events::event(&alice, 5, "", &[&["e", &ids[0]], &["e", &ids[1]]], events::now());
    assert!(send(&a.topic_url("den"), &request).await.contains("does not reach all copies"));
    assert!(has(&a.topic_url("den"), &request).await);
    assert!(!has(&a.topic_url("town"), &request).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_to_vanish_returns_after_an_unban() {
    let (alice, a) = home().await;
    let (b, key) = (neighbor(&a, &["town"]).await, alice.public_key().to_hex());
    let request = events::event(&alice, 62, "", &[&["relay", "ALL_RELAYS"]], events::now());
    send(&a.url(), &request).await;
    wait_for(&b, &[&request], &[]).await;
    for command in ["ban", "unban"] {
        b.command(&[command, &key, "--key"]).await.assert_success();
    }
    wait_for(&b, &[&request], &[]).await;
}

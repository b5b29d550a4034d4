//! Tests the search for relay lists: nobody counts as having none while it may still arrive.

use std::time::Duration;

use nostr_sdk::Keys;
use serde_json::json;
use tokio::time::sleep;

use super::{DAY_S, Scene, hex, note_at, settled};
use crate::tests::{Gateway, Relay, events, scripted::Script};

/// The relay handles one message at a time, and four of them must fit into the timeout for an answer.
const SLOW_ANSWER: Duration = Duration::from_secs(2);

/// Whether a request to the relay has named one of these people.
fn was_asked_about(relay: &Relay, people: &[Keys]) -> bool {
    let requests = json!(relay.counts().requests).to_string();
    people.iter().any(|person| requests.contains(&hex(person)))
}

#[tokio::test(start_paused = true)]
async fn an_index_relay_that_is_polled_is_waited_for() {
    let mut scene = Scene::new(Gateway::start().await);
    let limits = json!({"max_subscriptions": 2, "max_filters": 1});
    scene.index.change(|script| {
        *script = Script { delay: SLOW_ANSWER, ..Script::default() }.limits(limits);
    });
    let [first, second] = [(); 2].map(|()| Relay::empty());
    let here = Vec::from_iter((0..110).map(|_| scene.friend(&[&first])));
    let there = Vec::from_iter((0..110).map(|_| scene.friend(&[&second])));
    // The follow list is not there yet when the index relay first has sent all that it has.
    scene.resume().await;
    scene.own.publish(&scene.follow_list(0));
    settled(&scene.gateway).await;
    assert!(was_asked_about(&first, &here));
    assert!(!was_asked_about(&first, &there));
    assert!(!was_asked_about(&second, &here));
}

#[tokio::test(start_paused = true)]
async fn an_empty_index_relay_does_not_end_the_search_at_a_slow_one() {
    let mut scene = Scene::new(Gateway::start().await);
    let [empty, popular, home] = [(); 3].map(|()| Relay::empty());
    scene.stream["discover"] = json!([empty.url(), scene.index.url()]);
    scene.index.change(|script| script.delay = SLOW_ANSWER);
    let ann = scene.friend(&[&home]);
    let bob = scene.friend(&[]);
    empty.store(&events::event(&bob, 10_002, "", &[&["r", &popular.url()]], events::now() - DAY_S));
    let listless = scene.friend(&[]);
    empty.store(&scene.follow_list(34 * DAY_S));
    let notes = [note_at(&home, &ann, DAY_S), note_at(&popular, &listless, DAY_S)];
    scene.start().await;
    assert_eq!(scene.gateway.count_stored(&notes).await, 2);
    assert!(!was_asked_about(&popular, &[ann]));
}

#[tokio::test(start_paused = true)]
async fn a_dead_index_relay_is_not_waited_for() {
    let mut scene = Scene::new(Gateway::start().await);
    let [dead, popular] = [(); 2].map(|()| Relay::empty());
    dead.go_offline();
    scene.stream["discover"] = json!([dead.url(), scene.index.url()]);
    scene.friend(&[&popular]);
    let listless = scene.friend(&[]);
    let note = note_at(&popular, &listless, DAY_S);
    let started_at = events::now();
    scene.start().await;
    assert_eq!(scene.gateway.count_stored(&[note]).await, 1);
    assert!(events::now() - started_at < 60);
}

#[tokio::test(start_paused = true)]
async fn a_new_follow_waits_for_an_index_relay_that_is_briefly_away() {
    let mut scene = Scene::new(Gateway::start().await);
    let [popular, home] = [(); 2].map(|()| Relay::empty());
    scene.friend(&[&popular]);
    scene.start().await;

    scene.index.go_offline();
    let ann = scene.friend(&[&home]);
    let note = note_at(&home, &ann, DAY_S);
    scene.own.publish(&scene.follow_list(60));
    sleep(Duration::from_secs(10)).await;
    scene.index.go_online();
    scene.gateway.has_stored(&[note]).await;
    assert!(!was_asked_about(&popular, &[ann]));

    // If it stays away, the most used relays are asked after all.
    scene.index.go_offline();
    let bob = scene.friend(&[]);
    let note = note_at(&popular, &bob, DAY_S);
    scene.own.publish(&scene.follow_list(0));
    scene.gateway.has_stored(&[note]).await;
}

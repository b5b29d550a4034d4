//! Tests that a timeline gets deletions from the relays that it no longer reads, or has only searched.

use std::time::Duration;

use nostr_sdk::{Event, Keys};
use serde_json::json;
use tokio::time::sleep;

use super::{DAY_S, HOUR_S, Scene, context::quote, hex, note_at};
use crate::tests::{Gateway, Relay, context::aged};

fn deletion(author: &Keys, target: &Event) -> Event {
    aged(author, 5, &[&["e", &target.id.to_hex()]], 0)
}

/// Stops the timeline for longer than its history.
async fn return_after_a_month(scene: &Scene) {
    scene.gateway.apply(&[]).await;
    sleep(Duration::from_secs(35 * DAY_S)).await;
    scene.resume().await;
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_only_a_search_has_led_to_is_visited_while_its_notes_are_stored() {
    let mut scene = Scene::new(Gateway::start().await);
    let [home, hinted, in_vain] = [(); 3].map(|()| Relay::empty());
    let (ann, stranger) = (scene.friend(&[&home]), scene.stranger(&[]));
    let quoted = [90, 91].map(|days| note_at(&hinted, &stranger, days * DAY_S));
    quoted.iter().for_each(|note| home.store(&quote(&ann, note, &hinted.url())));
    home.store(&quote(&ann, &aged(&stranger, 1, &[], 9), &in_vain.url()));
    scene.start().await;
    scene.gateway.has_stored(&quoted).await;

    let unwanted = [deletion(&stranger, &aged(&stranger, 1, &[], 7)), aged(&stranger, 1, &[], 0)];
    unwanted.iter().for_each(|event| hinted.store(event));
    for (note, left) in quoted.iter().zip([1, 0]) {
        hinted.store(&deletion(&stranger, note));
        return_after_a_month(&scene).await;
        assert_eq!(scene.gateway.count_stored(&quoted).await, left);
    }
    assert_eq!(scene.gateway.count_stored(&unwanted).await, 0);

    // The searches for missing notes go on, but they name no author.
    let count_named =
        |relay: &Relay| json!(relay.counts().requests).to_string().matches(&hex(&stranger)).count();
    let before = count_named(&hinted);
    return_after_a_month(&scene).await;
    assert_eq!([&hinted, &in_vain].map(count_named), [before, 0]);
}

#[tokio::test(start_paused = true)]
async fn the_relays_of_a_former_follow_are_visited_while_the_notes_are_stored() {
    for has_context in [true, false] {
        let mut scene = Scene::new(Gateway::start().await);
        scene.stream["context"] = has_context.into();
        let [home, first, second] = [(); 3].map(|()| Relay::empty());
        scene.friend(&[&home]);
        let former = scene.friend(&[&first, &second]);
        let notes = [DAY_S, 2 * DAY_S].map(|age_s| note_at(&first, &former, age_s));
        notes.iter().for_each(|note| second.store(note));
        scene.start().await;
        assert_eq!(scene.gateway.count_stored(&notes).await, 2);

        scene.follows.pop();
        scene.own.publish(&scene.follow_list(0));
        sleep(Duration::from_secs(300)).await;
        assert_eq!(first.counts().open + second.counts().open, 0);

        // Only one of them has delivered the notes first.
        first.store(&deletion(&former, &notes[0]));
        second.store(&deletion(&former, &notes[1]));
        return_after_a_month(&scene).await;
        assert_eq!(scene.gateway.count_stored(&notes).await, 0, "context: {has_context}");

        let connections = || first.counts().connections + second.counts().connections;
        let before = connections();
        return_after_a_month(&scene).await;
        assert_eq!(connections(), before, "context: {has_context}");
        scene.gateway.apply(&[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_an_author_has_left_still_brings_the_deletions_of_notes_and_answers() {
    let mut scene = Scene::new(Gateway::start().await);
    let [old, new] = [(); 2].map(|()| Relay::empty());
    let (ann, fan) = (scene.friend(&[&old]), Keys::generate());
    let notes = [DAY_S, 2 * DAY_S].map(|age_s| note_at(&old, &ann, age_s));
    let reply = aged(&fan, 1, &[&["e", &notes[1].id.to_hex()]], HOUR_S);
    old.store(&reply);
    scene.start().await;
    let deleted = [notes[0].clone(), reply];
    assert_eq!(scene.gateway.count_stored(&deleted).await, 2);

    scene.index.publish(&aged(&ann, 10_002, &[&["r", &new.url()]], 0));
    sleep(Duration::from_secs(HOUR_S)).await;
    old.store(&deletion(&ann, &deleted[0]));
    old.store(&deletion(&fan, &deleted[1]));
    sleep(Duration::from_secs(DAY_S + HOUR_S)).await;
    assert_eq!(scene.gateway.count_stored(&deleted).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_the_user_has_named_and_removed_is_not_contacted_again() {
    let mut scene = Scene::new(Gateway::start().await);
    let [home, named, new] = [(); 3].map(|()| Relay::empty());
    let ann = scene.friend(&[&home, &named]);
    let notes = [note_at(&scene.own, &ann, DAY_S), note_at(&named, &scene.owner, DAY_S)];
    scene.stream["fallback"] = json!([named.url()]);
    scene.start().await;
    assert_eq!(scene.gateway.count_stored(&notes).await, 2);

    scene.index.publish(&aged(&scene.owner, 10_002, &[&["r", &new.url()]], 0));
    scene.index.publish(&aged(&ann, 10_002, &[&["r", &home.url()]], 0));
    sleep(Duration::from_secs(HOUR_S)).await;
    scene.stream["fallback"] = json!([]);
    let connections = || scene.own.counts().connections + named.counts().connections;
    let before = connections();
    scene.restart().await;
    return_after_a_month(&scene).await;
    assert_eq!(connections(), before);
}

#[tokio::test(start_paused = true)]
async fn a_former_relay_is_left_alone_only_while_its_address_is_not_allowed() {
    let mut scene = Scene::new(Gateway::start().await);
    let old = Relay::empty();
    let former = scene.friend(&[&old]);
    let note = [note_at(&old, &former, DAY_S)];
    scene.start().await;
    scene.follows.pop();
    scene.own.publish(&scene.follow_list(0));
    sleep(Duration::from_secs(300)).await;

    old.store(&deletion(&former, &note[0]));
    for is_allowed in [false, true] {
        scene.stream["allow_private_relays"] = is_allowed.into();
        scene.restart().await;
        assert_eq!(scene.gateway.count_stored(&note).await, usize::from(!is_allowed));
    }
}

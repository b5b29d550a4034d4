//! Tests from where a timeline takes context, and which requests to delete it asks for.

use std::time::Duration;

use nostr_sdk::{Event, Keys};
use serde_json::json;
use tokio::time::sleep;

use super::{DAY_S, HOUR_S, Scene, hex, note_at};
use crate::tests::{
    Gateway, Relay,
    context::{aged, answer},
    eventually,
    gateway::PRIVATE_TOPIC,
    scripted::{OnConnect, Script},
};

pub fn quote(author: &Keys, quoted: &Event, hint: &str) -> Event {
    aged(author, 1, &[&["q", &quoted.id.to_hex(), hint, &quoted.pubkey.to_hex()]], 60)
}

#[tokio::test(start_paused = true)]
async fn answers_come_from_the_read_relays_whether_these_are_open_or_visited() {
    for max_relays in [2, 100] {
        let mut scene = Scene::new(Gateway::start().await);
        scene.stream["max_relays"] = max_relays.into();
        scene.stream["fallback"] = json!([]);
        let [outbox, inbox] = [(); 2].map(|()| Relay::empty());
        let ann = scene.friend_with_marks(&[(&outbox, "write"), (&inbox, "read")]);
        let notes = [DAY_S, 20 * DAY_S].map(|age_s| note_at(&outbox, &ann, age_s));
        let answers = notes.each_ref().map(|note| answer(&Keys::generate(), 1, note, HOUR_S));
        answers.iter().for_each(|answer| inbox.store(answer));
        scene.start().await;
        assert_eq!(scene.gateway.count_stored(&answers).await, 2);

        // A note that arrives ten days late, and a new answer to an old one.
        let late = aged(&ann, 1, &[], 10 * DAY_S);
        let answers = [(&late, 9 * DAY_S), (&notes[1], 0)]
            .map(|(note, age_s)| answer(&Keys::generate(), 7, note, age_s));
        answers.iter().for_each(|answer| inbox.store(answer));
        outbox.publish(&late);
        sleep(Duration::from_secs(DAY_S + HOUR_S)).await;
        scene.gateway.has_stored(&answers).await;
    }
}

#[tokio::test(start_paused = true)]
async fn quoted_notes_and_bookmarks_come_by_hints_and_relay_lists() {
    let mut scene = Scene::new(Gateway::start().await);
    let [home, hinted, listed, far] = [(); 4].map(|()| Relay::empty());
    let ann = scene.friend(&[&home]);
    let by_hint = note_at(&hinted, &scene.stranger(&[]), 90 * DAY_S);
    let by_list = note_at(&listed, &scene.stranger(&[(&listed, "")]), 90 * DAY_S);
    let bookmarked = note_at(&far, &scene.stranger(&[]), 90 * DAY_S);
    home.store(&quote(&ann, &by_hint, &hinted.url()));
    home.store(&quote(&ann, &by_list, ""));
    scene.own.store(&aged(
        &scene.owner,
        10_003,
        &[&["e", &bookmarked.id.to_hex(), &far.url()]],
        60 * DAY_S,
    ));
    scene.start().await;
    scene.gateway.has_stored(&[by_hint, by_list, bookmarked]).await;
}

#[tokio::test(start_paused = true)]
async fn a_hinted_relay_that_is_away_is_tried_again_but_not_forever() {
    let mut scene = Scene::new(Gateway::start().await);
    let [home, restarting] = [(); 2].map(|()| Relay::empty());
    let dead = Relay::new(Script { connect: OnConnect::HangUp, ..Script::default() }, &[]);
    let ann = scene.friend(&[&home]);
    let quoted = note_at(&restarting, &scene.stranger(&[]), 90 * DAY_S);
    let lost = note_at(&dead, &scene.stranger(&[]), 90 * DAY_S);
    home.store(&quote(&ann, &quoted, &restarting.url()));
    home.store(&quote(&ann, &lost, &dead.url()));
    restarting.go_offline();
    scene.start().await;
    sleep(Duration::from_secs(60)).await;
    restarting.go_online();
    scene.gateway.has_stored(&[quoted]).await;

    sleep(Duration::from_secs(5 * HOUR_S)).await;
    assert_eq!(dead.counts().connections, 3);
}

#[tokio::test(start_paused = true)]
async fn neither_a_stranger_nor_a_private_note_leads_to_a_request_elsewhere() {
    let mut scene = Scene::new(Gateway::with_topics(&[PRIVATE_TOPIC]).await);
    let [home, trap] = [(); 2].map(|()| Relay::empty());
    let ann = scene.friend(&[&home]);
    let stranger = scene.stranger(&[(&trap, "")]);
    let [bait, secret] = [1, 2].map(|age_s| note_at(&trap, &stranger, age_s));
    let tags: [&[&str]; 2] = [
        &["p", &hex(&scene.owner)],
        &["e", &bait.id.to_hex(), &trap.url(), "root", &hex(&stranger)],
    ];
    let mention = aged(&stranger, 1, &tags, 60);
    scene.own.store(&mention);
    scene.start().await;
    scene.gateway.import(PRIVATE_TOPIC, &[quote(&ann, &secret, &trap.url())]).await;
    scene.restart().await;
    sleep(Duration::from_secs(HOUR_S)).await;
    assert_eq!(scene.gateway.count_stored(&[mention]).await, 1);
    assert_eq!(trap.counts().connections, 0);
    let requests = json!([&home, &scene.own, &scene.index].map(|relay| relay.counts().requests));
    assert!(!requests.to_string().contains(&secret.id.to_hex()));
}

#[tokio::test(start_paused = true)]
async fn hints_lead_to_at_most_a_hundred_new_relays_a_day() {
    let mut scene = Scene::new(Gateway::start().await);
    let home = Relay::empty();
    let ann = scene.friend(&[&home]);
    for number in 0..150 {
        let quoted = aged(&ann, 1, &[], 90 * DAY_S + number);
        home.store(&quote(&ann, &quoted, &format!("ws://host{number}.example.org")));
    }
    scene.start().await;
    sleep(Duration::from_secs(HOUR_S)).await;
    let tried = |number| {
        scene.gateway.setup.relays.get(&format!("ws://host{number}.example.org")).is_unreachable()
    };
    assert_eq!((0..150).filter(|number| tried(*number)).count(), 100);
}

#[tokio::test(start_paused = true)]
async fn only_the_requests_of_followed_people_and_of_fetched_authors_are_asked_for() {
    let mut scene = Scene::new(Gateway::start().await);
    let home = Relay::empty();
    let ann = scene.friend(&[&home]);
    let note = note_at(&home, &ann, DAY_S);
    let fans = [(); 3].map(|()| Keys::generate());
    let replies = fans.each_ref().map(|fan| answer(fan, 1, &note, HOUR_S));
    replies.iter().for_each(|reply| home.store(reply));
    scene.start().await;
    let is_deleted = async |reply: &Event| {
        let reply = std::slice::from_ref(reply);
        eventually(async || match scene.gateway.count_stored(reply).await {
            0 => Ok(()),
            _ => Err("the reply is still stored".to_owned()),
        })
        .await;
    };
    assert_eq!(scene.gateway.count_stored(&replies).await, 3);

    let before = home.counts().events_sent;
    home.publish(&answer(&Keys::generate(), 5, &note, 0));
    home.publish(&answer(&fans[0], 5, &replies[0], 0));
    is_deleted(&replies[0]).await;
    assert_eq!(home.counts().events_sent - before, 2, "both name a note or a person here");
    let stranger = Keys::generate();
    home.publish(&answer(&stranger, 5, &aged(&stranger, 1, &[], 9), 0));
    sleep(Duration::from_secs(5)).await;
    assert_eq!(home.counts().events_sent - before, 2);

    // One is deleted while the stream is stopped, and one after it has started again.
    scene.gateway.apply(&[]).await;
    home.store(&answer(&fans[1], 5, &replies[1], 0));
    sleep(Duration::from_secs(DAY_S)).await;
    scene.resume().await;
    is_deleted(&replies[1]).await;
    home.publish(&aged(&fans[2], 62, &[&["relay", "ALL_RELAYS"]], 0));
    is_deleted(&replies[2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_quoted_note_at_another_relay_comes_after_its_author_is_unbanned() {
    let mut scene = Scene::new(Gateway::start().await);
    let [home, hinted] = [(); 2].map(|()| Relay::empty());
    let (ann, stranger) = (scene.friend(&[&home]), scene.stranger(&[]));
    let quoted = [note_at(&hinted, &stranger, 90 * DAY_S)];
    home.store(&quote(&ann, &quoted[0], &hinted.url()));
    scene.gateway.set_banned(&hex(&stranger), true).await;
    scene.start().await;
    sleep(Duration::from_secs(900)).await;
    assert_eq!(scene.gateway.count_stored(&quoted).await, 0);

    scene.gateway.set_banned(&hex(&stranger), false).await;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(scene.gateway.count_stored(&quoted).await, 1);
}

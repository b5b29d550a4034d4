//! Tests how fast a timeline reads, and in which order.

use std::time::Duration;

use nostr_sdk::Event;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{DAY_S, Scene};
use crate::tests::{
    Gateway, Relay,
    context::aged,
    events,
    evidence::{heavy_answers, heavy_notes, mixed_notes, shared_relays, with_budget},
    scripted::{Document, Script},
};

/// A timeline of one friend, whose context takes about 200 filters at the relay.
async fn demanding_scene(relay: &Relay) -> Scene {
    let mut scene = Scene::new(Gateway::start().await);
    let friend = scene.friend(&[relay]);
    (0..1_200).for_each(|n| relay.store(&aged(&friend, 1, &[], 8 * DAY_S + n)));
    scene
}

fn with_short_messages(software: &str) -> Script {
    let document = json!({"software": software, "limitation": {"max_message_length": 2_000}});
    Script { document: Document::Json(document), ..Script::default() }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_program_is_read_at_once_and_a_strict_one_slowly() {
    for (software, minutes) in
        [("unknown", 0..2), ("https://github.com/bitvora/wot-relay", 50..200)]
    {
        let relay = Relay::new(with_short_messages(software), &[]);
        let scene = demanding_scene(&relay).await;
        let started_at = Instant::now();
        scene.start().await;
        let elapsed = started_at.elapsed();
        assert!(minutes.contains(&(elapsed.as_secs() / 60)), "{software}: {elapsed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unannounced_rate_limit_is_hit_only_a_few_times() {
    let mut script = with_short_messages("unknown");
    script.habits.filters_left = Some(100);
    let relay = Relay::new(script, &[]);
    demanding_scene(&relay).await.start().await;
    let counts = relay.counts();
    assert!(
        counts.filters > 150 && (1..=10).contains(&counts.disturbances),
        "{}",
        counts.disturbances
    );
}

#[tokio::test(start_paused = true)]
async fn all_arrives_from_a_relay_with_a_read_budget() {
    let relay = Relay::new(with_budget(true, Script::default()), &[]);
    let mut scene = Scene::new(Gateway::start().await);
    let notes = heavy_notes(&scene.friend(&[&relay]));
    let all = [heavy_answers(&notes), notes].concat();
    all.iter().for_each(|event| relay.store(event));

    scene.start().await;
    let is_complete = || scene.gateway.status("t")["fetching"].is_null();
    let deadline = Instant::now() + Duration::from_secs(900);
    while !is_complete() {
        assert!(Instant::now() < deadline, "{}", scene.gateway.status("t"));
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(scene.gateway.count_stored(&all).await, all.len());
}

#[tokio::test(start_paused = true)]
async fn all_arrives_when_another_device_has_used_the_read_budget() {
    for (name, script) in shared_relays() {
        let mut scene = Scene::new(Gateway::start().await);
        let relay = Relay::new(script, &[]);
        let notes = mixed_notes(&scene.friend(&[&relay]));
        notes.iter().for_each(|note| relay.store(note));

        scene.start().await;
        assert_eq!(scene.gateway.count_stored(&notes).await, notes.len(), "{name}");
        scene.gateway.apply(&[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_newest_notes_of_all_authors_come_first_and_the_status_has_an_estimate() {
    let script = Script { delay: Duration::from_secs(1), max_limit: 20, ..Script::default() };
    let relay = Relay::new(script, &[]);
    let mut scene = Scene::new(Gateway::start().await);
    let (mut new, mut old) = (Vec::<Event>::new(), Vec::<Event>::new());
    for n in 0..300 {
        let friend = scene.friend(&[&relay]);
        new.extend((n % 10 == 0).then(|| aged(&friend, 1, &[], 3_600 + n)));
        old.push(aged(&friend, 1, &[], 10 * DAY_S + n * 1_000));
    }
    new.iter().chain(&old).for_each(|note| relay.store(note));
    scene.index.store(&scene.follow_list(35 * DAY_S));
    scene.gateway.apply(std::slice::from_ref(&scene.stream)).await;

    let gateway = &scene.gateway;
    let deadline = events::now() + 600;
    while gateway.count_stored(&old).await < 100 {
        assert!(events::now() < deadline, "{}", gateway.status("t"));
        sleep(Duration::from_millis(500)).await;
    }
    assert_eq!(gateway.count_stored(&new).await, new.len());

    let progress = gateway.status("t")["fetching"].take();
    assert!((1..100).contains(&progress["percent"].as_u64().unwrap()), "{progress}");
    assert!((5..600).contains(&progress["remaining_s"].as_u64().unwrap()), "{progress}");
    super::settled(gateway).await;
    assert!(gateway.status("t")["fetching"].is_null());
}

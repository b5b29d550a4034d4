//! Tests how the parts share connections, take turns, and use what another has found out.

use std::time::Duration;

use nostr_sdk::Keys;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{HOUR, MINUTE, callers, habits::Habit, samples::hex, scene::Scene};
use crate::{
    relays::{Purpose, SendResult},
    tests::{
        events,
        gateway::PRIVATE_TOPIC,
        new_notes,
        outbox::{Outbox, send},
        scripted::Auth,
        stream, until,
    },
};

const MAX_DELIVERY_DELAY: Duration = Duration::from_secs(5);

/// Delivers a new note, and returns how long that took.
async fn deliver_note(scene: &Scene) -> Duration {
    let started_at = Instant::now();
    let outbox = Outbox::new(&scene.gateway, &scene.relay);
    let delivery = outbox.deliver(&new_notes(1), started_at + 10 * HOUR).await;
    assert_eq!(delivery.accepted.len(), 1, "{delivery:?}");
    started_at.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_timeline_and_the_outbox_use_at_most_two_connections() {
    let scene = Scene::new(Habit::none()).await;
    let use_outbox = async || {
        tokio::join!(callers::outbox_delivery(&scene), callers::outbox_lookup(&scene));
    };
    tokio::join!(callers::timeline(&scene), use_outbox());
    let connections = scene.relay.counts().connections;
    use_outbox().await;
    let counts = scene.relay.counts();
    assert!(counts.max_open <= 2, "{} connections at once", counts.max_open);
    assert_eq!(counts.connections, connections, "the outbox must use an open connection");
}

#[tokio::test(start_paused = true)]
async fn a_timeline_and_the_outbox_work_on_one_connection() {
    let scene = Scene::new(Habit::max_connections(1)).await;
    callers::timeline(&scene).await;
    assert!(deliver_note(&scene).await <= MAX_DELIVERY_DELAY);
    callers::outbox_lookup(&scene).await;
    sleep(HOUR).await;
    let counts = scene.relay.counts();
    assert!(counts.turned_away <= 6, "{} connections were turned away", counts.turned_away);
    assert_eq!(counts.connections - counts.turned_away, 1);
}

/// Runs a public stream and one with these settings at a relay that allows one connection.
async fn take_turns(mut settings: Value) {
    let mut habit = Habit::max_connections(1);
    // It sends a challenge, but lets every client read.
    habit.script.auth = Auth { to_read: false, to_write: settings["auth"] == true };
    let scene = Scene::new(habit).await;
    let [ann, bob] = [(); 2].map(|()| Keys::generate());
    let topic = settings["topics"][0].as_str().unwrap().to_owned();
    let [public, other] = [&ann, &bob].map(|keys| json!({"authors": [hex(keys)]}));
    settings["filter"] = other.clone();
    scene.add_stream(stream("public", &scene.relay, json!({"filter": public}))).await;
    scene.add_stream(stream("other", &scene.relay, settings)).await;

    let (mut of_ann, mut of_bob) = (Vec::new(), Vec::new());
    for round in ["first", "second", "third"] {
        for (keys, notes) in [(&ann, &mut of_ann), (&bob, &mut of_bob)] {
            notes.push(events::note(keys, round));
            scene.relay.publish(notes.last().unwrap());
        }
        scene.gateway.has_matching("town", public.clone(), &of_ann).await;
        let received = of_bob.len();
        scene.gateway.wait_for("other", |status| status["new"] == received).await;
    }
    let counts = scene.relay.counts();
    let admitted = counts.connections - counts.turned_away;
    assert!((3..=8).contains(&admitted), "{topic}: {admitted} connections for three rounds");
    assert!(counts.turned_away <= 2, "{} connections were turned away", counts.turned_away);
}

#[tokio::test(start_paused = true)]
async fn a_stream_into_a_private_topic_takes_turns() {
    take_turns(json!({"topics": [PRIVATE_TOPIC]})).await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_authenticates_takes_turns() {
    take_turns(json!({"topics": ["town"], "auth": true})).await;
}

#[tokio::test(start_paused = true)]
async fn a_note_does_not_wait_long_for_the_connection_of_a_private_topic() {
    let scene = Scene::new(Habit::max_connections(1)).await;
    scene.add_stream(stream("s", &scene.relay, json!({"topics": [PRIVATE_TOPIC]}))).await;
    scene.gateway.wait_for_relay("s", |relay| relay["state"] == "live").await;
    assert!(deliver_note(&scene).await <= MAX_DELIVERY_DELAY);
    // The stream gets the note on a third connection.
    scene.gateway.wait_for("s", |status| status["new"] == 1).await;
    let counts = scene.relay.counts();
    assert_eq!(counts.connections - counts.turned_away, 3);
}

#[tokio::test(start_paused = true)]
async fn a_pending_note_is_sent_when_a_stream_reaches_the_relay() {
    let scene = Scene::new(Habit::none()).await;
    scene.relay.go_offline();
    scene.add_stream(stream("s", &scene.relay, json!({}))).await;
    sleep(2 * HOUR).await;
    let outbox = Outbox::new(&scene.gateway, &scene.relay);
    assert!(outbox.visit(Purpose::Delivery).await.is_err());

    // Only the stream tries again.
    let mut reached = scene.gateway.setup.relays.reached();
    scene.relay.go_online();
    let deadline = Instant::now() + 10 * MINUTE;
    while scene.relay.counts().connections == 0 {
        assert!(Instant::now() < deadline, "the stream does not reconnect");
        sleep(Duration::from_secs(1)).await;
    }
    let delivery = async {
        assert!(reached.recv().await.unwrap().includes(&scene.relay.url()));
        send(&outbox.visit(Purpose::Delivery).await.unwrap(), &new_notes(1)[0]).await
    };
    let result = tokio::time::timeout(MAX_DELIVERY_DELAY, delivery).await;
    assert_eq!(result, Ok(SendResult::Accepted { is_new: true }));
}

#[tokio::test(start_paused = true)]
async fn a_pending_note_is_sent_when_the_network_returns() {
    let scene = Scene::new(Habit::none()).await;
    scene.relay.go_offline();
    let outage = async {
        sleep(2 * HOUR).await;
        scene.relay.go_online();
        scene.gateway.setup.relays.network_changed();
    };
    let (took, ()) = tokio::join!(deliver_note(&scene), outage);
    assert!(took <= 2 * HOUR + MAX_DELIVERY_DELAY, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn dead_connections_are_replaced_within_seconds_of_a_network_change() {
    let scene = Scene::new(Habit::none()).await;
    callers::stream_with_context(&scene).await;
    sleep(2 * MINUTE).await;
    let before = scene.relay.counts();
    scene.relay.freeze_connections();
    scene.gateway.setup.relays.network_changed();
    let changed_at = Instant::now();
    let are_replaced = || scene.relay.counts().connections >= before.connections + before.open;
    tokio::join!(deliver_note(&scene), until("new connections", are_replaced));
    assert!(changed_at.elapsed() <= Duration::from_secs(10), "{:?}", changed_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_dead_connection_of_a_visit_is_not_used_after_a_network_change() {
    let scene = Scene::new(Habit::none()).await;
    deliver_note(&scene).await;
    scene.relay.freeze_connections();
    scene.gateway.setup.relays.network_changed();
    let took = deliver_note(&scene).await;
    assert!(took <= MAX_DELIVERY_DELAY, "{took:?}");
}

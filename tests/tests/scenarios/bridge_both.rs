//! Tests bridges in both directions: all events arrive on all sides, without loops.

use std::time::Duration;

use nostr_gateway_tests::{
    Gateway, RawClient, ReferenceRelay, ScriptedRelay, events, flapping_relay::restart_and_compare,
    report, scripted::Script,
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    bridge::{assert_has_exactly, beside, meet, settled, stream},
    common::bridge::{FLOW, builder},
};

const QUIET: Duration = Duration::from_secs(4);

async fn publish(url: &str, count: usize, word: &str) -> Vec<Event> {
    let keys = Keys::generate();
    let mut client = RawClient::connect(url).await;
    let mut published = Vec::new();
    for n in 0..count {
        let event = events::note(&keys, &format!("{word} {n}"));
        client.publish_accepted(&event).await;
        published.push(event);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    published
}

/// Number of frames that these gateways have sent to their topics, with events or ids.
async fn gossiped(gateways: [&Gateway; 2]) -> u64 {
    let mut sum = 0;
    for gateway in gateways {
        sum += gateway.metric("nostr_gateway_frames_sent_total").await;
    }
    sum
}

/// Two gateways bridge the same relay and the same topic in both directions. All get every event, and the
/// relay gets each missing event once.
#[tokio::test(flavor = "multi_thread")]
async fn two_bridges_of_one_relay_cause_no_loops_or_duplicates() {
    const EACH: usize = 150;
    let relay = ScriptedRelay::start(Script::with_negentropy()).await;
    let both = stream("s", &relay.url(), "both", "");
    let a = builder("A").table(&both).start().await;
    let b = beside("B", &a).await.table(&both).start().await;
    meet([&a, &b]).await;
    let (url_a, url_b, url_relay) = (a.topic_url("town"), b.topic_url("town"), relay.url());
    let (of_a, of_b, of_relay) = tokio::join!(
        publish(&url_a, EACH, "at A"),
        publish(&url_b, EACH, "at B"),
        publish(&url_relay, EACH, "at the relay"),
    );
    let all = [of_a.clone(), of_b.clone(), of_relay.clone()].concat();
    assert_has_exactly("A", &url_a, &all, FLOW).await;
    assert_has_exactly("B", &url_b, &all, FLOW).await;
    assert_has_exactly("the relay", &relay.url(), &all, FLOW).await;

    // EVENT messages at the relay, including those of its own clients.
    let sent = settled("EVENT at the relay", QUIET, async || relay.counts().verb("EVENT")).await;
    let counts = relay.counts();
    let times = |events: &[Event]| -> u64 {
        events.iter().map(|event| counts.events.get(&event.id.to_hex()).copied().unwrap_or(0)).sum()
    };
    let (from_a, from_b, own) = (times(&of_a), times(&of_b), times(&of_relay));
    report(&format!(
        "{EACH} events at each of A, B and the relay: the relay was sent {from_a} of A's, {from_b} of \
         B's; {own} of its own"
    ));
    assert_eq!(sent, from_a + from_b + own);
    // The relay's own events are never sent back.
    assert_eq!(own, EACH as u64);
    // Each bridge skips events that are already on the relay when their delay is over. On a busy machine the
    // delay may be too short for some.
    let doubled = (from_a + from_b) - 2 * EACH as u64;
    assert!(doubled <= EACH as u64 / 5, "{doubled} of {} were sent twice", 2 * EACH);

    // Each connection delivered each event at most once, and nothing afterwards.
    let delivered =
        settled("what the relay sends", QUIET, async || relay.counts().events_sent).await;
    assert!(delivered <= 3 * 2 * 3 * EACH as u64 / 2, "the relay sent {delivered}");
    let transfers = || ["EVENT", "NEG-OPEN", "NEG-MSG"].map(|verb| relay.counts().verb(verb));
    let before = (gossiped([&a, &b]).await, transfers(), relay.counts().requests.len());
    tokio::time::sleep(QUIET).await;
    assert_eq!(transfers(), before.1, "the relay still gets messages");
    // A quiet subscription is tested, with a request for one event and its probe.
    let requests = relay.counts().requests.split_off(before.2);
    let is_test = |request: &Value| request[2]["limit"] == 1;
    assert!(requests.len() <= 8 && requests.iter().all(is_test), "{requests:?}");
    assert!(gossiped([&a, &b]).await - before.0 <= 4, "events are still gossiped");

    // The same holds after a reconnection.
    relay.hang_up();
    let late = publish(&url_b, 5, "after it").await;
    let all = [all, late].concat();
    assert_has_exactly("the relay", &relay.url(), &all, FLOW).await;
    assert_has_exactly("A", &url_a, &all, FLOW).await;
    let again = settled("EVENT at the relay", QUIET, async || relay.counts().verb("EVENT")).await;
    assert!(again - sent <= 15, "{} EVENTs for 5 events after a reconnection", again - sent);
}

/// A changed configuration file applies without a restart, and unchanged streams keep their connections.
#[tokio::test(flavor = "multi_thread")]
async fn a_config_reload_affects_only_changed_streams() {
    let (one, two) = (
        ScriptedRelay::start(Script::default()).await,
        ScriptedRelay::start(Script::default()).await,
    );
    let table = stream("one", &one.url(), "down", "");
    let gateway = builder("A").table(&table).start().await;
    let url = gateway.topic_url("town");
    let mut all = publish(&one.url(), 3, "before").await;
    assert_has_exactly("the topic", &url, &all, FLOW).await;
    let file = gateway.config_file();
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, format!("{text}\n{}", stream("two", &two.url(), "down", ""))).unwrap();
    all.extend(publish(&two.url(), 3, "of the new stream").await);
    assert_has_exactly("the topic", &url, &all, FLOW).await;
    // One of the connections is the publishing client.
    assert_eq!(one.counts().connections, 2, "the other stream reconnected");
    // An invalid file is reported and changes nothing.
    std::fs::write(&file, format!("{text}\n[[upstream]]\nname = \"x\"\nurls = [7]\n")).unwrap();
    gateway
        .log_line(FLOW, |line| line.contains("config.toml") && line.to_lowercase().contains("urls"))
        .await;
    all.extend(publish(&two.url(), 3, "with a broken file").await);
    assert_has_exactly("the topic", &url, &all, FLOW).await;
    assert_eq!((one.counts().connections, two.counts().connections), (2, 3));
    // Removing the stream closes its connection.
    std::fs::write(&file, &text).unwrap();
    nostr_gateway_tests::poll_until("the gateway disconnects from the relay", FLOW, async || {
        (two.counts().open == 0).then_some(())
    })
    .await;
    assert_eq!(one.counts().connections, 2, "the other stream reconnected");
}

/// A stream paused by command stays paused after a restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_paused_stream_transfers_nothing_until_resumed() {
    let relay = ScriptedRelay::start(Script::default()).await;
    let gateway = builder("A").table(&stream("s", &relay.url(), "both", "")).start().await;
    let mut all = publish(&relay.url(), 2, "before").await;
    let url = gateway.topic_url("town");
    assert_has_exactly("the topic", &url, &all, FLOW).await;
    gateway.command(&["upstream", "pause", "s"]).await.assert_success();
    nostr_gateway_tests::poll_until("the gateway disconnects from the relay", FLOW, async || {
        (relay.counts().open == 0).then_some(())
    })
    .await;
    let mut gateway = gateway;
    gateway.interrupt().await;
    let gateway = gateway.restart().await;
    all.extend(publish(&relay.url(), 2, "paused").await);
    all.extend(publish(&gateway.topic_url("town"), 2, "paused, at the gateway").await);
    tokio::time::sleep(Duration::from_secs(3)).await;
    let list = gateway.command(&["upstream", "list"]).await;
    assert!(list.stdout.contains("paused"), "{list:?}");
    assert_eq!(relay.counts().connections, 1 + 2, "a paused stream connected");
    gateway.command(&["upstream", "resume", "s"]).await.assert_success();
    assert_has_exactly("the topic", &gateway.topic_url("town"), &all, FLOW).await;
    nostr_gateway_tests::poll_until("the relay has them too", FLOW, async || {
        (relay.ids() == events::ids(&all)).then_some(())
    })
    .await;
    gateway
        .command(&["upstream", "pause", "elsewhere"])
        .await
        .assert_fails(1, &["elsewhere", "upstream list"]);
}

/// Restarts the relay repeatedly while events are published on both sides. Afterwards both sides have all of
/// them. `BRIDGE_RESTARTS` and `BRIDGE_EVENTS` set the numbers.
#[tokio::test(flavor = "multi_thread")]
async fn both_sides_converge_after_repeated_relay_restarts() {
    let number = |name: &str, default: usize| {
        std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
    };
    let (restarts, count) = (number("BRIDGE_RESTARTS", 6), number("BRIDGE_EVENTS", 2_000));
    let mut relay = ReferenceRelay::start(&[]).await;
    let gateway = builder("A").table(&stream("s", &relay.url(), "both", "")).start().await;
    let took = restart_and_compare(&mut relay, &gateway, "town", (restarts, count), FLOW).await;
    report(&format!("{restarts} restarts, {count} events on two sides: {took:?}"));
    let mut client = RawClient::connect(&gateway.url()).await;
    assert_eq!(client.count(&[json!({})]).await, count as u64);
}

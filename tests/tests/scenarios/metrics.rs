//! Tests that metrics exist from the start, tell the truth, and reveal nothing private.

use std::{collections::BTreeMap, time::Duration};

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, free_port, http};
use nostr_sdk::Keys;

use crate::{GATEWAY, common, private_topics, sync};

const SOON: Duration = Duration::from_secs(60);
const LAST_EVENT: &str = "nostr_gateway_last_event_timestamp_seconds";

/// All series with their labels, and their values.
pub async fn scrape(gateway: &Gateway) -> BTreeMap<String, f64> {
    let text = http::get(&gateway.admin, "/metrics").await.body;
    let samples = text.lines().filter(|line| !line.starts_with('#'));
    let samples = samples.map(|line| line.rsplit_once(' ').unwrap());
    samples.map(|(series, value)| (series.to_owned(), value.parse().unwrap())).collect()
}

/// A gateway with the topic `town`, a plugin, and a stream whose relay is down.
pub fn with_all_parts(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name)
        .topics(&["town"])
        .blocklist(&[], &["spam"])
        .set("plugins", "budget_ms", "5000")
        .upstream("news", &format!("ws://127.0.0.1:{}", free_port()), "town")
}

#[tokio::test(flavor = "multi_thread")]
async fn series_exist_before_their_first_use() {
    let a = with_all_parts("A").start().await;
    let fresh = scrape(&a).await;
    for series in [
        r#"events_total{origin="gossip",outcome="stored",reason=""}"#,
        r#"events_total{origin="client",outcome="refused",reason="blocked"}"#,
        r#"last_event_timestamp_seconds{origin="upstream"}"#,
        r#"frames_received_total{topic="town"}"#,
        r#"topic_delay_seconds_count{topic="town",path="live"}"#,
        r#"upstream_received_total{stream="news",outcome="new"}"#,
        r#"upstream_sent_total{stream="news",outcome="taken"}"#,
        r#"plugin_swaps_total{plugin="blocklist",result="refused"}"#,
        r#"evicted_total{cause="rule"}"#,
    ] {
        assert_eq!(fresh.get(&format!("nostr_gateway_{series}")), Some(&0.0), "{series}");
    }
    let value = |name: &str| fresh[&format!("nostr_gateway_{name}")];
    assert_eq!(value("healthy"), 1.0);
    assert!(value("database_bytes") > 0.0);
    assert!(0.0 < value("disk_free_bytes") && value("disk_free_bytes") < value("disk_size_bytes"));
    if cfg!(target_os = "linux") {
        assert!(value("memory_bytes") > 1e6 && value("cpu_seconds_total") > 0.0);
    }

    // Clients, a plugin, discovery, reconciliation, gossip and fetches.
    let keys = Keys::generate();
    let mut client = RawClient::connect(&a.topic_url("town")).await;
    client.publish_accepted(&events::note(&keys, "earlier")).await;
    client.publish_rejected(&events::note(&keys, "spam"), "blocked").await;
    client.send_text("not JSON").await;
    let b = sync::builder("B", &[&a]).await.start().await;
    b.wait_for_metric(r#"nostr_gateway_events_total{outcome="stored""#, 1, SOON).await;
    let live = [events::note(&keys, "small"), events::note(&keys, &"large ".repeat(2_000))];
    common::sync::publish(&b, &live).await;
    a.wait_for_metric("nostr_gateway_topic_delay_seconds_count", 2, SOON).await;
    let used = scrape(&a).await;
    let new: Vec<_> = used.keys().filter(|series| !fresh.contains_key(*series)).collect();
    assert!(new.is_empty(), "gateway/pipeline/src/metrics/series.rs lacks {new:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_delay_of_a_topic_is_the_age_of_its_recent_events() {
    let a = sync::builder("A", &[]).await.start().await;
    let b = sync::builder("B", &[&a]).await.topics(&[]).start().await;
    b.command(&["topic", "join", "town"]).await.assert_success();
    a.wait_for_neighbors("town", 1, SOON).await;
    let (keys, now) = (Keys::generate(), events::now());
    let dated = [now - 130, now - 3_600, now + 300].map(|at| events::event(&keys, 1, "", &[], at));
    common::sync::publish(&a, &dated).await;
    b.wait_for_metric("nostr_gateway_topic_delay_skipped_total", 2, SOON).await;
    b.wait_for_metric("nostr_gateway_topic_delay_seconds_count", 1, SOON).await;
    let delay = b.metric("nostr_gateway_topic_delay_seconds_sum").await;
    assert!((130..=130 + events::now() - now).contains(&delay), "{delay}");
    assert_eq!(b.metric(r#"nostr_gateway_topic_delay_skipped_total{cause="old""#).await, 1);
    assert_eq!(a.metric("nostr_gateway_topic_delay_seconds_count").await, 0, "its own events");

    b.command(&["topic", "leave", "town"]).await.assert_success();
    assert!(scrape(&b).await.keys().all(|series| !series.contains("town")));
}

#[tokio::test]
async fn the_time_of_the_last_event_survives_a_crash() {
    let mut gateway = GatewayBuilder::new(GATEWAY, "last").start().await;
    let before = events::now();
    let old = events::event(&Keys::generate(), 1, "old", &[], before - 5_000);
    RawClient::connect(&gateway.url()).await.publish_accepted(&old).await;
    let of_clients = format!(r#"{LAST_EVENT}{{origin="client""#);
    let at = gateway.metric(&of_clients).await;
    assert!((before..=events::now()).contains(&at), "{at}");
    gateway.sigkill().await;
    let gateway = gateway.restart().await;
    assert_eq!(gateway.metric(&of_clients).await, at);
    assert_eq!(gateway.metric(LAST_EVENT).await, at, "other origins have none");
    assert_eq!(gateway.metric("nostr_gateway_events_held").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn direct_messages_and_private_topics_have_no_times_in_metrics() {
    let a = private_topics::home(None).await;
    let b = private_topics::joined("B", None, &private_topics::invite(&a, false).await).await;
    let notes = private_topics::notes(3, "secret");
    private_topics::publish(&a, &notes).await;
    private_topics::becomes(&b, &notes).await;
    let keys = Keys::generate();
    let wrap = events::wrap_for(&keys);
    RawClient::connect_as(&a.url(), &[&keys]).await.publish_accepted(&wrap).await;
    for gateway in [&a, &b] {
        assert_eq!(gateway.metric(LAST_EVENT).await, 0);
        assert_eq!(gateway.metric("nostr_gateway_topic_delay_seconds_count").await, 0);
        let series = scrape(gateway).await;
        let mut names: Vec<_> = (series.keys().filter(|series| series.contains("\"den\"")))
            .map(|series| series["nostr_gateway_".len()..].split('{').next().unwrap())
            .collect();
        names.dedup();
        // docs/reference/metrics.md lists them.
        assert_eq!(
            names,
            [
                "frames_received_total",
                "frames_sent_total",
                "neighbors",
                "topic_paused",
                "topic_state"
            ]
        );
    }
}

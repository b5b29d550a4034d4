//! Timing tests of the life cycle of plugins.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use nostr_gateway_tests::{
    RawClient, events, http, median,
    plugins::{other_component, replace},
    poll_until, report,
};
use nostr_sdk::Keys;

use super::{checks_goals, size};
use crate::common::plugins::{SOON, builder, compiled, fixture, manifest};

/// A client publishes continuously while a plugin is replaced repeatedly, every other time with a new
/// component. Every event is answered, and checked once by one version.
#[tokio::test(flavor = "multi_thread")]
async fn each_event_is_checked_once_while_plugins_change() {
    let swaps: u64 = size(2, 8);
    // Many of the events are old, and would stay local.
    let builder = builder("A").share_all().compile_own_plugins();
    let folder = builder.plugin_folder("a");
    fixture(folder.parent().unwrap(), "a", "[config]\nsay = \"version 0\"\n");
    let gateway = builder.start().await;

    let (stop, swapping) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let newest = Arc::new(AtomicU64::new(0));
    let publishing = tokio::spawn({
        let (url, stop, swapping) = (gateway.url(), stop.clone(), swapping.clone());
        let newest = newest.clone();
        async move {
            let keys = Keys::generate();
            let mut client = RawClient::connect(&url).await;
            let (mut accepted, mut said) = (Vec::new(), Vec::new());
            // Times without and with swaps, for rejected and for stored events.
            let mut times = [const { Vec::new() }; 4];
            let mut n = 0;
            while !stop.load(Ordering::Relaxed) {
                let content = if n % 2 == 0 { "say".to_owned() } else { format!("note {n}") };
                let event = events::event(&keys, 1, &content, &[], events::now() - n % 1_000);
                n += 1;
                let (began, at) = (Instant::now(), usize::from(swapping.load(Ordering::Relaxed)));
                let (is_accepted, text) = client.publish(&event).await;
                times[at + 2 * usize::from(is_accepted)].push(began.elapsed());
                if is_accepted {
                    accepted.push(event.id.to_hex())
                } else {
                    let version = text.strip_prefix("blocked: version ").expect(&text);
                    let version: u64 = version.parse().unwrap();
                    newest.store(version, Ordering::Relaxed);
                    said.push(version);
                }
                if !checks_goals() {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
            (accepted, said, times)
        }
    });
    // The times without swaps, for comparison.
    let counted = r#"nostr_gateway_plugin_calls_total{plugin="a""#;
    gateway.wait_for_metric(counted, 10, SOON).await;
    tokio::time::sleep(Duration::from_secs(size(0, 4))).await;
    swapping.store(true, Ordering::Relaxed);
    for version in 1..=swaps {
        if version % 2 == 0 {
            other_component(&folder.join("fixtures.wasm"));
        }
        let more = format!("[config]\nsay = \"version {version}\"\n");
        replace(&folder.join("plugin.toml"), manifest("a", &more).as_bytes());
        poll_until("the new version is used", size(4 * SOON, SOON), async || {
            (newest.load(Ordering::Relaxed) == version).then_some(())
        })
        .await;
    }
    assert_eq!(compiled(&gateway) as u64, 1 + swaps / 2, "the first component and the new ones");
    stop.store(true, Ordering::Relaxed);
    let (accepted, said, mut times) = publishing.await.unwrap();
    let all = (accepted.len() + said.len()) as u64;
    // Each event was checked once.
    let calls = gateway.metric(counted).await;
    let figures = http::get(&gateway.admin, "/metrics").await.body;
    let of_a = |name: &str| format!(r#"nostr_gateway_plugin_call_seconds_{name}{{plugin="a""#);
    // Each call is in one bucket and in all higher ones, because histogram buckets are cumulative.
    assert_eq!(gateway.metric(&of_a("count")).await, calls);
    let buckets: Vec<u64> = figures
        .lines()
        .filter(|line| line.starts_with("nostr_gateway_plugin_call_seconds_bucket{"))
        .filter(|line| line.contains(r#"plugin="a""#))
        .map(|line| line.rsplit(' ').next().unwrap().parse().unwrap())
        .collect();
    assert!(buckets.len() > 3 && buckets.is_sorted(), "{buckets:?}");
    assert_eq!(buckets.last(), Some(&calls));
    assert_eq!(calls, all, "{} accepted, {} refused", accepted.len(), said.len());
    // No event was unchecked, and versions changed in order.
    assert!(said.is_sorted(), "{said:?}");
    assert_eq!((said.first(), said.last()), (Some(&0), Some(&swaps)));
    RawClient::connect(&gateway.url()).await.assert_stored(&accepted).await;
    let phases = ["refused, no swap", "refused, swaps", "stored, no swap", "stored, swaps"];
    for (what, times) in phases.into_iter().zip(&mut times) {
        times.sort();
        report(&format!(
            "{what}: {} events under load, median {:?}, 99th {:?}, longest {:?}",
            times.len(),
            times[times.len() / 2],
            times[times.len() * 99 / 100],
            times[times.len() - 1]
        ));
    }
}

/// The first event that a new version checks does none of the work of the swap.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn speed_goal_events_do_not_wait_for_changed_plugins() {
    let config = |version: u32| format!("[config]\nsay = \"version {version}\"\n");
    let builder = builder("A");
    let folder = builder.plugin_folder("a");
    fixture(folder.parent().unwrap(), "a", &config(0));
    let gateway = builder.start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let mut took = Vec::new();
    for version in 1..=10 {
        replace(&folder.join("plugin.toml"), manifest("a", &config(version)).as_bytes());
        let (expected, deadline) = (format!("blocked: version {version}"), Instant::now() + SOON);
        loop {
            let (event, sent_at) = (events::note(&Keys::generate(), "say"), Instant::now());
            assert!(sent_at < deadline, "version {version} is not used");
            if client.publish(&event).await.1 == expected {
                took.push(sent_at.elapsed());
                break;
            }
        }
    }
    report(&format!("the first answer of each new version of a plugin: {took:.1?}"));
    assert!(median(&took) < Duration::from_millis(5), "{took:?}");
}

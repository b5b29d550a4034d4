//! Tests synchronization between gateways that differ in rules, clocks or capabilities, or missed gossip.

use nostr_gateway_tests::{
    Child, Gateway, GatewayBuilder, RawClient, events, libfaketime, poll_until, report,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::{
    common::{
        malformed_peers::Peer,
        sync::{SOON, publish},
    },
    management::call,
    removals::support::{admin_on, admit, machine},
    sharing::in_topic,
    sync::{self, EVENTS_IN, becomes, knowing, reconcile, synced},
};

const LED: &str = r#"nostr_gateway_syncs_total{cause="#;

/// Without queries for known authors, which would race with the reconciliation for the same events.
async fn builder(name: &str, known: &[&Gateway]) -> GatewayBuilder {
    sync::builder(name, known).await.set("sync", "ask_neighbors", "false")
}

/// Gateways with different rules must not send each other the same events forever.
#[tokio::test(flavor = "multi_thread")]
async fn repeated_sync_transfers_nothing_despite_different_rules() {
    let (banned, barred) = (Keys::generate(), Keys::generate());
    let admin = Keys::generate();
    let mut a = builder("A", &[])
        .await
        .set("sync", "interval_s", "2")
        .set("limits", "max_future_s", "3600")
        .blocklist(&[], &["onlyforb"])
        .start()
        .await;
    let keys = Keys::generate();
    // What a plugin refuses is fetched again after five seconds if the author is known, as `keys` is at both
    // gateways. Each of these authors is a stranger where it is refused, so its retry waits for a minute.
    let user_of_a = Keys::generate();
    let user_of_b = Keys::generate();
    let now = events::now();
    let at_a = [
        events::event(&keys, 1, "plain", &[], now - 500),
        events::event(&keys, 1, "from the near future", &[], now + 600),
        events::event(&user_of_a, 1, "forbiddenatb", &[], now - 400),
        events::event(&keys, 1, "old", &[], now - 100_000),
        events::event(&keys, 0, "{}", &[], now - 200_000),
        events::event(&banned, 1, "banned at B", &[], now - 300),
        events::event(&keys, 30_023, "v1", &[&["d", "x"]], now - 50),
        events::event(&keys, 1, &"x".repeat(5_000), &[], now - 45),
        events::event(&barred, 1, "barred at B", &[], now - 20),
    ];
    publish(&a, &at_a).await;
    // After a restart, gossip does not announce these events.
    assert!(a.interrupt().await.success());
    let a = a.restart().await;
    let base = builder("B", &[])
        .await
        .set("sync", "interval_s", "2")
        .set("limits", "max_future_s", "60")
        .set("limits", "max_event_bytes", "4000")
        .set("relay", "admins", &format!("[{:?}]", admin.public_key().to_hex()))
        .blocklist(&[&banned.public_key().to_hex()], &["forbiddenatb"])
        .table("[[retention]]\ntopic = \"town\"\nmax_age_s = 50000")
        .set("topics", "join", r#"["town"]"#);
    let mut b = base.clone().start().await;
    let key = json!([barred.public_key().to_hex()]);
    call(&b, &admin, "banpubkey", key.clone()).await;
    let at_b = [
        events::event(&user_of_b, 1, "onlyforb", &[], now - 700),
        events::event(&keys, 30_023, "v2", &[&["d", "x"]], now - 40),
        events::event(&keys, 1, "plain too", &[], now - 30),
    ];
    publish(&b, &at_b).await;
    assert!(b.interrupt().await.success());
    let mut b = knowing(base, &[&a]).await.start().await;
    b.wait_for_neighbors("town", 1, SOON).await;
    let expected = async |of: &Gateway, ids: &[&Event]| {
        becomes(of, &events::ids(ids.iter().copied())).await;
    };
    expected(&b, &[&at_a[0], &at_a[4], &at_b[0], &at_b[1], &at_b[2]]).await;
    expected(
        &a,
        &[
            &at_a[0], &at_a[1], &at_a[2], &at_a[3], &at_a[4], &at_a[5], &at_a[7], &at_a[8],
            &at_b[1], &at_b[2],
        ],
    )
    .await;

    // Later reconciliations transfer no events. Each one counts on both sides.
    let comparisons = async || a.metric(LED).await + b.metric(LED).await;
    let more = async |count: u64| {
        let wanted = comparisons().await + 2 * count;
        poll_until("more reconciliations", SOON, async || {
            (comparisons().await >= wanted).then_some(())
        })
        .await;
    };
    more(2).await;
    let before = (a.metric(EVENTS_IN).await, b.metric(EVENTS_IN).await);
    assert!(before.0 > 0 && before.1 > 0, "the first sync must transfer events: {before:?}");
    more(2).await;
    assert_eq!((a.metric(EVENTS_IN).await, b.metric(EVENTS_IN).await), before);

    // The peer's discarded ids were only in memory. Learning them again transfers no events.
    assert!(b.interrupt().await.success());
    let b = b.restart().await;
    b.wait_for_neighbors("town", 1, SOON).await;
    let led = r#"nostr_gateway_syncs_total{cause="led""#;
    let from = a.metric(led).await;
    poll_until("a full reconciliation", SOON, async || {
        (a.metric(led).await + b.metric(led).await > from).then_some(())
    })
    .await;
    assert_eq!((a.metric(EVENTS_IN).await, b.metric(EVENTS_IN).await), (before.0, 0));

    // When a ban is lifted, the events that it kept out arrive.
    call(&b, &admin, "unbanpubkey", key).await;
    expected(&b, &[&at_a[0], &at_a[4], &at_a[8], &at_b[0], &at_b[1], &at_b[2]]).await;
}

/// Two gateways take notes while apart. Then one of them gets a limit for which those notes are too old.
async fn check_a_lowered_age_limit(topic: &str) {
    const LONG: usize = 20_000;
    let write = async |gateway: &Gateway, content: &str, age: u64| {
        let note = events::event(&Keys::generate(), 1, content, &[], events::now() - age);
        RawClient::connect(&gateway.topic_url(topic)).await.publish_accepted(&note).await;
        note
    };
    let mut limited = admin_on(machine("limited")).await;
    let mut other = knowing(machine("other"), &[&limited]).await.start().await;
    admit(&limited, &other, "other").await;

    other.interrupt().await;
    let stored = write(&limited, "accepted before the limit", 200_000).await;
    limited.interrupt().await;
    let mut other = other.restart().await;
    let too_old = write(&other, &"x".repeat(LONG), 200_000).await;
    let recent = write(&other, "recent", 60).await;
    // After a restart, gossip does not announce these events.
    other.interrupt().await;

    let limited = limited.restart_with(|old| old.set("limits", "max_past_s", "'1d'")).await;
    let other = other.restart().await;
    for gateway in [&limited, &other] {
        reconcile(gateway, topic).await;
    }
    assert_eq!(in_topic(&other, topic).await, events::ids([&stored, &too_old, &recent]));
    assert_eq!(in_topic(&limited, topic).await, events::ids([&stored, &recent]));
    let fetched = limited.metric(EVENTS_IN).await;
    assert!((1..LONG as u64).contains(&fetched), "{fetched} bytes are not just the recent note");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_beyond_the_age_limit_are_offered_but_not_fetched_in_a_public_topic() {
    check_a_lowered_age_limit("town").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_beyond_the_age_limit_are_offered_but_not_fetched_in_a_private_topic() {
    check_a_lowered_age_limit("den").await;
}

/// Shifts only the wall clock of a gateway by this many seconds. Needs libfaketime.
pub fn with_clock(builder: GatewayBuilder, seconds: i64) -> GatewayBuilder {
    builder
        .env("LD_PRELOAD", &libfaketime())
        .env("FAKETIME", &format!("{seconds:+}"))
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        .env("NO_FAKE_STAT", "1")
}

/// B's clock is twenty minutes fast, so the gateways disagree on which events are too new or have expired.
/// Each keeps what its own clock allows, and the second reconciliation transfers nothing.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs faketime"]
async fn repeated_sync_transfers_nothing_despite_different_clocks() {
    const FAST: u64 = 1_200;
    let base = with_clock(builder("B", &[]).await, FAST as i64);
    let keys = Keys::generate();
    let now = events::now();
    let expires = (now + FAST / 2).to_string();
    let note =
        |content: &str, tags: &[&[&str]], at: u64| events::event(&keys, 1, content, tags, at);
    let mut a = builder("A", &[]).await.start().await;
    let at_a = [
        note("of an hour ago", &[], now - 3_600),
        note("expired where it is later", &[&["expiration", &expires]], now - 10),
    ];
    publish(&a, &at_a).await;
    let mut b = base.clone().start().await;
    let at_b = [note("of both", &[], now + 600), note("too new elsewhere", &[], now + FAST)];
    publish(&b, &at_b).await;
    // Shows that the clocks differ.
    for (gateway, event) in [(&a, &at_b[1]), (&b, &at_a[1])] {
        let mut client = RawClient::connect(&gateway.topic_url("town")).await;
        let (accepted, why) = client.publish(event).await;
        assert!(!accepted && why.starts_with("invalid: "), "{why}");
    }
    // After a restart, gossip does not announce these events.
    assert!(a.interrupt().await.success());
    assert!(b.interrupt().await.success());
    let a = a.restart().await;
    let b = knowing(base, &[&a]).await.start().await;
    becomes(&a, &events::ids(at_a.iter().chain([&at_b[0]]))).await;
    becomes(&b, &events::ids([&at_a[0], &at_b[0], &at_b[1]])).await;

    let compared = async || a.metric(LED).await + b.metric(LED).await;
    let settled = compared().await;
    poll_until("a few more reconciliations", SOON, async || {
        (compared().await >= settled + 2).then_some(())
    })
    .await;
    let before = (a.metric(EVENTS_IN).await, b.metric(EVENTS_IN).await);
    assert!(before.0 > 0 && before.1 > 0, "the first sync must transfer events: {before:?}");
    let first = compared().await;
    for gateway in [&a, &b] {
        // A complete synchronization on demand.
        let (_, result) = synced(gateway, 0).await;
        assert_eq!((&result["compared"], &result["needed"]), (&json!(1), &json!(0)), "{result}");
    }
    assert!(compared().await >= first + 2);
    assert_eq!((a.metric(EVENTS_IN).await, b.metric(EVENTS_IN).await), before);
    becomes(&a, &events::ids(at_a.iter().chain([&at_b[0]]))).await;
    becomes(&b, &events::ids([&at_a[0], &at_b[0], &at_b[1]])).await;
}

/// A gossip-only neighbor cannot be synchronized with, which is not a failure.
#[tokio::test(flavor = "multi_thread")]
async fn a_gossip_only_neighbor_does_not_fail_a_sync() {
    let a = builder("A", &[]).await.set("sync", "interval_s", "3600").start().await;
    let _plain = Peer::join(&a, "town").await;
    a.wait_for_neighbors("town", 1, SOON).await;
    let (_, result) = synced(&a, 0).await;
    let counts = |result: &serde_json::Value| {
        ["compared", "gossip_only", "failed"].map(|field| result[field].as_u64().unwrap())
    };
    assert_eq!((counts(&result), &result["finished"]), ([0, 1, 0], &json!(true)), "{result}");
    let output = a.command(&["topic", "sync", "town"]).await;
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(output.stdout.contains("town has no neighbors to synchronize with"), "{output:?}");
    assert!(output.stdout.contains("1 neighbor only gossips"), "{output:?}");

    let b = builder("B", &[&a]).await.set("sync", "interval_s", "3600").start().await;
    b.wait_for_neighbors("town", 1, SOON).await;
    poll_until("B is a neighbor, too", SOON, async || {
        let neighbors = a.topic_status("town").await["neighbors"].clone();
        neighbors.as_array()?.iter().any(|n| n["id"] == b.endpoint).then_some(())
    })
    .await;
    let (_, result) = synced(&a, 0).await;
    assert_eq!(counts(&result), [1, 1, 0], "{result}");
    let output = a.command(&["topic", "sync", "town"]).await;
    assert!(output.stdout.starts_with("town is in sync; "), "{output:?}");
}

/// B's store is blocked, as on a busy disk, while many events are gossiped. Gossip continues without B, and
/// only a reconciliation can bring the missed events. None is due by time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3"]
async fn events_missed_by_a_blocked_store_are_synced() {
    /// Several times what gossip and the pipeline buffer.
    const MAX_EVENTS: u64 = 9_000;
    const BATCH: u64 = 250;
    const LOCKED: &str = "import sqlite3, sys, time\n\
        store = sqlite3.connect(sys.argv[1], timeout=5, isolation_level=None)\n\
        store.execute('BEGIN IMMEDIATE')\n\
        print('locked', flush=True)\n\
        time.sleep(600)\n";
    let with = async |name, known: &[&Gateway]| {
        builder(name, known).await.set("sync", "interval_s", "3600")
    };
    let a = with("A", &[]).await.start().await;
    let to_b = with("B", &[&a]).await;
    let file = to_b.data_dir().join("gateway.db");
    let b = to_b.start().await;
    for gateway in [&a, &b] {
        gateway.wait_for_neighbors("town", 1, SOON).await;
    }
    let peer = Peer::join(&a, "town").await;
    let keys = Keys::generate();
    // Both gateways receive this event.
    let heard = events::note(&keys, "before");
    peer.sender.broadcast(events::json(&heard).into()).await.unwrap();
    for gateway in [&a, &b] {
        becomes(gateway, &[heard.id.to_hex()]).await;
    }

    let mut command = std::process::Command::new("python3");
    command.arg("-c").arg(LOCKED).arg(&file);
    let mut lock = Child::spawn("the lock", command);
    lock.stdout_line(SOON, |line| line == "locked").await;
    let mut sent = 0;
    while b.metric(r#"nostr_gateway_frames_dropped_total{cause="lagged""#).await == 0 {
        assert!(sent < MAX_EVENTS, "B did not miss any gossip");
        for n in sent..sent + BATCH {
            let event = events::note(&keys, &format!("said {n}"));
            peer.sender.broadcast(events::json(&event).into()).await.unwrap();
        }
        // A must keep up, because it cannot fetch from a gossip-only peer what it has missed.
        a.wait_for_metric(r#"nostr_gateway_events_total{outcome="stored""#, sent, SOON).await;
        sent += BATCH;
    }
    lock.kill().await;
    for gateway in [&a, &b] {
        poll_until("all of it is there", SOON, async || {
            let mut client = RawClient::connect(&gateway.topic_url("town")).await;
            (client.count(&[json!({})]).await == sent + 1).then_some(())
        })
        .await;
    }
    let fetched = r#"nostr_gateway_sync_events_total{cause="fetched""#;
    b.wait_for_metric(fetched, 1, SOON).await;
    report(&format!("of {sent} events, {} were fetched by a sync", b.metric(fetched).await));
}

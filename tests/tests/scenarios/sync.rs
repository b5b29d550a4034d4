//! Tests synchronization between gateways: late joiners, crashes, deletions and partitions.

use std::{sync::Arc, time::Duration};

use nostr_gateway_tests::{Gateway, GatewayBuilder, Network, RawClient, events, poll_until};
use nostr_sdk::Keys;
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    common::sync::{SOON, held, notes, publish},
    management::call,
};

pub const EVENTS_IN: &str = r#"nostr_gateway_sync_bytes_total{cause="events in""#;

/// A gateway that knows only the configured peers.
pub async fn builder(name: &str, known: &[&Gateway]) -> GatewayBuilder {
    let builder = GatewayBuilder::new(GATEWAY, name).topics(&["town"]);
    knowing(builder.set("sync", "interval_s", "5"), known).await
}

pub async fn knowing(builder: GatewayBuilder, known: &[&Gateway]) -> GatewayBuilder {
    let mut peers = Vec::new();
    for gateway in known {
        let status = gateway.status().await;
        let address = status["addresses"][0].as_str().unwrap().to_owned();
        peers.push(format!("{:?}", format!("{}@{address}", gateway.endpoint)));
    }
    builder.set("discovery", "peers", &format!("[{}]", peers.join(", ")))
}

pub async fn becomes(gateway: &Gateway, expected: &[String]) {
    poll_until("the topic's events are there", SOON, async || {
        (held(gateway).await == expected).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_joiner_gets_the_history_and_open_subscriptions_see_it() {
    let base = builder("A", &[]).await;
    let mut a = base.clone().start().await;
    let history: Vec<_> = events::assortment(300);
    publish(&a, &history).await;
    let large = events::note(&Keys::generate(), &"z".repeat(60_000));
    publish(&a, std::slice::from_ref(&large)).await;
    assert!(a.interrupt().await.success());

    // A client subscribes at B before the history arrives.
    let b = builder("B", &[]).await.start().await;
    let mut live = RawClient::connect(&b.topic_url("town")).await;
    let filter = json!({"ids": [large.id.to_hex(), history[1].id.to_hex()]});
    assert!(live.req("live", &[filter]).await.is_empty());
    let a = knowing(base, &[&b]).await.start().await;
    let mut all = history.clone();
    all.push(large.clone());
    becomes(&b, &events::ids(&all)).await;
    for event in [&large, &history[1]] {
        let id = event.id.to_hex();
        live.wait_for(|m| m[0] == "EVENT" && m[2]["id"] == id, "an event of long ago").await;
    }

    // Afterwards both sides only exchange that nothing has changed.
    poll_until("both sides report no changes", SOON, async || {
        let unchanged = r#"nostr_gateway_syncs_total{cause="unchanged""#;
        (a.metric(unchanged).await + b.metric(unchanged).await >= 2).then_some(())
    })
    .await;
    assert_eq!(a.metric(EVENTS_IN).await, 0);
}

/// When one of many topics changes, only this one is reconciled.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_in_one_topic_causes_no_sync_in_others() {
    const TOPICS: u64 = 50;
    const ROUNDS: &str = "nostr_gateway_sync_rounds_total";
    const LED: &str = r#"nostr_gateway_syncs_total{cause="led""#;
    const UNCHANGED: &str = r#"nostr_gateway_syncs_total{cause="unchanged""#;
    let names: Vec<String> = (0..TOPICS).map(|n| format!("topic{n}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    // The articles are older than the history that the default budget takes.
    let base = |name| {
        let builder = GatewayBuilder::new(GATEWAY, name).without_budgets();
        builder.topics(&names).set("sync", "interval_s", "1")
    };
    let a = base("A").start().await;
    let keys = Keys::generate();
    for name in &names {
        let mut client = RawClient::connect(&a.topic_url(name)).await;
        for event in
            [events::note(&keys, name), events::event(&keys, 30_023, "", &[&["d", name]], 1)]
        {
            client.send_event(&event).await;
            assert!(client.ok(&event.id.to_hex()).await.0);
        }
    }
    let b = knowing(base("B"), &[&a]).await.start().await;
    let sum = async |metric: &str| a.metric(metric).await + b.metric(metric).await;
    for name in &names {
        b.wait_for_neighbors(name, 1, SOON).await;
    }
    // Each topic is reconciled when the gateways connect. Topics take turns, so with several times as many
    // reports each has had one.
    let mut since = (sum(ROUNDS).await, sum(UNCHANGED).await);
    poll_until("each topic was found unchanged without reconciliation", SOON, async || {
        let unchanged = sum(UNCHANGED).await;
        let rounds = sum(ROUNDS).await;
        if rounds != since.0 || sum(LED).await < TOPICS {
            since = (rounds, unchanged);
        }
        (unchanged >= since.1 + 6 * TOPICS).then_some(())
    })
    .await;

    let (rounds, led, unchanged) = (sum(ROUNDS).await, sum(LED).await, sum(UNCHANGED).await);
    let note = events::note(&keys, "news");
    let mut client = RawClient::connect(&a.topic_url(names[7])).await;
    client.send_event(&note).await;
    assert!(client.ok(&note.id.to_hex()).await.0);
    let mut there = RawClient::connect(&b.topic_url(names[7])).await;
    poll_until("the other gateway has it", SOON, async || {
        let ids = there.stored_ids(&[json!({"ids": [note.id.to_hex()]})]).await;
        (ids.len() == 1).then_some(())
    })
    .await;
    poll_until("every topic was checked at least once", SOON, async || {
        (sum(UNCHANGED).await >= unchanged + 6 * TOPICS).then_some(())
    })
    .await;
    let led = sum(LED).await - led;
    let rounds = sum(ROUNDS).await - rounds;
    // One session tells both sides that they are equal; there are two if the first one started before both
    // had the event. Each session exchanges a message and its answer for each part, perhaps twice.
    assert!((1..=2).contains(&led), "{led} sessions");
    assert!(rounds <= led * 3 * 4, "{rounds} messages in {led} sessions");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_missed_offline_are_fetched() {
    let a = builder("A", &[]).await.start().await;
    let mut b = builder("B", &[&a]).await.start().await;
    b.wait_for_neighbors("town", 1, SOON).await;
    let keys = Keys::generate();
    b.sigkill().await;
    publish(&a, &notes(&keys, 300, "while B was dead")).await;
    // An event is deleted while B is stopped: A has only the deletion request, B gets only the event.
    let deleted = events::event(&keys, 1, "deleted", &[], events::now() - 50);
    let tags: [&[&str]; 1] = [&["e", &deleted.id.to_hex()]];
    publish(&a, &[events::event(&keys, 5, "", &tags, events::now())]).await;
    let added = events::event(&keys, 1, "added", &[], events::now() - 50);
    let mut expected = held(&a).await;
    assert_eq!(expected.len(), 301);
    let b = b.restart().await;
    // B may already know the deletion, so the answer does not matter.
    RawClient::connect(&b.topic_url("town")).await.publish(&deleted).await;
    publish(&b, std::slice::from_ref(&added)).await;
    expected.push(added.id.to_hex());
    expected.sort();
    becomes(&a, &expected).await;
    becomes(&b, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_and_vanish_requests_are_synced_first() {
    let a = builder("A", &[]).await.start().await;
    let (keys, leaving) = (Keys::generate(), Keys::generate());
    let deleted = notes(&keys, 100, "deleted");
    let kept = notes(&Keys::generate(), 50, "kept");
    let forgotten = notes(&leaving, 100, "forgotten");
    for events in [&deleted, &kept, &forgotten] {
        publish(&a, events).await;
    }
    let mut b = builder("B", &[&a]).await.start().await;
    becomes(&b, &held(&a).await).await;
    b.sigkill().await;
    // A removes its copies.
    let ids: Vec<String> = deleted.iter().map(|event| event.id.to_hex()).collect();
    let tags: Vec<[&str; 2]> = ids.iter().map(|id| ["e", id.as_str()]).collect();
    let tags: Vec<&[&str]> = tags.iter().map(<[_; 2]>::as_slice).collect();
    let deletion = events::event(&keys, 5, "", &tags, events::now());
    let vanish = events::event(&leaving, 62, "", &[&["relay", "ALL_RELAYS"]], events::now());
    publish(&a, &[deletion.clone(), vanish.clone()]).await;
    let mut expected = events::ids(&kept);
    expected.extend([deletion.id.to_hex(), vanish.id.to_hex()]);
    expected.sort();
    assert_eq!(held(&a).await, expected);

    let b = b.restart().await;
    becomes(&b, &expected).await;
    // No removed event was transferred.
    assert_eq!(a.metric(EVENTS_IN).await, 0);

    // A new gateway gets only both requests and the remaining events.
    let c = builder("C", &[&a]).await.start().await;
    becomes(&c, &expected).await;
    let bytes: usize = kept.iter().chain([&deletion, &vanish]).map(|e| events::json(e).len()).sum();
    assert!(c.metric(EVENTS_IN).await <= bytes as u64);
}

/// B is between two gateways that do not know each other, and announces the events that it gains.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn reconciled_events_spread_without_waiting_for_the_interval() {
    let network = Network::create();
    let hosts: Vec<_> = (1..=3).map(|n| Arc::new(network.add(&format!("h{n}"), n, 1))).collect();
    network.partition(&hosts[0], &hosts[2]);
    let on = async |host: usize, known: &[&Gateway]| {
        let builder = builder(&format!("{host}"), known).await.set("sync", "interval_s", "3600");
        builder.namespace(hosts[host].clone())
    };
    // A runs for a while before it learns of B.
    let base = on(0, &[]).await;
    let mut a = base.clone().start().await;
    let history = notes(&Keys::generate(), 200, "history");
    publish(&a, &history).await;
    assert!(a.interrupt().await.success());
    let b = on(1, &[]).await.start().await;
    let c = on(2, &[&b]).await.start().await;
    c.wait_for_neighbors("town", 1, SOON).await;
    let _a = knowing(base, &[&b]).await.start().await;
    becomes(&b, &events::ids(&history)).await;
    becomes(&c, &events::ids(&history)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_sync_resumes() {
    let a = builder("A", &[]).await.start().await;
    let keys = Keys::generate();
    let history = notes(&keys, 4_000, &"long ".repeat(100));
    publish(&a, &history).await;
    let mut b = builder("B", &[&a]).await.start().await;
    let stored = r#"nostr_gateway_events_total{origin="sync",outcome="stored""#;
    b.wait_for_metric(stored, 500, SOON).await;
    b.sigkill().await;
    let b = b.restart().await;
    becomes(&b, &held(&a).await).await;
    let again = b.metric(stored).await;
    assert!(again <= 3_500, "stored events were fetched again: {again}");
}

/// A still has B's old address, and there is no DHT to find the new one.
#[tokio::test(flavor = "multi_thread")]
async fn a_crashed_gateway_is_synced_at_its_new_port() {
    let a = builder("A", &[]).await.start().await;
    let mut b = builder("B", &[&a]).await.start().await;
    let keys = Keys::generate();
    // Too long for gossip, so it must be fetched.
    let large = |what: &str| events::note(&keys, &what.repeat(10_000));
    let (before, after) = (large("before"), large("after"));
    publish(&b, std::slice::from_ref(&before)).await;
    becomes(&a, &[before.id.to_hex()]).await;
    b.sigkill().await;
    let b = b.restart().await;
    a.wait_for_neighbors("town", 1, SOON).await;
    publish(&b, std::slice::from_ref(&after)).await;
    let mut both = [before.id.to_hex(), after.id.to_hex()];
    both.sort();
    // The old connections seem to be alive for a while; iroh alone needs at least half a minute to notice.
    poll_until("A has fetched the event", Duration::from_secs(12), async || {
        (held(&a).await == both).then_some(())
    })
    .await;
}

/// So many events are fetched over a connection of their own. A dials it while iroh still prefers B's old address.
#[tokio::test(flavor = "multi_thread")]
async fn a_crashed_gateway_is_dialed_at_its_new_port() {
    let a = builder("A", &[]).await.start().await;
    let mut b = builder("B", &[&a]).await.start().await;
    reconcile(&a, "town").await;
    b.sigkill().await;

    let backlog = notes(&Keys::generate(), 300, "backlog");
    let lines: Vec<String> = backlog.iter().map(events::json).collect();
    let import = ["import", "-", "--topic", "town"];
    b.command_with_input(&import, lines.join("\n").as_bytes()).await.assert_success();

    let _b = b.restart().await;
    becomes(&a, &events::ids(&backlog)).await;
    reconcile(&a, "town").await;
}

/// Reconciles a topic with the gateway's only neighbor, and waits for the end.
pub async fn reconcile(gateway: &Gateway, topic: &str) {
    gateway.wait_for_neighbors(topic, 1, SOON).await;
    let output = gateway.command(&["topic", "sync", topic, "--json"]).await;
    output.assert_success();
    let last: Value = serde_json::from_str(output.stdout.lines().last().unwrap()).unwrap();
    assert_eq!(last["result"]["compared"], 1, "{output:?}");
}

/// The progress steps and the result of `topic sync`.
pub async fn synced(gateway: &Gateway, code: i32) -> (Vec<Value>, Value) {
    let output = gateway.command(&["topic", "sync", "town", "--json"]).await;
    assert_eq!(output.code, Some(code), "{output:?}");
    let mut lines: Vec<Value> =
        output.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let result = lines.pop().unwrap()["result"].take();
    let steps: Vec<Value> = lines.into_iter().map(|mut line| line["progress"].take()).collect();
    assert!(steps.iter().all(Value::is_object), "{output:?}");
    (steps, result)
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_sync_fetches_missing_events_and_reports_progress() {
    let (admin, author) = (Keys::generate(), Keys::generate());
    let a = builder("A", &[]).await.set("sync", "interval_s", "3600").start().await;
    let b = builder("B", &[&a])
        .await
        .set("sync", "interval_s", "3600")
        .set("relay", "admins", &format!("[{:?}]", admin.public_key().to_hex()))
        .start()
        .await;
    for gateway in [&a, &b] {
        gateway.wait_for_neighbors("town", 1, SOON).await;
    }
    // The reconciliation of new neighbors must be over, or it would fetch events after the ban is lifted.
    poll_until("the first reconciliation has ended", SOON, async || {
        let mut ended = 0;
        for cause in ["led", "unchanged", "followed"] {
            ended += b.metric(&format!(r#"nostr_gateway_syncs_total{{cause="{cause}""#)).await;
        }
        (ended > 0).then_some(())
    })
    .await;
    // B rejects this author's events from gossip until the ban is lifted. Afterwards only a reconciliation
    // can bring them, and none is due.
    let key = json!([author.public_key().to_hex()]);
    call(&b, &admin, "banpubkey", key.clone()).await;
    let missing = notes(&author, 300, "missing");
    publish(&a, &missing).await;
    let heard = events::note(&Keys::generate(), "heard");
    publish(&a, std::slice::from_ref(&heard)).await;
    becomes(&b, &[heard.id.to_hex()]).await;
    // Events still in flight when the ban is lifted would be accepted.
    let refused = r#"nostr_gateway_events_total{outcome="refused",reason="blocked""#;
    b.wait_for_metric(refused, missing.len() as u64, SOON).await;
    call(&b, &admin, "unbanpubkey", key).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(held(&b).await, [heard.id.to_hex()], "events arrived without a sync");

    let (steps, result) = synced(&b, 0).await;
    let number = |step: &Value, field: &str| step[field].as_u64().unwrap();
    assert_eq!((&steps[0]["finished"], &steps[0]["neighbors_left"]), (&json!(false), &json!(1)));
    assert!(steps.iter().any(|step| number(step, "needed") > 0), "{steps:?}");
    assert!(steps.windows(2).all(|two| number(&two[0], "fetched") <= number(&two[1], "fetched")));
    assert_eq!(result["neighbor"], a.endpoint, "{result}");
    let end = ["neighbors_left", "failed", "needed", "fetched"].map(|field| number(&result, field));
    assert_eq!((&result["finished"], end), (&json!(true), [0, 0, 300, 300]), "{result}");
    let all = events::ids(missing.iter().chain([&heard]));
    assert_eq!(held(&b).await, all, "all events must be stored when the sync ends");

    // A second run has nothing to do, and succeeds.
    let (_, result) = synced(&b, 0).await;
    assert_eq!((number(&result, "needed"), number(&result, "failed")), (0, 0), "{result}");

    // A neighbor that does not answer is a failure.
    a.signal("STOP");
    let (_, result) = synced(&b, 1).await;
    assert_eq!(number(&result, "failed"), 1, "{result}");
    a.signal("CONT");
}

/// The status shows a running synchronization.
#[tokio::test(flavor = "multi_thread")]
async fn status_shows_a_running_sync() {
    let a = builder("A", &[]).await.start().await;
    let syncing = r#"nostr_gateway_topic_state{topic="town",state="syncing""#;
    let joined = r#"nostr_gateway_topic_state{topic="town",state="joined""#;
    let stored = async |b: &Gateway| {
        RawClient::connect(&b.topic_url("town")).await.count(&[json!({})]).await
    };
    let mut history = 0;
    // Repeat with more events if it finished before it was observed.
    for name in ["B", "C", "D"] {
        publish(&a, &notes(&Keys::generate(), 4_000, &"long ".repeat(100))).await;
        history += 4_000;
        let b = builder(name, &[&a]).await.start().await;
        let is_seen = poll_until("a sync is running or has finished", SOON, async || {
            let state = b.topic_status("town").await["state"].take();
            let figures = (b.metric(syncing).await, b.metric(joined).await);
            let is_seen = state == "syncing" && figures == (1, 0);
            (is_seen || stored(&b).await == history).then_some(is_seen)
        })
        .await;
        poll_until("all of it is there", SOON, async || {
            (stored(&b).await == history).then_some(())
        })
        .await;
        poll_until("the sync has ended", SOON, async || {
            (b.metric(joined).await == 1 && b.metric(syncing).await == 0).then_some(())
        })
        .await;
        if is_seen {
            return;
        }
    }
    panic!("no running sync was observed");
}

//! Tests when a replica passes `/health?strict`.

use std::sync::Arc;

use nostr_gateway_tests::{Gateway, Network, RawClient, events, http, poll_until};
use nostr_sdk::Keys;
use serde_json::json;

use super::{SOON, add, is_ready, join, kill, problems, replica, start_first, wait_until_ready};

const BATCH: u64 = 3_000;

async fn import_notes(gateway: &Gateway) {
    let (keys, now) = (Keys::generate(), events::now());
    let notes = (0..BATCH).map(|age| events::event(&keys, 1, "earlier", &[], now - age));
    let lines = String::from_iter(notes.map(|note| events::json(&note) + "\n"));
    gateway.command_with_input(&["import", "-"], lines.as_bytes()).await.assert_success();
}

async fn count(gateway: &Gateway) -> u64 {
    RawClient::connect(&gateway.url()).await.count(&[json!({})]).await
}

/// Waits until a replica is ready, and checks that the one which has all events stays so.
async fn assert_catches_up(serving: &Gateway, behind: &Gateway, events: u64) {
    poll_until("it is ready", SOON, async || {
        assert!(is_ready(serving).await, "{}", serving.status().await["problems"]);
        is_ready(behind).await.then_some(())
    })
    .await;
    assert_eq!(count(behind).await, events);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_or_restarted_replica_is_ready_only_with_all_events() {
    let first = start_first(replica("first")).await;
    import_notes(&first).await;

    let mut second = replica("second").start().await;
    assert!(!is_ready(&second).await, "it is empty, and has not joined");
    join(&first, &second).await;
    assert_catches_up(&first, &second, BATCH).await;

    kill(&mut second).await;
    import_notes(&first).await;
    let second = second.restart().await;
    assert_catches_up(&first, &second, 2 * BATCH).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_load_leaves_all_replicas_ready() {
    let first = start_first(replica("first")).await;
    let second = add(&first, replica("second")).await;
    wait_until_ready(&first).await;

    let watching = poll_until("all events have arrived", SOON, async || {
        assert!(is_ready(&first).await && is_ready(&second).await);
        (count(&second).await == BATCH).then_some(())
    });
    tokio::join!(import_notes(&first), watching);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_replica_keeps_serving_also_after_its_restart() {
    let mut first = start_first(replica("first")).await;
    let mut second = add(&first, replica("second")).await;
    wait_until_ready(&first).await;

    first.sigkill().await;
    poll_until("it has noticed the loss", SOON, async || {
        assert!(is_ready(&second).await);
        (!problems(&second, "replica_alone").await.is_empty()).then_some(())
    })
    .await;

    second.interrupt().await;
    let second = second.restart().await;
    poll_until("it serves again", SOON, async || is_ready(&second).await.then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn after_a_partition_the_replica_that_has_missed_more_is_not_ready() {
    let network = Network::create();
    let hosts = [1, 2].map(|n| Arc::new(network.add(&format!("h{n}"), n, 1)));
    let first = start_first(replica("first").namespace(hosts[0].clone())).await;
    let second = add(&first, replica("second").namespace(hosts[1].clone())).await;

    network.partition(&hosts[0], &hosts[1]);
    poll_until("both are alone", SOON, async || {
        assert!(is_ready(&second).await);
        let lists =
            [problems(&first, "replica_alone").await, problems(&second, "replica_alone").await];
        lists.iter().all(|list| !list.is_empty()).then_some(())
    })
    .await;
    import_notes(&first).await;

    // Gossip may deliver some hundred events before a reconciliation finds that more are missing.
    network.heal(&hosts[0], &hosts[1]);
    poll_until("it has caught up", SOON, async || {
        assert!(is_ready(&first).await);
        let has_begun = count(&second).await > BATCH / 2;
        let is_ready = http::get(&second.admin, "/health?strict").await.status == 200;
        (has_begun && is_ready).then_some(())
    })
    .await;
    assert_eq!(count(&second).await, BATCH);
}

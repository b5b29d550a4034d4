//! Tests the test harness itself. A failure here means that the tests are broken.

use std::{fs, os::unix::fs::MetadataExt};

use mainline::{Dht, MutableItem, SigningKey};
use nostr_gateway_tests::{
    GatewayBuilder, Network, REPLY_TIMEOUT, RawClient, ReferenceRelay, ScriptedRelay, Testnet,
    events, http,
    scripted::{OnConnect, Script},
    sdk_client,
};
use nostr_sdk::{Filter, Keys};
use serde_json::json;

use crate::{DHT_TESTNET, GATEWAY, interop};

#[test]
fn the_assortment_has_typical_kinds_and_sizes() {
    let events = events::assortment(200);
    let sizes: Vec<usize> = events.iter().map(|event| events::json(event).len()).collect();
    assert!(sizes.iter().filter(|size| **size > 4_096).count() > 40);
    assert!(*sizes.iter().max().unwrap() > 50_000);
    assert!(sizes.iter().filter(|size| **size < 1_000).count() > 80);
    let mut kinds: Vec<u16> = events.iter().map(|event| event.kind.as_u16()).collect();
    kinds.sort();
    kinds.dedup();
    assert_eq!(kinds, [0, 1, 3, 7, 10_002, 30_023]);
    assert!(events.iter().all(|event| event.verify().is_ok()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reference_relay_serves_both_clients_and_restarts() {
    let loaded = events::assortment(20);
    let mut relay = ReferenceRelay::start(&loaded).await;
    let mut raw = RawClient::connect(&relay.url()).await;
    let mut ids = raw.stored_ids(&[json!({"limit": 100})]).await;
    ids.sort();
    assert_eq!(ids, events::ids(&loaded));

    let note = events::note(&Keys::generate(), "one more");
    raw.publish_accepted(&note).await;
    relay.stop();
    raw.closed().await;
    relay.restart().await;

    let sdk = sdk_client(&relay.url()).await;
    let all = sdk.fetch_events(Filter::new(), REPLY_TIMEOUT).await.unwrap();
    assert_eq!(all.len(), 21);
    assert!(all.iter().any(|event| event.id == note.id));
}

#[tokio::test(flavor = "multi_thread")]
async fn scripted_relays_count_documents_apart_from_connections() {
    let relay =
        ScriptedRelay::start(Script { connect: OnConnect::HangUp, ..Script::default() }).await;
    let document = http::get(relay.url().trim_start_matches("ws://"), "/").await;
    assert_eq!(document.status, 200);
    assert!(RawClient::try_connect(&relay.url()).await.is_err());
    let counts = relay.counts();
    assert_eq!((counts.documents, counts.connections), (1, 1));
}

/// A gateway that compiled the plugin again would add a file or replace this one.
#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_uses_the_compiled_plugin_that_it_gets() {
    let builder = GatewayBuilder::new(GATEWAY, "A");
    let _gateway = builder.clone().start().await;
    let cached_files = || {
        let entries = fs::read_dir(builder.data_dir().join("plugin-cache")).unwrap();
        Vec::from_iter(entries.map(|entry| entry.unwrap().metadata().unwrap().ino()))
    };

    let adding = builder.spawn_command(&["plugin", "add", "blocklist"]);
    let provided = cached_files();
    assert_eq!(provided.len(), 2, "the key and the plugin");

    builder.wait_for_exit(adding).await.assert_success();
    assert_eq!(cached_files(), provided);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_private_dht_stores_records() {
    let testnet = Testnet::on_loopback(DHT_TESTNET).await;
    let client = || Dht::builder().bootstrap(&testnet.bootstrap).build().unwrap().as_async();
    // From an empty record to the maximum length.
    for (n, value) in [&b""[..], b"hello", &[0xff; 999]].into_iter().enumerate() {
        let key = SigningKey::from_bytes(&[n as u8; 32]);
        let item = MutableItem::new(key.clone(), value, 1, None);
        client().put_mutable(item, None).await.unwrap();
        let found = client().get_mutable_most_recent(key.verifying_key().as_bytes(), None).await;
        assert_eq!(found.unwrap().value(), value);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn the_shipped_pkarr_relay_configuration_works() {
    let network = Network::create();
    let dht = network.add("dht", 2, 2);
    let _testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let pkarr = network.add("pkarr", 3, 2);
    let cache = tempfile::tempdir().unwrap();
    let _relay = interop::start_pkarr_relay(&pkarr, cache.path()).await;
    let unknown = iroh::SecretKey::generate().public().to_z32();
    let answer = http::get(&format!("{}:8080", pkarr.address()), &format!("/{unknown}")).await;
    assert_eq!(answer.status, 404, "{answer:?}");
    assert!(cache.path().join("pkarr-cache").is_dir());
}

//! Tests how a web client is let into a private topic.

use nostr_gateway_tests::{
    Gateway, RawClient,
    events::{self, note},
};
use nostr_sdk::Keys;
use serde_json::{Value, json};

use crate::{common::sharing::builder, sharing::assert_not_joined};

const SITE: &str = "https://client.example";

async fn sites(gateway: &Gateway) -> Value {
    gateway.command(&["status", "--json"]).await.json()["sites"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_is_allowed_at_once_for_one_topic_until_that_is_undone() {
    let mut gateway =
        builder("gateway").table("[[private_topic]]\nname = 'diary'").open_access().start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let (keys, url) = (Keys::generate(), gateway.topic_url("den"));
    let secret = note(&keys, "secret");
    RawClient::connect(&url).await.publish_accepted(&secret).await;
    let mut page = RawClient::connect_from_page(&url, SITE).await;
    page.publish_rejected(&note(&keys, "too early"), "restricted").await;
    let status = gateway.command(&["status"]).await.stdout;
    assert!(status.contains("https://client.example wants to use den"), "{status}");
    assert!(status.contains("nostr-gateway topic allow 'den' https://client.example"), "{status}");

    gateway.command(&["topic", "allow", "town", SITE]).await.assert_fails(1, &["public topic"]);
    gateway.command(&["topic", "allow", "dem", SITE]).await.assert_fails(1, &["no private topic"]);
    gateway
        .command(&["topic", "allow", "den", "*"])
        .await
        .assert_fails(2, &["address of a web site"]);
    gateway
        .command(&["topic", "allow", "den", "https://Client.example/notes"])
        .await
        .assert_success();
    page.assert_stored(&events::ids([&secret])).await;
    assert_eq!(
        sites(&gateway).await,
        json!([{"origin": SITE, "topic": "den", "state": "allowed"}])
    );

    gateway.interrupt().await;
    let mut gateway = gateway.restart_in_place().await;
    let url = gateway.topic_url("den");
    assert_not_joined(&gateway, "diary", SITE).await;
    assert_not_joined(&gateway, "den", "http://client.example").await;
    // Another machine can claim any origin.
    let claims = [("Origin", SITE), ("X-Forwarded-For", "203.0.113.7")];
    let mut remote = RawClient::try_connect_with(&url, &claims).await.unwrap();
    assert!(remote.refused_req("q", &[json!({})]).await.ends_with("may not use it"));
    let mut page = RawClient::connect_from_page(&url, SITE).await;
    let mut root = RawClient::connect_from_page(&gateway.url(), SITE).await;
    for client in [&mut page, &mut root] {
        assert_eq!(client.req("live", &[json!({})]).await.len(), 1);
    }

    gateway.command(&["topic", "disallow", "den", SITE]).await.assert_success();
    let marker = note(&keys, "public");
    RawClient::connect(&url).await.publish_accepted(&note(&keys, "later")).await;
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&marker).await;
    assert_eq!(root.live("live").await["id"], marker.id.to_hex());
    let (messages, close) = page.read_until_close().await;
    assert_eq!(messages, ["this site may no longer use this topic"]);
    assert_eq!(close.unwrap().0, 1_001);
    gateway.interrupt().await;
    assert_eq!(sites(&gateway.restart().await).await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disallowed_site_does_not_get_the_rest_of_a_query_or_reconciliation() {
    const NOTES: usize = 100;

    let gateway = builder("gateway").start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    gateway.command(&["topic", "allow", "den", SITE]).await.assert_success();

    // The private notes are newer, and take far more than the buffers of a connection.
    let keys = Keys::generate();
    let public = events::event(&keys, 1, "public", &[], events::now() - 60);
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&public).await;
    let mut member = RawClient::connect(&gateway.topic_url("den")).await;
    for number in 0..NOTES {
        member.publish_accepted(&note(&keys, &format!("{number:03}").repeat(80_000))).await;
    }

    let mut page = RawClient::connect_from_page(&gateway.url(), SITE).await;
    // In NIP-77, 61 is a message without ranges.
    page.send(&json!(["NEG-OPEN", "ids", {}, "61"])).await;
    assert_eq!(page.next().await[0], "NEG-MSG");
    page.send(&json!(["REQ", "all", {"limit": 500}])).await;
    assert_eq!(page.next().await[0], "EVENT");
    gateway.command(&["topic", "disallow", "den", SITE]).await.assert_success();

    let mut ids = Vec::new();
    while let Some(event) = page.next().await.get(2) {
        ids.push(event["id"].clone());
    }
    assert_eq!(ids.last().unwrap(), &public.id.to_hex());
    assert!(ids.len() < NOTES / 2, "{} events", ids.len());

    page.send(&json!(["NEG-MSG", "ids", "61"])).await;
    assert_eq!(page.next().await[0], "NEG-ERR");
}

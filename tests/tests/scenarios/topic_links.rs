//! Tests how newcomers find topics without a DHT: by links, and in the directory of their neighbors.

use std::time::Duration;

use nostr_gateway_tests::{GatewayBuilder, RawClient, assert_events::assert_has_exactly, events};
use nostr_sdk::Keys;
use serde_json::json;

use crate::GATEWAY;

const SOON: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_link_leads_to_a_topic_and_its_neighbors_list_others() {
    let a = GatewayBuilder::new(GATEWAY, "A")
        .topics(&["town", "cats", "unlisted"])
        .set("topics", "listed", "['town', 'cats', 'den', 'not joined']")
        .start()
        .await;
    let banner = a.banner().join("\n");
    assert!(banner.contains("public: anyone can join them"), "{banner}");
    assert!(banner.contains("announced neither in the DHT nor on the local network"), "{banner}");
    a.command(&["topic", "create", "den", "--private"]).await.assert_success();
    a.command(&["topic", "link", "den"]).await.assert_fails(1, &["is private", "topic invite"]);
    a.command(&["topic", "link", "dogs"]).await.assert_fails(1, &["not in the topic"]);
    let note = events::event(&Keys::generate(), 1, "hello", &[], events::now() - 600);
    RawClient::connect(&a.topic_url("town")).await.publish_accepted(&note).await;
    let link = a.command(&["topic", "link", "town"]).await.stdout.trim().to_owned();
    let with_code = a.command(&["topic", "link", "town", "--qr"]).await.stdout;
    assert!(with_code.starts_with(&link) && with_code.contains("█▀▀▀▀▀█"), "{with_code}");

    let b = GatewayBuilder::new(GATEWAY, "B").start().await;
    assert_eq!(b.command(&["topic", "discover"]).await.stdout, "there are no neighbors to ask\n");
    b.command(&["topic", "join", &link[..link.len() - 1]])
        .await
        .assert_fails(2, &["link is mistyped"]);
    b.command(&["topic", "join", &link]).await.assert_success();
    assert_has_exactly("B", &b.topic_url("town"), std::slice::from_ref(&note), SOON).await;

    a.wait_for_neighbors("town", 1, SOON).await;
    let expected = json!({"neighbors": 1, "answered": 1, "topics": [
        {"name": "town", "members": 2, "last_event": note.created_at, "listed_by": 1, "joined": true},
        {"name": "cats", "members": 1, "last_event": null, "listed_by": 1, "joined": false},
    ]});
    assert_eq!(b.command(&["topic", "discover", "--json"]).await.json(), expected);
    let table = b.command(&["topic", "discover"]).await.stdout;
    assert!(table.contains("2 or more") && table.contains("min ago"), "{table}");
    let nothing = a.command(&["topic", "discover"]).await.stdout;
    assert_eq!(nothing, "no topics are listed; 1 of 1 neighbor answered\n");
}

//! Tests `phone on`: owners are served on the local network, and strangers are not.

use std::{net::TcpListener, path::Path, sync::Arc};

use nostr_gateway_tests::{
    Child, Gateway, GatewayBuilder, Namespace, Network, REPLY_TIMEOUT, RawClient, events,
    free_port, http,
};
use nostr_sdk::Keys;
use serde_json::{Value, json};

use crate::{GATEWAY, WS_PIPE};

async fn start(port: u16) -> Gateway {
    let address = format!(r#""127.0.0.1:{port}""#);
    GatewayBuilder::new(GATEWAY, "A").set("relay", "phone_listen", &address).start().await
}

/// Runs `phone on` for this key, and returns the URL.
pub async fn phone_on(gateway: &Gateway, keys: &Keys) -> String {
    let reply = gateway.command(&["phone", "on", &keys.public_key().to_hex(), "--json"]).await;
    reply.json()["urls"][0].as_str().unwrap().to_owned()
}

async fn authenticated(mut client: RawClient, keys: &Keys, url: &str) -> RawClient {
    let challenge = client.next_challenge().await;
    client.authenticate_with(keys, url, &challenge).await;
    client
}

pub async fn connect(url: &str, keys: &Keys) -> RawClient {
    authenticated(RawClient::connect(url).await, keys, url).await
}

#[tokio::test]
async fn early_messages_are_held_until_an_owner_authenticates() {
    let (gateway, owner) = (start(0).await, Keys::generate());
    let url = phone_on(&gateway, &owner).await;
    let note = events::note(&owner, "before AUTH");
    let mut phone = RawClient::connect(&url).await;
    phone.send_event(&note).await;
    phone.send(&json!(["REQ", "early", {"kinds": [1]}])).await;
    let challenge = phone.next_challenge().await;
    let other_account = events::auth(&Keys::generate(), &url, &challenge);
    assert!(!phone.send_auth(&other_account).await.0);
    phone.authenticate_with(&owner, &url, &challenge).await;
    assert!(phone.ok(&note.id.to_hex()).await.0);
    assert_eq!(phone.live("early").await, events::value(&note));
}

#[tokio::test]
async fn an_auth_for_a_relay_on_the_phone_itself_is_refused() {
    let (gateway, owner) = (start(0).await, Keys::generate());
    let url = phone_on(&gateway, &owner).await;
    let status = gateway.command(&["status", "--json"]).await.json();
    assert_eq!(status["phone"].as_str(), url.strip_prefix("ws://"));
    let mut phone = RawClient::connect(&url).await;
    let challenge = phone.next_challenge().await;
    let loopback = events::auth(&owner, status["relay"].as_str().unwrap(), &challenge);
    let (accepted, why) = phone.send_auth(&loopback).await;
    assert!(!accepted && why.starts_with("invalid: the relay tag"), "{why}");
    phone.authenticate_with(&owner, &url, &challenge).await;
}

#[tokio::test]
async fn a_removed_owner_gets_no_later_note() {
    let (gateway, owner) = (start(0).await, Keys::generate());
    gateway.command(&["topic", "create", "family", "--private"]).await.assert_success();
    let url = format!("{}/topic/family", phone_on(&gateway, &owner).await);
    let mut writer = RawClient::connect(&gateway.topic_url("family")).await;
    let mut phone = connect(&url, &owner).await;
    phone.req("live", &[json!({ "kinds": [1] })]).await;
    gateway.command(&["owner", "remove", &owner.public_key().to_hex()]).await.assert_success();
    writer.publish_accepted(&events::note(&Keys::generate(), "after the removal")).await;
    let (messages, _) = phone.read_until_close().await;
    assert!(!messages.concat().contains("after the removal"), "{messages:?}");
}

#[tokio::test]
async fn a_site_that_is_disallowed_loses_its_connection() {
    let (gateway, owner, site) = (start(0).await, Keys::generate(), "https://client.example");
    gateway.command(&["topic", "create", "family", "--private"]).await.assert_success();
    gateway.command(&["topic", "allow", "family", site]).await.assert_success();
    let url = format!("{}/topic/family", phone_on(&gateway, &owner).await);
    let mut page =
        authenticated(RawClient::connect_from_page(&url, site).await, &owner, &url).await;
    page.req("all", &[json!({})]).await;
    gateway.command(&["topic", "disallow", "family", site]).await.assert_success();
    let (_, close) = page.read_until_close().await;
    assert_eq!(close.unwrap().1, "this site may no longer use this topic");
}

#[tokio::test]
async fn an_owner_uses_private_topics_and_a_stranger_gets_nothing() {
    let (gateway, owner, stranger) = (start(0).await, Keys::generate(), Keys::generate());
    gateway.command(&["topic", "create", "family", "--private"]).await.assert_success();
    let url = phone_on(&gateway, &owner).await;
    let (family, secret) = (format!("{url}/topic/family"), events::note(&owner, "secret"));
    connect(&family, &owner).await.publish_accepted(&secret).await;
    assert_eq!(connect(&url, &owner).await.stored_ids(&[json!({})]).await, [secret.id.to_hex()]);

    let page = RawClient::connect_from_page(&url, "https://client.example").await;
    assert!(authenticated(page, &owner, &url).await.stored_ids(&[json!({})]).await.is_empty());

    let visit = async |url: String| {
        let mut client = RawClient::connect(&url).await;
        let challenge = client.next_challenge().await;
        let before = client.refused_req("all", &[json!({})]).await;
        assert!(before.starts_with("auth-required: "), "{before}");
        let elsewhere = events::auth(&owner, "wss://other.example", &challenge);
        assert!(!client.send_auth(&elsewhere).await.0);
        let (accepted, why) = client.send_auth(&events::auth(&stranger, &url, &challenge)).await;
        assert!(!accepted && why.starts_with("restricted: "), "{why}");
        client.publish_rejected(&events::note(&stranger, "spam"), "restricted").await;
        client.publish_rejected(&events::note(&owner, "a copy"), "restricted").await;
        (before, client.refused_count("count", &[json!({})]).await)
    };
    let (private, absent) = tokio::join!(visit(family), visit(format!("{url}/topic/absent")));
    assert_eq!(private, absent, "the answers do not show which topics exist");
}

#[tokio::test]
async fn the_port_stays_on_across_restarts_until_it_is_switched_off() {
    let port = free_port();
    let (mut gateway, owner, former) = (start(port).await, Keys::generate(), Keys::generate());
    assert!(gateway.command(&["phone", "on"]).await.stderr.contains("phone on NPUB"));
    let taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let refused = gateway.command(&["phone", "on", &owner.public_key().to_hex()]).await;
    assert!(refused.stderr.contains("relay.phone_listen"), "{refused:?}");
    drop(taken);

    let url = phone_on(&gateway, &owner).await;
    assert_eq!(phone_on(&gateway, &former).await, url);
    let shown = gateway.command(&["phone", "on"]).await;
    assert!(shown.stdout.starts_with(&url) && shown.stdout.contains('█'), "{shown:?}");
    assert!(shown.stderr.contains("not encrypted") && shown.stderr.contains("Damus"), "{shown:?}");
    let mut phone = connect(&url, &former).await;
    gateway.command(&["owner", "remove", &former.public_key().to_hex()]).await.assert_success();
    assert!(phone.read_until_close().await.0[0].contains("only the owners"));

    gateway.sigkill().await;
    let mut gateway = gateway.restart().await;
    let mut phone = connect(&url, &owner).await;
    gateway.command(&["phone", "off"]).await.assert_success();
    assert!(phone.read_until_close().await.0[0].contains("no longer serves phones"));
    assert!(RawClient::try_connect(&url).await.is_err());

    gateway.sigkill().await;
    let gateway = gateway.restart().await;
    assert_eq!(gateway.command(&["phone", "status", "--json"]).await.json()["on"], false);
    let owners = gateway.command(&["owner", "list", "--json"]).await.json();
    assert_eq!(owners["owners"][0]["pubkey"], owner.public_key().to_hex(), "{owners}");
}

/// Publishes a note from another host, before AUTH as Damus does.
async fn publish_from(host: &Namespace, url: &str, owner: &Keys) {
    let mut command = host.command(Path::new(WS_PIPE));
    command.arg(url);
    let (mut phone, note) = (Child::spawn("phone", command), events::note(owner, url));
    phone.write_line(&json!(["EVENT", events::value(&note)]).to_string()).await;
    let line = phone.stdout_line(REPLY_TIMEOUT, |line| line.starts_with(r#"["AUTH""#)).await;
    let challenge: Value = serde_json::from_str(&line).unwrap();
    let auth = events::auth(owner, url, challenge[1].as_str().unwrap());
    phone.write_line(&json!(["AUTH", events::value(&auth)]).to_string()).await;
    let ok = phone.stdout_line(REPLY_TIMEOUT, |line| line.contains(&note.id.to_hex())).await;
    assert!(ok.contains(",true,"), "{ok}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_phone_connects_after_one_command_and_after_a_change_of_address() {
    let network = Network::create();
    let (desktop, phone) = (Arc::new(network.add("desktop", 1, 9)), network.add("phone", 2, 9));
    let builder = GatewayBuilder::new(GATEWAY, "A").namespace(desktop.clone());
    let builder = builder.set("relay", "listen", r#""127.0.0.1:0""#);
    let builder = builder.unset("access", "read").unset("access", "write");
    let (gateway, owner) = (builder.start().await, Keys::generate());
    let url = phone_on(&gateway, &owner).await;
    assert_eq!(url, format!("ws://{}:4871", desktop.address()));
    publish_from(&phone, &url, &owner).await;

    for (verb, address) in [("del", desktop.address()), ("add", network.host(3))] {
        let mut ip = desktop.command(Path::new("ip"));
        ip.args(["addr", verb, &format!("{address}/24"), "dev", "eth0"]);
        assert!(ip.status().unwrap().success());
    }
    let moved = format!("ws://{}:4871", network.host(3));
    assert_eq!(
        gateway.command(&["phone", "status", "--json"]).await.json()["urls"],
        json!([moved])
    );
    publish_from(&phone, &moved, &owner).await;
}

#[tokio::test]
async fn an_upgrade_with_http_1_0_is_refused() {
    let gateway = start(0).await;
    let url = phone_on(&gateway, &Keys::generate()).await;
    let address = url.strip_prefix("ws://").unwrap();
    for header in [("Upgrade", "websocket"), ("Sec-WebSocket-Key", "x")] {
        assert_eq!(http::request(address, "GET", "/", &[header]).await.status, 426);
    }
}

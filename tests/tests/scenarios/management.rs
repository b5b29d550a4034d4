//! Tests the relay management API (NIP-86) and its HTTP authentication (NIP-98).

use std::time::Duration;

use data_encoding::{BASE64, HEXLOWER};
use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, Testnet, events, http, poll_until,
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio_tungstenite::tungstenite::Error;

use crate::{DHT_TESTNET, GATEWAY, access::document};

const RPC: &str = "application/nostr+json+rpc";

pub fn managed(name: &str, admin: &Keys) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name).topics(&[]).set(
        "relay",
        "admins",
        &format!("[{:?}]", admin.public_key().to_hex()),
    )
}

fn payload(body: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(body))
}

fn signed(keys: &Keys, url: &str, body: &str) -> Event {
    let tags: [&[&str]; 3] = [&["u", url], &["method", "POST"], &["payload", &payload(body)]];
    events::event(keys, 27_235, "", &tags, events::now())
}

fn header(event: &Event) -> String {
    format!("Nostr {}", BASE64.encode(events::json(event).as_bytes()))
}

async fn post(gateway: &Gateway, authorization: Option<&str>, body: &str) -> http::Response {
    let mut headers = vec![("Content-Type", RPC)];
    headers.extend(authorization.map(|value| ("Authorization", value)));
    http::with_body(&gateway.relay, "POST", "/", &headers, body).await
}

/// The body of a request. The nonce distinguishes requests of the same second.
fn body(method: &str, params: Value) -> String {
    use std::sync::atomic::{AtomicU64, Ordering};
    static NONCE: AtomicU64 = AtomicU64::new(0);
    let nonce = NONCE.fetch_add(1, Ordering::Relaxed);
    json!({"method": method, "params": params, "nonce": nonce}).to_string()
}

async fn answered(gateway: &Gateway, admin: &Keys, method: &str, params: Value) -> Value {
    let body = body(method, params);
    let url = format!("http://{}/", gateway.relay);
    let response = post(gateway, Some(&header(&signed(admin, &url, &body))), &body).await;
    assert_eq!(response.status, 200, "{method}: {response:?}");
    serde_json::from_str(&response.body).unwrap()
}

/// Calls a method that must succeed.
pub async fn call(gateway: &Gateway, admin: &Keys, method: &str, params: Value) -> Value {
    let mut answer = answered(gateway, admin, method, params).await;
    assert!(answer.get("error").is_none(), "{method}: {answer}");
    answer["result"].take()
}

/// Calls a method that must fail, and returns the error.
async fn fails(gateway: &Gateway, admin: &Keys, method: &str, params: Value) -> String {
    let answer = answered(gateway, admin, method, params).await;
    answer["error"].as_str().unwrap_or_else(|| panic!("{method}: {answer}")).to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_requests_signed_by_an_admin_are_accepted() {
    let (admin, other) = (Keys::generate(), Keys::generate());
    let gateway = managed("auth", &admin).start().await;
    let url = format!("http://{}/", gateway.relay);
    let victim = Keys::generate().public_key().to_hex();
    let body = json!({"method": "banpubkey", "params": [victim]}).to_string();
    let now = events::now();
    let hash = payload(&body);
    let (u, method, payload) =
        (&["u", url.as_str()][..], &["method", "POST"][..], &["payload", hash.as_str()][..]);
    let with = |kind, tags: &[&[&str]], at| events::event(&admin, kind, "", tags, at);
    let elsewhere = url.replace("127.0.0.1", "relay.example.org");
    let all = [u, method, payload];

    let mut forged = events::value(&with(27_235, &all, now));
    forged["sig"] = "0".repeat(128).into();
    let forged = format!("Nostr {}", BASE64.encode(forged.to_string().as_bytes()));
    let mut wrong =
        vec![None, Some("Nostr".to_owned()), Some("Nostr e30=".to_owned()), Some(forged)];
    for event in [
        with(22_242, &all, now),
        with(27_235, &all, now - 120),
        with(27_235, &all, now + 120),
        with(27_235, &[method, payload], now),
        with(27_235, &[&["u", &elsewhere], method, payload], now),
        with(27_235, &[&["u", &format!("{url}topic/x")], method, payload], now),
        with(27_235, &[u, payload], now),
        with(27_235, &[u, &["method", "GET"], payload], now),
        // NIP-86: the payload tag is required.
        with(27_235, &[u, method], now),
        with(27_235, &[u, method, &["payload", &"0".repeat(64)]], now),
    ] {
        wrong.push(Some(header(&event)));
    }
    for authorization in &wrong {
        let response = post(&gateway, authorization.as_deref(), &body).await;
        assert_eq!(response.status, 401, "{authorization:?}: {response:?}");
        assert!(response.header("www-authenticate").is_some(), "{response:?}");
        assert_eq!(response.header("access-control-allow-origin"), Some("*"), "{response:?}");
        let answer: Value = serde_json::from_str(&response.body).unwrap();
        assert!(!answer["error"].as_str().unwrap().is_empty(), "{answer}");
    }
    let stranger = header(&signed(&other, &url, &body));
    assert_eq!(post(&gateway, Some(&stranger), &body).await.status, 403);
    let mut client = RawClient::connect(&gateway.url()).await;
    assert_eq!(call(&gateway, &admin, "listbannedpubkeys", json!([])).await, json!([]));

    // An authorization is valid only once.
    let good = header(&with(27_235, &all, now));
    assert_eq!(post(&gateway, Some(&good), &body).await.status, 200);
    let again = post(&gateway, Some(&good), &body).await;
    assert_eq!(again.status, 401, "{again:?}");
    // The relay's websocket URL is accepted, too (NIP-86).
    let websocket = url.replace("http://", "ws://");
    assert_eq!(
        post(&gateway, Some(&header(&signed(&admin, &websocket, &body))), &body).await.status,
        200
    );

    // Authorized, but invalid requests.
    for (body, status) in [("{", 400), ("[]", 400), (r#"{"params":[]}"#, 400)] {
        let response = post(&gateway, Some(&header(&signed(&admin, &url, body))), body).await;
        assert_eq!(response.status, status, "{body}: {response:?}");
    }
    let long = " ".repeat(70_000);
    assert_eq!(
        post(&gateway, Some(&header(&signed(&admin, &url, &long))), &long).await.status,
        413
    );
    let unknown = fails(&gateway, &admin, "stop", json!([])).await;
    assert!(unknown.contains("supportedmethods"), "{unknown}");
    // Authorization events must not be published.
    client.publish_rejected(&signed(&admin, &url, "x"), "invalid").await;

    let preflight = [
        ("Origin", "https://admin.example"),
        ("Access-Control-Request-Method", "POST"),
        ("Access-Control-Request-Headers", "authorization,content-type"),
    ];
    let response = http::request(&gateway.relay, "OPTIONS", "/", &preflight).await;
    assert!(response.header("access-control-allow-methods").unwrap().contains("POST"));
    // The wildcard does not cover Authorization (Fetch standard).
    assert!(response.header("access-control-allow-headers").unwrap().contains("Authorization"));

    let document = document(&gateway).await;
    for nip in [86, 98] {
        assert!(document["supported_nips"].as_array().unwrap().contains(&json!(nip)), "{document}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn management_is_disabled_without_admins() {
    let keys = Keys::generate();
    let gateway = GatewayBuilder::new(GATEWAY, "unmanaged").topics(&[]).start().await;
    let body = body("supportedmethods", json!([]));
    let url = format!("http://{}/", gateway.relay);
    let response = post(&gateway, Some(&header(&signed(&keys, &url, &body))), &body).await;
    assert_eq!(response.status, 405, "{response:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bans_remove_stored_events_and_reject_new_ones() {
    let (admin, bad, good) = (Keys::generate(), Keys::generate(), Keys::generate());
    let gateway = managed("bans", &admin).start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let (a, b) = (events::note(&bad, "a"), events::note(&bad, "b"));
    let (mine, other) = (events::note(&good, "mine"), events::note(&good, "other"));
    for event in [&a, &b, &mine, &other] {
        client.publish_accepted(event).await;
    }

    let key = bad.public_key().to_hex();
    assert_eq!(call(&gateway, &admin, "banpubkey", json!([key, "spam"])).await, json!(true));
    let mut stored = client.stored_ids(&[json!({})]).await;
    stored.sort();
    assert_eq!(stored, events::ids([&mine, &other]));
    client.publish_rejected(&a, "blocked").await;
    client.publish_rejected(&events::note(&bad, "c"), "blocked").await;
    // NIP-62: banned users can still request to vanish.
    let vanish = events::event(&bad, 62, "", &[&["relay", "ALL_RELAYS"]], events::now() - 1_000);
    client.publish_accepted(&vanish).await;

    let id = mine.id.to_hex();
    call(&gateway, &admin, "banevent", json!([id, "illegal"])).await;
    assert!(client.stored_ids(&[json!({"ids": [id]})]).await.is_empty());
    client.publish_rejected(&mine, "blocked").await;
    client.publish_accepted(&events::note(&good, "something else")).await;

    // Bans persist after a restart, with their reasons.
    let mut gateway = gateway;
    gateway.interrupt().await;
    let gateway = gateway.restart().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    client.publish_rejected(&a, "blocked").await;
    client.publish_rejected(&mine, "blocked").await;
    let banned = call(&gateway, &admin, "listbannedpubkeys", json!([])).await;
    assert_eq!(banned, json!([{"pubkey": key, "reason": "spam"}]));
    let banned = call(&gateway, &admin, "listbannedevents", json!([])).await;
    assert_eq!(banned, json!([{"id": id, "reason": "illegal"}]));

    call(&gateway, &admin, "unbanpubkey", json!([key])).await;
    client.publish_accepted(&a).await;
    call(&gateway, &admin, "allowevent", json!([id])).await;
    client.publish_accepted(&mine).await;
    assert_eq!(call(&gateway, &admin, "listbannedevents", json!([])).await, json!([]));
    let allowed = call(&gateway, &admin, "listallowedevents", json!([])).await;
    assert_eq!(allowed, json!([{"id": id}]));
    // Unbanning does not add to the allow list (NIP-86).
    assert_eq!(call(&gateway, &admin, "listallowedpubkeys", json!([])).await, json!([]));

    let own = admin.public_key().to_hex();
    assert!(fails(&gateway, &admin, "banpubkey", json!([own])).await.contains("admin"));
    for (method, params) in [
        ("banpubkey", json!([])),
        ("banpubkey", json!(["xyz"])),
        ("banpubkey", json!([key, 7])),
        ("banpubkey", json!([key, "x".repeat(1_025)])),
        ("banevent", json!([7])),
        ("allowkind", json!(["1"])),
        ("allowkind", json!([65_536])),
        ("blockip", json!(["localhost"])),
        ("changerelayname", json!([])),
        ("changerelayicon", json!(["javascript:alert(1)"])),
    ] {
        fails(&gateway, &admin, method, params).await;
    }
    assert_eq!(call(&gateway, &admin, "listbannedpubkeys", json!([])).await, json!([]));
    assert_eq!(call(&gateway, &admin, "listeventsneedingmoderation", json!([])).await, json!([]));
}

/// NIP-86: "every change persists", even if the process is killed immediately afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn every_list_survives_sigkill() {
    let admin = Keys::generate();
    let mut gateway = managed("lists", &admin).start().await;
    let keys: Vec<String> = (0..4).map(|_| Keys::generate().public_key().to_hex()).collect();
    let ids: Vec<String> =
        (0..4).map(|n| events::note(&admin, &n.to_string()).id.to_hex()).collect();
    for (method, params) in [
        ("banpubkey", json!([keys[0], "spam"])),
        ("banpubkey", json!([keys[1], "lifted below"])),
        ("allowpubkey", json!([keys[2], "a friend"])),
        ("allowpubkey", json!([keys[3], "taken off below"])),
        ("banevent", json!([ids[0], "illegal"])),
        ("banevent", json!([ids[1]])),
        ("allowevent", json!([ids[2], "funny"])),
        ("allowevent", json!([ids[3]])),
        ("allowkind", json!([1])),
        ("allowkind", json!([30_023])),
        ("allowkind", json!([9])),
        ("disallowkind", json!([7])),
        ("disallowkind", json!([1_984])),
        ("blockip", json!(["203.0.113.7", "abuse"])),
        ("blockip", json!(["2001:db8::/64"])),
        ("blockip", json!(["198.51.100.0/24", "lifted below"])),
        ("changerelayname", json!(["renamed"])),
        // One entry of each list is removed again.
        ("unbanpubkey", json!([keys[1]])),
        ("unallowpubkey", json!([keys[3]])),
        ("unbanevent", json!([ids[1]])),
        ("unallowevent", json!([ids[3]])),
        ("unlistkind", json!([9])),
        ("unlistkind", json!([1_984])),
        ("unblockip", json!(["198.51.100.0/24"])),
    ] {
        call(&gateway, &admin, method, params).await;
    }
    let expected = [
        ("listbannedpubkeys", json!([{"pubkey": keys[0], "reason": "spam"}])),
        ("listallowedpubkeys", json!([{"pubkey": keys[2], "reason": "a friend"}])),
        ("listbannedevents", json!([{"id": ids[0], "reason": "illegal"}])),
        ("listallowedevents", json!([{"id": ids[2], "reason": "funny"}])),
        ("listallowedkinds", json!([1, 30_023])),
        ("listdisallowedkinds", json!([7])),
        (
            "listblockedips",
            json!([{"ip": "203.0.113.7", "reason": "abuse"}, {"ip": "2001:db8::/64"}]),
        ),
    ];
    for killed in [false, true] {
        if killed {
            gateway.sigkill().await;
            gateway = gateway.restart().await;
        }
        for (method, list) in &expected {
            let listed = call(&gateway, &admin, method, json!([])).await;
            assert_eq!(listed, *list, "{method}, killed: {killed}");
        }
        assert_eq!(document(&gateway).await["name"], "renamed");
    }
    // All existing lists were compared.
    let methods = call(&gateway, &admin, "supportedmethods", json!([])).await;
    let lists = methods.as_array().unwrap().iter().filter(|method| {
        let method = method.as_str().unwrap();
        method.starts_with("list") && method != "listeventsneedingmoderation"
    });
    assert_eq!(lists.count(), expected.len());
    // The lists are in effect.
    let mut client = RawClient::connect(&gateway.url()).await;
    client.publish_rejected(&events::event(&admin, 7, "+", &[], events::now()), "blocked").await;
    client.publish_accepted(&events::note(&admin, "allowed")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_allowed_event_survives_the_ban_of_its_author() {
    let (admin, bad) = (Keys::generate(), Keys::generate());
    let gateway = managed("exceptions", &admin).start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let (allowed, other) = (events::note(&bad, "allowed"), events::note(&bad, "other"));
    client.publish_accepted(&allowed).await;
    client.publish_accepted(&other).await;
    call(&gateway, &admin, "allowevent", json!([allowed.id.to_hex()])).await;
    call(&gateway, &admin, "banpubkey", json!([bad.public_key().to_hex()])).await;
    assert_eq!(client.stored_ids(&[json!({})]).await, [allowed.id.to_hex()]);
    // The gateway checks again after a few seconds.
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(client.stored_ids(&[json!({})]).await, [allowed.id.to_hex()]);
    client.publish_rejected(&other, "blocked").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_listed_method_is_supported() {
    let admin = Keys::generate();
    let gateway = managed("methods", &admin).start().await;
    let methods = call(&gateway, &admin, "supportedmethods", json!([])).await;
    let methods: Vec<&str> =
        methods.as_array().unwrap().iter().map(|m| m.as_str().unwrap()).collect();
    assert!(methods.len() >= 20 && methods.contains(&"banpubkey"), "{methods:?}");
    for method in methods {
        let answer = answered(&gateway, &admin, method, json!([])).await;
        let error = answer["error"].as_str().unwrap_or_default();
        assert!(!error.contains("not supported"), "{method}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kinds_are_allowed_and_disallowed() {
    let (admin, keys) = (Keys::generate(), Keys::generate());
    let gateway = managed("kinds", &admin).start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let mut nonce = 0;
    let mut event = |kind: u16| {
        nonce += 1;
        events::event(&keys, kind, &nonce.to_string(), &[], events::now())
    };
    call(&gateway, &admin, "disallowkind", json!([7])).await;
    client.publish_rejected(&event(7), "blocked").await;
    client.publish_accepted(&event(1)).await;
    call(&gateway, &admin, "unlistkind", json!([7])).await;
    client.publish_accepted(&event(7)).await;

    call(&gateway, &admin, "allowkind", json!([1])).await;
    call(&gateway, &admin, "allowkind", json!([30_023])).await;
    client.publish_accepted(&event(1)).await;
    client.publish_rejected(&event(7), "blocked").await;
    assert_eq!(call(&gateway, &admin, "listallowedkinds", json!([])).await, json!([1, 30_023]));
    assert_eq!(document(&gateway).await["limitation"]["restricted_writes"], true);
    call(&gateway, &admin, "disallowkind", json!([1])).await;
    client.publish_rejected(&event(1), "blocked").await;
    assert_eq!(call(&gateway, &admin, "listdisallowedkinds", json!([])).await, json!([1]));
    for kind in [1, 30_023] {
        call(&gateway, &admin, "unlistkind", json!([kind])).await;
    }
    client.publish_accepted(&event(7)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_to_the_relay_document_persist() {
    let admin = Keys::generate();
    let mut gateway = managed("names", &admin)
        .set("relay", "name", r#""configured""#)
        .set("relay", "icon", r#""https://example.org/old.png""#)
        .start()
        .await;
    assert_eq!(document(&gateway).await["name"], "configured");
    for (method, value) in [
        ("changerelayname", "Näme \"quoted\""),
        ("changerelaydescription", "what it is for"),
        ("changerelayicon", "https://example.org/icon.png"),
    ] {
        call(&gateway, &admin, method, json!([value])).await;
    }
    for restart in [false, true] {
        if restart {
            gateway.interrupt().await;
            gateway = gateway.restart().await;
        }
        let document = document(&gateway).await;
        assert_eq!(document["name"], "Näme \"quoted\"", "{document}");
        assert_eq!(document["description"], "what it is for");
        assert_eq!(document["icon"], "https://example.org/icon.png");
    }
    for method in ["changerelayname", "changerelayicon"] {
        call(&gateway, &admin, method, json!([""])).await;
    }
    let document = document(&gateway).await;
    assert_eq!(document["name"], "configured");
    assert_eq!(document["icon"], "https://example.org/old.png");
    assert_eq!(document["description"], "what it is for");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_address_is_disconnected_and_rejected() {
    let admin = Keys::generate();
    let gateway = managed("blocks", &admin)
        .set("relay", "trusted_proxies", r#"["127.0.0.1"]"#)
        .set("access", "read", r#""open""#)
        .set("access", "write", r#""open""#)
        .start()
        .await;
    let url = gateway.url();
    let connect = async |address: &str| {
        RawClient::try_connect_with(&url, &[("X-Forwarded-For", address)]).await
    };
    let mut blocked = connect("203.0.113.7").await.ok().unwrap();
    let mut network = connect("2001:db8::7").await.ok().unwrap();
    let mut neighbor = connect("203.0.113.8").await.ok().unwrap();
    for client in [&mut blocked, &mut network, &mut neighbor] {
        client.req("live", &[json!({})]).await;
    }
    call(&gateway, &admin, "blockip", json!(["203.0.113.7", "abuse"])).await;
    call(&gateway, &admin, "blockip", json!(["2001:db8::/64"])).await;
    blocked.closed().await;
    network.closed().await;
    for address in ["203.0.113.7", "2001:db8::8"] {
        match connect(address).await {
            Err(Error::Http(response)) => assert_eq!(response.status(), 403),
            Err(error) => panic!("{error}"),
            Ok(_) => panic!("{address} can connect"),
        }
        let forwarded = [("X-Forwarded-For", address)];
        assert_eq!(http::request(&gateway.relay, "GET", "/", &forwarded).await.status, 403);
    }
    neighbor.publish_accepted(&events::note(&Keys::generate(), "still here")).await;
    let list = call(&gateway, &admin, "listblockedips", json!([])).await;
    let expected = json!([{"ip": "203.0.113.7", "reason": "abuse"}, {"ip": "2001:db8::/64"}]);
    assert_eq!(list, expected);

    call(&gateway, &admin, "unblockip", json!(["203.0.113.7"])).await;
    connect("203.0.113.7").await.ok().unwrap();
    // Admins cannot block their own address.
    let own = fails(&gateway, &admin, "blockip", json!(["127.0.0.0/8"])).await;
    assert!(own.contains("your own address"), "{own}");
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_to_the_access_list_apply_immediately() {
    let (admin, member) = (Keys::generate(), Keys::generate());
    let gateway = managed("list", &admin)
        .set("access", "read", r#""list""#)
        .set("access", "write", r#""list""#)
        .start()
        .await;
    let key = member.public_key().to_hex();
    let mut client = RawClient::connect(&gateway.url()).await;
    let challenge = client.next_challenge().await;
    client.authenticate_with(&member, &gateway.url(), &challenge).await;
    let note = events::note(&member, "may I");
    client.publish_rejected(&note, "restricted").await;
    call(&gateway, &admin, "allowpubkey", json!([key, "a friend"])).await;
    client.publish_accepted(&note).await;
    client.req("live", &[json!({})]).await;
    let allowed = call(&gateway, &admin, "listallowedpubkeys", json!([])).await;
    assert_eq!(allowed, json!([{"pubkey": key, "reason": "a friend"}]));
    // Disconnected, because its open subscriptions would otherwise continue.
    call(&gateway, &admin, "unallowpubkey", json!([key])).await;
    client.closed().await;

    // Banning removes from the allow list, and allowing lifts the ban (NIP-86).
    call(&gateway, &admin, "allowpubkey", json!([key])).await;
    call(&gateway, &admin, "banpubkey", json!([key])).await;
    assert_eq!(call(&gateway, &admin, "listallowedpubkeys", json!([])).await, json!([]));
    call(&gateway, &admin, "allowpubkey", json!([key])).await;
    assert_eq!(call(&gateway, &admin, "listbannedpubkeys", json!([])).await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn unallowing_a_key_of_the_configuration_fails_and_names_the_remedy() {
    let (admin, member) = (Keys::generate(), Keys::generate());
    let key = member.public_key().to_hex();
    let gateway = managed("list", &admin)
        .set("access", "write", r#""list""#)
        .set("access", "pubkeys", &format!("[{key:?}]"))
        .start()
        .await;
    let mut client = RawClient::connect_as(&gateway.url(), &[&member]).await;

    // The second time, only the configuration lists the key.
    call(&gateway, &admin, "allowpubkey", json!([key])).await;
    for _ in 0..2 {
        let error = fails(&gateway, &admin, "unallowpubkey", json!([key])).await;
        assert!(error.contains("access.pubkeys") && error.contains("ban it"), "{error}");
    }
    client.publish_accepted(&events::note(&member, "still allowed")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bans_apply_to_gossip_and_upstream_relays() {
    let admin = Keys::generate();
    let testnet = Testnet::on_loopback(DHT_TESTNET).await;
    let elsewhere = GatewayBuilder::new(GATEWAY, "elsewhere").topics(&[]).start().await;
    let a = GatewayBuilder::new(GATEWAY, "A").dht(&testnet).topics(&["town"]);
    let b = managed("B", &admin).dht(&testnet).topics(&["town"]).upstream(
        "elsewhere",
        &elsewhere.url(),
        "town",
    );
    let (a, b) = tokio::join!(a.start(), b.start());
    let (bad, good) = (Keys::generate(), Keys::generate());
    let banned = events::note(&good, "this one");
    call(&b, &admin, "banpubkey", json!([bad.public_key().to_hex()])).await;
    call(&b, &admin, "banevent", json!([banned.id.to_hex()])).await;
    a.wait_for_neighbors("town", 1, Duration::from_secs(60)).await;
    b.wait_for_neighbors("town", 1, Duration::from_secs(60)).await;

    let mut at_b = RawClient::connect(&b.topic_url("town")).await;
    at_b.req("live", &[json!({})]).await;
    for source in [a.topic_url("town"), elsewhere.url()] {
        let mut client = RawClient::connect(&source).await;
        client.publish_accepted(&banned).await;
        client.publish_accepted(&events::note(&bad, &source)).await;
        let after = events::note(&good, &source);
        client.publish_accepted(&after).await;
        assert_eq!(at_b.live("live").await["id"], after.id.to_hex());
    }
    at_b.expect_silence().await;
    let refused = |origin: &str| {
        format!(
            r#"nostr_gateway_events_total{{origin="{origin}",outcome="refused",reason="blocked""#
        )
    };
    b.wait_for_metric(&refused("gossip"), 2, REPLY_TIMEOUT).await;
    b.wait_for_metric(&refused("upstream"), 2, REPLY_TIMEOUT).await;

    // After the ban is lifted, events are accepted again.
    call(&b, &admin, "unbanpubkey", json!([bad.public_key().to_hex()])).await;
    let back = events::note(&bad, "back");
    RawClient::connect(&a.topic_url("town")).await.publish_accepted(&back).await;
    poll_until("the event of the unbanned", REPLY_TIMEOUT, async || {
        let found = at_b.stored_ids(&[json!({"ids": [back.id.to_hex()]})]).await;
        (!found.is_empty()).then_some(())
    })
    .await;
}

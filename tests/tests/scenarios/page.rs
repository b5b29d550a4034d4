//! Tests who may do what on the web page. `tests/clients/page.mjs` uses the page in a browser.

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, events,
    http::{self, Response},
    poll_until,
};
use nostr_sdk::Keys;
use serde_json::{Value, json};

use crate::{GATEWAY, private_topics};

const HTML: (&str, &str) = ("Accept", "text/html,*/*;q=0.8");
/// Makes a request one from another machine.
const REMOTE: (&str, &str) = ("X-Forwarded-For", "203.0.113.7");

async fn post(gateway: &Gateway, name: &str, headers: &[(&str, &str)], body: &Value) -> Response {
    let path = format!("/page/{name}");
    http::with_body(&gateway.relay, "POST", &path, headers, &body.to_string()).await
}

fn json_of(response: &Response) -> Value {
    assert_eq!(response.status, 200, "{response:?}");
    serde_json::from_str(&response.body).unwrap()
}

async fn token(gateway: &Gateway) -> Value {
    let link = gateway.command(&["open", "--json"]).await.json()["link"].clone();
    let start = format!("http://{}/#token=", gateway.relay);
    json!({ "text": link.as_str().unwrap().strip_prefix(&start).unwrap() })
}

/// Returns the cookie and the key of a new session.
async fn sign_in(gateway: &Gateway, origin: &str) -> (String, String) {
    let token = token(gateway).await;
    let foreign = post(gateway, "sign-in", &[("Origin", "https://site.example")], &token).await;
    assert_eq!(foreign.status, 403);
    let response = post(gateway, "sign-in", &[("Origin", origin)], &token).await;
    let again = post(gateway, "sign-in", &[("Origin", origin)], &token).await;
    assert_eq!(again.status, 403, "a token works once");
    let (cookie, attributes) = response.header("set-cookie").unwrap().split_once(';').unwrap();
    assert!(attributes.contains("HttpOnly; SameSite=Strict"), "{attributes}");
    (cookie.to_owned(), json_of(&response)["key"].as_str().unwrap().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_browsers_get_the_page_and_only_while_it_is_on() {
    let mut gateway = GatewayBuilder::new(GATEWAY, "page").topics(&["a b"]).start().await;
    let page = http::request(&gateway.relay, "GET", "/", &[HTML]).await;
    assert!(page.body.starts_with("<!doctype html>"), "{page:?}");
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    assert!(policy.contains("; connect-src 'self';"), "it publishes nowhere else: {policy}");
    assert!(policy.ends_with("img-src 'self' blob:"), "{policy}");
    assert_eq!(page.header("vary"), Some("Accept, User-Agent"));
    assert!(http::get(&gateway.relay, "/").await.body.starts_with("This is a Nostr relay"));
    let topic = http::request(&gateway.relay, "GET", "/topic/a%20b", &[HTML]).await;
    assert_eq!(topic.header("location"), Some("../#/topics/a%20b"));
    for path in ["/page/", "/page/../../Cargo.toml", "/page/overview", "/page/types.d.ts"] {
        assert_eq!(http::get(&gateway.relay, path).await.status, 404, "{path}");
    }

    assert!(gateway.interrupt().await.success());
    gateway.command(&["open"]).await.assert_fails(1, &["no gateway is running"]);
    let gateway = gateway.restart_with(|builder| builder.set("relay", "page", "false")).await;
    let page = http::request(&gateway.relay, "GET", "/", &[HTML]).await;
    assert!(page.body.starts_with("This is a Nostr relay"), "{page:?}");
    assert_eq!(http::get(&gateway.relay, "/page/main.js").await.status, 404);
    gateway.command(&["open"]).await.assert_fails(1, &["relay.page"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_needs_host_origin_cookie_and_key() {
    let gateway = GatewayBuilder::new(GATEWAY, "page").start().await;
    let origin = format!("http://{}", gateway.relay);
    let (cookie, key) = sign_in(&gateway, &origin).await;
    let (origin, cookie, key) =
        (("Origin", &*origin), ("Cookie", &*cookie), ("X-Session-Key", &*key));
    let rebound = format!("site.example:{}", gateway.relay.rsplit(':').next().unwrap());
    let rebound_origin = format!("http://{rebound}");
    let join = json!({ "command": "topic_join", "topic": "cats" });
    for headers in [
        &[origin][..],
        &[origin, cookie],
        &[origin, key],
        &[cookie, key],
        &[("Origin", "http://127.0.0.1:1"), cookie, key],
        &[("Host", &rebound), ("Origin", &rebound_origin), cookie, key],
    ] {
        for name in ["command", "backup"] {
            assert_eq!(post(&gateway, name, headers, &join).await.status, 403, "{headers:?}");
        }
    }
    let session = [origin, cookie, key];
    assert_eq!(json_of(&post(&gateway, "command", &session, &join).await)["already"], false);

    for beyond in [
        json!({ "command": "export" }),
        json!({ "command": "delete", "filter": "{}" }),
        json!({ "command": "backup", "file": "/nowhere/backup", "with_key": true }),
        json!({ "command": "topic_export_admin", "name": "cats" }),
        json!({ "command": "sync", "url": "ws://127.0.0.1:1" }),
        json!({ "command": "sync", "url": "ws://127.0.0.1:1", "up": true, "down": false, "filter": "{}" }),
        json!({ "command": "page_token" }),
    ] {
        assert_eq!(post(&gateway, "command", &session, &beyond).await.status, 403, "{beyond}");
    }
    let long = json!({ "text": "a".repeat(17_000) });
    assert_eq!(post(&gateway, "qr", &session, &long).await.status, 413);

    let unused = token(&gateway).await;
    assert_eq!(gateway.command(&["open", "--sign-out-all", "--json"]).await.json()["ended"], 1);
    assert_eq!(post(&gateway, "command", &session, &join).await.status, 403);
    assert_eq!(post(&gateway, "sign-in", &[origin], &unused).await.status, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_reads_what_a_client_in_its_place_may_read() {
    let gateway =
        GatewayBuilder::new(GATEWAY, "page").topics(&["public"]).open_access().start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let keys = Keys::generate();
    let note = events::note(&keys, "in the den");
    RawClient::connect(&gateway.topic_url("den")).await.publish_accepted(&note).await;
    RawClient::connect_as(&gateway.url(), &[&keys])
        .await
        .publish_accepted(&events::wrap_for(&keys))
        .await;
    let origin = format!("http://{}", gateway.relay);
    let (cookie, key) = sign_in(&gateway, &origin).await;
    let protocol = format!("session-key.{key}");
    let (origin, cookie) = (("Origin", &*origin), ("Cookie", &*cookie));

    // Direct messages are hidden from all of them.
    for (headers, sees_den) in [
        (&[origin][..], true),
        (&[origin, REMOTE], false),
        (&[origin, REMOTE, cookie], false),
        (&[origin, REMOTE, cookie, ("Sec-WebSocket-Protocol", &protocol)], true),
        (&[("Origin", "http://127.0.0.1:1"), cookie, ("Sec-WebSocket-Protocol", &protocol)], false),
    ] {
        let mut client = RawClient::try_connect_with(&gateway.url(), headers).await.unwrap();
        let expected = events::ids(sees_den.then_some(&note));
        assert_eq!(client.stored_ids(&[json!({})]).await, expected, "{headers:?}");
    }

    let remote = [origin, REMOTE, cookie, ("Sec-WebSocket-Protocol", &protocol)];
    let mut client = RawClient::try_connect_with(&gateway.url(), &remote).await.unwrap();
    gateway.command(&["open", "--sign-out-all"]).await.assert_success();
    assert!(client.closed().await.is_some(), "a websocket ends with its session");

    let overview = json_of(&post(&gateway, "overview", &[origin, REMOTE], &json!({})).await);
    assert_eq!(overview, json!({ "role": "visitor", "now": overview["now"] }));
    for (name, command, local_status) in [
        ("rates", json!({}), 200),
        ("command", json!({ "command": "peers" }), 200),
        ("command", json!({ "command": "refused" }), 403),
        ("command", json!({ "command": "peer_names" }), 403),
        ("command", json!({ "command": "review_list" }), 403),
        ("command", json!({ "command": "owner", "request": { "action": "list" } }), 403),
    ] {
        assert_eq!(post(&gateway, name, &[origin, REMOTE], &command).await.status, 403);
        assert_eq!(
            post(&gateway, name, &[origin], &command).await.status,
            local_status,
            "{command}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_for_other_machines_shows_its_status_only_to_a_session() {
    for (section, key, value) in
        [("relay", "url", r#""wss://relay.example""#), ("access", "read", r#""authenticated""#)]
    {
        let gateway = GatewayBuilder::new(GATEWAY, "page").set(section, key, value).start().await;
        let origin = format!("http://{}", gateway.relay);
        let overview = post(&gateway, "overview", &[("Origin", &origin)], &json!({})).await;
        assert_eq!(json_of(&overview)["role"], "visitor", "{key}");
        let (cookie, key) = sign_in(&gateway, &origin).await;
        let session = [("Origin", &*origin), ("Cookie", &*cookie), ("X-Session-Key", &*key)];
        assert!(
            json_of(&post(&gateway, "overview", &session, &json!({})).await)["status"].is_object()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_of_a_peer_reaches_no_other_member() {
    let admin = private_topics::home(None).await;
    let invite = private_topics::invite(&admin, false).await;
    let member = private_topics::joined("B", None, &invite).await;
    let origin = format!("http://{}", admin.relay);
    let (cookie, key) = sign_in(&admin, &origin).await;
    let session = [("Origin", &*origin), ("Cookie", &*cookie), ("X-Session-Key", &*key)];
    // With a space, so that no key or id contains it by chance.
    let name = "the slow laptop";
    let request = json!({ "command": "peer_name", "peer": member.endpoint, "name": name });
    assert_eq!(post(&admin, "command", &session, &request).await.status, 200);
    let members = ["topic", "members", "den", "--json"];
    let shown = admin.command(&members).await.json();
    assert!(shown.to_string().contains(name), "{shown}");

    // The member gets a roster that was written after the naming.
    let epoch = private_topics::epoch(&admin).await;
    admin.command(&["topic", "rotate", "den"]).await.assert_success();
    private_topics::reaches_epoch(&member, epoch + 1).await;
    for command in [
        &members[..],
        &["topic", "show", "den", "--json"],
        &["peers", "--json"],
        &["status", "--json"],
    ] {
        let shown = member.command(command).await.json();
        assert!(!shown.to_string().contains(name), "{command:?}: {shown}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_of_peers_and_counts_of_refusals_survive_a_restart() {
    let mut gateway = GatewayBuilder::new(GATEWAY, "page").start().await;
    let origin = format!("http://{}", gateway.relay);
    let (cookie, key) = sign_in(&gateway, &origin).await;
    let session = [("Origin", &*origin), ("Cookie", &*cookie), ("X-Session-Key", &*key)];
    let (kept, removed, long) = ("ab".repeat(32), "cd".repeat(32), "n".repeat(41));
    for (peer, name, status) in [
        (&*kept, " Ada's laptop ", 200),
        (&*removed, "gone", 200),
        (&*removed, "", 200),
        (&*kept, "a\u{202e}b", 400),
        (&*kept, &*long, 400),
        ("ab", "short", 400),
    ] {
        let request = json!({ "command": "peer_name", "peer": peer, "name": name });
        assert_eq!(post(&gateway, "command", &session, &request).await.status, status, "{name}");
    }
    // It never reaches the pipeline, so no metric of events counts it.
    let mut client = RawClient::connect(&gateway.url()).await;
    client.send(&json!(["EVENT", { "id": kept }])).await;
    client.wait_for(|message| message[0] == "OK", "the refusal").await;
    assert_eq!(refusals_of_the_day(&gateway).await, 1);

    assert!(gateway.interrupt().await.success());
    let gateway =
        gateway.restart_with(|builder| builder.set("relay", "page_pictures", "true")).await;
    let origin = format!("http://{}", gateway.relay);
    let (cookie, key) = sign_in(&gateway, &origin).await;
    let session = [("Origin", &*origin), ("Cookie", &*cookie), ("X-Session-Key", &*key)];
    let names = post(&gateway, "command", &session, &json!({ "command": "peer_names" })).await;
    assert_eq!(json_of(&names)["names"], json!({ kept: "Ada's laptop" }));
    let page = http::request(&gateway.relay, "GET", "/", &[HTML]).await;
    assert!(
        page.header("content-security-policy").unwrap().ends_with("img-src 'self' blob: https:")
    );
    poll_until("the saved refusal is counted", REPLY_TIMEOUT, async || {
        (refusals_of_the_day(&gateway).await == 1).then_some(())
    })
    .await;
}

async fn refusals_of_the_day(gateway: &Gateway) -> u64 {
    let origin = format!("http://{}", gateway.relay);
    let rates = json_of(&post(gateway, "rates", &[("Origin", &origin)], &json!({})).await);
    let counts = rates["day"]["counts"].as_array().unwrap();
    counts.iter().map(|counts| counts[3].as_u64().unwrap()).sum()
}

//! Tests the commands that talk to the running gateway, and its control socket.

use std::{
    fs,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::Path,
    time::{Duration, Instant},
};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, events, free_port, http, poll_until,
};
use nostr_sdk::Keys;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UnixStream},
};
use tokio_tungstenite::tungstenite::Error;

use crate::GATEWAY;

const MEETING: Duration = Duration::from_secs(60);

/// An invite of another member, from the published test vectors.
fn invite() -> String {
    let vectors = include_str!("../../../docs/spec/private-topics.json");
    let vectors: Value = serde_json::from_str(vectors).unwrap();
    vectors["invite"].as_str().unwrap().to_owned()
}

/// The admin key of the published test vectors.
fn admin_key() -> String {
    let vectors = include_str!("../../../docs/spec/private-topics.json");
    let vectors: Value = serde_json::from_str(vectors).unwrap();
    vectors["admin key"].as_str().unwrap().to_owned()
}

/// The invite with one wrong character.
fn mistyped() -> String {
    let invite = invite();
    let wrong = if invite.as_bytes()[60] == b'q' { "p" } else { "q" };
    format!("{}{wrong}{}", &invite[..60], &invite[61..])
}

fn builder(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name).topics(&["town"])
}

/// The topics that a gateway lists.
async fn topics(gateway: &Gateway) -> Vec<String> {
    let list = gateway.command(&["topic", "list", "--json"]).await.json();
    let topics = list["topics"].as_array().unwrap().iter();
    topics.map(|topic| topic["name"].as_str().unwrap().to_owned()).collect()
}

async fn refused_upgrade(url: &str, headers: &[(&'static str, &str)]) -> u16 {
    match RawClient::try_connect_with(url, headers).await {
        Err(Error::Http(response)) => response.status().as_u16(),
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("{url} lets us in"),
    }
}

/// Sends raw bytes to a control socket and returns the answer.
pub async fn raw(socket: &Path, request: &str) -> String {
    let mut stream = UnixStream::connect(socket).await.unwrap();
    // A refused request may not be read to its end.
    let _ = stream.write_all(request.as_bytes()).await;
    let mut answer = Vec::new();
    let reading = stream.read_to_end(&mut answer);
    let read = tokio::time::timeout(REPLY_TIMEOUT, reading).await.expect("an answer");
    assert!(read.is_ok() || !answer.is_empty(), "{read:?}");
    String::from_utf8(answer).unwrap()
}

pub fn post(body: &str) -> String {
    format!("POST /control HTTP/1.0\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_report_that_no_gateway_is_running() {
    let builder = builder("nobody");
    let data_dir = builder.data_dir().to_str().unwrap().to_owned();
    let (invite, mistyped, admin_key) = (invite(), mistyped(), admin_key());
    let commands: [&[&str]; 16] = [
        &["status"],
        &["status", "--json"],
        &["peers"],
        &["topic", "list"],
        &["topic", "create", "cats"],
        &["topic", "create", "cats", "--private"],
        &["topic", "join", "cats"],
        &["topic", "join", &invite],
        &["topic", "leave", "cats"],
        &["topic", "show", "cats"],
        &["topic", "peers", "cats"],
        &["topic", "rotate", "cats"],
        &["topic", "sync", "cats"],
        &["topic", "invite", "cats"],
        &["topic", "export-admin", "cats"],
        &["topic", "import-admin", &admin_key],
    ];
    for command in commands {
        builder.command(command).await.assert_fails(1, &["no gateway is running in", &data_dir]);
    }
    assert!(!builder.data_dir().exists(), "a command created the data directory");
    // Invalid arguments are reported as such, with or without a running gateway.
    let long = "x".repeat(129);
    for (command, words) in [
        (&["topic", "join", ""][..], &["empty"][..]),
        (&["topic", "join", &long], &["128 bytes", "invite"]),
        (&["topic", "join", &mistyped], &["mistyped"]),
        (&["topic", "leave", &invite], &["invite"]),
        (&["topic", "import-admin", &invite], &["admin key", "mistyped"]),
        (&["topic", "join", &admin_key], &["admin key", "import-admin"]),
        (&["topic", "create", "a\nb"], &["control characters"]),
        (&["topic", "rotate", "cats", "--grace", "10"], &["10m"]),
        (&["topic", "dance", "cats"], &["dance"]),
        (&["topic", "join"], &["NAME-OR-INVITE"]),
    ] {
        builder.command(command).await.assert_fails(2, words);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn joined_topics_persist_until_left() {
    let a = builder("A").start().await;
    let peers = format!("[{:?}]", a.as_peer().await);
    let b = builder("B").set("discovery", "peers", &peers).start().await;
    a.wait_for_neighbors("town", 1, MEETING).await;

    // A name that must be escaped in the URL.
    for gateway in [&a, &b] {
        let answer = gateway.command(&["topic", "join", "cats & dogs", "--json"]).await.json();
        assert_eq!(answer["already"], false, "{answer}");
        let url = gateway.topic_url("cats%20%26%20dogs");
        assert_eq!(answer["url"], url, "{answer}");
        let again = gateway.command(&["topic", "create", "cats & dogs"]).await;
        assert!(again.stdout.contains("already"), "{again:?}");
        assert_eq!(topics(gateway).await, ["cats & dogs", "town"]);
    }
    b.wait_for_neighbors("cats & dogs", 1, MEETING).await;
    let (url_a, url_b) = (a.topic_url("cats%20%26%20dogs"), b.topic_url("cats%20%26%20dogs"));
    let mut at_b = RawClient::connect(&url_b).await;
    assert!(at_b.req("live", &[json!({})]).await.is_empty());
    let mut at_a = RawClient::connect(&url_a).await;
    let event = events::note(&Keys::generate(), "meow");
    at_a.publish_accepted(&event).await;
    assert_eq!(at_b.live("live").await["id"], event.id.to_hex());
    // Tags route events there, too.
    let keys = Keys::generate();
    let tagged = events::event(&keys, 1, "x", &[&["t", "cats & dogs"]], events::now());
    RawClient::connect_as(&a.url(), &[&keys]).await.publish_accepted(&tagged).await;
    assert_eq!(at_b.live("live").await["id"], tagged.id.to_hex());

    looks_at_a_topic(&a, &b).await;

    // Leaving removes the URL, disconnects its clients and notifies the neighbor at once.
    let left = a.command(&["topic", "leave", "cats & dogs"]).await;
    assert_eq!((left.code, left.stdout.as_str()), (Some(0), "left cats & dogs\n"), "{left:?}");
    let (notices, close) = at_a.read_until_close().await;
    assert_eq!(notices, ["the gateway has left this topic"]);
    assert_eq!(close, Some((1001, "the gateway has left this topic".to_owned())));
    assert_eq!(http::get(&a.relay, "/topic/cats%20%26%20dogs").await.status, 404);
    assert_eq!(refused_upgrade(&url_a, &[]).await, 404);
    assert_eq!(topics(&a).await, ["town"]);
    // The peer connection stays open for the other topic, so B learns of it only by the notification.
    poll_until("B sees A leave", MEETING, async || {
        let state = b.topic_status("cats & dogs").await["state"].take();
        (state == "disconnected").then_some(())
    })
    .await;
    assert_eq!(b.topic_status("town").await["state"], "joined", "in that topic alone");
    a.command(&["topic", "leave", "cats & dogs"]).await.assert_fails(1, &["not in the topic"]);
    // The topic's events are kept.
    let stored = RawClient::connect(&a.url()).await.stored_ids(&[json!({"kinds": [1]})]).await;
    assert!(stored.contains(&event.id.to_hex()), "{stored:?}");

    // After a restart or a crash, the gateway rejoins joined topics and no others.
    a.command(&["topic", "join", "dogs"]).await.assert_success();
    let mut a = a;
    a.sigkill().await;
    a.command(&["topic", "list"]).await.assert_fails(1, &["no gateway is running"]);
    let a = a.restart().await;
    assert_eq!(topics(&a).await, ["dogs", "town"]);
    let mut b = b;
    assert!(b.interrupt().await.success());
    let (notices, close) = at_b.read_until_close().await;
    assert!(notices.is_empty(), "{notices:?}");
    assert_eq!(close, None);
    assert!(!b.control_socket().exists(), "a clean shutdown must remove the socket");
    b.command(&["status"]).await.assert_fails(1, &["no gateway is running"]);
    let b = b.restart().await;
    assert_eq!(topics(&b).await, ["cats & dogs", "town"]);
    let mut client = RawClient::connect(&b.topic_url("cats%20%26%20dogs")).await;
    assert_eq!(client.stored_ids(&[json!({"ids": [event.id.to_hex()]})]).await.len(), 1);
}

/// Checks `show`, `peers` and `status` while A and B are neighbors in two topics.
async fn looks_at_a_topic(a: &Gateway, b: &Gateway) {
    let shown = a.command(&["topic", "show", "cats & dogs", "--json"]).await.json();
    assert_eq!(shown["topic"]["how"], "command", "{shown}");
    assert_eq!(shown["topic"]["state"], "joined", "{shown}");
    assert_eq!(shown["peers"][0]["id"], b.endpoint, "{shown}");
    let shown = a.command(&["topic", "show", "cats & dogs"]).await;
    assert!(shown.stdout.contains(&b.endpoint) && shown.stdout.contains("joined 1"), "{shown:?}");
    let peers = b.command(&["topic", "peers", "town"]).await;
    assert!(peers.stdout.contains(&a.endpoint), "{peers:?}");

    let peers = b.command(&["peers", "--json"]).await.json();
    assert_eq!(peers["endpoint"], b.endpoint, "{peers}");
    assert!(!peers["addresses"].as_array().unwrap().is_empty(), "{peers}");
    let found = peers["peers"].as_array().unwrap();
    assert_eq!(found.len(), 1, "a gateway is listed once, whatever its topics: {peers}");
    assert_eq!(found[0]["id"], a.endpoint, "{peers}");
    assert_eq!(found[0]["topics"]["town"], "configured", "{peers}");
    assert_eq!(found[0]["path"], "direct", "{peers}");
    assert!(found[0]["rtt_ms"].as_f64().unwrap() > 0.0, "{peers}");
    let peers = b.command(&["peers"]).await;
    let own = peers.stdout.lines().next().unwrap();
    assert!(own.contains("endpoint") && own.contains(&b.endpoint), "our own comes first: {own}");
    assert!(peers.stdout.contains("configured") && peers.stdout.contains("direct"), "{peers:?}");

    let status = a.command(&["status", "--json"]).await.json();
    assert_eq!(status["endpoint"], a.endpoint, "{status}");
    assert_eq!(status["relay"], format!("ws://{}", a.relay), "{status}");
    assert_eq!(status["store"]["events"], 2, "{status}");
    assert!(status["store"]["bytes"].as_u64().unwrap() > 4_096, "{status}");
    assert!(status["uptime_s"].as_u64().unwrap() < 600, "{status}");
    assert_eq!(status["trouble"], Value::Null, "{status}");
    let output = a.command(&["status"]).await;
    for part in [
        &a.relay,
        &a.admin,
        &a.endpoint,
        "2 events",
        "cats & dogs",
        "joined 1",
        "health         ok",
    ] {
        assert!(output.stdout.contains(part), "{part}: {output:?}");
    }
    assert_eq!(a.metric(r#"nostr_gateway_topic_state{topic="town",state="joined""#).await, 1);
    assert_eq!(a.metric(r#"nostr_gateway_topic_state{topic="town",state="alone""#).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_topic_commands_change_nothing() {
    let gateway = builder("refusing").table("[[private_topic]]\nname = \"home\"").start().await;
    let refuses = async |command: &[&str], words: &[&str]| {
        gateway.command(command).await.assert_fails(1, words);
    };
    refuses(&["topic", "leave", "town"], &["topics.join", "take it out there"]).await;
    refuses(&["topic", "leave", "nowhere"], &["not in the topic"]).await;
    refuses(&["topic", "show", "nowhere"], &["not in the topic"]).await;
    refuses(&["topic", "peers", "nowhere"], &["not in the topic"]).await;
    refuses(&["topic", "join", "home"], &["private"]).await;
    refuses(&["topic", "leave", "home"], &["private"]).await;
    // A mistyped invite never creates a topic, and is never repeated in messages.
    let (whole, mistyped) = (invite(), mistyped());
    for (text, code, says) in [
        (mistyped.clone(), 2, "mistyped"),
        (whole[..100].to_owned(), 2, "mistyped"),
        (whole.replacen("ngw1", "ngv1", 1), 2, "mistyped"),
    ] {
        let refused = gateway.command(&["topic", "join", &text]).await;
        refused.assert_fails(code, &[says]);
        assert!(!refused.stderr.contains(&text[5..60]), "{refused:?}");
        let body = json!({ "command": "topic_join", "topic": text }).to_string();
        let answer = raw(&gateway.control_socket(), &post(&body)).await;
        assert!(answer.starts_with("HTTP/1.0 400") && !answer.contains(&text[5..60]), "{answer}");
    }
    assert_eq!(topics(&gateway).await, ["town"]);
    assert!(!gateway.log().iter().any(|line| line.contains(&whole[5..60])), "it is a secret");
    // The maximum is 100 topics.
    for n in 1..100 {
        let body = format!(r#"{{"command":"topic_join","topic":"topic {n}"}}"#);
        let answer = raw(&gateway.control_socket(), &post(&body)).await;
        assert!(answer.starts_with("HTTP/1.0 200"), "{answer}");
    }
    refuses(&["topic", "join", "one more"], &["at most 100 topics"]).await;
    gateway.command(&["topic", "leave", "topic 7"]).await.assert_success();
    gateway.command(&["topic", "join", "one more"]).await.assert_success();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_control_socket_is_private_and_takes_only_commands() {
    let builder = builder("socket");
    // A killed gateway leaves its socket.
    fs::create_dir_all(builder.data_dir()).unwrap();
    let socket = builder.data_dir().join("control.sock");
    drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
    builder.command(&["status"]).await.assert_fails(1, &["no gateway is running"]);
    let gateway = builder.clone().start().await;
    let found = fs::symlink_metadata(&socket).unwrap();
    assert!(found.file_type().is_socket());
    assert_eq!(found.permissions().mode() & 0o777, 0o600);
    // Stored data is readable only for the owner, even if the gateway did not create the directory.
    for file in ["gateway.db", "search.db"] {
        let mode = fs::metadata(builder.data_dir().join(file)).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{file}");
    }
    gateway.command(&["status"]).await.assert_success();

    let long = format!(r#"{{"command":"topic_join","topic":"{}"}}"#, "x".repeat(200_000));
    for (request, code) in [
        ("GET /control HTTP/1.0\r\n\r\n".to_owned(), 405),
        ("POST / HTTP/1.0\r\nContent-Length: 0\r\n\r\n".to_owned(), 404),
        (post(""), 400),
        (post("{}"), 400),
        (post(r#"{"command":"stop"}"#), 400),
        (post(r#"{"command":"topic_leave","name":"town","force":true}"#), 400),
        (post(r#"{"command":"topic_join","topic":"a\nb"}"#), 400),
        (post(&long), 400),
        (post(r#"{"command":"topic_leave","name":"nowhere"}"#), 404),
        (post(r#"{"command":"topic_leave","name":"town"}"#), 409),
        (post(r#"{"command":"topic_sync","name":"nowhere"}"#), 404),
        (post(r#"{"command":"topic_list"}"#), 200),
    ] {
        let answer = raw(&socket, &request).await;
        assert!(answer.starts_with(&format!("HTTP/1.0 {code}")), "{request:.80}: {answer}");
        let (_, body) = answer.split_once("\r\n\r\n").unwrap();
        let is_sentence = |body: Value| body["error"].as_str().is_some_and(|text| text.len() > 10);
        if (400..404).contains(&code) || code == 409 {
            assert!(is_sentence(serde_json::from_str(body).unwrap()), "{body}");
        }
    }
    // An incomplete request does not block others.
    let mut half = UnixStream::connect(&socket).await.unwrap();
    half.write_all(b"POST /control HTTP/1.0\r\nContent-Length: 100\r\n\r\n{").await.unwrap();
    gateway.command(&["topic", "list"]).await.assert_success();

    // The admin listener, for web pages and Prometheus, accepts no commands.
    let listed = http::get(&gateway.admin, "/topics").await;
    let listed: Value = serde_json::from_str(&listed.body).unwrap();
    assert_eq!(listed["topics"][0]["name"], "town");
    let paths = http::get(&gateway.admin, "/").await.body;
    for path in ["/status", "/topics", "/peers", "/upstreams", "/plugins", "/metrics", "/health"] {
        assert!(paths.lines().any(|line| line == path), "{path}: {paths}");
        assert_eq!(http::get(&gateway.admin, path).await.status, 200, "{path}");
    }
    let join = r#"{"command":"topic_join","topic":"evil"}"#;
    for path in ["/control", "/topics", "/status", "/"] {
        let answer = http::with_body(&gateway.admin, "POST", path, &[], join).await;
        assert_eq!(answer.status, 405, "{path}");
    }
    assert_eq!(http::get(&gateway.admin, "/control").await.status, 404);
    assert_eq!(topics(&gateway).await, ["town"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn visited_topics_are_joined_and_left_again() {
    let gateway = builder("visits")
        .open_access()
        .set("topics", "join_on_visit", "1")
        .set("topics", "visit_idle_s", "1")
        .set("relay", "trusted_origins", r#"["https://friend.example"]"#)
        .start()
        .await;
    let url = |name: &str| gateway.topic_url(name);
    // A plain HTTP request is no visit, and untrusted pages and proxied clients cannot make the gateway join.
    assert_eq!(http::get(&gateway.relay, "/topic/cats").await.status, 404);
    crate::sharing::assert_not_joined(&gateway, "cats", "https://evil.example").await;
    let proxied = [("X-Forwarded-For", "203.0.113.7")];
    assert_eq!(refused_upgrade(&url("cats"), &proxied).await, 404);
    for odd_name in ["ngw1cats", "invite.txt"] {
        assert_eq!(refused_upgrade(&url(odd_name), &[]).await, 404);
    }
    assert_eq!(topics(&gateway).await, ["town"]);

    let mut visitor = RawClient::connect(&url("cats")).await;
    visitor.publish_accepted(&events::note(&Keys::generate(), "meow")).await;
    assert_eq!(topics(&gateway).await, ["cats", "town"]);
    assert_eq!(gateway.topic_status("cats").await["how"], "visit");
    assert_eq!(refused_upgrade(&url("dogs"), &[]).await, 404, "one is all that is allowed");
    // The gateway stays in the topic while a client is connected.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(topics(&gateway).await, ["cats", "town"]);
    drop(visitor);
    let left = async || (topics(&gateway).await == ["town"]).then_some(());
    poll_until("cats is left", REPLY_TIMEOUT, left).await;
    assert_eq!(http::get(&gateway.relay, "/topic/cats").await.status, 404);
    // Another topic can be visited now, also by a trusted page. A topic joined by command is not left.
    drop(RawClient::connect_from_page(&url("dogs"), "https://friend.example").await);
    gateway.command(&["topic", "join", "dogs"]).await.assert_success();
    drop(RawClient::connect(&url("birds")).await);
    let left = async || (topics(&gateway).await == ["dogs", "town"]).then_some(());
    poll_until("only the topic of the later visit is left", REPLY_TIMEOUT, left).await;

    // A client cannot bring back a topic that the operator has left.
    let mut visitor = RawClient::connect(&url("mice")).await;
    gateway.command(&["topic", "leave", "mice"]).await.assert_success();
    let (notices, _) = visitor.read_until_close().await;
    assert_eq!(notices, ["the gateway has left this topic"]);
    match RawClient::try_connect_with(&url("mice"), &[]).await {
        Err(Error::Http(response)) => {
            assert_eq!(response.status().as_u16(), 404);
            let body = String::from_utf8(response.into_body().unwrap_or_default()).unwrap();
            assert!(body.contains("operator") && body.contains("topic join"), "{body}");
        }
        other => panic!("{:?}", other.err()),
    }
    assert_eq!(topics(&gateway).await, ["dogs", "town"]);
    gateway.command(&["topic", "join", "mice"]).await.assert_success();
    RawClient::connect(&url("mice")).await;
}

/// Idle connections and incomplete requests do not block others.
#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_do_not_block_the_admin_listener() {
    let gateway = builder("busy").start().await;
    let mut idle = Vec::new();
    for n in 0..150 {
        let mut stream = TcpStream::connect(&gateway.admin).await.unwrap();
        match n % 3 {
            0 => {}
            1 => stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: ").await.unwrap(),
            // It never reads the answer.
            _ => {
                stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n").await.unwrap()
            }
        }
        idle.push(stream);
        if n % 50 == 49 {
            let asked = Instant::now();
            assert_eq!(http::get(&gateway.admin, "/health").await.status, 200);
            // A queued request would wait until an idle connection times out.
            assert!(asked.elapsed() < Duration::from_secs(5), "{:?}", asked.elapsed());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_admin_listener_shows_no_token_of_a_stream() {
    let url = format!("ws://127.0.0.1:{}/secret-path?key=secret-key", free_port());
    let gateway = GatewayBuilder::new(GATEWAY, "A")
        .topics(&["town"])
        .upstream("paid", &url, "town")
        .start()
        .await;

    let shown = gateway.command(&["upstream", "list", "--json"]).await.stdout;
    assert!(shown.contains("secret-key"), "{shown}");
    for path in ["/status", "/upstreams", "/metrics"] {
        let body = http::get(&gateway.admin, path).await.body;
        assert!(body.contains("paid") && !body.contains("secret-"), "{path}: {body}");
    }
}

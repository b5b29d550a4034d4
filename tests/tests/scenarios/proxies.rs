//! Tests the ways to the relay: several addresses and names, reverse proxies, published ports of containers.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use futures_util::{SinkExt, StreamExt};
use nostr_gateway_tests::{
    Child, GatewayBuilder, Network, RawClient, TlsProxy, events, http, poll_until,
};
use nostr_sdk::{Keys, ToBech32};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_tungstenite::{client_async, tungstenite::Message};

use crate::GATEWAY;

const SOON: Duration = Duration::from_secs(60);

/// Opens a websocket through a program's input and output. Returns whether AUTH and a request to vanish
/// are accepted for this URL.
async fn accepts(pipe: Command, url: &str, keys: &Keys) -> Vec<bool> {
    let mut pipe = tokio::process::Command::from(pipe);
    let mut pipe = pipe
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let stream = tokio::io::join(pipe.stdout.take().unwrap(), pipe.stdin.take().unwrap());
    let exchange = async {
        let (mut socket, _) = client_async(url, stream).await.unwrap();
        let mut results = Vec::new();
        while results.len() < 2 {
            let message: Value =
                serde_json::from_slice(&socket.next().await.unwrap().unwrap().into_data()).unwrap();
            results.extend(message[2].as_bool());
            if message[0] == "AUTH" {
                let auth = events::auth(keys, url, message[1].as_str().unwrap());
                let vanish = events::event(keys, 62, "", &[&["relay", url]], events::now());
                for message in [json!(["AUTH", auth]), json!(["EVENT", vanish])] {
                    socket.send(Message::text(message.to_string())).await.unwrap();
                }
            }
        }
        results
    };
    tokio::time::timeout(SOON, exchange).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn clients_authenticate_under_every_name_of_the_relay() {
    let network = Network::create();
    let host = Arc::new(network.add_isolated("names"));
    for address in ["10.88.1.5", "8.0.0.5"] {
        assert!(
            host.command(Path::new("ip"))
                .args(["addr", "add", address, "dev", "lo"])
                .status()
                .unwrap()
                .success()
        );
    }
    let builder = GatewayBuilder::new(GATEWAY, "A")
        .namespace(host.clone())
        .set("access", "read", "'open'")
        .set("access", "write", "'authenticated'")
        .set("relay", "url", "['wss://one.example.org', 'ws://two.example.org']");
    for listen in ["'0.0.0.0:4869'", "['0.0.0.0:4869', '[::]:4869']"] {
        let mut gateway = builder.clone().set("relay", "listen", listen).start().await;
        for (address, url, expected) in [
            ("::1", "ws://localhost:4869", true),
            ("10.88.1.5", "ws://10.88.1.5:4869", true),
            ("10.88.1.5", "wss://one.example.org", true),
            ("10.88.1.5", "ws://two.example.org", true),
            // The two ports of the compose file.
            ("10.88.1.5", "ws://127.0.0.1:4869", true),
            ("10.88.1.5", "ws://127.0.0.1:4879", true),
            // Other relays that pass on what their users signed.
            ("10.88.1.5", "wss://other.example.org", false),
            ("10.88.1.5", "ws://10.88.1.9:4869", false),
            ("8.0.0.5", "ws://127.0.0.1:4879", false),
        ] {
            let mut pipe = host.command(Path::new("bash"));
            pipe.args([
                "-c",
                &format!("exec 3<>/dev/tcp/{address}/4869 || exit; cat <&3 & exec cat >&3"),
            ]);
            assert_eq!(
                accepts(pipe, url, &Keys::generate()).await,
                [expected; 2],
                "{listen} {url}"
            );
        }
        gateway.interrupt().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip, nft, nginx and openssl"]
async fn the_nginx_block_of_the_docs_works_as_printed() {
    let network = Network::create();
    let docs = include_str!("../../../docs/reference/access.md");
    let (_, docs) = docs.split_once("## Behind a reverse proxy").unwrap();
    let block = |fence: &str| docs.split_once(fence).unwrap().1.split_once("```").unwrap().0;
    let (host, keys) = (Arc::new(network.add_isolated("nginx")), Keys::generate());
    let mut builder =
        GatewayBuilder::new(GATEWAY, "A").namespace(host.clone()).unset("relay", "listen");
    let mut section = "";
    for line in block("```toml").lines() {
        match line.split_once(" = ") {
            Some((key, value)) => {
                builder = builder.set(
                    section,
                    key,
                    &value.replace("npub1...", &keys.public_key().to_bech32().unwrap()),
                )
            }
            None => section = line.trim_matches(['[', ']']),
        }
    }
    let gateway = builder.start().await;

    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let made = rcgen::generate_simple_self_signed(["relay.example.org".to_owned()]).unwrap();
    fs::write(path("fullchain.pem"), made.cert.pem()).unwrap();
    fs::write(path("privkey.pem"), made.signing_key.serialize_pem()).unwrap();
    let main = "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}";
    fs::write(
        path("nginx.conf"),
        format!("{main}\nhttp {{ access_log off; {} }}", block("```nginx")),
    )
    .unwrap();
    let mut nginx = host.command(Path::new("nginx"));
    nginx.arg("-p").arg(dir.path()).args(["-c", "nginx.conf"]);
    let _nginx = Child::spawn("nginx", nginx);
    poll_until("nginx listens", SOON, async || path("nginx.pid").exists().then_some(())).await;

    let mut tls = host.command(Path::new("openssl"));
    tls.args("s_client -quiet -connect 127.0.0.1:443 -verify_return_error".split(' '));
    tls.args(["-verify_hostname", "relay.example.org"]);
    tls.arg("-CAfile").arg(path("fullchain.pem"));
    assert_eq!(accepts(tls, "wss://relay.example.org", &keys).await, [true; 2]);
    assert!(!gateway.log().concat().contains("X-Forwarded-For"));
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_with_tls_and_http_are_named() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let (client, tls) = (GatewayBuilder::new(GATEWAY, "B"), TlsProxy::start(&gateway.url()).await);
    client
        .command(&["sync", &format!("wss://{}", gateway.relay)])
        .await
        .assert_fails(1, &["use ws:// instead"]);
    client
        .command(&["sync", &tls.url().replace("wss", "ws")])
        .await
        .assert_fails(1, &["use wss:// instead"]);
    for header in ["Upgrade: websocket", "Sec-WebSocket-Key: x"] {
        let (mut socket, mut answer) =
            (TcpStream::connect(&gateway.relay).await.unwrap(), String::new());
        socket.write_all(format!("GET / HTTP/1.0\r\n{header}\r\n\r\n").as_bytes()).await.unwrap();
        socket.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.0 426") && answer.contains("need HTTP/1.1"), "{answer}");
    }
    for warning in ["speaks TLS", "need HTTP/1.1"] {
        gateway.log_line(SOON, |line| line.contains(warning)).await;
        assert_eq!(gateway.log().concat().matches(warning).count(), 1);
    }
}

#[tokio::test]
async fn clients_with_many_cookies_are_served_with_few_open_files() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios/programs/few-open-files");
    let gateway = GatewayBuilder::new(script, "A").env("GATEWAY", GATEWAY).start().await;
    let cookies = [("Cookie", &*"x".repeat(64 << 10))];
    let mut clients = Vec::new();
    for _ in 0..50 {
        clients.push(RawClient::try_connect_with(&gateway.url(), &cookies).await.unwrap());
    }
    for client in &mut clients {
        client.publish_accepted(&events::note(&Keys::generate(), "")).await;
    }
    assert_eq!(http::request(&gateway.admin, "GET", "/health", &cookies).await.status, 200);
}

//! Tests what a gateway offers as an installed service: reloading by signal, reports to the service manager,
//! embedded plugins, and host names for the admin listener. `tests/packaging` runs it under a real systemd.

use nostr_gateway_tests::{GatewayBuilder, REPLY_TIMEOUT, RawClient, events};
use nostr_sdk::Keys;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UnixDatagram},
    time::timeout,
};

use crate::GATEWAY;

#[tokio::test(flavor = "multi_thread")]
async fn sighup_reloads_the_configuration_and_keeps_clients() {
    let mut gateway = GatewayBuilder::new(GATEWAY, "hangup").topics(&["town"]).start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    gateway.signal("HUP");
    gateway.log_line(3 * REPLY_TIMEOUT, |line| line.contains("configuration reloaded")).await;
    client.publish_accepted(&events::note(&Keys::generate(), "after the signal")).await;
    assert!(gateway.interrupt().await.success());
}

/// Waits for a message with this line, and returns those before it.
async fn notified(socket: &UnixDatagram, wanted: &str) -> Vec<String> {
    let mut earlier = Vec::new();
    let waiting = async {
        loop {
            let mut buffer = [0; 1024];
            let length = socket.recv(&mut buffer).await.unwrap();
            let message = String::from_utf8(buffer[..length].to_vec()).unwrap();
            if message.lines().any(|line| line == wanted) {
                return;
            }
            earlier.push(message);
        }
    };
    let result = timeout(6 * REPLY_TIMEOUT, waiting).await;
    assert!(result.is_ok(), "no {wanted} among {earlier:?}");
    earlier
}

#[tokio::test(flavor = "multi_thread")]
async fn the_service_manager_learns_of_start_life_and_stop() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    let builder = GatewayBuilder::new(GATEWAY, "notify")
        .env("NOTIFY_SOCKET", path.to_str().unwrap())
        .env("WATCHDOG_USEC", "1500000");
    let (mut gateway, before) = tokio::join!(builder.start(), notified(&manager, "READY=1"));
    assert!(!before.iter().any(|message| message.contains("WATCHDOG=1")), "{before:?}");
    for _ in 0..3 {
        notified(&manager, "WATCHDOG=1").await;
    }
    let (status, _) = tokio::join!(gateway.interrupt(), notified(&manager, "STOPPING=1"));
    assert!(status.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn shipped_plugins_are_added_by_name() {
    let builder = GatewayBuilder::new(GATEWAY, "shipped");
    let mistyped = builder.command(&["plugin", "add", "blacklist"]).await;
    mistyped.assert_fails(1, &["blacklist", "blocklist, moderators, nip05, rate-limit"]);
    builder.command(&["plugin", "add", "rate-limit"]).await.assert_fails(1, &["--grant kv"]);
    builder.command(&["plugin", "add", "rate-limit", "--grant", "kv"]).await.assert_success();
    for file in ["plugin.toml", "rate-limit.wasm", "config.schema.json"] {
        let source = format!("{}/../plugins/rate-limit/{file}", env!("CARGO_MANIFEST_DIR"));
        let installed = std::fs::read(builder.plugin_folder("rate-limit").join(file)).unwrap();
        assert!(installed == std::fs::read(source).unwrap(), "{file}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_admin_listener_answers_to_configured_host_names_only() {
    let builder = GatewayBuilder::new(GATEWAY, "hosts");
    let with_port = builder.clone().set("admin", "hosts", r#"["gateway:4870"]"#);
    with_port.command(&["config", "show"]).await.assert_fails(2, &["admin.hosts", "port"]);
    let gateway = builder.set("admin", "hosts", r#"["gateway-a"]"#).start().await;
    for (host, expected) in [
        ("Gateway-A:4870", " 200 "),
        ("localhost", " 200 "),
        ("gateway-a.example.org", " 403 "),
        ("gateway-b:4870", "admin.hosts"),
    ] {
        let mut stream = TcpStream::connect(&gateway.admin).await.unwrap();
        let request = format!("GET /health HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        timeout(REPLY_TIMEOUT, stream.read_to_string(&mut answer)).await.unwrap().unwrap();
        assert!(answer.contains(expected), "{host}: {answer}");
    }
}

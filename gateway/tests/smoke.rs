//! Smoke scenarios of the fast tier: whole gateways in the test process, on loopback only.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "test code fails loudly")]

use std::{fs, path::Path, process::Output, time::Duration};

use futures_util::{SinkExt, StreamExt};
use nostr_gateway::{
    app::App,
    config::{self, Sources},
    data_dir::DataDir,
    service_manager::Handover,
};
use nostr_sdk::{EventBuilder, JsonUtil, Keys, Kind, Tag, Timestamp};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{net::TcpStream, process::Command, time::timeout};
use tokio_tungstenite::{WebSocketStream, client_async, tungstenite::Message};

/// Ends in `[discovery]`, so that a scenario can append `peers`.
const OFFLINE: &str = r#"
relay = { listen = "127.0.0.1:0" }
admin = { listen = "127.0.0.1:0" }
endpoint = { bind = "127.0.0.1:0", iroh_relays = "disabled" }
secrets = { store = "file" }
topics = { join = ["town"], default = ["town"] }
[discovery]
dht = false
mdns = false
"#;
/// Only guards against hanging.
const TIMEOUT: Duration = Duration::from_secs(120);

struct Gateway {
    app: App,
    dir: TempDir,
}

impl Gateway {
    async fn start(more_config: &str) -> Self {
        Self::start_in(TempDir::new().unwrap(), more_config).await
    }

    async fn start_in(dir: TempDir, more_config: &str) -> Self {
        fs::write(dir.path().join("config.toml"), format!("{OFFLINE}{more_config}")).unwrap();
        let data_dir = DataDir::open(&dir.path().join("data")).unwrap();
        Self::run(dir, data_dir).await
    }

    async fn run(dir: TempDir, data_dir: DataDir) -> Self {
        let sources = Sources {
            file: Some(dir.path().join("config.toml")),
            data_dir: Some(dir.path().join("data")),
            ..Sources::default()
        };
        let config = config::load(&sources).unwrap().config;
        let mut handover = Handover::default();
        // Boxed, because each caller would otherwise hold the large future on its stack.
        let app = Box::pin(App::start(config, sources, data_dir, None, &mut handover)).await;
        Self { app: app.unwrap(), dir }
    }

    async fn restart(self) -> Self {
        let data_dir = self.app.stop().await;
        Self::run(self.dir, data_dir).await
    }

    async fn stop(self) {
        self.app.stop().await;
    }

    fn url(&self) -> String {
        format!("ws://127.0.0.1:{}/topic/town", self.app.port())
    }

    async fn client(&self) -> Client {
        let stream = TcpStream::connect(("127.0.0.1", self.app.port())).await.unwrap();
        Client(client_async(self.url(), stream).await.unwrap().0)
    }

    /// Runs the binary in the gateway's directory.
    async fn command(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_nostr-gateway"));
        command.env_clear().current_dir(self.dir.path()).kill_on_drop(true);
        command.args(["--config", "config.toml", "--data-dir", "data"]).args(arguments);
        timeout(TIMEOUT, command.output()).await.unwrap().unwrap()
    }

    /// Runs a command that must succeed.
    async fn stdout(&self, arguments: &[&str]) -> String {
        let output = self.command(arguments).await;
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    async fn status(&self) -> Value {
        serde_json::from_str(&self.stdout(&["status", "--json"]).await).unwrap()
    }
}

struct Client(WebSocketStream<TcpStream>);

impl Client {
    async fn send(&mut self, message: Value) {
        self.0.send(Message::text(message.to_string())).await.unwrap();
    }

    /// Returns the next message other than an authentication challenge.
    async fn receive(&mut self) -> Value {
        loop {
            let frame = timeout(TIMEOUT, self.0.next()).await.unwrap().unwrap().unwrap();
            let Message::Text(text) = frame else { continue };
            let message: Value = serde_json::from_str(text.as_str()).unwrap();
            if message[0] != "AUTH" {
                return message;
            }
        }
    }

    async fn publish(&mut self, event: &Value) {
        self.send(json!(["EVENT", event])).await;
        assert_eq!(self.receive().await, json!(["OK", event["id"], true, ""]));
    }

    async fn publish_rejected(&mut self, event: &Value, prefix: &str) {
        self.send(json!(["EVENT", event])).await;
        let reply = self.receive().await;
        assert!(reply[2] == false && reply[3].as_str().unwrap().starts_with(prefix), "{reply}");
    }

    /// Returns the stored events. The subscription stays open.
    async fn subscribe(&mut self, filter: Value) -> Value {
        self.send(json!(["REQ", "s", filter])).await;
        let mut events = Vec::new();
        loop {
            let message = self.receive().await;
            if message[0] == "EOSE" {
                return Value::Array(events);
            }
            assert_eq!(message[0], "EVENT", "{message}");
            events.push(message[2].clone());
        }
    }

    async fn expect_live(&mut self, event: &Value) {
        assert_eq!(self.receive().await, json!(["EVENT", "s", event]));
    }

    /// Waits for an event that is stored already or still in flight.
    async fn wait_for(&mut self, event: &Value) {
        if self.subscribe(json!({ "kinds": [event["kind"]] })).await != json!([event]) {
            self.expect_live(event).await;
        }
    }
}

fn sign(keys: &Keys, builder: EventBuilder) -> Value {
    serde_json::from_str(&builder.sign_with_keys(keys).unwrap().as_json()).unwrap()
}

fn note(content: &str) -> Value {
    sign(&Keys::generate(), EventBuilder::text_note(content))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_returns_the_published_events_that_match() {
    let gateway = Gateway::start("").await;
    let (mut client, wanted) = (gateway.client().await, note("wanted"));
    client.publish(&wanted).await;
    client.publish(&note("other")).await;
    assert_eq!(client.subscribe(json!({ "authors": [wanted["pubkey"]] })).await, json!([wanted]));
    gateway.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_receives_new_events_that_match() {
    let gateway = Gateway::start("").await;
    let (mut reader, mut writer) = (gateway.client().await, gateway.client().await);
    let wanted = note("wanted");
    assert_eq!(reader.subscribe(json!({ "authors": [wanted["pubkey"]] })).await, json!([]));
    writer.publish(&note("other")).await;
    writer.publish(&wanted).await;
    reader.expect_live(&wanted).await;
    gateway.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn superseded_and_deleted_events_are_not_returned() {
    let gateway = Gateway::start("").await;
    let (mut client, keys) = (gateway.client().await, Keys::generate());
    let [old, new] = [20, 10].map(|age: u64| {
        let created_at = Timestamp::from(Timestamp::now().as_secs() - age);
        sign(&keys, EventBuilder::new(Kind::Metadata, "{}").custom_created_at(created_at))
    });
    let mistake = sign(&keys, EventBuilder::text_note("mistake"));
    let target = Tag::parse(["e", mistake["id"].as_str().unwrap()]).unwrap();
    let deletion = sign(&keys, EventBuilder::new(Kind::EventDeletion, "").tag(target));
    for event in [&old, &new, &mistake, &deletion] {
        client.publish(event).await;
    }
    assert_eq!(client.subscribe(json!({ "kinds": [0, 1] })).await, json!([new]));
    gateway.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_events_are_rejected() {
    let gateway = Gateway::start("").await;
    let (mut client, other) = (gateway.client().await, note("other"));
    for field in ["content", "sig"] {
        let mut forged = note("genuine");
        forged[field] = other[field].clone();
        client.publish_rejected(&forged, "invalid:").await;
    }
    assert_eq!(client.subscribe(json!({})).await, json!([]));
    gateway.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_keeps_events_and_the_endpoint_id() {
    let (gateway, event) = (Gateway::start("").await, note("hello"));
    gateway.client().await.publish(&event).await;
    let before = gateway.status().await;
    let gateway = gateway.restart().await;
    assert_eq!(gateway.client().await.subscribe(json!({})).await, json!([event]));
    assert_eq!(gateway.status().await["endpoint"], before["endpoint"]);
    gateway.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn neighbors_exchange_earlier_and_new_events() {
    let (a, earlier, new) = (Gateway::start("").await, note("earlier"), note("new"));
    a.client().await.publish(&earlier).await;
    let status = a.status().await;
    let [id, address] = [&status["endpoint"], &status["addresses"][0]].map(|v| v.as_str().unwrap());
    let b = Gateway::start(&format!("peers = ['{id}@{address}']")).await;
    b.client().await.wait_for(&earlier).await;

    let mut reader = a.client().await;
    assert_eq!(reader.subscribe(json!({})).await, json!([earlier]));
    b.client().await.publish(&new).await;
    reader.expect_live(&new).await;
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_copies_earlier_and_new_events_from_a_relay() {
    let (relay, earlier, new) = (Gateway::start("").await, note("earlier"), note("new"));
    relay.client().await.publish(&earlier).await;
    let stream =
        format!("[[upstream]]\nname = 'in'\nurls = ['{}']\ntopics = ['town']", relay.url());
    let gateway = Gateway::start(&stream).await;
    let mut reader = gateway.client().await;
    reader.wait_for(&earlier).await;
    relay.client().await.publish(&new).await;
    reader.expect_live(&new).await;
    gateway.stop().await;
    relay.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shipped_plugin_rejects_events() {
    let dir = TempDir::new().unwrap();
    let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../plugins/blocklist");
    let folder = dir.path().join("data/plugins/blocklist");
    fs::create_dir_all(&folder).unwrap();
    for file in ["blocklist.wasm", "config.schema.json"] {
        fs::copy(shipped.join(file), folder.join(file)).unwrap();
    }
    let manifest = fs::read_to_string(shipped.join("plugin.toml")).unwrap();
    let manifest = manifest.replace("\nwords = []", "\nwords = ['casino']");
    fs::write(folder.join("plugin.toml"), manifest).unwrap();

    let gateway = Gateway::start_in(dir, "").await;
    let (mut client, harmless) = (gateway.client().await, note("hello"));
    client.publish_rejected(&note("Visit my casino"), "blocked:").await;
    client.publish(&harmless).await;
    assert_eq!(client.subscribe(json!({})).await, json!([harmless]));
    gateway.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_shows_joined_topics_and_a_wrong_flag_is_named() {
    let gateway = Gateway::start("").await;
    gateway.stdout(&["topic", "join", "market"]).await;
    let status = gateway.stdout(&["status"]).await;
    assert!(status.contains("town") && status.contains("market"), "{status}");

    let wrong = gateway.command(&["status", "--jsno"]).await;
    assert_eq!(wrong.status.code(), Some(2), "{wrong:?}");
    assert!(String::from_utf8_lossy(&wrong.stderr).contains("--jsno"), "{wrong:?}");
    gateway.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_can_be_imported_into_another_gateway() {
    let (a, b, event) = (Gateway::start("").await, Gateway::start("").await, note("hello"));
    a.client().await.publish(&event).await;
    fs::write(b.dir.path().join("events.jsonl"), a.stdout(&["export"]).await).unwrap();
    b.stdout(&["import", "events.jsonl", "--topic", "town"]).await;
    assert_eq!(b.client().await.subscribe(json!({})).await, json!([event]));
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test]
async fn completions_and_manual_pages_need_no_gateway() {
    let dir = TempDir::new().unwrap();
    let run = async |arguments: [&str; 2]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_nostr-gateway"));
        command.env_clear().env("HOME", dir.path()).current_dir(dir.path()).kill_on_drop(true);
        let output = timeout(TIMEOUT, command.args(arguments).output()).await.unwrap().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code(), text)
    };

    for (shell, registration) in [("bash", "complete -F"), ("fish", "complete -c nostr-gateway")] {
        let (code, script) = run(["completions", shell]).await;
        assert_eq!(code, Some(0), "{script}");
        assert!(script.contains(registration) && script.contains("data-dir"), "{shell}");
    }

    let written = run(["man-pages", "man"]).await;
    let count = fs::read_dir(dir.path().join("man")).unwrap().count();
    assert_eq!(written, (Some(0), format!("wrote {count} pages to man\n")));

    // This page is a file, so it cannot be the folder.
    let (code, why) = run(["man-pages", "man/nostr-gateway.1"]).await;
    assert!(code == Some(1) && why.contains("cannot write to man/nostr-gateway.1"), "{why}");
}

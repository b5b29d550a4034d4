//! Tests the commands behind the forms of the web page, and their limits.

use std::fs;

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, ReferenceRelay, events,
    http::{self, Response},
    poll_until,
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::GATEWAY;

/// A signed-in browser.
pub struct Browser {
    address: String,
    cookie: String,
    key: String,
}

impl Browser {
    pub async fn sign_in(gateway: &Gateway) -> Self {
        let opened = gateway.command(&["open", "--json"]).await.json();
        let token = opened["link"].as_str().unwrap().split_once("#token=").unwrap().1;
        let (address, body) = (gateway.relay.clone(), json!({ "text": token }).to_string());
        let origin = format!("http://{address}");
        let response =
            http::with_body(&address, "POST", "/page/sign-in", &[("Origin", &*origin)], &body)
                .await;
        let cookie = response.header("set-cookie").unwrap().split_once(';').unwrap().0.to_owned();
        let reply: Value = serde_json::from_str(&response.body).unwrap();
        Self { address, cookie, key: reply["key"].as_str().unwrap().to_owned() }
    }

    /// The values of its cookie and of its key.
    pub fn secrets(&self) -> [&str; 2] {
        [self.cookie.split_once('=').unwrap().1, &self.key]
    }

    async fn post(&self, name: &str, body: &Value) -> Response {
        let (origin, path) = (format!("http://{}", self.address), format!("/page/{name}"));
        let headers =
            [("Origin", &*origin), ("Cookie", &*self.cookie), ("X-Session-Key", &*self.key)];
        http::with_body(&self.address, "POST", &path, &headers, &body.to_string()).await
    }

    pub async fn sign_out(&self) {
        assert_eq!(self.post("sign-out", &json!({})).await.status, 200);
    }

    pub async fn try_run(&self, command: Value) -> Result<Value, String> {
        let response = self.post("command", &command).await;
        if response.status == 200 {
            Ok(serde_json::from_str(&response.body).unwrap())
        } else {
            Err(response.body)
        }
    }

    pub async fn run(&self, command: Value) -> Value {
        self.try_run(command).await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_installs_and_configures_only_shipped_and_sandboxed_plugins() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let page = Browser::sign_in(&gateway).await;
    let installed = page.run(json!({ "command": "plugin_install", "id": "rate-limit" })).await;
    assert!(installed["state"]["ready"].is_object(), "{installed}");
    let configure =
        |set: Value| json!({ "command": "plugin_configure", "id": "rate-limit", "set": set });
    assert_eq!(page.run(configure(json!({ "exempt_kinds": [7] }))).await["changed"], true);
    let form = page.run(json!({ "command": "plugin_settings", "id": "rate-limit" })).await;
    assert_eq!(form["values"]["exempt_kinds"], json!([7]));

    let folder = gateway.data_dir().join("plugins/rate-limit");
    let manifest = fs::read_to_string(folder.join("plugin.toml")).unwrap();
    for (refused, why) in [
        (configure(json!({ "program": "true" })), "unknown setting"),
        (configure(json!({ "exempt_kinds": "7" })), "want an array"),
        (json!({ "command": "plugin_install", "id": folder }), "the shipped plugins are"),
        (json!({ "command": "plugin_install", "id": "rate-limit" }), "already installed"),
        (json!({ "command": "config_sources" }), "command line"),
        (json!({ "command": "plugin_remove", "id": folder }), "not shipped"),
    ] {
        let error = page.try_run(refused).await.unwrap_err();
        assert!(error.contains(why), "{error}");
    }
    assert_eq!(fs::read_to_string(folder.join("plugin.toml")).unwrap(), manifest);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_brings_an_owner_and_adds_and_removes_a_stream() {
    let keys = Keys::generate();
    let relay = ReferenceRelay::start(&[events::note(&keys, "mine")]).await;
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let page = Browser::sign_in(&gateway).await;
    let (key, url) = (keys.public_key().to_hex(), relay.url());
    let owner = |request: Value| json!({ "command": "owner", "request": request });
    let bring = owner(json!({ "action": "bring", "key": key, "relays": [url] }));
    assert!(page.try_run(bring.clone()).await.unwrap_err().contains("not an owner"));
    page.run(owner(json!({ "action": "add", "key": key }))).await;
    assert_eq!(page.run(bring).await["done"]["results"][0]["counts"]["added"], 1);

    let add = json!({ "command": "upstream_add", "url": url, "name": "new", "topics": ["den"] });
    assert_eq!(page.run(add).await["joined"], json!([]), "a private topic must not become public");
    assert_eq!(gateway.stream("new").await["name"], "new");
    page.run(json!({ "command": "upstream_remove", "name": "new" })).await;
    assert!(gateway.stream("new").await.is_null());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_changes_no_setting_that_names_files_or_gives_access() {
    let relay = ReferenceRelay::start(&[]).await;
    let stream = |name: &str, extra: &str| {
        format!("[[upstream]]\nname = '{name}'\nurls = ['{}']\n{extra}", relay.url())
    };
    let builder = GatewayBuilder::new(GATEWAY, "A")
        .table(&stream("with-key", "auth = true"))
        .table(&stream("narrow", "filter = { since = 1700000000 }"))
        .table(&stream("plain", ""));
    let gateway = builder.start().await;
    let page = Browser::sign_in(&gateway).await;
    let before = fs::read_to_string(gateway.config_file()).unwrap();

    let set =
        |key: &str, value: &str| json!({ "command": "config_set", "key": key, "value": value });
    let edit = |name: &str, filter: &str| json!({ "command": "upstream_edit", "name": name, "filter": filter });
    for (refused, why) in [
        (set("plugins.dir", "/"), "command line"),
        (set("secrets.key_file", "/key"), "command line"),
        (set("access.read", "open"), "command line"),
        (set("outbox.allow_private_relays", "true"), "command line"),
        (set("storage.max_bytes", "plenty"), "storage.max_bytes"),
        (edit("with-key", "{}"), "upstream edit"),
        (edit("narrow", "{}"), "upstream edit"),
        (edit("plain", r##"{"#p":[]}"##), "command line"),
        (json!({ "command": "allow", "event": "ab".repeat(32) }), "command line"),
    ] {
        for request in [json!({ "command": "preview", "request": refused }), refused] {
            let error = page.try_run(request.clone()).await.unwrap_err();
            assert!(error.contains(why), "{request}: {error}");
        }
    }
    assert_eq!(fs::read_to_string(gateway.config_file()).unwrap(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_signed_in_browser_gets_the_token_of_a_streams_url() {
    let relay = ReferenceRelay::start(&[]).await;
    let url = format!("{}/sesame?token=sesame", relay.url().trim_end_matches('/'));
    let stream = format!("[[upstream]]\nname = 'paid'\nurls = ['{url}']\ndirection = 'both'");
    let gateway = GatewayBuilder::new(GATEWAY, "A").table(&stream).start().await;

    let page = Browser::sign_in(&gateway).await;
    let overview = page.post("overview", &json!({})).await.body;
    assert!(overview.contains(&url), "{overview}");

    page.sign_out().await;
    let overview = page.post("overview", &json!({})).await.body;
    assert!(overview.contains("paid") && !overview.contains("sesame"), "{overview}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bridge_that_the_page_adds_again_sends_only_what_its_form_says() {
    let relay = ReferenceRelay::start(&[]).await;
    let gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    let page = Browser::sign_in(&gateway).await;
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let [first, between, last] =
        ["first", "between", "last"].map(|text| events::note(&Keys::generate(), text));
    let at_relay = async || RawClient::connect(&relay.url()).await.stored_ids(&[json!({})]).await;
    let arrives = async |note: &Event| {
        let has_it = async || at_relay().await.contains(&note.id.to_hex()).then_some(());
        poll_until("the bridge sends the note", REPLY_TIMEOUT, has_it).await;
    };

    let add = json!({
        "command": "upstream_add", "url": relay.url(), "topics": ["town"], "direction": "up", "history": "none"
    });
    let added = page.run(add.clone()).await;
    client.publish_accepted(&first).await;
    arrives(&first).await;
    page.run(json!({ "command": "upstream_remove", "name": added["name"] })).await;
    client.publish_accepted(&between).await;

    let preview = page.run(json!({ "command": "preview", "request": add })).await;
    assert!(!preview.to_string().contains("removed stream"), "{preview}");
    page.run(add).await;
    client.publish_accepted(&last).await;
    arrives(&last).await;
    assert!(!at_relay().await.contains(&between.id.to_hex()));
}

//! Tests how far requests to delete and to vanish are exempt from lists of kinds, access rules and bans.

use std::time::Duration;

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ScriptedRelay,
    events::{event, note, now},
    free_port, poll_until,
    scripted::Script,
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::GATEWAY;

/// Timeout for changes that the gateway detects by itself, on a busy machine.
const SOON: Duration = Duration::from_secs(60);

const CLIENTS_BYTES: u64 = 1_000_000;

fn hex(keys: &Keys) -> String {
    keys.public_key().to_hex()
}

async fn connect(gateway: &Gateway) -> RawClient {
    RawClient::connect(&gateway.topic_url("town")).await
}

async fn publish(gateway: &Gateway, events: impl IntoIterator<Item = &Event>) {
    let mut client = connect(gateway).await;
    for event in events {
        client.publish_accepted(event).await;
    }
}

/// Calls a method of the management API (NIP-86) that must succeed.
async fn call(gateway: &Gateway, admin: &Keys, method: &str, params: Value) {
    assert_eq!(crate::management::call(gateway, admin, method, params).await, true, "{method}");
}

fn builder(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name).default_sharing("town")
}

async fn start_neighbor(gateway: &Gateway) -> Gateway {
    let peers = format!("[{:?}]", gateway.as_peer().await);
    let neighbor = builder("neighbor").set("discovery", "peers", &peers).start().await;
    for member in [gateway, &neighbor] {
        member.wait_for_neighbors("town", 1, SOON).await;
    }
    neighbor
}

async fn synchronize(gateway: &Gateway) {
    gateway.command(&["topic", "sync", "town"]).await.assert_success();
}

async fn has(gateway: &Gateway, event: &Event) -> bool {
    RawClient::connect(&gateway.url()).await.count(&[json!({"ids": [event.id]})]).await == 1
}

fn deletion(author: &Keys, target: &Event) -> Event {
    event(author, 5, "", &[&["e", &target.id.to_hex()]], now())
}

fn vanish(author: &Keys, reason: &str, created_at: u64) -> Event {
    event(author, 62, reason, &[&["relay", "ALL_RELAYS"]], created_at)
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_of_kinds_stop_no_deletion_whether_its_target_comes_before_or_after_it() {
    for (method, kind) in [("allowkind", 1), ("disallowkind", 5)] {
        let admin = Keys::generate();
        let admins = format!("[{:?}]", hex(&admin));
        let gateway = builder(method).set("relay", "admins", &admins).start().await;
        call(&gateway, &admin, method, json!([kind])).await;
        let neighbor = start_neighbor(&gateway).await;

        for (source, sender) in [("client", &gateway), ("neighbor", &neighbor)] {
            let author = Keys::generate();
            let [before, after] = ["before", "after"].map(|text| note(&author, text));
            let requests = [&before, &after].map(|target| deletion(&author, target));
            publish(&gateway, [&before]).await;
            publish(sender, &requests).await;
            synchronize(&gateway).await;

            connect(&gateway).await.publish_rejected(&after, "blocked").await;
            assert!(!has(&gateway, &before).await, "{method}, from a {source}");
        }
    }
}

/// A gateway that serves clients on other machines through a proxy.
struct Server {
    gateway: Gateway,
    url: String,
    listed: Keys,
}

impl Server {
    /// Starts it with this rule for `access.write`.
    async fn start(builder: GatewayBuilder, write: &str) -> Self {
        let (address, listed) = (format!("127.0.0.1:{}", free_port()), Keys::generate());
        let url = format!("ws://{address}");
        let gateway = builder
            .set("relay", "proxy_listen", &format!("[{address:?}]"))
            .set("relay", "url", &format!("{url:?}"))
            .set("access", "read", "'open'")
            .set("access", "write", &format!("{write:?}"))
            .set("access", "pubkeys", &format!("[{:?}]", hex(&listed)))
            .set("budget", "clients_bytes", &CLIENTS_BYTES.to_string())
            .start()
            .await;
        Self { gateway, url, listed }
    }

    async fn connect(&self, path: &str) -> RawClient {
        RawClient::connect(&format!("{}{path}", self.url)).await
    }

    /// Publishes an event from a client with write access.
    async fn publish_as_listed(&self, event: &Event) {
        let mut client = self.connect("/topic/town").await;
        client.authenticate(&self.listed, &self.url).await;
        client.publish_accepted(event).await;
    }

    async fn new_banned_key(&self) -> Keys {
        let keys = Keys::generate();
        self.gateway.command(&["ban", "--key", &hex(&keys)]).await.assert_success();
        keys
    }

    /// Waits until a field of the budget `clients` satisfies `is_so`.
    async fn wait_for_budget(&self, field: &str, is_so: impl Fn(u64) -> bool) {
        poll_until(&format!("the {field} of the budget clients"), SOON, async || {
            let status = self.gateway.status().await;
            let pools = status["budgets"]["pools"].as_array().unwrap();
            let pool = pools.iter().find(|pool| pool["pool"] == "clients")?;
            is_so(pool[field].as_u64().unwrap()).then_some(())
        })
        .await;
    }

    /// Checks that requests to vanish by keys of `new_author` count in the budget, and that a flood is evicted.
    async fn assert_budget_applies(&self, new_author: impl AsyncFn() -> Keys) {
        let with_access = vanish(&self.listed, "", now());
        self.publish_as_listed(&with_access).await;
        let first = vanish(&new_author().await, "", now());
        self.connect("/").await.publish_accepted(&first).await;
        let mut client = self.connect("/topic/town").await;
        client.publish_accepted(&vanish(&new_author().await, "", now())).await;
        self.wait_for_budget("events", |events| events == 2).await;

        // A full budget may refuse some.
        let reason = "long ".repeat(12_000);
        for _ in 0..20 {
            client.publish(&vanish(&new_author().await, &reason, now())).await;
        }
        self.gateway
            .wait_for_metric(r#"nostr_gateway_evicted_total{cause="budget""#, 1, SOON)
            .await;
        self.wait_for_budget("bytes", |bytes| bytes <= CLIENTS_BYTES).await;

        let exported = self.gateway.command(&["export"]).await.stdout;
        assert!(exported.len() as u64 <= CLIENTS_BYTES, "{} bytes are stored", exported.len());
        assert!(exported.contains(&with_access.id.to_hex()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_to_vanish_without_access_count_in_the_budget() {
    let server = Server::start(builder("server"), "list").await;
    server.assert_budget_applies(async || Keys::generate()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_to_vanish_of_banned_keys_count_in_the_budget() {
    let server = Server::start(builder("server"), "open").await;
    server.assert_budget_applies(async || server.new_banned_key().await).await;
}

/// A server whose topic has a neighbor and a stream to a relay.
struct Network {
    server: Server,
    neighbor: Gateway,
    relay: ScriptedRelay,
    /// Gets the events of a stream without topics.
    archive: ScriptedRelay,
}

impl Network {
    async fn start(write: &str) -> Self {
        let relay = ScriptedRelay::start(Script::default()).await;
        let archive = ScriptedRelay::start(Script::default()).await;
        let stream = |name: &str, url: String| {
            format!("[[upstream]]\nname = {name:?}\nurls = [{url:?}]\ndirection = 'up'\n")
        };
        let builder = builder("server")
            .share_all()
            .table(&(stream("relay", relay.url()) + "topics = ['town']"))
            .table(&stream("archive", archive.url()));

        let server = Server::start(builder, write).await;
        let neighbor = start_neighbor(&server.gateway).await;
        Self { server, neighbor, relay, archive }
    }

    async fn receivers(&self, event: &Event) -> Vec<&'static str> {
        let id = event.id.to_hex();
        let all = [
            ("neighbor", has(&self.neighbor, event).await),
            ("relay", self.relay.ids().contains(&id)),
            ("archive", self.archive.ids().contains(&id)),
        ];
        all.into_iter().filter_map(|(name, has_event)| has_event.then_some(name)).collect()
    }

    async fn wait_until_passed_on(&self, event: &Event) {
        poll_until(&format!("{:?} is passed on", event.content), SOON, async || {
            (self.receivers(event).await.len() == 3).then_some(())
        })
        .await;
    }

    /// Sends a request twice, then a newer one, and checks after each that it is withheld.
    async fn assert_requests_withheld(&self, author: &Keys, path: &str) {
        let (first, newer) =
            (vanish(author, "first", now() - 20), vanish(author, "newer", now() - 10));
        let mut client = self.server.connect(path).await;
        for (what, request) in [("first", &first), ("repeated", &first), ("newer", &newer)] {
            client.publish_accepted(request).await;

            // The marker deletes nothing either, but its client has access.
            let marker = vanish(&Keys::generate(), "marker", now());
            self.server.publish_as_listed(&marker).await;
            self.wait_until_passed_on(&marker).await;
            synchronize(&self.neighbor).await;

            let receivers = self.receivers(request).await;
            assert!(receivers.is_empty(), "the {what} request at {path} reached {receivers:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_to_vanish_without_access_is_passed_on_only_if_it_deletes() {
    let network = Network::start("list").await;
    let paths = ["/topic/town", "/"];

    for path in paths {
        let author = Keys::generate();
        let target = event(&author, 1, "target", &[], now() - 10);
        let mut client = network.server.connect(path).await;
        client.publish_rejected(&target, "auth-required").await;
        network.server.publish_as_listed(&target).await;
        network.wait_until_passed_on(&target).await;

        let request = vanish(&author, "effective", now());
        client.publish_accepted(&request).await;
        network.wait_until_passed_on(&request).await;
        assert!(!has(&network.server.gateway, &target).await);
        assert!(!has(&network.neighbor, &target).await);
    }

    for path in paths {
        network.assert_requests_withheld(&Keys::generate(), path).await;
    }

    // A request does not delete events that are newer.
    let author = Keys::generate();
    network.server.publish_as_listed(&event(&author, 1, "spared", &[], now() + 60)).await;
    network.assert_requests_withheld(&author, "/topic/town").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_to_vanish_of_a_banned_key_is_passed_on_only_if_it_deletes() {
    let network = Network::start("open").await;
    let server = &network.server;

    // Only an allowed event of a banned key can be stored.
    let author = server.new_banned_key().await;
    let target = event(&author, 1, "target", &[], now() - 10);
    server.gateway.command(&["allow", "--event", &target.id.to_hex()]).await.assert_success();
    server.publish_as_listed(&target).await;
    network.wait_until_passed_on(&target).await;

    let request = vanish(&author, "effective", now());
    server.connect("/topic/town").await.publish_accepted(&request).await;
    network.wait_until_passed_on(&request).await;

    for path in ["/topic/town", "/"] {
        network.assert_requests_withheld(&server.new_banned_key().await, path).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_banned_keys_request_from_a_neighbor_stays_local() {
    let network = Network::start("open").await;
    let gateway = &network.server.gateway;
    let request = vanish(&network.server.new_banned_key().await, "an advertisement", now());
    publish(&network.neighbor, [&request]).await;
    synchronize(gateway).await;

    let place = gateway.command(&["where", &request.id.to_hex(), "--json"]).await.stdout;
    assert_eq!(serde_json::from_str::<Value>(&place).unwrap()["local"]["reason"], "no_effect");
}

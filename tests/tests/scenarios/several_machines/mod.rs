//! Tests several gateways that serve one relay.

mod agreement;
mod audience;
mod files;
mod moderation;
mod other_topics;
mod readiness;
mod released;

use std::time::Duration;

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, http, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::GATEWAY;

const SOON: Duration = Duration::from_secs(90);
const NAME: &str = "wss://relay.example.org";
const VISITOR: (&str, &str) = ("X-Forwarded-For", "203.0.113.7");

const MARK: &str = "[[private_topic]]\nname = 'replicas'\nreplicas = true";

/// What the manual of 0.4.0 prints.
pub const RELEASED_SETTINGS: &str = r#"
[topics]
join = []
default = ["replicas"]
from = "all"

[inbox]
store_undeliverable = true

[[private_topic]]
name = "replicas"
replicas = true

[[route]]
filter = {}
topics = ["replicas"]
"#;

/// A gateway that is open to visitors, and shares what they write.
fn server(name: &str) -> GatewayBuilder {
    let builder = GatewayBuilder::new(GATEWAY, name).open_access().share_all();
    builder.set("relay", "url", &format!("{NAME:?}")).default_sharing("town").set(
        "topics",
        "join",
        "['town', 'cats']",
    )
}

fn replica(name: &str) -> GatewayBuilder {
    server(name).table(MARK)
}

fn with_released_settings(name: &str) -> GatewayBuilder {
    let builder = GatewayBuilder::new(GATEWAY, name).open_access().table(RELEASED_SETTINGS);
    builder.unset("topics", "join").unset("topics", "default")
}

async fn run(gateway: &Gateway, command: &[&str]) -> String {
    let result = gateway.command(command).await;
    result.assert_success();
    result.stdout + &result.stderr
}

/// What the operator has banned and allowed.
async fn rules(gateway: &Gateway) -> String {
    let result = gateway.command(&["banned"]).await;
    result.assert_success();
    result.stdout
}

async fn start_first(builder: GatewayBuilder) -> Gateway {
    let gateway = builder.start().await;
    run(&gateway, &["topic", "create", "replicas", "--private"]).await;
    gateway
}

async fn join(first: &Gateway, new: &Gateway) {
    let invite = first.command(&["topic", "invite", "replicas"]).await.stdout;
    run(new, &["topic", "join", invite.trim()]).await;
}

/// Starts a further replica, and waits until it is ready.
async fn add(first: &Gateway, builder: GatewayBuilder) -> Gateway {
    let gateway = builder.start().await;
    join(first, &gateway).await;
    wait_until_ready(&gateway).await;
    gateway
}

/// Waits until a restart can find the others, and kills it.
async fn kill(gateway: &mut Gateway) {
    gateway.log_line(SOON, |line| line.contains("saved a neighbor")).await;
    gateway.sigkill().await;
}

async fn is_ready(gateway: &Gateway) -> bool {
    http::get(&gateway.relay, "/health?strict").await.status == 200
}

/// Without a neighbor, it would be ready as the last one that is alive.
async fn wait_until_ready(gateway: &Gateway) {
    gateway.wait_for_neighbors("replicas", 1, SOON).await;
    poll_until("it has caught up", SOON, async || is_ready(gateway).await.then_some(())).await;
}

/// The effects of the listed problems with this code.
async fn problems(gateway: &Gateway, code: &str) -> String {
    let status = gateway.status().await;
    let listed = status["problems"].as_array().unwrap().iter().filter(|one| one["code"] == code);
    listed.map(|one| one["effect"].as_str().unwrap()).collect()
}

async fn visitor(url: &str, keys: Option<&Keys>) -> RawClient {
    let mut client = RawClient::try_connect_with(url, &[VISITOR]).await.unwrap();
    if let Some(keys) = keys {
        client.authenticate(keys, NAME).await;
    }
    client
}

async fn serves(url: &str, keys: Option<&Keys>, event: &Event) -> bool {
    visitor(url, keys).await.count(&[json!({"ids": [event.id]})]).await == 1
}

async fn wait_until_served(url: &str, event: &Event, expected: bool) {
    let what = format!("{url} serves {:?}: {expected}", event.content);
    poll_until(&what, SOON, async || (serves(url, None, event).await == expected).then_some(()))
        .await;
}

async fn audience(gateway: &Gateway, event: &Event) -> Option<String> {
    let place = gateway.command(&["where", &event.id.to_hex(), "--json"]).await;
    (place.code == Some(0)).then(|| place.json()["audience"].as_str().map(str::to_owned))?
}

async fn wait_for_audience(gateway: &Gateway, event: &Event, expected: Option<&str>) {
    poll_until(&format!("{:?} is {expected:?}", event.content), SOON, async || {
        (audience(gateway, event).await.as_deref() == expected).then_some(())
    })
    .await;
}

/// Publishes a note as a visitor.
async fn post(gateway: &Gateway, keys: &Keys, content: &str) -> Event {
    let note = events::note(keys, content);
    visitor(&gateway.url(), None).await.publish_accepted(&note).await;
    note
}

/// A stream that sends every public event to a relay.
fn bridge(url: &str) -> String {
    format!(
        "[[upstream]]\nname = 'out'\nurls = [{url:?}]\ndirection = 'up'\nrates = {{ up_events_per_s = 1000 }}"
    )
}

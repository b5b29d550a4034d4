//! Helpers for the tests of sending.

use std::{fs, time::Duration};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ScriptedRelay, events, poll_until,
    scripted::{Habits, Script},
};
use nostr_sdk::{Event, Keys};
use serde_json::json;
use tokio::time::{Instant, sleep};
use toml_edit::DocumentMut;

use crate::GATEWAY;

pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const DAY_S: u64 = 86_400;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub fn builder(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name).default_sharing("town").without_budgets()
}

pub fn with_outbox(builder: GatewayBuilder, owner: &Keys) -> GatewayBuilder {
    builder
        .set("relay", "owners", &format!("['{}']", owner.public_key()))
        .set("outbox", "enabled", "true")
        .set("outbox", "allow_private_relays", "true")
}

/// Makes the builder start with the configuration file as it is now, including the changes of commands.
pub fn keep_file(mut builder: GatewayBuilder) -> GatewayBuilder {
    let text = fs::read_to_string(builder.config_file()).unwrap();
    for (section, item) in text.parse::<DocumentMut>().unwrap().iter() {
        for (key, _) in item.as_table().into_iter().flatten() {
            builder = builder.unset(section, key);
        }
    }
    builder.no_tables().table(text.trim_end())
}

/// The stream `bridge`, for the notes and comments of `town`.
pub fn bridge(url: &str) -> String {
    format!(
        "[[upstream]]\nname = 'bridge'\n# our relay\nurls = ['{url}']\ndirection = 'both'\n\
         topics = ['town']\nfilter = {{ kinds = [1, 1111] }}\n"
    )
}

pub async fn relay() -> ScriptedRelay {
    let habits = Habits { replaces_versions: true, ..Habits::default() };
    ScriptedRelay::start(Script { habits, ..Script::default() }).await
}

/// A note by a new key.
pub fn note(text: &str) -> Event {
    events::note(&Keys::generate(), text)
}

pub fn relay_list(keys: &Keys, relay: &ScriptedRelay, age: u64) -> Event {
    events::event(keys, 10_002, "relay list", &[&["r", &relay.url()]], events::now() - age)
}

pub async fn publish(url: &str, event: &Event) {
    RawClient::connect(url).await.publish_accepted(event).await;
}

/// Runs a command that must succeed, and returns both of its outputs.
pub async fn run(gateway: &Gateway, line: &str) -> String {
    let result = gateway.command_after_edit(&Vec::from_iter(line.split(' '))).await;
    assert!(result.code == Some(0), "`{line}` failed: {result:?}");
    result.stdout + &result.stderr
}

/// Runs the `upstream release` with these flags, which the output must have in backticks.
pub async fn release(gateway: &Gateway, output: &str, flags: &str) {
    let line = format!("upstream release {flags}");
    assert_says(output, &format!("{line}`"));
    run(gateway, &line).await;
}

pub fn assert_says(output: &str, words: &str) {
    assert!(output.contains(words), "the output lacks {words:?}: {output:?}");
}

/// Returns whether the condition became true in time.
pub async fn eventually(mut condition: impl AsyncFnMut() -> bool) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        if Instant::now() > deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}

pub async fn arrives(relay: &ScriptedRelay, event: &Event) {
    let has_it = async || relay.ids().contains(&event.id.to_hex());
    assert!(eventually(has_it).await, "the relay lacks {:?}", event.content);
}

/// Waits until the clients of a URL see the event, or do not.
pub async fn wait_until_visible(url: &str, event: &Event, is_visible: bool) {
    let mut client = RawClient::connect(url).await;
    let is_so = async || client.count(&[json!({"ids": [event.id]})]).await == u64::from(is_visible);
    assert!(eventually(is_so).await, "{:?} must be visible: {is_visible}", event.content);
}

pub async fn wait_until_acknowledged(gateway: &Gateway, event: &Event) {
    let is_done = async || !run(gateway, "waiting").await.contains(&event.id.to_hex());
    assert!(eventually(is_done).await, "{:?} has arrived, but still waits", event.content);
}

pub async fn has_problem(gateway: &Gateway, code: &str) -> bool {
    let status = gateway.status().await;
    status["problems"].as_array().unwrap().iter().any(|problem| problem["code"] == code)
}

pub async fn wait_for_problem(gateway: &Gateway, code: &str) {
    let is_listed = async || has_problem(gateway, code).await;
    assert!(eventually(is_listed).await, "lost in silence: {code} is not listed");
}

/// Separates what happened before from what happens next, because dates count whole seconds.
pub async fn next_second() {
    let start = events::now();
    poll_until("the next second", TIMEOUT, async || (events::now() > start).then_some(())).await;
}

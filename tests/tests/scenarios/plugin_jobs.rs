//! Tests jobs and the events that wait for them. `plugins/fixtures-jobs` explains the commands.

use std::{fs, time::Duration};

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, poll_until};
use nostr_sdk::Event;
use serde_json::json;

use crate::{GATEWAY, common::plugin_programs::note, private_people::run};

pub const SOON: Duration = Duration::from_secs(60);

pub fn builder() -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, "A").topics(&["town"])
}

/// Installs copies of the fixture with these capabilities and `kv`, and replaces all grants.
pub fn install(builder: GatewayBuilder, ids: &[&str], capabilities: &[&str]) -> GatewayBuilder {
    let granted = [capabilities, &["kv"]].concat();
    let listed = [&granted[..], &["log", "config", "facts", "jobs"]].concat();
    for id in ids {
        let folder = builder.plugin_folder(id);
        let component = include_bytes!("../../../plugins/fixtures-jobs/fixtures-jobs.wasm");
        fs::write(folder.join("plugin.wasm"), component).unwrap();
        let manifest = format!(
            "id = '{id}'\nversion = '1.0.0'\nworld = 'event-filter'\nfile = 'plugin.wasm'\n\
             capabilities = {listed:?}\noptional_capabilities = ['lookup', 'hiding', 'downloads', 'http']\n\
             download_urls = 'urls'\ntimer_s = 3600\n[limits]\ntime_ms = 1000\n[config]\nname = '{id}'"
        );
        fs::write(folder.join("plugin.toml"), manifest).unwrap();
    }
    let grants = Vec::from_iter(ids.iter().map(|id| format!("[{id}]\ngrant = {granted:?}\n")));
    fs::write(builder.data_dir().join("grants.toml"), grants.concat()).unwrap();
    builder
}

pub async fn connect(gateway: &Gateway) -> RawClient {
    RawClient::connect(&gateway.topic_url("town")).await
}

/// Returns the reason with which a note is rejected.
pub async fn ask(client: &mut RawClient, command: &str) -> String {
    let (accepted, text) = client.publish(&note(command)).await;
    assert!(!accepted, "{command}");
    text.trim_start_matches("blocked: ").to_owned()
}

/// Runs a probe as a job, and returns its result.
pub async fn in_job(client: &mut RawClient, probe: &str) -> String {
    client.publish_accepted(&note(&format!("queue {probe}"))).await;
    let get = format!("now get {probe}");
    poll_until(probe, SOON, async || Some(ask(client, &get).await).filter(|text| text != "none"))
        .await
}

pub async fn hold(client: &mut RawClient, event: &Event) {
    let (accepted, text) = client.publish(event).await;
    assert!(!accepted && text.starts_with("blocked: held for a check"), "{text}");
}

pub async fn is_stored(client: &mut RawClient, event: &Event) -> bool {
    client.count(&[json!({"ids": [event.id.to_hex()]})]).await == 1
}

pub async fn wait_until_stored(client: &mut RawClient, event: &Event) {
    poll_until(&event.content, SOON, async || is_stored(client, event).await.then_some(())).await;
}

pub async fn wait_for_answer(client: &mut RawClient, command: &str, expected: &str) {
    poll_until(command, SOON, async || (ask(client, command).await == expected).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_events_survive_a_crash_outside_the_review_queue() {
    let mut gateway = install(builder(), &["one"], &[]).start().await;
    let mut client = connect(&gateway).await;
    let [good, bad, undecided] = ["wait good", "wait bad", "wait undecided"].map(note);
    for event in [&good, &bad, &undecided] {
        hold(&mut client, event).await;
    }
    assert_eq!(gateway.command(&["review", "list", "--json"]).await.json()["held"], json!([]));
    gateway.sigkill().await;

    let gateway = gateway.restart().await;
    let mut client = connect(&gateway).await;
    ask(&mut client, "now set bad reject").await;
    wait_for_answer(&mut client, "now get wait bad", "1 reject").await;
    ask(&mut client, "now set good release").await;
    wait_until_stored(&mut client, &good).await;
    assert!(!is_stored(&mut client, &undecided).await);
    run(&gateway, "plugin disable one").await;
    wait_until_stored(&mut client, &undecided).await;
    assert!(!is_stored(&mut client, &bad).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_events_are_counted_and_can_be_deleted() {
    let gateway = install(builder(), &["one"], &[]).start().await;
    let mut client = connect(&gateway).await;
    let [deleted, kept] = ["wait gate", "wait gate"].map(note);
    for event in [&deleted, &kept] {
        hold(&mut client, event).await;
    }
    let shows = async |text: &str| {
        for command in [&["status"][..], &["plugin", "list"], &["plugin", "show", "one"]] {
            let shown = gateway.command(command).await.stdout;
            assert!(shown.contains(text), "{shown}");
        }
    };
    shows("2 events wait for its jobs").await;
    let filter = json!({"ids": [deleted.id.to_hex()]}).to_string();
    let reply = gateway.command(&["delete", &filter, "--yes", "--json"]).await.json();
    assert_eq!(reply, json!({"matches": 1, "deleted": 1}));
    shows("1 event waits for its jobs").await;
    ask(&mut client, "now set gate release").await;
    wait_until_stored(&mut client, &kept).await;
    assert!(!is_stored(&mut client, &deleted).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_needs_the_release_of_each_plugin_that_holds_it() {
    let gateway = install(builder(), &["one", "two"], &[]).start().await;
    let mut client = connect(&gateway).await;
    let [bad, good] = ["wait bad", "wait good"].map(note);
    for (event, key, decision) in [(&bad, "bad", "reject"), (&good, "good", "release")] {
        ask(&mut client, &format!("one now set {key} release")).await;
        hold(&mut client, event).await;
        wait_for_answer(&mut client, &format!("one now get wait {key}"), "1 release").await;
        assert!(!is_stored(&mut client, event).await);
        ask(&mut client, &format!("two now set {key} {decision}")).await;
    }
    wait_for_answer(&mut client, "two now get wait bad", "1 reject").await;
    wait_until_stored(&mut client, &good).await;
    assert!(!is_stored(&mut client, &bad).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn background_work_goes_on_after_a_flood_and_a_panic() {
    let gateway = install(builder(), &["one"], &["hiding"]).start().await;
    let mut client = connect(&gateway).await;
    wait_for_answer(&mut client, "now get timer", "1").await;
    // On a slow machine, the call's deadline ends the million attempts.
    let queued = ask(&mut client, "now flood job").await;
    assert!(queued == "16" || queued.starts_with("error: "), "{queued}");
    assert_eq!(ask(&mut client, &format!("queue {}", "x".repeat(513))).await, "not queued");
    client.publish_accepted(&note("queue panic on purpose")).await;
    gateway
        .log_line(SOON, |line| line.contains("uncaught panic at") && line.contains("on purpose"))
        .await;
    assert_eq!(in_job(&mut client, "retry").await, "true");
    assert_eq!(ask(&mut client, "now get job16").await, "none");

    let spam = note("hide spam");
    client.publish_accepted(&spam).await;
    ask(&mut client, "now set spam yes").await;
    assert_eq!(in_job(&mut client, "reevaluate").await, "true");
    poll_until("hidden", SOON, async || (!is_stored(&mut client, &spam).await).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shadow_mode_logs_what_a_job_would_decide() {
    let gateway = install(builder(), &["one"], &[]).start().await;
    run(&gateway, "plugin set one shadow=true").await;
    let mut client = connect(&gateway).await;
    for text in ["now set good release", "now set bad reject", "wait good", "wait bad"] {
        client.publish_accepted(&note(text)).await;
    }
    poll_until("both verdicts are logged", SOON, async || {
        let log = gateway.command(&["plugin", "log", "one", "--json"]).await.json();
        let has = |action: &str, content: &str| {
            let mut entries = log["entries"].as_array().unwrap().iter();
            entries.any(|one| one["action"] == action && one["case"]["event"]["content"] == content)
        };
        (has("release", "wait good") && has("reject", "wait bad")).then_some(())
    })
    .await;
    assert_eq!(client.count(&[json!({"kinds": [1]})]).await, 4);
}

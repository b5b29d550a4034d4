//! Tests what the timeline says to its owner, and how it works together with the outbox.

use std::{fs, process::Command};

use nostr_gateway_tests::{
    Child, Gateway, GatewayBuilder, RawClient, ScriptedRelay,
    events::{event, now},
    poll_until,
    scripted::{OnReq, Script},
};
use nostr_sdk::{Event, Keys, ToBech32};
use serde_json::{Value, json};

use crate::{GATEWAY, common::sync::SOON};

/// An owner who follows a friend. Each has a relay, and the owner's has all lists.
struct Scene {
    owner: Keys,
    friend: Keys,
    own: ScriptedRelay,
    theirs: ScriptedRelay,
    gateway: Gateway,
}

impl Scene {
    async fn new() -> Self {
        Self::with(|builder| builder).await
    }

    async fn with(change: impl FnOnce(GatewayBuilder) -> GatewayBuilder) -> Self {
        let [owner, friend] = [(); 2].map(|()| Keys::generate());
        let own = ScriptedRelay::start(Script::default()).await;
        let theirs = ScriptedRelay::start(Script::default()).await;
        own.store(&event(&owner, 3, "", &[&["p", &friend.public_key().to_hex()]], now() - 900));
        own.store(&event(&owner, 10_002, "", &[&["r", &own.url()]], now() - 900));
        own.store(&event(&friend, 10_002, "", &[&["r", &theirs.url()]], now() - 900));
        let gateway = GatewayBuilder::new(GATEWAY, "timeline").default_sharing("global");
        Self { owner, friend, own, theirs, gateway: change(gateway).start().await }
    }

    /// Returns what `timeline on` prints, once the timeline is live.
    async fn turn_on(&self, flags: &[&str]) -> String {
        let key = self.owner.public_key().to_hex();
        let url = self.own.url();
        let on = ["timeline", "on", &key, "--relay", &url, "--outbox", "--allow-private-relays"];
        let done = self.gateway.command_after_edit(&[&on, flags].concat()).await;
        done.assert_success();
        let is_live = async || (self.status().await["state"] == "live").then_some(());
        poll_until("the timeline is live", SOON, is_live).await;
        done.stdout
    }

    async fn status(&self) -> Value {
        self.gateway.command_after_edit(&["timeline", "status", "--json"]).await.json()
    }

    fn mention(&self) -> Event {
        event(&self.owner, 1, "hello", &[&["p", &self.friend.public_key().to_hex()]], now())
    }

    /// Publishes an event at the owner's relay, and waits until the timeline has fetched it.
    async fn fetch(&self, event: &Event) {
        self.own.publish(event);
        let mut client = RawClient::connect(&self.gateway.url()).await;
        let filters = [json!({"ids": [event.id.to_hex()]})];
        let is_stored = async || (client.count(&filters).await == 1).then_some(());
        poll_until("the timeline has it", SOON, is_stored).await;
    }
}

async fn relay_gets(relay: &ScriptedRelay, event: &Event) {
    let has_it = async || relay.ids().contains(&event.id.to_hex()).then_some(());
    poll_until("the relay has it", SOON, has_it).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn it_names_the_default_topics_and_the_missing_people_and_can_leave_the_topics() {
    let scene = Scene::new().await;
    let printed = scene.turn_on(&[]).await;
    assert!(printed.contains("also goes to global, whose members see"), "{printed}");
    let status = scene.gateway.command_after_edit(&["timeline", "status"]).await.stdout;
    assert!(status.contains(&scene.friend.public_key().to_bech32().unwrap()), "{status}");

    let printed = scene.turn_on(&["--leave-default-topics"]).await;
    assert!(printed.contains("left global") && !printed.contains("also goes"), "{printed}");
    assert_eq!(scene.status().await["default_topics"], json!([]));
    assert_eq!(scene.gateway.status().await["topics"], json!([]));
    let mention = scene.mention();
    RawClient::connect(&scene.gateway.url()).await.publish_accepted(&mention).await;
    relay_gets(&scene.own, &mention).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_person_whose_posts_a_plugin_has_refused_is_not_listed_as_not_found() {
    let scene = Scene::with(|builder| builder.blocklist(&[], &["casino"])).await;
    let [friend, silent] =
        [&scene.friend, &Keys::generate()].map(|keys| keys.public_key().to_hex());
    scene.own.store(&event(&scene.owner, 3, "", &[&["p", &friend], &["p", &silent]], now() - 600));
    let refused = event(&scene.friend, 1, "casino", &[], now() - 3_600);
    scene.theirs.store(&refused);
    scene.turn_on(&[]).await;

    poll_until("the post is refused", SOON, async || {
        let listed = scene.gateway.command_after_edit(&["refused", "--json"]).await.stdout;
        listed.contains(&refused.id.to_hex()).then_some(())
    })
    .await;
    poll_until("only the silent person is not found", SOON, async || {
        (scene.status().await["not_found"] == json!({"count": 1, "keys": [silent]})).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_without_a_write_relay_is_reported_and_mentions_still_arrive() {
    let scene = Scene::new().await;
    scene.turn_on(&[]).await;
    let mut client = RawClient::connect(&scene.gateway.url()).await;
    let list = event(&scene.owner, 10_002, "", &[&["r", &scene.gateway.url()]], now());
    let (is_accepted, text) = client.publish(&list).await;
    assert!(is_accepted && text.contains("no write relay"), "{text}");
    let problems = scene.status().await["problems"].to_string();
    assert!(problems.contains("outbox_without_relay"), "{problems}");
    let mention = scene.mention();
    client.publish_accepted(&mention).await;
    relay_gets(&scene.theirs, &mention).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_is_not_sent_on_once_a_relay_has_delivered_a_newer_one() {
    let scene = Scene::new().await;
    scene.turn_on(&[]).await;
    let mut client = RawClient::connect(&scene.gateway.url()).await;
    let old = event(&scene.owner, 0, r#"{"name":"real name"}"#, &[], now() - 10);
    client.publish_accepted(&old).await;
    relay_gets(&scene.own, &old).await;
    scene.fetch(&event(&scene.owner, 0, r#"{"name":"nickname"}"#, &[], now())).await;
    // Deliveries keep their order, so the profile would come before the second note.
    for created_at in [now() - 1, now()] {
        let tags: [&[&str]; 1] = [&["p", &scene.friend.public_key().to_hex()]];
        let mention = event(&scene.owner, 1, "", &tags, created_at);
        client.publish_accepted(&mention).await;
        relay_gets(&scene.theirs, &mention).await;
    }
    assert!(!scene.theirs.ids().contains(&old.id.to_hex()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_web_clients_new_note_is_delivered_although_the_timeline_has_fetched_it_first() {
    let scene = Scene::new().await;
    scene.turn_on(&[]).await;
    let old = event(&scene.owner, 1, "old", &[], now() - 86_400);
    let mention = scene.mention();
    let mut page =
        RawClient::connect_from_page(&scene.gateway.url(), "https://client.example").await;
    for event in [&old, &mention] {
        scene.fetch(event).await;
        page.publish_accepted(event).await;
    }
    relay_gets(&scene.theirs, &mention).await;
    let mut global = RawClient::connect(&scene.gateway.topic_url("global")).await;
    assert_eq!(global.stored_ids(&[json!({"kinds": [1]})]).await, [mention.id.to_hex()]);
}

#[tokio::test]
async fn a_corrected_relay_of_the_timeline_is_also_corrected_for_the_outbox() {
    let gateway = GatewayBuilder::new(GATEWAY, "corrected").start().await;
    let key = Keys::generate().public_key().to_hex();
    let wrong = ScriptedRelay::start(Script::default()).await;
    let right = ScriptedRelay::start(Script::default()).await;
    let outbox_relays_after = async |flags: &[&str]| {
        let command = [&["timeline", "on", &key], flags].concat();
        gateway.command_after_edit(&command).await.assert_success();
        let text = fs::read_to_string(gateway.config_file()).unwrap();
        let config: toml_edit::DocumentMut = text.parse().unwrap();
        let urls = config["outbox"]["discover"].as_array().unwrap().iter();
        Vec::from_iter(urls.map(|url| url.as_str().unwrap().trim_end_matches('/').to_owned()))
    };
    assert_eq!(outbox_relays_after(&["--relay", &wrong.url(), "--outbox"]).await, [wrong.url()]);
    assert_eq!(outbox_relays_after(&["--relay", &right.url()]).await, [right.url()]);

    // An outbox that the operator has configured differently is left alone.
    gateway.command_after_edit(&["config", "set", "outbox.discover", "[]"]).await.assert_success();
    assert!(outbox_relays_after(&["--relay", &wrong.url()]).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs script"]
async fn in_a_terminal_it_shows_progress_until_the_fetching_ends() {
    let scene = Scene::new().await;
    scene.own.change(|script| script.req = OnReq::Silence);
    let line = format!(
        "exec '{}' --config '{}' --data-dir '{}' timeline on {} --relay {} --allow-private-relays",
        GATEWAY.as_str(),
        scene.gateway.config_file().display(),
        scene.gateway.data_dir().display(),
        scene.owner.public_key().to_hex(),
        scene.own.url(),
    );

    // The bar ends no line, so it is read from the recording.
    let recording = scene.gateway.config_file().with_file_name("recording");
    let mut terminal = Command::new("script");
    terminal.args(["--quiet", "--return", "--flush", "--command", &line]).arg(&recording);
    terminal.env_clear().env("PATH", "/usr/bin:/bin").env("TERM", "xterm");
    let mut command = Child::spawn("timeline on", terminal);
    poll_until("the bar appears", SOON, async || {
        let shown = fs::read(&recording).ok()?;
        String::from_utf8_lossy(&shown).contains("fetching events from relays").then_some(())
    })
    .await;
    assert!(command.is_running(), "{:?}", command.stdout());

    scene.gateway.command_after_edit(&["timeline", "off"]).await.assert_success();
    command.stdout_line(SOON, |line| line.contains("the timeline is off")).await;
    assert!(command.exit(SOON).await.success());
}

//! Tests adding, changing, removing, pausing and resuming streams while the gateway runs.

use std::{
    fs,
    time::{Duration, Instant},
};

use nostr_gateway::pipeline::problems::ProblemCode;
use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, ReferenceRelay, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    page_forms::Browser,
    problems::support::{codes, listed, run},
    sharing::in_topic,
};

/// Timeout for changes that the gateway detects by itself, on a busy machine.
const SOON: Duration = Duration::from_secs(60);

fn builder(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name).topics(&["town", "village"])
}

/// Waits until a topic of the gateway has an event.
async fn wait_for_event(gateway: &Gateway, topic: &str, event: &Event) {
    let id = event.id.to_hex();
    poll_until(&format!("{id} in {topic}"), SOON, async || {
        let mut client = RawClient::connect(&gateway.topic_url(topic)).await;
        let stored = client.stored_ids(&[json!({"ids": [id], "limit": 1})]).await;
        (!stored.is_empty()).then_some(())
    })
    .await;
}

async fn holds(gateway: &Gateway, event: &Event) -> bool {
    let mut client = RawClient::connect(&gateway.url()).await;
    let ids = [event.id.to_hex()];
    !client.stored_ids(&[json!({"ids": ids, "limit": 1})]).await.is_empty()
}

fn is_connected(stream: &Value) -> bool {
    stream["relays"][0]["connected_since"].is_u64()
}

/// Changes in the file apply without a restart, and only to the streams that changed.
#[tokio::test(flavor = "multi_thread")]
async fn config_changes_affect_only_changed_streams() {
    let keys = Keys::generate();
    let note = |text: &str| events::note(&keys, text);
    let (first, second, third) = (note("first"), note("second"), note("third"));
    let stays = ReferenceRelay::start(std::slice::from_ref(&first)).await;
    let comes = ReferenceRelay::start(&[second.clone(), third.clone()]).await;
    let mut gateway = builder("A").upstream("stays", &stays.url(), "town").start().await;
    wait_for_event(&gateway, "town", &first).await;
    let before = gateway.stream("stays").await;

    gateway.configure(|builder| builder.upstream("comes", &comes.url(), "village"));
    for event in [&second, &third] {
        wait_for_event(&gateway, "village", event).await;
    }
    gateway.log_line(SOON, |line| line.contains("new streams") && line.contains("comes")).await;
    let metric = r#"nostr_gateway_upstream_connected{stream="comes""#;
    gateway.wait_for_metric(metric, 1, SOON).await;

    // The same stream into another topic, which also gets the latest events: they are always fetched again.
    let url = comes.url();
    gateway.configure(|builder| {
        builder.no_tables().upstream("stays", &stays.url(), "town").upstream("comes", &url, "town")
    });
    gateway.log_line(SOON, |line| line.contains("changed streams")).await;
    let fourth = note("fourth");
    RawClient::connect(&comes.url()).await.publish_accepted(&fourth).await;
    for event in [&second, &third, &fourth] {
        wait_for_event(&gateway, "town", event).await;
    }

    gateway.configure(|builder| builder.no_tables().upstream("stays", &stays.url(), "town"));
    gateway.wait_for_stream("comes", "removed", SOON, Value::is_null).await;
    let fifth = note("fifth");
    RawClient::connect(&comes.url()).await.publish_accepted(&fifth).await;
    let sixth = note("sixth");
    RawClient::connect(&stays.url()).await.publish_accepted(&sixth).await;
    wait_for_event(&gateway, "town", &sixth).await;
    assert!(!holds(&gateway, &fifth).await, "the stream must be removed");
    let after = gateway.stream("stays").await;
    for field in ["since", "state"] {
        assert_eq!(before[field], after[field], "{before} {after}");
    }
    let connected = |stream: &Value| stream["relays"][0]["connected_since"].clone();
    assert_eq!(connected(&before), connected(&after), "the unchanged stream reconnected");
    assert_eq!(gateway.try_metric(metric).await, None);
}

/// A topic that is added to the file is joined before its stream starts; a removed one is left.
#[tokio::test(flavor = "multi_thread")]
async fn topics_and_routes_follow_the_configuration_file() {
    let keys = Keys::generate();
    let theirs = events::note(&keys, "theirs");
    let relay = ReferenceRelay::start(std::slice::from_ref(&theirs)).await;
    let mut gateway = builder("A").start().await;
    gateway.command(&["topic", "join", "inn"]).await.assert_success();
    let inn_is = async |gateway: &Gateway, how: &str| {
        poll_until(&format!("the inn is joined by {how}"), SOON, async || {
            (gateway.topic_status("inn").await["how"] == how).then_some(())
        })
        .await;
    };

    gateway.configure(|builder| {
        builder
            .topics(&["town", "harbour", "inn"])
            .upstream("new", &relay.url(), "harbour")
            .table("[[route]]\nfilter = { kinds = [1] }\ntopics = [\"harbour\"]")
    });
    gateway.wait_for_stream("new", "connected", SOON, is_connected).await;
    wait_for_event(&gateway, "harbour", &theirs).await;
    inn_is(&gateway, "config").await;
    poll_until("the village is left", SOON, async || {
        RawClient::try_connect(&gateway.topic_url("village")).await.is_err().then_some(())
    })
    .await;
    let ours = events::note(&keys, "ours");
    RawClient::connect_as(&gateway.url(), &[&keys]).await.publish_accepted(&ours).await;
    wait_for_event(&gateway, "harbour", &ours).await;
    let answer = gateway.command(&["config", "reload", "--json"]).await.json();
    assert_eq!(answer["needs_restart"], json!([]), "{answer}");

    // This topic was joined by command before it was in the file, so it stays joined.
    gateway.configure(|builder| builder.no_tables().topics(&["town"]));
    inn_is(&gateway, "command").await;
    // A route into a topic that exists only after a restart.
    let private = "[[private_topic]]\nname = \"diary\"\n\n\
                   [[route]]\nfilter = { kinds = [1] }\ntopics = [\"diary\"]";
    gateway.configure(|builder| builder.table(private));
    let answer = gateway.command(&["config", "reload", "--json"]).await.json();
    assert_eq!(answer["needs_restart"], json!(["route", "private_topic"]), "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_waits_for_a_topic_that_a_command_joins() {
    let notes = [events::note(&Keys::generate(), "about cats")];
    let relay = ReferenceRelay::start(&notes).await;
    let gateway = builder("A").upstream("cats", &relay.url(), "cats").start().await;
    assert_eq!(gateway.stream("cats").await["reason"], "the topic \"cats\" is not joined");
    gateway.command(&["topic", "join", "cats"]).await.assert_success();
    wait_for_event(&gateway, "cats", &notes[0]).await;
}

/// Until the restart the topic stays public: events are still routed there, and a new stream into it waits.
#[tokio::test(flavor = "multi_thread")]
async fn making_a_topic_private_needs_a_restart() {
    let relay = ReferenceRelay::start(&[]).await;
    let route = "[[route]]\nfilter = { kinds = [1] }\ntopics = [\"village\"]";
    let default = r#"["town"]"#;
    let mut gateway = builder("A").set("topics", "default", default).table(route).start().await;
    gateway.configure(|builder| {
        builder
            .no_tables()
            .topics(&["town"])
            .set("topics", "default", default)
            .table("[[private_topic]]\nname = \"village\"")
            .table(route)
            .upstream("new", &relay.url(), "village")
    });
    let answer = gateway.command(&["config", "reload", "--json"]).await.json();
    assert_eq!(answer["needs_restart"], json!(["topics.join", "private_topic"]), "{answer}");
    let keys = Keys::generate();
    let note = events::note(&keys, "for the village");
    RawClient::connect_as(&gateway.url(), &[&keys]).await.publish_accepted(&note).await;
    wait_for_event(&gateway, "village", &note).await;
    let mut town = RawClient::connect(&gateway.topic_url("town")).await;
    let ids = [note.id.to_hex()];
    assert!(town.stored_ids(&[json!({"ids": ids, "limit": 1})]).await.is_empty());
    let is_waiting = |stream: &Value| stream["state"] == "waiting";
    let stream = gateway.wait_for_stream("new", "waiting", SOON, is_waiting).await;
    assert!(stream["reason"].as_str().unwrap().contains("becomes private on restart"), "{stream}");
}

/// An invalid file changes nothing. The error is logged once, and shown in the status until it is fixed.
#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_file_keeps_the_old_configuration() {
    let relay = ReferenceRelay::start(&[]).await;
    let mut gateway = builder("A").upstream("town", &relay.url(), "town").start().await;
    gateway.wait_for_stream("town", "connected", SOON, is_connected).await;
    let file = |status: &Value| status["config"].clone();
    assert_eq!(file(&gateway.status().await)["errors"], json!([]));

    // The harness rewrites the file before every command, so the error must be part of its text.
    gateway.configure(|b| b.table("[[upstream]]\nname = \"bad\"\nurls = [\"https://x\"]\n"));
    let status = poll_until("the error in the status", SOON, async || {
        let status = gateway.status().await;
        (status["config"]["errors"] != json!([])).then_some(status)
    })
    .await;
    let error = status["config"]["errors"][0].as_str().unwrap();
    let wanted = "upstream[1].urls[0]: \"https://x\" is not the URL of a relay";
    assert!(error.contains("config.toml:") && error.contains(wanted), "{error}");
    let answer = gateway.command(&["config", "reload"]).await;
    answer.assert_fails(1, &["config.toml:", wanted]);
    let shown = gateway.command(&["status"]).await;
    shown.assert_success();
    assert!(shown.stdout.contains("the previous one is in effect"), "{}", shown.stdout);
    assert_eq!(gateway.stream("town").await["state"], "running");
    assert_eq!(gateway.stream("bad").await, Value::Null);
    let note = events::note(&Keys::generate(), "still here");
    RawClient::connect(&relay.url()).await.publish_accepted(&note).await;
    wait_for_event(&gateway, "town", &note).await;
    let told = gateway.log().iter().filter(|line| line.contains(wanted)).count();
    assert_eq!(told, 1, "the error must be logged once");

    // A valid file again, with a setting that needs a restart.
    let url = relay.url();
    gateway.configure(|b| {
        b.no_tables().upstream("town", &url, "town").upstream("more", &url, "village").set(
            "limits",
            "max_future_s",
            "901",
        )
    });
    gateway.wait_for_stream("more", "connected", SOON, is_connected).await;
    let answer = gateway.command(&["config", "reload", "--json"]).await.json();
    assert_eq!(answer["needs_restart"], json!(["limits.max_future_s"]), "{answer}");
    assert_eq!((&answer["added"], &answer["changed"]), (&json!([]), &json!([])), "{answer}");
    let config = file(&gateway.status().await);
    assert_eq!(config["errors"], json!([]), "{config}");
    assert_eq!(config["needs_restart"], json!(["limits.max_future_s"]), "{config}");
}

/// A file that is briefly missing or incomplete changes nothing.
#[tokio::test(flavor = "multi_thread")]
async fn an_incompletely_written_file_is_ignored() {
    let relay = ReferenceRelay::start(&[]).await;
    let mut gateway = builder("A").upstream("town", &relay.url(), "town").start().await;
    let text = fs::read_to_string(gateway.config_file()).unwrap();
    let (first_part, _) = text.split_once("[[upstream]]").unwrap();
    // The first part is a valid configuration without streams, but only if the file is unchanged when read again
    // after half a second. Repeat if the machine left it incomplete for too long.
    for attempt in 1.. {
        let before =
            gateway.wait_for_stream("town", "connected", SOON, is_connected).await["since"].clone();
        let mut longest = Duration::ZERO;
        for _ in 0..20 {
            let began = Instant::now();
            gateway.write_invalid_config(first_part);
            tokio::time::sleep(Duration::from_millis(20)).await;
            gateway.configure(|builder| builder);
            longest = longest.max(began.elapsed());
            tokio::time::sleep(Duration::from_millis(170)).await;
        }
        if longest < Duration::from_millis(250) {
            assert_eq!(gateway.stream("town").await["since"], before, "the stream was restarted");
            break;
        }
        assert!(attempt < 5, "it was incomplete for {longest:?}");
    }
    gateway.write_invalid_config(first_part);
    gateway.wait_for_stream("town", "removed", SOON, Value::is_null).await;
}

/// Starts a gateway whose file routes notes to the private topic `diary`.
async fn with_private_route() -> Gateway {
    let tables = "[[private_topic]]\nname = 'diary'\n\
                  [[route]]\nfilter = { kinds = [1] }\ntopics = ['diary']";
    let mut gateway = builder("A").table(tables).start().await;
    // The problem shows that the gateway watches the file, and has finished reading it.
    gateway.configure(|builder| builder.set("limits", "max_future_s", "901"));
    listed(&gateway, ProblemCode::RestartNeeded, "", "limits.max_future_s").await;
    gateway
}

/// The defaults would publish what a route has kept private.
#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_file_applies_only_on_command() {
    let gateway = with_private_route().await;
    let keys = Keys::generate();
    let mut client = RawClient::connect_as(&gateway.url(), &[&keys]).await;

    gateway.write_invalid_config("");
    listed(&gateway, ProblemCode::ConfigInvalid, "", "has become empty").await;
    let private = events::note(&keys, "private");
    client.publish_accepted(&private).await;
    wait_for_event(&gateway, "diary", &private).await;

    // Discovery stays off, because its default needs a restart.
    run(&gateway, "config reload").await;
    assert!(!codes(&gateway).await.contains(&ProblemCode::ConfigInvalid));
    let public = events::note(&keys, "public");
    client.publish_accepted(&public).await;
    wait_for_event(&gateway, "global", &public).await;
    assert_eq!(in_topic(&gateway, "global").await, events::ids([&public]));
}

/// An edit would write a file with one setting, and so end the route.
#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_or_deleted_file_is_not_edited() {
    let by_command = ["config", "set", "relay.name", "Home"];
    let by_page = json!({"command": "config_set", "key": "relay.page_pictures", "value": "true"});
    for (left, why) in [(Some(""), "has become empty"), (None, "is gone")] {
        let gateway = with_private_route().await;
        let page = Browser::sign_in(&gateway).await;
        let file = gateway.config_file();
        let backup = gateway.data_dir().with_file_name("backup");
        gateway.command(&["backup", backup.to_str().unwrap()]).await.assert_success();
        match left {
            Some(text) => gateway.write_invalid_config(text),
            None => fs::remove_file(&file).unwrap(),
        }
        listed(&gateway, ProblemCode::ConfigInvalid, "", "").await;

        gateway.command_after_edit(&by_command).await.assert_fails(1, &[why]);
        let restore = ["restore", "--force", backup.to_str().unwrap()];
        gateway.command_after_edit(&restore).await.assert_fails(1, &["nothing was changed"]);
        let refusal = page.try_run(by_page.clone()).await.unwrap_err();
        assert!(refusal.contains(why), "{refusal}");
        assert_eq!(fs::read_to_string(&file).ok().as_deref(), left);

        let keys = Keys::generate();
        let note = events::note(&keys, "private");
        RawClient::connect_as(&gateway.url(), &[&keys]).await.publish_accepted(&note).await;
        wait_for_event(&gateway, "diary", &note).await;

        // The harness puts the file back.
        gateway.command(&by_command).await.assert_success();
        page.run(by_page.clone()).await;
    }
}

/// A paused stream stays paused after a restart, and transfers the missed events when it is resumed.
#[tokio::test(flavor = "multi_thread")]
async fn a_pause_persists_over_restarts_and_misses_nothing() {
    let relay = ReferenceRelay::start(&[]).await;
    let table = format!(
        "[[upstream]]\nname = \"town\"\nurls = [{:?}]\ndirection = \"both\"\ntopics = [\"town\"]\n",
        relay.url()
    );
    let mut gateway = builder("A").table(&table).start().await;
    gateway.wait_for_stream("town", "connected", SOON, is_connected).await;
    gateway
        .command(&["upstream", "pause", "nobody"])
        .await
        .assert_fails(1, &["unknown stream \"nobody\""]);
    let paused = gateway.command(&["upstream", "pause", "town"]).await;
    paused.assert_success();
    assert_eq!(paused.stdout, "paused town\n");
    let again = gateway.command(&["upstream", "pause", "town", "--json"]).await.json();
    assert_eq!(again, json!({"name": "town", "was_paused": true}));

    assert!(gateway.interrupt().await.success());
    let gateway = gateway.restart().await;
    let listed = gateway.command(&["upstream", "list", "--json"]).await.json();
    assert_eq!(listed["upstreams"][0]["state"], "paused", "{listed}");
    let keys = Keys::generate();
    let (theirs, ours) = (events::note(&keys, "theirs"), events::note(&keys, "ours"));
    let mut client = RawClient::connect(&relay.url()).await;
    client.publish_accepted(&theirs).await;
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&ours).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(!holds(&gateway, &theirs).await, "a paused stream received an event");
    assert!(client.stored_ids(&[json!({"ids": [ours.id.to_hex()]})]).await.is_empty());

    gateway.command(&["upstream", "resume", "town"]).await.assert_success();
    wait_for_event(&gateway, "town", &theirs).await;
    poll_until("ours on the relay", SOON, async || {
        let stored = client.stored_ids(&[json!({"ids": [ours.id.to_hex()]})]).await;
        (!stored.is_empty()).then_some(())
    })
    .await;
    let shown = gateway.command(&["upstream", "show", "town"]).await;
    shown.assert_success();
    for word in ["running", "both", "sent", &relay.url()] {
        assert!(shown.stdout.contains(word), "{word}: {}", shown.stdout);
    }
    let not_paused = gateway.command(&["upstream", "resume", "town"]).await;
    assert_eq!(not_paused.stdout, "town was not paused\n");
}

/// The file changes after it was read, but before the gateway watches it.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_during_the_start_is_applied() {
    let relay = ReferenceRelay::start(&[]).await;
    let builder = builder("A");
    let gateway = builder.spawn();
    let database = builder.data_dir().join("gateway.db");
    poll_until("the gateway has read its configuration", SOON, async || {
        database.exists().then_some(())
    })
    .await;
    let text = fs::read_to_string(builder.config_file()).unwrap();
    let table = format!(
        "\n[[upstream]]\nname = \"late\"\nurls = [{:?}]\ntopics = [\"town\"]\n",
        relay.url()
    );
    fs::write(builder.config_file(), text + &table).unwrap();
    let is_new = |line: &str| line.contains("new streams") && line.contains("late");
    gateway.stderr_line(SOON, is_new).await;
}

//! Tests the flags `--topic` and `--upstream` of `run` beside the file, and what the gateway has joined.

use std::fs;

use nostr_gateway_tests::{Child, RawClient, ScriptedRelay, events, scripted::Script};
use nostr_sdk::{Event, Keys};

use super::support::{Home, STANDARD_CONFIG, banner, column, output, stop};

fn home() -> Home {
    let home = Home::create();
    home.write_config(STANDARD_CONFIG, "home");
    home
}

/// Only the notes of owners enter their topics without a delay.
async fn publish_as_owner(home: &Home, gateway: &Child) -> Event {
    let owner = Keys::generate();
    home.run(&format!("owner add {}", owner.public_key())).await;

    let note = events::note(&owner, "hello");
    RawClient::connect(&banner(gateway, "relay")).await.publish_accepted(&note).await;
    note
}

async fn assert_refused(home: &Home, name: &str) {
    let refused = home.try_run(&format!("run --topic cats --topic {name}")).await;
    assert_eq!(refused.code, Some(2), "{refused:?}");
    assert!(output(&refused).contains("topic join --force"), "{refused:?}");
}

async fn assert_joins(home: &Home, name: &str) {
    let gateway = home.start(&format!("run --topic {name}")).await;
    assert!(column(&home.status().await["topics"], "name").contains(&name));
    stop(gateway).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_a_url_or_part_of_an_invite_is_no_new_topic() {
    let home = home();
    // A refusal must not make the name known.
    assert_refused(&home, "invite.txt").await;
    assert_refused(&home, "invite.txt").await;

    let gateway = home.start("run").await;
    home.run("topic create den --private").await;
    let invite = home.try_run("topic invite den").await.stdout;
    fs::write(home.path("letter"), &invite).unwrap();
    stop(gateway).await;

    for name in ["invite.txt", "letter", "ws://127.0.0.1:4869/topic/den", &invite[1..61]] {
        assert_refused(&home, name).await;
    }

    // Restored data has no record of starts.
    home.run("backup backup --with-key").await;
    let new = self::home();
    new.run(&format!("restore {}", home.path("backup"))).await;
    assert_refused(&new, "invite.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn odd_names_that_were_joined_or_configured_stay_valid() {
    let home = home();
    let gateway = home.start("run").await;
    home.run("topic join joined.txt --force").await;
    stop(gateway).await;
    assert_joins(&home, "joined.txt").await;

    home.run("config set topics.join configured.txt --force").await;
    assert_joins(&home, "configured.txt").await;

    // Only the record of starts tells of a name that a service may still have.
    home.run("config unset topics.join").await;
    assert_joins(&home, "cats").await;
    assert_joins(&home, "configured.txt").await;

    // Only its event tells of a topic that was left.
    home.run("config set topics.join left.txt --force").await;
    let gateway = home.start("run").await;
    publish_as_owner(&home, &gateway).await;
    stop(gateway).await;
    home.run("config unset topics.join").await;
    assert_joins(&home, "left.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_stream_leaves_notes_in_the_topic_of_the_flag() {
    let home = home();
    let relay = ScriptedRelay::start(Script::default()).await;
    home.run("config set topics.join []").await;
    let gateway = home.start("run --topic town").await;
    let added = home.run(&format!("upstream add {} --topic town", relay.url())).await;

    let note = publish_as_owner(&home, &gateway).await;
    assert!(home.run("export --topic town").await.contains(&note.id.to_hex()));
    assert!(added.contains("also after a start without --topic"), "{added}");
    stop(gateway).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_command_line_has_one_stream_after_a_move() {
    let old = home();
    let relay = ScriptedRelay::start(Script::default()).await;
    let run = format!("run --topic town --upstream {}", relay.url());
    stop(old.start(&run).await).await;
    old.run("backup backup --with-key").await;

    let new = Home::create();
    new.run(&format!("restore {}", old.path("backup"))).await;
    let gateway = new.start(&run).await;
    assert_eq!(column(&new.status().await["upstreams"], "name"), ["127.0.0.1"]);
    let removal = new.try_run("upstream remove 127.0.0.1").await;
    assert!(removal.code != Some(0) && removal.stderr.contains("flag"), "{removal:?}");
    stop(gateway).await;

    // With a further topic, the flag asks for more than the file's stream does.
    let gateway = new.start(&format!("{run} --topic cats")).await;
    assert_eq!(column(&new.status().await["upstreams"], "name").len(), 2);
    stop(gateway).await;
}

//! Tests that the unit of `autostart on` starts the gateway as it ran.

use std::{path::Path, process::Command};

use nostr_gateway_tests::{RawClient, ScriptedRelay, events, poll_until, scripted::Script};
use nostr_sdk::Keys;
use serde_json::json;

use super::support::{Home, STANDARD_CONFIG, TIMEOUT, banner, column, finish, start, stop};

const UNIT: &str = ".config/systemd/user/nostr-gateway.service";

/// Splits a command line of the unit as systemd does, and returns the words after the program.
fn arguments(home: &Home, key: &str) -> Vec<String> {
    let (unit, prefix) = (home.read(UNIT), format!("{key}="));
    let line = unit.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap();

    let (mut words, mut is_quoted, mut characters) = (vec![String::new()], false, line.chars());
    while let Some(character) = characters.next() {
        let word = words.last_mut().unwrap();
        match character {
            '"' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(String::new()),
            '\\' => word.extend(characters.next()),
            '%' | '$' => {
                assert_eq!(characters.next(), Some(character), "systemd would expand: {line}");
                word.push(character);
            }
            _ => word.push(character),
        }
    }
    words.split_off(1)
}

/// Builds a command of the unit. It must not depend on the working directory of `autostart on`.
fn unit_command(home: &Home, key: &str) -> Command {
    let mut command = home.program(&arguments(home, key));
    command.current_dir(home.path(".config"));
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bridge_from_flags_comes_back_after_a_login() {
    let (home, relay) = (Home::create(), ScriptedRelay::start(Script::default()).await);
    home.write_config(STANDARD_CONFIG, "standard");
    home.write_config("own.toml", "own");
    let flags = "--topic town --topic cats --listen 127.0.0.2:0 --admin 127.0.0.3:0";
    let line = format!("run --config own.toml {flags} --upstream {}", relay.url());
    let gateway = home.start(&line).await;
    home.run("autostart on").await;
    stop(gateway).await;

    let gateway = start(unit_command(&home, "ExecStart")).await;
    finish(unit_command(&home, "ExecReload")).await.assert_success();
    assert_eq!(column(&home.status().await["topics"], "name"), ["cats", "town"]);
    assert!(banner(&gateway, "relay").contains("127.0.0.2:"));
    assert!(banner(&gateway, "admin").contains("127.0.0.3:"));
    let saved = arguments(&home, "ExecStart");
    assert!(saved.iter().any(|word| word.ends_with(&home.path("own.toml"))), "{saved:?}");

    let note = events::note(&Keys::generate(), "after the login");
    RawClient::connect(&relay.url()).await.publish_accepted(&note).await;
    let mut client = RawClient::connect(&banner(&gateway, "relay")).await;
    let has_note = async || client.stored_ids(&[json!({ "ids": [note.id] })]).await.pop();
    poll_until("the bridge delivers the note", TIMEOUT, has_note).await;

    home.run("autostart on").await;
    assert_eq!(arguments(&home, "ExecStart"), saved, "repeating the command must add nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_gateway_keeps_the_flags_of_its_last_start() {
    let home = Home::create();
    home.write_config(STANDARD_CONFIG, "standard");
    let topics = ["--topic=town", "--topic=-100% \"$HOME\" café"];
    stop(start(home.program(&["run", topics[0], topics[1]])).await).await;

    home.run("autostart on").await;
    let mut saved = arguments(&home, "ExecStart");
    saved.retain(|word| word.starts_with("--topic"));
    assert_eq!(saved, topics);
}

#[tokio::test(flavor = "multi_thread")]
async fn flags_of_earlier_starts_and_other_gateways_are_not_kept() {
    let home = Home::create();
    home.write_config(STANDARD_CONFIG, "standard");
    for line in ["run --topic earlier", "run", "run --data-dir second --topic other"] {
        stop(home.start(line).await).await;
    }

    home.run("autostart on").await;
    let saved = arguments(&home, "ExecStart");
    assert!(!saved.iter().any(|word| word.starts_with("--topic")), "{saved:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_at_login_is_promised_only_where_systemd_runs() {
    let home = Home::create();
    home.write_config(STANDARD_CONFIG, "standard");

    let said = home.run("autostart on").await;
    let has_systemd = Path::new("/run/systemd/system").exists();
    assert_eq!(said.contains("the gateway starts at login"), has_systemd, "{said}");
    assert_eq!(said.contains("no effect"), !has_systemd, "{said}");
}

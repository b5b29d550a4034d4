//! Tests that topics are called public or private, and that no file, URL or invite becomes a name by accident.

use std::fs;

use nostr_gateway_tests::{Gateway, ScriptedRelay, scripted::Script};

use super::{Table, builder, run, stdout, write_file};

/// Returns the names of the joined topics, sorted.
async fn joined(gateway: &Gateway) -> Vec<String> {
    let list = run(gateway, "topic list --json").await.json();
    let topics = list["topics"].as_array().unwrap().iter();
    let mut names = Vec::from_iter(topics.map(|topic| topic["name"].as_str().unwrap().to_owned()));
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn create_join_and_list_say_public_or_private() {
    let (gateway, peer) = tokio::join!(builder().start(), builder().topics(&["birds"]).start());
    stdout(&peer, "topic create family --private").await;
    let invite = stdout(&peer, "topic invite family").await;
    let link = stdout(&peer, "topic link birds").await;

    let mut table = Table::default();
    for (line, name, word, opposite) in [
        ("topic create cats", "cats", "public", "private"),
        ("topic create attic --private", "attic", "private", "public"),
        ("topic join dogs", "dogs", "public", "private"),
        (&format!("topic join {link}"), "birds", "public", "private"),
        (&format!("topic join {invite}"), "family", "private", "public"),
    ] {
        table.exits(name, &run(&gateway, line).await, 0, &[&format!("is {word}")]);

        let list = stdout(&gateway, "topic list").await;
        let row = list.lines().find(|row| row.contains(name)).unwrap_or_default();
        table.check("topic list", row.contains(word) && !row.contains(opposite), word, row);
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn odd_new_names_are_refused() {
    let relay = ScriptedRelay::start(Script::default()).await;
    let add = format!("upstream add {} --name news --topic", relay.url());

    let mut table = Table::default();
    for command in ["topic join", "topic create", &add, "config set topics.join"] {
        // Each command has its own gateway, because a name is valid once another command has accepted it.
        let gateway = builder().start().await;
        stdout(&gateway, "topic create den --private").await;
        let invite = stdout(&gateway, "topic invite den").await;
        write_file(&gateway, "letter", &format!("{invite}\n"));
        let config = fs::read_to_string(gateway.config_file()).unwrap();

        for name in [
            "invite.txt",
            "./invite",
            "~/Downloads/invite",
            "/home/alice/invite",
            r"C:\Users\alice\invite",
            &gateway.topic_url("den"),
            &format!("http://{}/#/topics/den", gateway.relay),
            &invite[..60],
            &invite[1..61],
            &invite[invite.len() - 60..],
        ] {
            let line = format!("{command} '{name}'");
            table.exits(&line, &run(&gateway, &line).await, 2, &[]);
            if !gateway.stream("news").await.is_null() {
                stdout(&gateway, "upstream remove news").await;
            }
        }

        table.exits("a file", &run(&gateway, "topic join letter").await, 2, &["- < letter"]);
        table.equal(command, joined(&gateway).await.join(" ").as_str(), "den town");
        table.equal(command, fs::read_to_string(gateway.config_file()).unwrap(), config);
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_and_configured_names_are_accepted() {
    let gateway = builder().topics(&["notes.txt"]).start().await;
    let relay = ScriptedRelay::start(Script::default()).await;
    write_file(&gateway, "recipes", "no invite");

    let mut table = Table::default();
    for line in [
        "topic join 'book club'",
        "topic join 日本語",
        "topic join web3.0",
        "topic join invite",
        "topic join recipes",
        "topic create nostr-dev_2027",
        "topic join notes.txt",
        &format!("upstream add {} --topic notes.txt", relay.url()),
        "config set topics.join notes.txt,cats",
    ] {
        table.exits(line, &run(&gateway, line).await, 0, &[]);
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_name_is_joined_and_stays_valid() {
    let (mut gateway, relay) =
        (builder().start().await, ScriptedRelay::start(Script::default()).await);
    stdout(&gateway, "topic join notes.txt --force").await;

    gateway.interrupt().await;
    let gateway = gateway.restart().await;
    assert_eq!(joined(&gateway).await, ["notes.txt", "town"]);

    stdout(&gateway, "topic join notes.txt").await;
    stdout(&gateway, &format!("upstream add {} --topic notes.txt", relay.url())).await;
    stdout(&gateway, "config set topics.join town,notes.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_in_angle_brackets_joins_its_topic() {
    let (gateway, peer) = tokio::join!(builder().start(), builder().topics(&["birds"]).start());
    let link = stdout(&peer, "topic link birds").await;

    stdout(&gateway, &format!("topic join <{link}>")).await;
    assert_eq!(joined(&gateway).await, ["birds", "town"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn config_set_knows_the_topics_of_a_stopped_gateway() {
    let mut gateway = builder().start().await;
    stdout(&gateway, "topic join notes.txt --force").await;
    stdout(&gateway, "topic create den --private").await;
    gateway.interrupt().await;

    let preview = stdout(&gateway, "config set topics.join town,notes.txt,den --dry-run").await;
    assert!(preview.contains("den is a private topic"), "{preview}");
    assert!(preview.contains("notes.txt as a public topic"), "{preview}");
}

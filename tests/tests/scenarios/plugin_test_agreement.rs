//! Gives each shipped plugin the same input in `plugin test` and in a running gateway, and compares the results.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{GATEWAY, common::plugin_authoring::ROOT};

const SOON: Duration = Duration::from_secs(60);
const TOPICS: [&str; 2] = ["cats", "dogs"];

/// Each has a test here.
const SHIPPED: [&str; 8] = [
    "blocklist",
    "moderators",
    "nip05",
    "rate-limit",
    "rotate-by-age",
    "spam",
    "topic-router",
    "web-of-trust",
];

fn builder(plugin: &str, config: &str, grant: &[&str]) -> GatewayBuilder {
    assert!(SHIPPED.contains(&plugin));
    let builder = GatewayBuilder::new(GATEWAY, plugin).topics(&TOPICS).open_access();
    builder.install_shipped_plugin(plugin, config, grant)
}

/// Runs `plugin test` on the installed plugin, and returns its rows.
async fn test(builder: &GatewayBuilder, plugin: &str, lines: &[Value]) -> Vec<Value> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, String::from_iter(lines.iter().map(|line| format!("{line}\n")))).unwrap();

    let folder = builder.plugin_folder(plugin);
    let paths = [folder.to_str().unwrap(), "--events", file.path().to_str().unwrap()];
    let report =
        builder.command(&[&["plugin", "test", "--json"], &paths[..]].concat()).await.json();
    report["events"].as_array().unwrap().clone()
}

/// The verdict and its detail, on arrival and later.
fn verdicts(row: &Value) -> Vec<(&str, &str)> {
    let all = [row].into_iter().chain(row["later"].as_array().unwrap());
    all.map(|one| (one["verdict"].as_str().unwrap(), one["detail"].as_str().unwrap())).collect()
}

/// The topics whose clients get an event in the end, by its row.
fn expected_topics(row: &Value) -> BTreeSet<String> {
    let topics = match *verdicts(row).last().unwrap() {
        ("accept" | "not-asked" | "released" | "show", _) => "cats",
        ("route", topics) => topics,
        _ => "",
    };
    topics.split_terminator(", ").map(str::to_owned).collect()
}

async fn actual_topics(gateway: &Gateway, event: &Event) -> BTreeSet<String> {
    let mut topics = BTreeSet::new();
    for topic in TOPICS {
        let mut client = RawClient::connect(&gateway.topic_url(topic)).await;
        if client.count(&[json!({ "ids": [event.id.to_hex()] })]).await == 1 {
            topics.insert(topic.to_owned());
        }
    }
    topics
}

/// Whether a gateway's message is the reason that the test has given. The clock of the test stands still, so a
/// countdown may be lower at the gateway, by the seconds that have passed there.
fn is_same_reason(message: &str, reason: &str, passed_s: u64) -> bool {
    let Some((cause, countdown)) = reason.split_once("; try again in ") else {
        return message == reason;
    };

    let wait_s: u64 = countdown.strip_suffix(" s").unwrap().parse().unwrap();
    let mut possible = wait_s.saturating_sub(passed_s)..=wait_s;
    possible.any(|left_s| message == format!("{cause}; try again in {left_s} s"))
}

/// Publishes the events in `cats`. Checks that the test has the `expected` verdicts, and that the gateway agrees.
async fn compare(builder: GatewayBuilder, plugin: &str, cases: &[(Event, &str)]) {
    let at = events::now();
    let line = |event| json!({ "event": events::value(event), "topics": ["cats"], "at": at });
    let rows =
        test(&builder, plugin, &Vec::from_iter(cases.iter().map(|(event, _)| line(event)))).await;

    let gateway = builder.start().await;
    // The authors of a program on this machine would be no strangers.
    let mut client =
        RawClient::connect_from_page(&gateway.topic_url("cats"), "https://client.example").await;
    let started_at = events::now();
    for ((event, expected), row) in cases.iter().zip(&rows) {
        let verdicts = verdicts(row);
        let names = Vec::from_iter(verdicts.iter().map(|(name, _)| *name));
        assert_eq!(names.join(" "), *expected, "{row}");

        let (is_accepted, message) = client.publish(event).await;
        let is_held = message.starts_with("blocked: held for a check");
        match verdicts[0] {
            ("reject", reason) => {
                let agrees = is_same_reason(&message, reason, events::now() - started_at);
                assert!(!is_accepted && (is_held || agrees), "{row} {message}")
            }
            ("hold" | "released", _) => assert!(is_held, "{row} {message}"),
            _ => assert!(is_accepted, "{row} {message}"),
        }
    }

    // A deletion request is here only for its effect.
    let deleted = cases.iter().filter(|(event, _)| event.kind.as_u16() == 5);
    let deleted = Vec::from_iter(deleted.flat_map(|(event, _)| event.tags.event_ids()));
    poll_until("the gateway shows what the test has said", SOON, async || {
        for ((event, _), row) in cases.iter().zip(&rows) {
            if !deleted.contains(&&event.id)
                && actual_topics(&gateway, event).await != expected_topics(row)
            {
                return None;
            }
        }
        Some(())
    })
    .await;
}

fn event(author: &Keys, kind: u16, content: &str, tags: &[&[&str]]) -> Event {
    events::event(author, kind, content, tags, events::now())
}

fn note(content: &str) -> Event {
    events::note(&Keys::generate(), content)
}

#[test]
fn every_shipped_plugin_is_compared() {
    let folders = fs::read_dir(Path::new(ROOT).join("plugins")).unwrap().map(Result::unwrap);
    let shipped = folders.filter(|folder| folder.path().join("plugin.toml").exists());
    let names =
        BTreeSet::from_iter(shipped.map(|folder| folder.file_name().into_string().unwrap()));
    assert_eq!(Vec::from_iter(names), SHIPPED);
}

#[tokio::test(flavor = "multi_thread")]
async fn blocklist() {
    let cases = [(note("hello"), "accept"), (note("a casino"), "reject")];
    compare(builder("blocklist", "words = ['casino']", &[]), "blocklist", &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moderators() {
    let moderator = Keys::generate();
    let report = |note: &Event| event(&moderator, 1_984, "", &[&["e", &note.id.to_hex(), "spam"]]);
    let [fine, early, late, pardoned] = ["fine", "early", "late", "pardoned"].map(note);
    let mistake = report(&pardoned);

    let cases = [
        (fine, "accept"),
        (early.clone(), "accept hide"),
        (report(&early), "accept"),
        (report(&late), "accept"),
        (late, "hide"),
        (pardoned, "accept hide show"),
        (mistake.clone(), "accept"),
        (event(&moderator, 5, "", &[&["e", &mistake.id.to_hex()]]), "accept"),
    ];
    let config = format!("topics = {{ cats = ['{}'] }}", moderator.public_key().to_hex());
    let grant = ["kv", "lookup", "hiding", "known-authors"];
    compare(builder("moderators", &config, &grant), "moderators", &cases).await;
}

/// None of these needs a request.
#[tokio::test(flavor = "multi_thread")]
async fn nip05() {
    let [nameless, unknown] = [(); 2].map(|()| Keys::generate());
    let cases = [
        (event(&nameless, 1, "before its profile", &[]), "hold reject"),
        (event(&nameless, 0, "{}", &[]), "reject"),
        (event(&unknown, 1, "without a profile", &[]), "hold"),
        (event(&unknown, 7, "+", &[]), "accept"),
    ];
    let builder = builder("nip05", "exempt_kinds = [7]", &["kv", "lookup", "http"]);
    compare(builder, "nip05", &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit() {
    let author = Keys::generate();
    let cases = [("1", "accept"), ("2", "accept"), ("3", "reject")]
        .map(|(content, verdict)| (event(&author, 1, content, &[]), verdict));
    let config = "per_author = { per_minute = 1, burst = 2 }";
    compare(builder("rate-limit", config, &["kv"]), "rate-limit", &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn spam() {
    let cases = Vec::from_iter((1..=10).map(|number| {
        let text = "Your wallet was chosen for the winter reward, connect it today";
        let verdicts = match number {
            1 => "accept",
            2..8 => "accept hide",
            _ => "hide",
        };
        (note(&format!("{text} https://reward{number}.example/")), verdicts)
    }));
    compare(builder("spam", "", &["kv", "lookup", "hiding"]), "spam", &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_router() {
    let tagged = event(&Keys::generate(), 1, "", &[&["t", "woof"]]);
    let cases = [(note("plain"), "accept"), (tagged, "route")];
    let config = "keep = false\nrules = [{ tags = { t = ['woof'] }, topics = ['dogs'] }]";
    compare(builder("topic-router", config, &[]), "topic-router", &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn web_of_trust() {
    let root = Keys::generate();
    let cases = [(event(&root, 1, "mine", &[]), "accept"), (note("a stranger's"), "reject")];
    let config = format!("roots = ['{}']\non_unready = 'refuse'", root.public_key().to_hex());
    compare(builder("web-of-trust", &config, &["lookup"]), "web-of-trust", &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rotate_by_age() {
    let builder = builder("rotate-by-age", "max_age = 4\ngrace = 7", &[]);
    let topic = |age_s: u64| json!({ "topic": "den", "since": 100, "now": 100 + age_s });
    let rows = test(&builder, "rotate-by-age", &[topic(1), topic(4)]).await;
    assert_eq!(
        [verdicts(&rows[0]), verdicts(&rows[1])],
        [[("keep", "")], [("rotate", "grace 7 s")]]
    );

    let gateway = builder.set("plugins", "rotation_check_s", "1").start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let rotation = poll_until("the gateway rotates", SOON, async || {
        let audit = fs::read_to_string(gateway.data_dir().join("audit.jsonl")).ok()?;
        let mut lines = audit.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.find(|line| line["actor"] == "plugin")
    })
    .await;
    assert_eq!(rotation["details"]["grace"], 7);
}

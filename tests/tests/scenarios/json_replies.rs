//! Compares the fields and types of all `--json` replies with a snapshot. `UPDATE_SNAPSHOTS=1` rewrites it.

use std::{collections::BTreeSet, env, fs};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, ScriptedRelay, events, free_port,
    poll_until, scripted::Script,
};
use nostr_sdk::Keys;
use serde_json::{Deserializer, Value};

use crate::{
    GATEWAY,
    control::{post, raw},
    plugin_review::with_plugin,
};

const SNAPSHOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/json-replies.txt");

// Each script runs twice, with `--json` and then without, so it undoes its changes. JSON objects are
// requests that exist only on the control socket.
const RUNNING: &str = r#"status; peers; doctor; topic list; topic show town; topic show family
topic peers town; topic link town; topic moderators town; topic discover; where $NOTE; owner list; lists; refused; banned
upstream list; upstream show both; plugin list; plugin show blocklist; review list; access list; access confirm; scan {}
scan {} --count; retention --dry-run; {"command":"owner","request":{"action":"status"}}
{"command":"doctor"}; {"command":"page_token"}; {"command":"plugin_look"}
{"command":"plugin_lift","id":"blocklist"}; {"command":"plugin_forget","id":"absent"}
{"command":"topic_show","name":"absent"}; open --print; open --sign-out-all; config reload
topic sync town; {"command":"can_retire"}; topic join market; share $NOTE --topic market; topic leave market
topic create club-$PASS --private; topic invite club-$PASS
topic allow club-$PASS https://client.example; topic disallow club-$PASS https://client.example
topic members club-$PASS; topic mailbox club-$PASS; topic confirm club-$PASS
topic rotate club-$PASS; topic leave club-$PASS --forget-admin-key; topic export-admin family
topic import-admin $ADMIN; owner add $KEY; owner remove $KEY; lists restore follows
inbox on $OWNER --address $INBOX; inbox off $OWNER; sync $RELAY --topic town
owner bring $OWNER $RELAY; upstream pause both; upstream resume both; review approve $APPROVE
review reject $REJECT; delete {"ids":["$APPROVE"]} --yes; allow $KEY; allow $REJECT --event
ban 192.0.2.0/24; ban $APPROVE --event; banned; unallow $KEY; unallow $REJECT --event; ban $KEY
unban $KEY; unban 192.0.2.0/24; export --topic family; export --topic town --output $PASS.jsonl
import $PASS.jsonl --topic town; plugin check data/plugins/blocklist
plugin test data/plugins/blocklist --events $PASS.jsonl; plugin new $PASS
plugin add rate-limit --grant kv; plugin disable rate-limit; plugin enable rate-limit
plugin apply blocklist --dry-run; hidden; timeline status; timeline on $OWNER --relay $RELAY; timeline off
plugin remove rate-limit; backup $PASS.backup"#;
const RESTARTING: &str = "restore $PASS.backup --force";
const STOPPED: &str = "plugin list; plugin show blocklist; plugin add rate-limit --grant kv
plugin disable rate-limit; plugin enable rate-limit; plugin remove rate-limit
backup $PASS-stopped.backup; restore $PASS-stopped.backup --force";

/// Objects whose keys are data. Their entries depend on timing and are not listed.
const MAPS: [&str; 6] = ["kinds", "local", "reasons", "reasons_there", "refused", "topics"];
/// Fields whose type or content depends on timing. Only their names are listed.
const VOLATILE: [&str; 7] =
    ["address", "first_neighbor_ms", "lag_s", "neighbor", "rtt_ms", "since", "steps"];

/// Collects the paths in `value` with their types.
fn add_shape(shape: &mut BTreeSet<String>, path: &str, value: &Value) {
    let name = path.rsplit('.').next().unwrap();
    let suffix = match value {
        _ if VOLATILE.contains(&name) => "",
        Value::Null => ":null",
        Value::Bool(_) => ":bool",
        Value::Number(_) => ":number",
        Value::String(_) => ":text",
        Value::Array(items) if items.is_empty() => ":[]",
        Value::Object(_) if MAPS.contains(&name) => ":map",
        Value::Object(fields) if fields.is_empty() => ":{}",
        Value::Array(items) => {
            for item in items {
                add_shape(shape, &format!("{path}[]"), item);
            }
            return;
        }
        Value::Object(fields) => {
            for (key, field) in fields {
                add_shape(shape, &format!("{path}.{key}"), field);
            }
            return;
        }
    };
    shape.insert(format!("{path}{suffix}"));
}

/// Runs a command, and returns its reply: one or more JSON values if `pass` is "json".
async fn run(gateway: &Gateway, command: &str, pass: &str) -> String {
    if command.starts_with('{') {
        let response = raw(&gateway.control_socket(), &post(command)).await;
        return response.split_once("\r\n\r\n").unwrap().1.to_owned();
    }
    let mut arguments: Vec<&str> = command.split(' ').collect();
    arguments.extend((pass == "json").then_some("--json"));
    let result = if command == "timeline off" {
        gateway.command_after_edit(&arguments).await
    } else {
        gateway.command(&arguments).await
    };
    assert_eq!(result.code, Some(0), "{command}: {result:?}");
    let reply = if result.stdout.is_empty() { result.stderr } else { result.stdout };
    assert!(!reply.is_empty(), "{command} printed nothing");
    reply
}

/// Runs a script with and without `--json`, and returns a line with the shape of each JSON reply.
async fn shapes(gateway: &Gateway, script: &str, names: [&[(&str, String)]; 2]) -> Vec<String> {
    let mut lines = Vec::new();
    for (pass, names) in ["json", "text"].into_iter().zip(names) {
        for template in script.lines().flat_map(|line| line.split("; ")) {
            let mut command = template.replace("$PASS", pass);
            for (name, value) in names {
                command = command.replace(*name, value);
            }
            let reply = run(gateway, &command, pass).await;
            if pass == "json" {
                let mut shape = BTreeSet::new();
                // On stderr, a line of text comes first.
                let json = reply.trim_start_matches(|c: char| c != '{');
                for value in Deserializer::from_str(json).into_iter::<Value>().map(Result::unwrap) {
                    // Timing decides whether there are progress lines.
                    if value.get("progress").is_none() {
                        add_shape(&mut shape, "", &value);
                    }
                }
                assert!(!shape.is_empty(), "{command} printed no JSON: {reply}");
                lines.push(format!("{template}: {}", Vec::from_iter(shape).join(" ")));
            }
        }
    }
    lines
}

/// Waits until the reply to a command contains `text`.
async fn wait_for(gateway: &Gateway, command: &str, text: &str) {
    poll_until(&format!("{text} in {command}"), REPLY_TIMEOUT, async || {
        run(gateway, command, "json").await.contains(text).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn json_replies_keep_their_fields_and_types() {
    let (owner, author, now) = (Keys::generate(), Keys::generate(), events::now());
    let new_key = || Keys::generate().public_key().to_hex();
    let (owner_key, inbox) = (owner.public_key().to_hex(), format!("127.0.0.1:{}", free_port()));
    let relay =
        ScriptedRelay::with_events(Script::default(), &[events::note(&author, "remote")]).await;
    let stream = format!("name = 'both'\nurls = ['{}']\ndirection = 'both'", relay.url());
    let mut a = with_plugin("")
        .blocklist(&[], &["casino"])
        .set("relay", "owners", &format!("['{owner_key}']"))
        .set("inbox", "direct", "true")
        .set("topics", "default", "['town']")
        .table(&format!("[[upstream]]\n{stream}\ntopics = ['town']"))
        .table("[[retention]]\nkinds = [7]\nmax_age_s = 86400")
        .start()
        .await;
    let b = GatewayBuilder::new(GATEWAY, "B").topics(&["town"]).set("topics", "listed", "['town']");
    let b = b.set("discovery", "peers", &format!("['{}']", a.as_peer().await)).start().await;
    run(&a, "topic create family --private", "text").await;
    let invite = run(&a, "topic invite family", "text").await;
    run(&b, &format!("topic join {}", invite.trim()), "text").await;
    for topic in ["town", "family"] {
        a.wait_for_neighbors(topic, 1, REPLY_TIMEOUT).await;
    }

    // Otherwise chance decides whether `status` lists deliveries: B returns an event that crosses a reconciliation.
    for topic in ["town", "family"] {
        let note = events::note(&author, &format!("from B in {topic}"));
        RawClient::connect(&b.topic_url(topic)).await.publish_accepted(&note).await;
        poll_until("A has counted the delivery", REPLY_TIMEOUT, async || {
            let status = a.command(&["status", "--json"]).await.json();
            status["budgets"]["delivered"].get(topic).map(drop)
        })
        .await;
    }
    let secret = events::note(&owner, "secret");
    RawClient::connect(&a.topic_url("family")).await.publish_accepted(&secret).await;
    let draft = a.command(&["inbox", "on", &owner_key, "--address", &inbox, "--json"]).await.json();
    let card = events::sign(&owner, &draft["event"]);
    RawClient::connect(&a.url()).await.publish_accepted(&card).await;
    let mut client = RawClient::connect(&a.topic_url("town")).await;
    let follows: Vec<String> = (0..30).map(|_| new_key()).collect();
    let tags: Vec<[&str; 2]> = follows.iter().map(|key| ["p", key.as_str()]).collect();
    let tags: Vec<&[&str]> = tags.iter().map(<[_; 2]>::as_slice).collect();
    client.publish_accepted(&events::event(&owner, 3, "", &tags, now - 20)).await;
    client.publish_accepted(&events::event(&owner, 3, "", &tags[..1], now - 10)).await;
    let held = ["hold a", "hold b", "hold c", "hold d"].map(|text| events::note(&author, text));
    for event in held.iter().chain([&events::note(&author, "casino")]) {
        client.publish_rejected(event, "blocked").await;
    }
    let note = events::note(&owner, "hello");
    client.publish_accepted(&note).await;
    run(&a, &format!("ban {} --reason spam", new_key()), "text").await;
    wait_for(&a, &format!("where {}", note.id.to_hex()), r#""delivered""#).await;
    wait_for(&a, "scan {}", r#""remote""#).await;
    wait_for(&b, "scan {}", r#""hello""#).await;
    wait_for(&a, "topic discover", r#""last_event":1"#).await;
    wait_for(&a, "refused", r#""blocklist""#).await;
    wait_for(&a, "owner list", r#""expires_at":1"#).await;
    wait_for(&a, "owner list", r#""shrunk_at":1"#).await;
    wait_for(&a, "upstream show both", r#""completed_at":1"#).await;
    wait_for(&a, "upstream show both", r#""dropped":[{"#).await;

    let admin = run(&a, "topic export-admin family", "text").await;
    let [first, second] = [0, 2].map(|n: usize| {
        vec![
            ("$OWNER", owner_key.clone()),
            ("$KEY", new_key()),
            ("$NOTE", note.id.to_hex()),
            ("$APPROVE", held[n].id.to_hex()),
            ("$REJECT", held[n + 1].id.to_hex()),
            ("$ADMIN", admin.trim().to_owned()),
            ("$INBOX", inbox.clone()),
            ("$RELAY", relay.url()),
        ]
    });
    let names = [first.as_slice(), second.as_slice()];
    let mut lines = shapes(&a, RUNNING, names).await;
    lines.extend(shapes(&a, RESTARTING, names).await);
    a.interrupt().await;
    lines.extend(shapes(&a, STOPPED, names).await.iter().map(|line| format!("stopped, {line}")));

    if env::var_os("UPDATE_SNAPSHOTS").is_some() {
        fs::write(SNAPSHOT, lines.join("\n") + "\n").unwrap();
    }
    let snapshot = fs::read_to_string(SNAPSHOT).unwrap();
    for (line, expected) in lines.iter().zip(snapshot.lines()) {
        assert_eq!(line, expected, "UPDATE_SNAPSHOTS=1 accepts the change");
    }
    assert_eq!(lines.len(), snapshot.lines().count());
}

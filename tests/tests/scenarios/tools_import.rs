//! Tests `import` without a running gateway, and interrupted imports.

use std::{fs, path::Path, time::Duration};

use nostr_gateway_tests::{Child, GatewayBuilder, RawClient, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    common::tools_export::{file, ids, lines},
};

const SOON: Duration = Duration::from_secs(60);
const OFFLINE: &str = "using the files in";

fn notes(count: usize, length: usize) -> Vec<Event> {
    let (keys, start) = (Keys::generate(), events::now() - 100_000);
    let text = |n| format!("{n} {}", "x".repeat(length));
    (0..count).map(|n| events::event(&keys, 1, &text(n), &[], start + n as u64)).collect()
}

fn json_of(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// Waits until an import has saved its progress.
async fn noted(data_dir: &Path) {
    poll_until("the import has started", SOON, async || {
        data_dir.join("import.json").exists().then_some(())
    })
    .await;
}

async fn ended(mut child: Child) -> (Option<i32>, String, String) {
    let code = child.exit(SOON).await.code();
    (code, child.stdout().join("\n"), child.stderr().join("\n"))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offline_import_follows_the_rules_and_reaches_topics_later() {
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).blocklist(&[], &["spam"]);
    let all = notes(50, 100);
    let spam = events::note(&Keys::generate(), "spam");
    let mut wrong = lines(&all);
    wrong.push(events::json(&spam));
    // A forged event with a new id, because events with known ids are not checked again.
    wrong.push(events::json(&events::note(&Keys::generate(), "true")).replace("true", "told"));
    let (_dir, path) = file(&wrong);
    builder.command(&["import", &path, "--topic", "nowhere"]).await.assert_fails(1, &["nowhere"]);
    let imported = builder.command(&["import", &path, "--topic", "town", "--json"]).await;
    assert_eq!(imported.code, Some(1), "{imported:?}");
    assert!(imported.stderr.contains(OFFLINE), "{imported:?}");
    let counts = json_of(&imported.stdout);
    assert_eq!((&counts["added"], &counts["refused"]), (&json!(50), &json!(2)), "{counts}");
    assert_eq!(counts["first_refused"]["line"], 51, "{counts}");
    let again = builder.command(&["import", &path, "--topic", "town", "--json"]).await;
    assert_eq!(json_of(&again.stdout)["known"], 50, "{again:?}");

    let a = builder.start().await;
    let mut client = RawClient::connect(&a.topic_url("town")).await;
    assert_eq!(client.count(&[json!({})]).await, 50);
    // Now the command uses the running gateway.
    let online = a.command(&["export", "--topic", "town"]).await;
    assert!(online.stderr.contains("using the gateway running in"), "{online:?}");
    let mut held = ids(&online.stdout);
    held.sort();
    assert_eq!(held, events::ids(&all));

    let peers = format!("[{:?}]", a.as_peer().await);
    let b = GatewayBuilder::new(GATEWAY, "B").topics(&["town"]).set("discovery", "peers", &peers);
    let b = b.start().await;
    poll_until("the neighbor has what was imported", SOON, async || {
        let mut client = RawClient::connect(&b.topic_url("town")).await;
        (client.count(&[json!({})]).await == 50).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_events_are_counted_like_their_first_copy() {
    let event = events::json(&events::note(&Keys::generate(), "true"));
    let forged = events::json(&events::note(&Keys::generate(), "true")).replace("true", "told");
    let (_dir, path) = file(&vec![format!("{event}\n{forged}"); 5_000]);
    let builder = GatewayBuilder::new(GATEWAY, "A");
    let counts =
        json_of(&builder.command(&["import", &path, "--no-topics", "--json"]).await.stdout);
    let found = json!([counts["added"], counts["known"], counts["refused"]]);
    assert_eq!(found, json!([1, 4_999, 5_000]), "{counts}");
    assert_eq!(counts["first_refused"]["line"], 2, "{counts}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_is_locked_by_one_process() {
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let mut import = builder.spawn_command(&["import", "-"]);
    import.stderr_line(SOON, |line| line.contains(OFFLINE)).await;
    let note = events::note(&Keys::generate(), "meanwhile");
    import.write_line(&events::json(&note)).await;
    let (_dir, path) = file(&[events::json(&note)]);
    let second = builder.spawn_command(&["import", &path]);
    second.stderr_line(SOON, |line| line.contains("waiting for the gateway or command")).await;
    let mut gateway = builder.spawn();
    assert_eq!(gateway.exit(SOON).await.code(), Some(1));
    assert!(gateway.stderr().join("\n").contains("is in use by"), "{:?}", gateway.stderr());
    import.end_input("").await;
    let (code, stdout, stderr) = ended(import).await;
    assert_eq!((code, stdout.as_str()), (Some(0), "1 new, 0 known, 0 refused"), "{stderr}");
    let (code, stdout, stderr) = ended(second).await;
    assert_eq!((code, stdout.as_str()), (Some(0), "0 new, 1 known, 0 refused"), "{stderr}");
    let gateway = builder.start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    assert_eq!(client.stored_ids(&[json!({})]).await, [note.id.to_hex()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_waits_for_a_gateway_that_is_starting() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    // A gateway that is starting has the lock, but no control socket yet.
    let (socket, aside) = (gateway.control_socket(), gateway.data_dir().join("aside"));
    fs::rename(&socket, &aside).unwrap();
    let data_dir = gateway.data_dir();
    let mut command = std::process::Command::new(GATEWAY.as_str());
    command.arg("--data-dir").arg(&data_dir).arg("status");
    let status = Child::spawn("status", command);
    status.stderr_line(SOON, |line| line.contains("waiting for the gateway")).await;
    fs::rename(&aside, &socket).unwrap();
    let (code, _, stderr) = ended(status).await;
    assert_eq!(code, Some(0), "{stderr}");
}

/// Interrupted with Ctrl-C, then killed, then completed: all counted events are stored each time.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_import_resumes() {
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let data_dir = builder.data_dir();
    let all = notes(9_000, 2_000);
    let (_dir, path) = file(&lines(&all));
    builder
        .command(&["import", &path, "--resume"])
        .await
        .assert_fails(1, &["no interrupted import of", "--resume"]);
    builder.command(&["import", "-", "--resume"]).await.assert_fails(2, &["--resume needs a file"]);

    let import = builder.spawn_command(&["import", &path, "--json"]);
    noted(&data_dir).await;
    import.signal("INT");
    let (code, stdout, stderr) = ended(import).await;
    let counts = json_of(&stdout);
    assert_eq!((code, &counts["complete"]), (Some(130), &json!(false)), "{counts} {stderr}");
    assert!(stderr.contains("with --resume to continue after line"), "{stderr}");
    let first = counts["added"].as_u64().unwrap();
    assert!((400..9_000).contains(&first), "{counts}");
    let stored = builder.command(&["scan", "{}", "--count"]).await;
    assert_eq!(
        stored.stdout.trim(),
        first.to_string(),
        "exactly the acknowledged events must be stored"
    );

    let mark = json_of(&fs::read_to_string(data_dir.join("import.json")).unwrap());
    let mut import = builder.spawn_command(&["import", &path, "--resume", "--json"]);
    poll_until("the import has made progress", SOON, async || {
        let now = json_of(&fs::read_to_string(data_dir.join("import.json")).unwrap());
        (now["line"].as_u64() > mark["line"].as_u64()).then_some(())
    })
    .await;
    import.kill().await;
    let mark = json_of(&fs::read_to_string(data_dir.join("import.json")).unwrap());
    let line = mark["line"].as_u64().unwrap();
    assert!(line > first, "{mark}");
    let exported = ids(&builder.command(&["export"]).await.stdout);
    let expected: Vec<_> = all.iter().map(|note| note.id.to_hex()).collect();
    let missing = expected[..line as usize].iter().filter(|id| !exported.contains(id)).count();
    assert_eq!(missing, 0, "events before line {line} are missing");

    let rest = builder.command(&["import", &path, "--resume", "--json"]).await.json();
    assert_eq!(rest["resumed_at_line"], line + 1, "{rest}");
    assert_eq!(rest["lines"], 9_000 - line, "{rest}");
    assert!(!data_dir.join("import.json").exists());
    builder
        .command(&["import", &path, "--resume"])
        .await
        .assert_fails(1, &["no interrupted import of"]);
    let stored = builder.command(&["scan", "{}", "--count"]).await;
    assert_eq!(stored.stdout.trim(), "9000");
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_the_gateway_loses_no_counted_events() {
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let mut gateway = builder.clone().start().await;
    let all = notes(9_000, 2_000);
    let (_dir, path) = file(&lines(&all));
    let import = builder.spawn_command(&["import", &path, "--json"]);
    noted(&builder.data_dir()).await;
    gateway.sigkill().await;
    let (code, stdout, stderr) = ended(import).await;
    let counts = json_of(&stdout);
    assert_eq!((code, &counts["complete"]), (Some(1), &json!(false)), "{counts} {stderr}");
    assert!(stderr.contains("with --resume to continue after line"), "{stderr}");
    let gateway = gateway.restart().await;
    let stored = gateway.command(&["scan", "{}", "--count"]).await.stdout;
    assert!(stored.trim().parse::<u64>().unwrap() >= counts["added"].as_u64().unwrap());
    let rest = gateway.command(&["import", &path, "--resume", "--json"]).await.json();
    assert!(rest["lines"].as_u64().unwrap() < 9_000, "{rest}");
    let mut client = RawClient::connect(&gateway.url()).await;
    assert_eq!(client.count(&[json!({"kinds": [1]})]).await, 9_000);
}

/// An event that a broken plugin could not check is neither stored nor skipped.
#[tokio::test(flavor = "multi_thread")]
async fn an_import_stops_at_undecided_events_and_resumes_there() {
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town", "village"]);
    let data_dir = builder.data_dir();
    let folder = builder.plugin_folder("guard");
    let break_plugin = || {
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("guard.wasm"), "this is no component").unwrap();
        let manifest = "id = \"guard\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\n\
                        file = \"guard.wasm\"\n[applies_to]\nkinds = [7]\n";
        fs::write(folder.join("plugin.toml"), manifest).unwrap();
    };
    break_plugin();
    let reaction = || events::event(&Keys::generate(), 7, "+", &[], events::now() - 100);
    // More chunks than an import has in flight.
    let mut all = notes(9_000, 2_000);
    all.insert(2_500, reaction());
    let mut text = lines(&all);
    text.insert(0, "this is no event".to_owned());
    let (_dir, path) = file(&text);
    let import = ["import", &path, "--topic", "town", "--json"];
    let stopped = builder.command(&import).await;
    assert_eq!(stopped.code, Some(1), "{stopped:?}");
    let counts = json_of(&stopped.stdout);
    assert_eq!((&counts["refused"], &counts["complete"]), (&json!(2), &json!(false)), "{counts}");
    assert!(stopped.stderr.contains("1 event could not be decided"), "{stopped:?}");
    assert!(stopped.stderr.contains("--skip-undecided treats"), "{stopped:?}");
    assert!(stopped.stderr.contains("with --resume to continue after line"), "{stopped:?}");
    assert!(counts["lines"].as_u64().unwrap() < 9_002, "{counts}");
    let mark = json_of(&fs::read_to_string(data_dir.join("import.json")).unwrap());
    assert!((1..=2_501).contains(&mark["line"].as_u64().unwrap()), "{mark}");

    // An import with other topics is a different one and cannot be resumed.
    let resume = ["import", &path, "--topic", "town", "--resume", "--json"];
    for others in [&["--topic", "village"][..], &["--no-topics"], &[]] {
        let command = [&["import", &path, "--resume"][..], others].concat();
        builder.command(&command).await.assert_fails(1, &["with --topic \"town\""]);
    }
    let again = builder.command(&resume).await;
    assert!(again.stderr.contains("could not be decided"), "{again:?}");
    fs::remove_dir_all(&folder).unwrap();
    let rest = builder.command(&resume).await;
    assert_eq!(rest.code, Some(1), "a line was rejected before: {rest:?}");
    let counts = json_of(&rest.stdout);
    assert_eq!(
        (&counts["refused"], &counts["refused_before"], &counts["complete"]),
        (&json!(0), &json!(1), &json!(true)),
        "{counts}"
    );
    assert_eq!(builder.command(&["scan", "{}", "--count"]).await.stdout.trim(), "9001");
    assert!(!data_dir.join("import.json").exists());

    // `--skip-undecided` does not wait for the plugin.
    break_plugin();
    let (_dir, path) = file(&lines(&[vec![reaction()], notes(1, 10)].concat()));
    let skipped = builder.command(&["import", &path, "--skip-undecided", "--json"]).await;
    assert_eq!(skipped.code, Some(1), "{skipped:?}");
    let counts = json_of(&skipped.stdout);
    assert_eq!(
        (&counts["added"], &counts["refused"], &counts["complete"]),
        (&json!(1), &json!(1), &json!(true)),
        "{counts}"
    );
    assert!(!data_dir.join("import.json").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_interrupt_stops_an_import_immediately() {
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let mut gateway = builder.clone().start().await;
    let (_dir, path) = file(&lines(&notes(10, 10)));
    gateway.signal("STOP");
    // With --json, no preview comes before the events.
    let mut import = builder.spawn_command(&["import", "--json", &path]);
    import.stderr_line(SOON, |line| line.contains("using the gateway running in")).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    import.signal("INT");
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(import.is_running(), "the import must wait for events in flight");
    import.signal("INT");
    assert_eq!(import.exit(Duration::from_secs(10)).await.code(), Some(130));
    gateway.signal("CONT");
    assert!(gateway.interrupt().await.success());
}

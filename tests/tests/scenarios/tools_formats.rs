//! Tests commands with files of other tools, and with keys and ids as people type them.

use std::{fs, path::Path, process::Command, time::Duration};

use nostr_gateway_tests::{GatewayBuilder, RawClient, events};
use nostr_sdk::{Keys, ToBech32};
use serde_json::json;

use crate::{
    GATEWAY,
    common::tools_export::{file, ids, lines},
};

const SOON: Duration = Duration::from_secs(60);
const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/import");
const BLOCKLIST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../plugins/blocklist");

#[tokio::test]
async fn files_of_other_tools_are_imported() {
    for (name, count) in [
        ("nostr-backup.js", 1),
        ("array.json", 1),
        ("array-lines.json", 2),
        ("captured.jsonl", 1),
        ("bom.jsonl", 1),
        ("event.jsonl.gz", 1),
        ("event.jsonl.zst", 1),
    ] {
        let imported = GatewayBuilder::new(GATEWAY, name)
            .command(&["import", &format!("{SAMPLES}/{name}")])
            .await;
        assert_eq!(
            (imported.code, imported.stdout.trim()),
            (Some(0), &*format!("{count} new, 0 known, 0 refused")),
            "{name}"
        );
    }
    let builder = GatewayBuilder::new(GATEWAY, "A");
    let (_dir, empty) = file(&[]);
    let imported = builder.command(&["import", &empty]).await;
    assert!(imported.code == Some(0) && imported.stderr.contains("is empty"), "{imported:?}");
    let (_dir, prose) = file(&vec!["some words".to_owned(); 5_000]);
    builder.command(&["import", &prose]).await.assert_fails(1, &["it contains no events"]);
}

#[tokio::test]
#[ignore = "needs sqlite3 and unzip"]
async fn the_commands_that_are_named_for_other_formats_work() {
    let note = events::note(&Keys::generate(), "a \"quote\"\nand \\ more");
    let (dir, psql) = file(&[events::json(&note).replace('\\', r"\\")]);
    let tar = dir.path().join("it's.tgz").display().to_string();
    assert!(
        Command::new("tar")
            .args(["-czf", &tar, "-C", SAMPLES, "array-lines.json"])
            .status()
            .unwrap()
            .success()
    );
    for (path, count, flags, repeated) in [
        (format!("{SAMPLES}/nostr.db"), 6, &[][..], "import -"),
        (format!("{SAMPLES}/haven.zip"), 6, &["--no-topics"], "import --no-topics -"),
        (psql, 1, &["--topic", "town"], "import --topic 'town' -"),
        (tar, 2, &["--budget", "--skip-undecided"], "import --budget --skip-undecided -"),
    ] {
        let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
        let refused = builder.command(&[&["import", &path], flags].concat()).await;
        let is_preview = |line: &str| line.starts_with("this ") || line.starts_with("  ");
        assert_eq!(
            (
                refused.code,
                &*refused.stdout,
                refused.stderr.lines().filter(|line| !is_preview(line)).count()
            ),
            (Some(1), "", 2),
            "{refused:?}"
        );

        // Without the flags, the events would go to another gateway or topic.
        let advice = refused.stderr.split_once("run: ").unwrap().1.trim();
        let (command, import) = advice.rsplit_once(" | ").unwrap();
        let (config, data_dir) = (builder.config_file(), builder.data_dir());
        let global = format!("--config {} --data-dir {}", config.display(), data_dir.display());
        assert_eq!(import, format!("nostr-gateway {global} {repeated}"));

        let converted = Command::new("sh").args(["-c", command]).output().unwrap();
        assert_ne!(converted.status.code(), Some(127), "a program of `{command}` is missing");
        let (_dir, path) = file(&[String::from_utf8(converted.stdout).unwrap()]);
        assert_eq!(
            builder.command(&["import", &path, "--json"]).await.json()["added"],
            count,
            "{command}"
        );
    }
}

#[tokio::test]
async fn a_plugin_test_suggests_converting_an_archive() {
    GatewayBuilder::new(GATEWAY, "A")
        .command(&["plugin", "test", BLOCKLIST, "--events", &format!("{SAMPLES}/haven.zip")])
        .await
        .assert_fails(1, &["a zip archive", "haven.zip' > converted.json"]);
}

#[tokio::test]
async fn a_compressed_export_is_imported_elsewhere_without_refusals() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let (keys, leaver, now) = (Keys::generate(), Keys::generate(), events::now());
    client.authenticate(&keys, &gateway.url()).await;
    for event in [
        events::event(&keys, 0, "{}", &[], now - 1),
        events::event(&keys, 1, "protected", &[&["-"]], now),
        events::wrap_for(&keys),
        events::event(&leaver, 62, "", &[&["relay", &gateway.url()]], now),
        events::event(&Keys::generate(), 62, "", &[&["relay", "ALL_RELAYS"]], now),
    ] {
        client.publish_accepted(&event).await;
    }
    let stays = events::event(&leaver, 1, "not at that relay", &[], now - 9);
    let expired = events::event(&keys, 1, "", &[&["expiration", "1"]], now);
    let (dir, before) =
        file(&lines(&[stays.clone(), expired, events::event(&keys, 0, "{}", &[], now)]));
    for (name, magic) in [("a.jsonl", b'{'), ("a.GZ", 0x1f), ("a.zst", 0x28), ("a.xz", 0xfd)] {
        let path = dir.path().join(name).display().to_string();
        gateway.command(&["export", "--output", &path]).await.assert_success();
        assert_eq!(fs::read(&path).unwrap()[0], magic);
        let other = GatewayBuilder::new(GATEWAY, "B");
        assert_eq!(other.command(&["import", &before, "--json"]).await.json()["expired"], 1);
        let imported = other.command(&["import", &path]).await;
        assert_eq!((imported.code, imported.stdout.trim()), (Some(0), "4 new, 1 known, 0 refused"));
        assert!(ids(&other.command(&["export"]).await.stdout).contains(&stays.id.to_hex()));
    }
    let kept = fs::read(&before).unwrap();
    assert_ne!(
        gateway.command(&["export", "--output", &before, "--topic", "none"]).await.code,
        Some(0)
    );
    assert_eq!((fs::read(&before).unwrap(), fs::read_dir(&dir).unwrap().count()), (kept, 5));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_export_says_that_it_is_not_saved() {
    let builder = GatewayBuilder::new(GATEWAY, "A");
    let gateway = builder.clone().start().await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.gz").display().to_string();
    gateway.signal("STOP");
    let mut export = builder.spawn_command(&["export", "--output", &path]);
    export.stderr_line(SOON, |line| line.contains("using the gateway running in")).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    export.signal("INT");
    export.stderr_line(SOON, |line| line.contains("an incomplete export is not saved")).await;
    assert_eq!(export.exit(SOON).await.code(), Some(130));
    gateway.signal("CONT");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
}

#[tokio::test]
async fn filters_take_npub_and_note1() {
    let keys = Keys::generate();
    let notes = [events::note(&keys, "mine"), events::note(&Keys::generate(), "other")];
    let (npub, note1) = (keys.public_key().to_bech32().unwrap(), notes[0].id.to_bech32().unwrap());
    let route =
        format!("[[route]]\nfilter = {{ authors = [{npub:?}], kinds = [1] }}\ntopics = [\"me\"]");
    let gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["me"]).table(&route).start().await;
    let (_dir, path) = file(&lines(&notes));
    gateway.command(&["import", &path]).await.assert_success();
    let (by_author, by_id) = (
        json!({"authors": [npub]}).to_string(),
        json!({"ids": [format!("nostr:{note1}")]}).to_string(),
    );
    for command in
        [&["scan", &by_author][..], &["export", "--filter", &by_id], &["export", "--topic", "me"]]
    {
        assert_eq!(
            ids(&gateway.command(command).await.stdout),
            [notes[0].id.to_hex()],
            "{command:?}"
        );
    }
    let other = GatewayBuilder::new(GATEWAY, "B");
    other.command(&["sync", &gateway.url(), "--filter", &by_author]).await.assert_success();
    assert_eq!(ids(&other.command(&["export"]).await.stdout), [notes[0].id.to_hex()]);
    assert_eq!(gateway.command(&["delete", &by_id, "--yes", "--json"]).await.json()["deleted"], 1);
}

#[tokio::test]
async fn foreign_text_cannot_control_the_terminal() {
    let (text, builder) = ("a\u{202e}\u{9b}2J", GatewayBuilder::new(GATEWAY, "A"));
    let (_dir, path) = file(&lines(&[events::note(&Keys::generate(), text)]));
    builder.command(&["import", &path]).await.assert_success();
    let found = builder.command(&["scan", "{}"]).await;
    assert!(found.stdout.is_ascii(), "{found:?}");
    assert_eq!(found.json()["content"], text);
    builder.command(&["import", text]).await.assert_fails(2, &["a\\u202e\\u009b2J"]);
}

/// Saves a file like PowerShell 5.
fn save_as_utf16(path: &Path, text: &str) {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    fs::write(path, Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
}

#[tokio::test]
async fn settings_and_plugins_from_windows_work() {
    let builder = GatewayBuilder::new(GATEWAY, "A").blocklist(&[], &["spam"]);
    let folder = builder.plugin_folder("blocklist");
    for name in ["plugin.toml", "config.schema.json"] {
        save_as_utf16(&folder.join(name), &fs::read_to_string(folder.join(name)).unwrap());
    }
    save_as_utf16(&folder.join("events.jsonl"), "{}");
    save_as_utf16(&folder.join("golden.txt"), "of other events");
    let notes = ["spam", "ham", "more spam"]
        .map(|text| events::value(&events::note(&Keys::generate(), text)));
    save_as_utf16(
        &folder.join("other.json"),
        &format!("connected\n{:#}", json!({"events": notes})),
    );
    save_as_utf16(&folder.join("config.toml"), "# Mine\n[relay]\nname = \"café\"\n");
    for (arguments, expected) in [
        ("plugin check", "it starts"),
        (
            "plugin test --events other.json",
            "2 of 3 refused\n        2 × blocked: a word is on the blocklist",
        ),
        ("config show --config config.toml", "name = \"café\""),
    ] {
        let mut command = Command::new(GATEWAY.as_str());
        let output = command
            .args(arguments.split(' '))
            .arg("--data-dir")
            .arg(builder.data_dir())
            .env_clear()
            .current_dir(&folder)
            .output()
            .unwrap();
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected),
            "{output:?}"
        );
    }
    let has_word =
        || fs::read_to_string(folder.join("plugin.toml")).unwrap().contains("[\"spam\"]");
    builder.command(&["plugin", "add", BLOCKLIST, "--replace"]).await.assert_success();
    assert!(has_word());
    builder
        .command(&["plugin", "add", BLOCKLIST, "--replace", "--reset-config"])
        .await
        .assert_success();
    assert!(!has_word());
}

//! Tests `backup` and `restore`: during publishing, with existing data, and when killed.

use std::{
    collections::HashSet,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, events, publish_until_the_end, wait_for_acks,
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    common::tools_export::{file, ids, lines},
    lifecycle::client_that_never_reads,
};

fn notes(count: usize, length: usize) -> Vec<Event> {
    let (keys, start) = (Keys::generate(), events::now() - 100_000);
    let text = |n| format!("{n} {}", "x".repeat(length));
    (0..count).map(|n| events::event(&keys, 1, &text(n), &[], start + n as u64)).collect()
}

fn text(path: &Path) -> String {
    path.to_str().unwrap().to_owned()
}

async fn stored(builder: &GatewayBuilder) -> usize {
    let exported = builder.command(&["export"]).await;
    exported.assert_success();
    ids(&exported.stdout).len()
}

#[tokio::test]
async fn a_restore_that_cannot_finish_says_that_the_next_start_does() {
    let place = tempfile::tempdir().unwrap();
    let backup = text(&place.path().join("gateway.backup"));
    let (builder, (_dir, path)) = (GatewayBuilder::new(GATEWAY, "A"), file(&lines(&notes(3, 1))));
    builder.command(&["import", &path]).await.assert_success();
    builder.command(&["backup", &backup]).await.assert_success();

    // Like a file that another program has open on Windows, this cannot be deleted.
    let other = GatewayBuilder::new(GATEWAY, "B");
    let obstacle = other.data_dir().join("search.db-journal");
    fs::create_dir_all(&obstacle).unwrap();
    other.command(&["restore", &backup]).await.assert_fails(1, &["The next start"]);
    fs::remove_dir(obstacle).unwrap();
    assert_eq!(stored(&other).await, 3);
}

/// The backup contains everything that was acknowledged before it started, and can be restored elsewhere.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_complete_while_events_stream_in() {
    let place = tempfile::tempdir().unwrap();
    let backup = text(&place.path().join("gateway.backup"));
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).blocklist(&[], &["spam"]);
    let mut a = builder.clone().start().await;
    let before = notes(2_000, 500);
    let (_dir, path) = file(&lines(&before));
    a.command(&["import", &path, "--topic", "town"]).await.assert_success();
    a.command(&["topic", "join", "kept"]).await.assert_success();
    let count = Arc::default();
    let publishing = tokio::spawn(publish_until_the_end(a.topic_url("kept"), Arc::clone(&count)));
    wait_for_acks(&count, 100).await;
    let acknowledged = a.command(&["export"]).await;
    let known = ids(&acknowledged.stdout);

    let done = a.command(&["backup", &backup, "--json"]).await.json();
    assert!(done["events"].as_u64().unwrap() >= known.len() as u64, "{done}");
    assert_eq!(done["holds"], json!(["secrets.age"]), "{done}");
    assert_eq!(done["secrets"], "without their key", "{done}");
    assert!(done["plugin_files"].as_u64().unwrap() >= 2, "{done}");
    assert_eq!(fs::metadata(&backup).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read_dir(place.path()).unwrap().count(), 1, "one file");
    a.command(&["backup", &backup]).await.assert_fails(1, &["already exists"]);
    a.command(&["backup", "/nowhere/x"]).await.assert_fails(1, &["/nowhere/x"]);
    // Publishing continued meanwhile.
    let live = a.command(&["scan", "{}", "--count"]).await.stdout;
    assert!(live.trim().parse::<usize>().unwrap() > known.len());
    let endpoint = a.endpoint.clone();
    a.interrupt().await;
    let published = publishing.await.unwrap();
    assert!(published.len() > 100);

    // On another machine, to which the key was copied separately.
    let other = GatewayBuilder::new(GATEWAY, "B").topics(&["town"]);
    fs::create_dir_all(other.data_dir()).unwrap();
    fs::copy(builder.data_dir().join("secrets.key"), other.data_dir().join("secrets.key")).unwrap();
    let restored = other.command(&["restore", &backup, "--json"]).await.json();
    assert_eq!(restored["events"], done["events"], "{restored}");
    assert_eq!(restored["before"], Value::Null);
    let offline = ids(&other.command(&["export"]).await.stdout);
    assert!(offline.starts_with(&known), "the order must be kept");
    let b = other.start().await;
    assert_eq!(b.endpoint, endpoint, "the identity must be kept");
    let topics = b.status().await["topics"].to_string();
    assert!(topics.contains("\"kept\""), "{topics}");
    let mut client = RawClient::connect(&b.topic_url("town")).await;
    assert_eq!(client.count(&[json!({})]).await, 2_000);
    client.publish_rejected(&events::note(&Keys::generate(), "spam"), "blocked").await;
    client.publish_accepted(&events::note(&Keys::generate(), "it goes on")).await;
    // The search index is rebuilt.
    let mut client = RawClient::connect(&b.url()).await;
    nostr_gateway_tests::poll_until("words are found", Duration::from_secs(60), async || {
        let found = client.stored_ids(&[json!({"search": "1234", "limit": 5})]).await;
        (!found.is_empty()).then_some(())
    })
    .await;
}

async fn with_events(name: &str, count: usize) -> (GatewayBuilder, Gateway) {
    let builder = GatewayBuilder::new(GATEWAY, name).topics(&["town"]);
    let gateway = builder.clone().start().await;
    let (_dir, path) = file(&lines(&notes(count, 100)));
    gateway.command(&["import", &path]).await.assert_success();
    (builder, gateway)
}

/// The folder with the data that a restore replaced.
fn put_aside(builder: &GatewayBuilder) -> PathBuf {
    let mut entries = fs::read_dir(builder.data_dir()).unwrap().map(|entry| entry.unwrap().path());
    entries.find(|path| text(path).contains("before-restore-")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_with_a_changed_event_is_not_restored() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    let note = events::note(&Keys::generate(), "we meet at 6");
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&note).await;
    let backup = crate::problems::support::backup(&gateway, "").await;
    let mut bytes = fs::read(&backup).unwrap();
    let at = bytes.windows(12).position(|text| text == b"we meet at 6").unwrap();
    bytes[at + 11] = b'7';
    fs::write(&backup, bytes).unwrap();
    let restored = GatewayBuilder::new(GATEWAY, "B").command(&["restore", &backup]).await;
    restored.assert_fails(1, &["is damaged, nothing was changed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_the_replaced_data() {
    let place = tempfile::tempdir().unwrap();
    let (builder, mut gateway) = with_events("A", 10).await;
    let first = gateway.endpoint.clone();
    let backup = text(&place.path().join("a"));
    let said = gateway.command(&["backup", &backup, "--with-key"]).await;
    assert!(said.stdout.contains("10 events") && said.stdout.contains("Keep this file private"));
    let keyless = text(&place.path().join("keyless"));
    gateway.command(&["backup", &keyless]).await.assert_success();
    gateway.interrupt().await;

    let (other, mut gateway) = with_events("B", 25).await;
    let second = gateway.endpoint.clone();
    // The gateway could not start with this backup, so it rejects it and continues to run.
    let refused = gateway.command(&["restore", &keyless, "--force"]).await;
    refused.assert_fails(1, &["nothing was changed", "encrypted with another key"]);
    assert!(gateway.is_running() && !other.data_dir().join("restore.new").exists());
    gateway.interrupt().await;
    other.command(&["restore", &backup]).await.assert_fails(1, &["already", "--force"]);
    other.command(&["restore", "/nowhere"]).await.assert_fails(2, &["/nowhere"]);
    let database = other.data_dir().join("gateway.db");
    for (name, damage, word) in [
        ("text", b"no database".to_vec(), "not a nostr-gateway backup"),
        ("empty", Vec::new(), "not a nostr-gateway backup"),
        ("cut", fs::read(&backup).unwrap()[..60_000].to_vec(), "cut"),
    ] {
        let path = place.path().join(name);
        fs::write(&path, damage).unwrap();
        let before = fs::read(&database).unwrap();
        let refused = other.command(&["restore", &text(&path), "--force"]).await;
        refused.assert_fails(1, &[word]);
        assert!(fs::read(&database).unwrap() == before, "{name}: the database was changed");
    }
    let mut spoilt = fs::read(&backup).unwrap();
    let middle = spoilt.len() / 2;
    spoilt[middle..middle + 8_192].fill(0xA5);
    fs::write(place.path().join("spoilt"), spoilt).unwrap();
    let refused = other.command(&["restore", &text(&place.path().join("spoilt")), "--force"]).await;
    refused.assert_fails(1, &["spoilt"]);
    assert_eq!(stored(&other).await, 25);

    let restored = other.command(&["restore", &backup, "--force"]).await;
    assert!(
        restored.stdout.contains("restored 10 events, secrets.age, secrets.key"),
        "{restored:?}"
    );
    assert!(restored.stdout.contains("before-restore-"), "{restored:?}");
    assert_eq!(stored(&other).await, 10);
    let mut gateway = other.clone().start().await;
    assert_eq!(gateway.endpoint, first);
    gateway.interrupt().await;

    let aside = put_aside(&other);
    let again = other.command(&["restore", &backup, "--force"]).await;
    let hint = format!("{} of an earlier restore", aside.file_name().unwrap().display());
    assert!(
        again.stdout.contains(&hint) && again.stdout.matches("an earlier").count() == 1,
        "{again:?}"
    );

    // The replaced data is a complete data directory.
    let old = GatewayBuilder::new(GATEWAY, "C").topics(&["town"]);
    fs::rename(aside, old.data_dir()).unwrap();
    assert_eq!(stored(&old).await, 25);
    assert_eq!(old.start().await.endpoint, second);
    assert_eq!(stored(&builder).await, 10);
}

/// A running gateway continues while the backup is checked. Then it restarts by itself with the backup's
/// data, at the port that the system had assigned.
#[tokio::test(flavor = "multi_thread")]
async fn a_running_gateway_restarts_with_the_backup() {
    let place = tempfile::tempdir().unwrap();
    let backup = text(&place.path().join("a"));
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let mut gateway = builder.clone().start().await;
    let pid = gateway.pid();
    let count = Arc::default();
    let publishing =
        tokio::spawn(publish_until_the_end(gateway.topic_url("town"), Arc::clone(&count)));
    wait_for_acks(&count, 200).await;
    gateway.command(&["backup", &backup]).await.assert_success();
    let more = async || wait_for_acks(&count, count.load(Ordering::Relaxed) + 100).await;
    more().await;

    // A rejected backup changes nothing and does not interrupt the gateway.
    let cut = place.path().join("cut");
    fs::write(&cut, &fs::read(&backup).unwrap()[..60_000]).unwrap();
    gateway.command(&["restore", &text(&cut), "--force"]).await.assert_fails(1, &["cut"]);
    gateway.command(&["restore", &backup]).await.assert_fails(1, &["already", "--force"]);
    assert!(!builder.data_dir().join("restore.new").exists());
    more().await;

    let restored = gateway.command(&["restore", &backup, "--force"]).await;
    restored.assert_success();
    for said in ["using the gateway running in", "the gateway is running again"] {
        assert!(restored.stderr.contains(said), "{restored:?}");
    }
    let acknowledged = publishing.await.unwrap();
    assert!(gateway.is_running() && gateway.pid() == pid, "the same process");
    let after = events::note(&Keys::generate(), "after");
    RawClient::connect(&gateway.url()).await.publish_accepted(&after).await;

    let other = GatewayBuilder::new(GATEWAY, "B").topics(&["town"]);
    other.command(&["restore", "--new-identity", &backup]).await.assert_success();
    let mut expected = ids(&other.command(&["export"]).await.stdout);
    assert!(expected.len() >= 200 && expected.len() < acknowledged.len());
    expected.push(after.id.to_hex());
    assert_eq!(ids(&gateway.command(&["export"]).await.stdout), expected);
    let status = gateway.command(&["status", "--json"]).await.json();
    assert_eq!(status["endpoint"], gateway.endpoint, "{status}");

    // All events acknowledged before the restart are in the replaced data.
    let old = GatewayBuilder::new(GATEWAY, "C").topics(&["town"]);
    fs::rename(put_aside(&builder), old.data_dir()).unwrap();
    let held: HashSet<_> = ids(&old.command(&["export"]).await.stdout).into_iter().collect();
    assert!(acknowledged.iter().all(|id| held.contains(id)), "acknowledged events are lost");
    assert_eq!(gateway.interrupt().await.code(), Some(0), "signals must still work");
}

/// After a SIGTERM during a restore the gateway does not restart. The next start has the backup.
#[tokio::test(flavor = "multi_thread")]
async fn sigterm_during_a_restore_prevents_the_restart() {
    let place = tempfile::tempdir().unwrap();
    let backup = text(&place.path().join("a"));
    let (builder, mut gateway) = with_events("A", 10).await;
    gateway.command(&["backup", &backup]).await.assert_success();
    let client = client_that_never_reads(&gateway).await;
    let restore = builder.spawn_command(&["restore", &backup, "--force"]);
    gateway.log_line(REPLY_TIMEOUT, |line| line.contains("restarting to restore a backup")).await;
    gateway.signal("TERM");
    assert_eq!(gateway.exit().await.code(), Some(0));
    builder
        .wait_for_exit(restore)
        .await
        .assert_fails(1, &["did not start again", "next start puts"]);
    assert_eq!(stored(&builder).await, 10);
    drop(client);
}

/// At any time there is either all of the old data or all of the backup.
#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_killed_during_a_restore_has_old_or_new_data() {
    let place = tempfile::tempdir().unwrap();
    let backup = text(&place.path().join("a"));
    let (builder, mut gateway) = with_events("A", 10).await;
    gateway.command(&["backup", &backup]).await.assert_success();
    let (_dir, path) = file(&lines(&notes(15, 100)));
    gateway.command(&["import", &path]).await.assert_success();
    gateway.interrupt().await;
    for (moment, outcomes) in [
        (r#"command="restore""#, [10, 25]),
        ("restarting to restore a backup", [10, 25]),
        ("finished restoring a backup", [10, 10]),
    ] {
        let mut gateway = builder.clone().start().await;
        let restore = builder.spawn_command(&["restore", &backup, "--force"]);
        gateway.log_line(REPLY_TIMEOUT, |line| line.contains(moment)).await;
        gateway.sigkill().await;
        drop(restore);
        let count = stored(&builder).await;
        assert!(outcomes.contains(&count), "{count} after {moment:?}");
        for left in ["restore.new", "restore.ready", "restore.placing"] {
            assert!(!builder.data_dir().join(left).exists(), "{left} after {moment:?}");
        }
    }
}

/// A killed restore leaves either all of the old data or all of the backup.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_restore_leaves_old_or_new_data() {
    let place = tempfile::tempdir().unwrap();
    let backup = text(&place.path().join("a"));
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let (_dir, path) = file(&lines(&notes(4_000, 1_000)));
    builder.command(&["import", &path]).await.assert_success();
    builder.command(&["backup", &backup]).await.assert_success();

    let other = GatewayBuilder::new(GATEWAY, "B").topics(&["town"]);
    let (_dir, path) = file(&lines(&notes(30, 100)));
    let mut outcomes = Vec::new();
    for delay in [0, 5, 10, 20, 30, 45, 60, 80, 120, 200] {
        // Recreate the old data after a finished restore.
        other.command(&["delete", "{}", "--yes"]).await;
        other.command(&["import", &path]).await.assert_success();
        let mut restore = other.spawn_command(&["restore", &backup, "--force"]);
        tokio::time::sleep(Duration::from_millis(delay)).await;
        restore.kill().await;
        let count = stored(&other).await;
        assert!([30, 4_000].contains(&count), "{count} after {delay} ms");
        for left in ["restore.new", "restore.ready", "restore.placing"] {
            assert!(!other.data_dir().join(left).exists(), "{left} after {delay} ms");
        }
        outcomes.push(count);
    }
    assert!(outcomes.contains(&30), "the kill came too late each time: {outcomes:?}");
    other.command(&["restore", &backup, "--force"]).await.assert_success();
    let gateway = other.start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    assert_eq!(client.count(&[json!({})]).await, 4_000);
}

/// The gateway also runs plugins in linked folders.
#[tokio::test(flavor = "multi_thread")]
async fn linked_plugins_are_in_the_backup() {
    let place = tempfile::tempdir().unwrap();
    let backup = text(&place.path().join("a"));
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).blocklist(&[], &["spam"]);
    let (_dir, path) = file(&lines(&notes(10, 100)));
    builder.command(&["import", &path]).await.assert_success();
    let folder = builder.plugin_folder("blocklist");
    let elsewhere = place.path().join("blocklist");
    fs::rename(&folder, &elsewhere).unwrap();
    std::os::unix::fs::symlink(&elsewhere, &folder).unwrap();
    std::os::unix::fs::symlink("nowhere", builder.data_dir().join("plugins/gone")).unwrap();
    let done = builder.command(&["backup", &backup, "--json"]).await.json();
    assert!(done["plugin_files"].as_u64().unwrap() >= 2, "{done}");

    let other = GatewayBuilder::new(GATEWAY, "B").topics(&["town"]);
    other.command(&["restore", &backup]).await.assert_success();
    let restored = other.data_dir().join("plugins/blocklist");
    assert!(restored.symlink_metadata().unwrap().is_dir());
    let names = |folder: &Path| {
        let entries = fs::read_dir(folder).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    };
    assert_eq!(names(&restored), names(&elsewhere));

    // A link to a parent folder would be an endless recursion.
    let backup = text(&place.path().join("b"));
    std::os::unix::fs::symlink(".", elsewhere.join("again")).unwrap();
    builder.command(&["backup", &backup]).await.assert_fails(1, &["a link that leads back"]);
    assert!(!Path::new(&backup).exists());
}

/// The next backup finds and removes the unfinished file.
#[tokio::test(flavor = "multi_thread")]
async fn leftovers_of_a_killed_backup_are_removed() {
    let place = tempfile::tempdir().unwrap();
    let backup = place.path().join("a");
    let (builder, gateway) = with_events("A", 10).await;
    let draft = place.path().join(".a.x.part");
    fs::write(&draft, "half").unwrap();
    let note = builder.data_dir().join("backup-x.draft");
    fs::write(&note, json!({"draft": draft, "file": backup}).to_string()).unwrap();
    let held = fs::File::open(&note).unwrap();
    held.lock().unwrap();
    gateway
        .command(&["backup", &text(&backup)])
        .await
        .assert_fails(1, &["another backup is writing"]);
    drop(held);
    gateway.command(&["backup", &text(&backup)]).await.assert_success();
    let names = |folder: &Path| -> Vec<_> {
        fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name()).collect()
    };
    assert_eq!(names(place.path()), ["a"]);
    assert!(names(&builder.data_dir()).iter().all(|name| !text(name.as_ref()).contains("backup")));
    drop(gateway);
    assert_eq!(stored(&builder).await, 10);
}

/// Reads the database as another program would. If SQLite had lost the gateway's locks, this would delete the
/// write-ahead log.
fn look_into(database: &Path) {
    let script = "import sqlite3, sys\n\
                  database = sqlite3.connect(sys.argv[1])\n\
                  database.execute('SELECT count(*) FROM events').fetchone()\n\
                  database.close()";
    let mut look = std::process::Command::new("python3");
    assert!(look.args(["-c", script]).arg(database).status().unwrap().success());
}

/// A process loses its locks on a file when it closes any handle of it. So commands that make the gateway
/// read files must not open those of its database.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3"]
async fn no_command_drops_the_locks_of_the_database() {
    let (builder, mut gateway) = with_events("A", 10).await;
    let database = builder.data_dir().join("gateway.db");
    let beside = |name: &str| builder.config_file().with_file_name(name);
    fs::hard_link(&database, beside("hard.db")).unwrap();
    std::os::unix::fs::symlink(&database, beside("soft.db")).unwrap();
    let log = builder.data_dir().join("gateway.db-wal");
    for live in [&database, &log, &beside("hard.db"), &beside("soft.db")] {
        let refused = gateway.command(&["restore", "--force", &text(live)]).await;
        refused.assert_fails(1, &["in use here", "nostr-gateway backup"]);
    }
    for live in [&database, &beside("hard.db")] {
        gateway
            .command(&["import", &text(live)])
            .await
            .assert_fails(2, &["the database of this gateway"]);
    }
    fs::create_dir_all(builder.data_dir().join("plugins")).unwrap();
    let back = builder.data_dir().join("plugins/back");
    std::os::unix::fs::symlink(builder.data_dir(), &back).unwrap();
    gateway.command(&["backup", &text(&beside("backup"))]).await.assert_fails(1, &["link"]);
    fs::remove_file(back).unwrap();

    look_into(&database);
    let (_dir, path) = file(&lines(&notes(15, 100)));
    gateway.command(&["import", &path]).await.assert_success();
    gateway.sigkill().await;
    assert_eq!(stored(&builder).await, 25);
}

/// The database file is a link to another disk.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3"]
async fn a_linked_database_is_replaced_at_its_target() {
    let (place, disk) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let backup = text(&place.path().join("a"));
    let (builder, mut gateway) = with_events("A", 10).await;
    gateway.interrupt().await;
    let (link, real) = (builder.data_dir().join("gateway.db"), disk.path().join("events.db"));
    fs::rename(&link, &real).unwrap();
    std::os::unix::fs::symlink(&real, &link).unwrap();

    let mut gateway = builder.clone().start().await;
    let (_dir, path) = file(&lines(&notes(15, 100)));
    gateway.command(&["import", &path]).await.assert_success();
    look_into(&link);
    let status = gateway.command(&["status", "--json"]).await.json();
    let bytes = status["store"]["bytes"].as_u64().unwrap();
    assert!(bytes > fs::metadata(&real).unwrap().len(), "{bytes}: must include the log");
    let done = gateway.command(&["backup", &backup, "--json"]).await.json();
    assert_eq!(done["events"], 25, "{done}");
    let (_dir, path) = file(&lines(&notes(5, 100)));
    gateway.command(&["import", &path]).await.assert_success();

    let restored = gateway.command(&["restore", &backup, "--force"]).await;
    assert!(restored.stdout.contains("events.db.before-restore-"), "{restored:?}");
    gateway.sigkill().await;
    assert_eq!(stored(&builder).await, 25);
    assert_eq!(fs::read_link(&link).unwrap(), real);
    // The replaced data is a complete data directory, wherever it is moved.
    let old = GatewayBuilder::new(GATEWAY, "B").topics(&["town"]);
    fs::rename(put_aside(&builder), old.data_dir()).unwrap();
    assert_eq!(stored(&old).await, 30);
}

//! Tests that only the owner can change the data directory, whatever the umask and existing file modes.

use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    time::Duration,
};

use nostr_gateway_tests::{GatewayBuilder, REPLY_TIMEOUT, RawClient, events, poll_until};
use nostr_sdk::Keys;
use serde_json::Value;

use crate::{GATEWAY, bad_start::refuses_to_start};

const BLOCKLIST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../plugins/blocklist");

fn mode(path: &Path) -> u32 {
    fs::symlink_metadata(path).unwrap().permissions().mode() & 0o7777
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// All files and folders in a folder, without symbolic links.
fn all_in(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap());
    let entries = entries.filter(|entry| !entry.file_type().unwrap().is_symlink());
    entries
        .flat_map(|entry| {
            let path = entry.path();
            let inner = if path.is_dir() { all_in(&path) } else { Vec::new() };
            std::iter::once(path).chain(inner)
        })
        .collect()
}

/// Makes the parent of the data directory accessible to other users.
fn open_to_others(builder: &GatewayBuilder) {
    let place = builder.data_dir().parent().unwrap().to_owned();
    chmod(&place, 0o755);
    let is_reachable = place.ancestors().all(|dir| mode(&fs::canonicalize(dir).unwrap()) & 1 != 0);
    assert!(is_reachable, "other users cannot open {}", place.display());
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_create_only_private_files() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios/permissions/umask-000");
    let builder = GatewayBuilder::new(script, "open").env("GATEWAY", GATEWAY);
    let (data, place) = (builder.data_dir(), tempfile::tempdir().unwrap());
    let [policy, backup, sources] = ["policy", "backup", "sources"].map(|n| place.path().join(n));
    fs::create_dir(&policy).unwrap();
    let manifest = "id = \"policy\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\n\
                    program = [\"sh\", \"policy.sh\"]\n";
    fs::write(policy.join("plugin.toml"), manifest).unwrap();
    fs::write(policy.join("policy.sh"), "while read -r _; do :; done\n").unwrap();
    chmod(&policy.join("policy.sh"), 0o777);
    let events = place.path().join("events");
    fs::write(&events, format!("{}\n", events::json(&events::note(&Keys::generate(), "a"))))
        .unwrap();

    for command in [
        &["import", text(&events)][..],
        &["plugin", "add", BLOCKLIST],
        &["plugin", "add", text(&policy), "--grant", "program"],
        &["doctor"],
        &["backup", text(&backup)],
        &["restore", text(&backup), "--force"],
        &["plugin", "disable", "policy"],
    ] {
        builder.command(command).await.assert_success();
    }
    builder.clone().start().await.interrupt().await;
    for path in std::iter::once(data.clone()).chain(all_in(&data)).chain([backup]) {
        assert_eq!(mode(&path) & 0o077, 0, "{}: {:04o}", path.display(), mode(&path));
    }

    // Files that users create elsewhere follow their umask.
    let new = ["plugin", "new", "mine", "--dir", text(&sources)];
    builder.command(&new).await.assert_success();
    assert_eq!(mode(&sources.join("plugin.toml")), 0o666);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a temporary directory that other users can reach"]
async fn a_data_directory_writable_by_others_is_refused() {
    let builder = GatewayBuilder::new(GATEWAY, "open");
    open_to_others(&builder);
    let (data, file) = (builder.data_dir(), builder.config_file());
    fs::create_dir(&data).unwrap();
    chmod(&data, 0o777);
    let fix = format!("chmod -R go-w {}", data.display());
    refuses_to_start(&builder, 1, &["mode 0777", &fix]).await;
    for command in [
        &["status"][..],
        &["plugin", "add", BLOCKLIST],
        &["import", text(&file)],
        &["export"],
        &["backup", "/nowhere/x"],
        &["restore", text(&file)],
    ] {
        builder.command(command).await.assert_fails(1, &["mode 0777", &fix]);
    }
    let doctor = builder.command(&["doctor", "--json"]).await;
    assert_eq!(doctor.code, Some(1), "{doctor:?}");
    let diagnosis: Value = serde_json::from_str(&doctor.stdout).unwrap();
    let mut checks = diagnosis["checks"].as_array().unwrap().iter();
    let check = checks.find(|check| check["what"] == "data directory").unwrap();
    assert_eq!(check["verdict"], "failed", "{check}");
    assert!(check["advice"].as_str().unwrap().contains(&fix), "{check}");
    assert_eq!(fs::read_dir(&data).unwrap().count(), 0, "nothing was written there");

    // Group and others may have read access.
    for allowed in [0o755, 0o750] {
        chmod(&data, allowed);
        builder.clone().start().await.interrupt().await;
        assert_eq!(mode(&data), allowed);
    }
    let grants = data.join("grants.toml");
    fs::write(&grants, "").unwrap();
    chmod(&data, 0o755);
    chmod(&grants, 0o666);
    refuses_to_start(&builder, 1, &[&format!("chmod go-w {}", grants.display())]).await;
    chmod(&grants, 0o644);

    // The parent directory must not be writable for others, unless it is sticky.
    let place = data.parent().unwrap();
    chmod(place, 0o777);
    refuses_to_start(&builder, 1, &[&format!("chmod go-w {}", place.display())]).await;
    chmod(place, 0o1777);
    builder.clone().start().await.interrupt().await;

    // No other user had access to the parent, so nothing was changed, and the gateway fixes the modes.
    chmod(place, 0o700);
    chmod(&data, 0o777);
    chmod(&grants, 0o666);
    builder.clone().start().await.interrupt().await;
    assert_eq!((mode(&data), mode(&grants)), (0o755, 0o644));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a temporary directory that other users can reach"]
async fn a_linked_plugin_writable_by_others_does_not_run() {
    let builder = GatewayBuilder::new(GATEWAY, "linked").blocklist(&[], &["spam"]);
    open_to_others(&builder);
    let (folder, real) =
        (builder.plugin_folder("blocklist"), builder.data_dir().with_file_name("x"));
    fs::rename(&folder, &real).unwrap();
    symlink(&real, &folder).unwrap();
    chmod(&real, 0o777);
    let gateway = builder.start().await;
    let fix = format!("chmod -R go-w {}", real.display());
    gateway.log_line(REPLY_TIMEOUT, |line| line.contains("ERROR") && line.contains(&fix)).await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let note = |content| events::note(&Keys::generate(), content);
    let (accepted, reason) = client.publish(&note("anything")).await;
    assert!(!accepted, "{reason}");
    chmod(&real, 0o755);
    poll_until("the plugin runs", Duration::from_secs(180), async || {
        client.publish(&note("anything")).await.0.then_some(())
    })
    .await;
    client.publish_rejected(&note("spam"), "blocked").await;
}

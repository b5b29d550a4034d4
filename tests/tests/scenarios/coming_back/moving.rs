//! Tests that one file from `backup --with-key` moves a gateway to a new machine.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
};

use nostr_gateway_tests::{
    GatewayBuilder, RawClient, ScriptedRelay, events,
    scripted::Script,
    tls::{self, Certificate},
};
use nostr_sdk::Keys;

use super::support::{
    Home, STANDARD_CONFIG, STANDARD_DATA, banner, column, destroy, output, stop, toml_path,
};
use crate::GATEWAY;

const NAME: &str = "the old gateway";

const MANIFEST: &str = r#"
id = "closed"
version = "1.0.0"
world = "event-filter"
program = ["./reject.sh"]
"#;

const PROGRAM: &str = r#"#!/bin/sh
echo > "$0.started"
while read -r line; do
    id=${line#*\"id\":\"}
    printf '{"id":"%s","action":"reject","msg":"blocked: closed today"}\n' "${id%%\"*}"
done
"#;

fn builder() -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, "old").set("relay", "name", &format!("'{NAME}'"))
}

/// Installs a program that rejects all events, outside the data directory.
fn with_program(builder: GatewayBuilder) -> GatewayBuilder {
    let plugins = builder.config_file().with_file_name("own-plugins");
    let folder = plugins.join("closed");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("plugin.toml"), MANIFEST).unwrap();
    fs::write(folder.join("reject.sh"), PROGRAM).unwrap();
    fs::set_permissions(folder.join("reject.sh"), Permissions::from_mode(0o755)).unwrap();

    fs::create_dir_all(builder.data_dir()).unwrap();
    fs::write(builder.data_dir().join("grants.toml"), "[closed]\ngrant = ['program']\n").unwrap();
    builder.set("plugins", "dir", &toml_path(&plugins))
}

async fn assert_program_runs(url: &str) {
    let note = events::note(&Keys::generate(), "hello");
    let reply = RawClient::connect(url).await.publish(&note).await;
    assert_eq!(reply, (false, "blocked: closed today".to_owned()));
}

/// Creates a home with the file `backup`, from a stopped gateway.
async fn home_with_backup() -> Home {
    let (home, mut old) = (Home::create(), builder().start().await);
    old.interrupt().await;
    home.back_up_with_key(&old).await;
    home
}

#[track_caller]
fn assert_has_copy(home: &Home, data_dir: &str) {
    let copy = home.restored_config(data_dir).expect("a copy of the configuration");
    assert!(copy.contains(NAME), "{copy}");
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_from_the_file_flags_and_variables_move() {
    let (home, relay) = (Home::create(), ScriptedRelay::start(Script::default()).await);
    let builder = builder().unset("topics", "default");
    let running = builder
        .clone()
        .env("NOSTR_GATEWAY_RELAY__DESCRIPTION", "from a variable")
        .argument("--topic=town")
        .argument("--listen=127.0.0.2:0")
        .argument(&format!("--upstream={}", relay.url()));
    let old = running.start().await;
    let (endpoint, note) = (old.endpoint.clone(), events::note(&Keys::generate(), "hello"));
    RawClient::connect(&old.topic_url("town")).await.publish_accepted(&note).await;

    // This command has neither the flags nor the variable.
    builder.command(&["backup", &home.path("backup"), "--with-key"]).await.assert_success();
    destroy(old).await;
    let restored = home.run("restore backup").await;
    let new = home.start_restored().await;

    assert_eq!(banner(&new, "endpoint"), endpoint);
    assert!(banner(&new, "relay").contains("127.0.0.2:"));
    RawClient::connect(&banner(&new, "relay")).await.assert_stored(&[note.id.to_hex()]).await;
    assert_eq!(home.setting("relay", "name").await, NAME);
    assert_eq!(home.setting("relay", "description").await, "from a variable");

    let status = home.status().await;
    assert_eq!(column(&status["topics"], "name"), ["town"]);
    assert_eq!(column(&status["upstreams"], "name").len(), 1, "{status}");
    assert!(restored.contains("127.0.0.2:0"), "{restored}");
    assert_has_copy(&home, STANDARD_DATA);
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_plugins_move_twice() {
    let (mut home, certificate) = (Home::create(), Certificate::generate());
    let builder = with_program(builder()).set("tls", "listen", "['127.0.0.3:0']");
    let old = certificate.install(builder).start().await;
    assert_program_runs(&old.url()).await;
    fs::remove_file(old.config_file().with_file_name("own-plugins/closed/reject.sh.started"))
        .unwrap();
    let old_folder = old.data_dir().parent().unwrap().to_owned();
    home.back_up_with_key(&old).await;
    destroy(old).await;

    for is_first in [true, false] {
        let restored = home.run("restore backup").await;
        let found = std::process::Command::new("find")
            .args([&home.path(""), "-name", "*.started"])
            .output();
        let has_marker = !found.unwrap().stdout.is_empty();
        assert_eq!(
            has_marker, !is_first,
            "a restore runs no program; only the second backup has the marker"
        );

        let new = home.start_restored().await;
        assert_eq!(tls::presented(&banner(&new, "tls")).await.as_ref(), Some(&certificate.der));
        assert_program_runs(&banner(&new, "relay")).await;
        assert!(restored.contains("reject.sh") && restored.contains("127.0.0.3:0"), "{restored}");

        assert!(!old_folder.exists(), "a restore must not write to the paths of the old machine");

        let next = Home::create();
        home.run(&format!("backup {} --with-key", next.path("backup"))).await;
        stop(new).await;
        home = next;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_with_a_key_file_move() {
    let (home, mut old) = (Home::create(), builder().start().await);
    let endpoint = old.endpoint.clone();
    old.interrupt().await;
    let key_file = old.config_file().with_file_name("own.key");
    fs::rename(old.data_dir().join("secrets.key"), &key_file).unwrap();
    let old = old.restart_with(|old| old.set("secrets", "key_file", &toml_path(&key_file))).await;

    home.back_up_with_key(&old).await;
    destroy(old).await;
    home.run("restore backup").await;
    assert_eq!(banner(&home.start_restored().await, "endpoint"), endpoint);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_creates_the_file_that_the_flag_names() {
    let home = home_with_backup().await;
    home.run("restore backup --config etc/gateway.toml").await;
    assert!(home.read("etc/gateway.toml").contains(NAME));
    assert!(!home.has(STANDARD_CONFIG));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_never_overwrites_a_configuration() {
    let home = home_with_backup().await;
    let existing = home.write_config(STANDARD_CONFIG, "existing");
    for line in ["restore backup", "restore backup --force"] {
        home.run(line).await;
        assert_eq!(home.read(STANDARD_CONFIG), existing);
        assert_has_copy(&home, STANDARD_DATA);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_does_not_configure_another_gateway() {
    let home = home_with_backup().await;
    // It has no file, and would read one at the standard path.
    stop(home.start("run --listen 127.0.0.1:0 --admin 127.0.0.1:0").await).await;

    home.run("restore backup --data-dir second").await;
    assert!(!home.has(STANDARD_CONFIG));
    assert_has_copy(&home, "second");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_identity_gets_only_a_copy_of_the_configuration() {
    let home = home_with_backup().await;
    home.run("restore backup --new-identity").await;
    assert!(!home.has(STANDARD_CONFIG));
    assert_has_copy(&home, STANDARD_DATA);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_backup_has_no_configuration_and_needs_its_key() {
    let (home, certificate) = (Home::create(), Certificate::generate());
    let builder = builder().set("tls", "listen", "['127.0.0.1:0']");
    let old = certificate.install(builder).start().await;
    old.command(&["backup", &home.path("backup")]).await.assert_success();
    let bytes = fs::read(home.path("backup")).unwrap();
    let text = String::from_utf8_lossy(&bytes);
    assert!(!text.contains(NAME) && !text.contains("PRIVATE KEY"));

    fs::create_dir(home.path("with-key")).unwrap();
    fs::copy(old.data_dir().join("secrets.key"), home.path("with-key/secrets.key")).unwrap();
    home.run("restore backup --data-dir with-key").await;
    assert!(!home.has(STANDARD_CONFIG));
    assert_eq!(home.restored_config("with-key"), None);
    home.run("restore backup --data-dir second --new-identity").await;

    let refused = home.try_run("restore backup").await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(output(&refused).contains("secrets.key"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_gateway_restarts_with_the_rules_of_the_backup() {
    let (home, listed) = (Home::create(), format!("['{}']", Keys::generate().public_key()));
    let closed =
        builder().env("NOSTR_GATEWAY_ACCESS__WRITE", "list").set("access", "pubkeys", &listed);
    let mut old = closed.start().await;
    old.interrupt().await;

    // This command lacks the variable of the stopped gateway.
    home.run(&format!("backup backup --with-key --data-dir {}", old.data_dir().display())).await;
    destroy(old).await;

    let new = home.start("run --listen 127.0.0.1:0 --admin 127.0.0.1:0").await;
    home.run("restore backup --force").await;
    let status = home.status().await;
    assert_eq!(column(&status["problems"], "code"), ["access_unconfirmed"]);

    let mut client = RawClient::connect(status["relay"].as_str().unwrap()).await;
    assert!(!client.publish(&events::note(&Keys::generate(), "hello")).await.0);
    stop(new).await;
}

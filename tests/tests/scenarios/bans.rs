//! Tests `ban`, `unban`, `allow`, `unallow` and `banned`, and the audit file.

use std::{fs, os::unix::fs::PermissionsExt, time::Duration};

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, poll_until};
use nostr_sdk::{Keys, ToBech32};
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    control::{post, raw},
    management::{call, managed},
    plugin_review::with_plugin,
};

const SOON: Duration = Duration::from_secs(60);

fn audit_text(gateway: &Gateway) -> String {
    fs::read_to_string(gateway.data_dir().join("audit.jsonl")).unwrap()
}

fn audit(gateway: &Gateway) -> Vec<Value> {
    audit_text(gateway).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// The audit file as `ACTOR ACTION`.
fn actions(gateway: &Gateway) -> Vec<String> {
    let short = |line: &Value| format!("{} {}", line["actor"], line["action"]).replace('"', "");
    audit(gateway).iter().map(short).collect()
}

async fn run(gateway: &Gateway, arguments: &[&str]) -> Value {
    gateway.command(&[arguments, &["--json"]].concat()).await.json()
}

async fn send(gateway: &Gateway, command: Value) -> Value {
    let answer = raw(&gateway.control_socket(), &post(&command.to_string())).await;
    serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn bans_apply_at_once_and_are_shared_with_nip_86() {
    let (admin, spammer, owner) = (Keys::generate(), Keys::generate(), Keys::generate());
    let mut gateway = managed("A", &admin).start().await;
    let (key, npub) = (spammer.public_key().to_hex(), spammer.public_key().to_bech32().unwrap());
    let mut client = RawClient::connect(&gateway.url()).await;
    let note = events::note(&spammer, "buy");
    client.publish_accepted(&note).await;

    let reason = "spam\n\u{1b}[2J";
    let banned = run(&gateway, &["ban", &npub, "--reason", reason]).await;
    assert_eq!(
        banned,
        json!({ "key": key, "already": false, "deleted": 1, "disconnected": 0, "was_allowed": false })
    );
    client.publish_rejected(&note, "blocked").await;
    assert!(client.stored_ids(&[json!({})]).await.is_empty());
    let line = gateway.log_line(SOON, |line| line.contains(&format!("banned key {key}"))).await;
    assert!(line.contains(r#"reason="spam\n\u{1b}[2J" deleted=1"#), "{line}");
    let listed = call(&gateway, &admin, "listbannedpubkeys", json!([])).await;
    assert_eq!(listed, json!([{ "pubkey": key, "reason": reason }]));
    let text = gateway.command(&["banned"]).await.stdout;
    assert!(text.contains(&format!(r"banned  key {npub}  spam\n\u001b[2J")), "{text}");
    call(&gateway, &admin, "unbanpubkey", json!([key])).await;
    assert_eq!(run(&gateway, &["banned"]).await["banned"], json!([]));
    assert_eq!(run(&gateway, &["unban", &key]).await["already"], true);
    client.publish_accepted(&note).await;

    let id = note.id.to_hex();
    assert_eq!(run(&gateway, &["ban", "--event", &id]).await["deleted"], 1);
    client.publish_rejected(&note, "blocked").await;
    assert_eq!(run(&gateway, &["allow", &note.id.to_bech32().unwrap()]).await["was_banned"], true);
    client.publish_accepted(&note).await;
    assert_eq!(run(&gateway, &["ban", "127.0.0.0/8"]).await["disconnected"], 1);
    assert!(RawClient::try_connect(&gateway.url()).await.is_err());

    let owner = owner.public_key().to_hex();
    run(&gateway, &["owner", "add", &owner]).await;
    gateway.command(&["ban", &owner]).await.assert_fails(1, &["is an owner"]);
    gateway.command(&["ban", &admin.public_key().to_hex()]).await.assert_fails(1, &["admin"]);
    gateway.command(&["ban", "bob"]).await.assert_fails(2, &["npub1"]);
    gateway.command(&["allow", "10.0.0.1"]).await.assert_fails(2, &["unban"]);
    gateway
        .command(&["ban", &key, "--reason", &"x".repeat(1_025)])
        .await
        .assert_fails(2, &["1024"]);
    assert_eq!(send(&gateway, json!({ "command": "ban" })).await["cause"], "wrong");

    gateway.interrupt().await;
    gateway.command(&["ban", &owner]).await.assert_fails(1, &["is an owner"]);
    run(&gateway, &["unban", "127.0.0.0/8"]).await;
    run(&gateway, &["unallow", "--event", &id]).await;
    assert_eq!(run(&gateway, &["ban", &key]).await["deleted"], 1);
    assert_eq!(run(&gateway, &["banned"]).await["banned"], json!([{ "key": key, "reason": "" }]));
    let gateway = gateway.restart().await;
    RawClient::connect(&gateway.url()).await.publish_rejected(&note, "blocked").await;

    let expected = "operator ban, nip86 unban, operator ban, operator allow, operator ban, \
                    operator owner_add, operator unban, operator unallow, operator ban";
    assert_eq!(actions(&gateway).join(", "), expected);
    let lines = audit(&gateway);
    assert_eq!(lines[0]["details"], json!({ "key": key, "reason": reason, "deleted": 1 }));
    assert_eq!(lines[1]["admin"], admin.public_key().to_hex());
}

#[tokio::test(flavor = "multi_thread")]
async fn allow_and_unallow_change_the_access_list() {
    let (listed, friend) = (Keys::generate().public_key().to_hex(), Keys::generate());
    let gateway = GatewayBuilder::new(GATEWAY, "A")
        .set("access", "read", r#""list""#)
        .set("access", "write", r#""list""#)
        .set("access", "pubkeys", &format!("[{listed:?}]"))
        .start()
        .await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let challenge = client.next_challenge().await;
    client.authenticate_with(&friend, &gateway.url(), &challenge).await;
    let (note, key) = (events::note(&friend, "hello"), friend.public_key().to_hex());
    client.publish_rejected(&note, "restricted").await;
    assert_eq!(send(&gateway, json!({ "command": "allow", "key": key })).await["already"], false);
    client.publish_accepted(&note).await;
    assert_eq!(send(&gateway, json!({ "command": "banned" })).await["allowed"][0]["key"], key);
    gateway.command(&["unallow", &key]).await.assert_success();
    client.closed().await;

    gateway.command(&["allow", &key]).await.assert_success();
    let banned = gateway.command(&["ban", &key]).await;
    assert!(banned.stderr.contains("also ended its `allow`"), "{banned:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_are_audited_without_their_secrets() {
    let mut gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    for text in ["a", "b"] {
        client.publish_accepted(&events::note(&Keys::generate(), text)).await;
    }
    run(&gateway, &["topic", "create", "club", "--private"]).await;
    let invite = run(&gateway, &["topic", "invite", "club"]).await["invite"].clone();
    let admin_key = run(&gateway, &["topic", "export-admin", "club"]).await["admin_key"].clone();
    run(&gateway, &["status"]).await;
    run(&gateway, &["delete", r#"{"kinds":[1]}"#, "--yes"]).await;
    gateway.log_line(SOON, |line| line.contains("deleted events by command count=2")).await;
    gateway.interrupt().await;
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup");
    run(&gateway, &["backup", backup.to_str().unwrap()]).await;
    run(&gateway, &["restore", backup.to_str().unwrap(), "--force"]).await;

    let expected =
        ["topic_create", "topic_invite", "topic_export_admin", "delete", "backup", "restore"];
    assert_eq!(actions(&gateway), expected.map(|action| format!("operator {action}")));
    let delete = &audit(&gateway)[3];
    assert_eq!(json!([delete["details"]["deleted"], delete["result"]]), json!([2, "done"]));
    for secret in [invite, admin_key] {
        assert!(!audit_text(&gateway).contains(secret.as_str().unwrap()));
    }

    // Rotation, and then a file that cannot be written.
    let path = gateway.data_dir().join("audit.jsonl");
    fs::rename(&path, folder.path().join("old")).unwrap();
    run(&gateway, &["ban", "203.0.113.7"]).await;
    assert_eq!(actions(&gateway), ["operator ban"]);
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    let unbanned = gateway.command(&["unban", "203.0.113.7"]).await;
    unbanned.assert_success();
    assert!(unbanned.stderr.contains("cannot write audit.jsonl"), "{unbanned:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn plugins_are_switched_in_the_running_gateway_and_grants_are_audited() {
    let gateway = with_plugin("").start().await;
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let held = || events::note(&Keys::generate(), "hold it");
    let switch = async |command, id| send(&gateway, json!({ "command": command, "id": id })).await;
    assert_eq!(switch("plugin_disable", "other").await["cause"], "unknown");
    assert_eq!(switch("plugin_disable", "ask").await["id"], "ask");
    client.publish_accepted(&held()).await;
    assert_eq!(switch("plugin_enable", "ask").await["id"], "ask");
    client.publish_rejected(&held(), "blocked").await;

    let grants = gateway.data_dir().join("grants.toml");
    nostr_gateway_tests::plugins::replace(&grants, b"[ask]\ngrant = ['kv']\n");
    let is_recorded = async || audit_text(&gateway).contains("plugin_revoke").then_some(());
    poll_until("the edit is recorded", SOON, is_recorded).await;
    run(&gateway, &["plugin", "enable", "ask", "--grant", "lookup"]).await;
    run(&gateway, &["plugin", "remove", "ask"]).await;
    let blocklist = concat!(env!("CARGO_MANIFEST_DIR"), "/../plugins/blocklist");
    run(&gateway, &["plugin", "add", blocklist]).await;
    let expected = "file plugin_grant, operator plugin_disable, operator plugin_enable, \
                    file plugin_revoke, operator plugin_grant, operator plugin_remove, \
                    operator plugin_revoke, operator plugin_forget, operator plugin_add";
    assert_eq!(actions(&gateway).join(", "), expected);
    assert_eq!(audit(&gateway)[3]["details"], json!({ "id": "ask", "capabilities": ["lookup"] }));
}

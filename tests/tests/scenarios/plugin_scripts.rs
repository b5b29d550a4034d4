//! Tests scripts as people write them for strfry: with debug output, files of their own and wrong interpreters.

use std::{fs, os::unix::fs::PermissionsExt, path::Path, time::Duration};

use nostr_gateway_tests::{GatewayBuilder, RawClient, events, poll_until};
use nostr_sdk::Keys;

use crate::GATEWAY;

const SOON: Duration = Duration::from_secs(60);

/// Rejects every event with a variable and the number of its calls.
const CHATTY: &str = r#"#!/bin/sh
echo "policy 1.0 starting"
while read -r line; do
  n=$((n + 1)); echo $n >state.json; echo $n >&2; mkdir -p cache; : >cache/$n
  id=${line#*'"id":"'}
  echo "$line"; echo 42; echo '{"level":"debug"}'
  printf '{"id":"%.64s","action":"reject","msg":"%s"}\r\n' "$id" "$WORD $n"
  echo done
done
"#;

fn write(folder: &Path, script: &str, program: &str) {
    fs::write(folder.join("policy"), script).unwrap();
    fs::set_permissions(folder.join("policy"), fs::Permissions::from_mode(0o700)).unwrap();
    let manifest =
        "id = 'policy'\nversion = '1.0.0'\nworld = 'event-filter'\nwatch = ['words.txt']";
    fs::write(folder.join("plugin.toml"), format!("{manifest}\nprogram = {program}")).unwrap();
}

#[tokio::test]
async fn a_script_may_print_and_write_files_beside_itself() {
    let (builder, source) = (GatewayBuilder::new(GATEWAY, "A"), tempfile::tempdir().unwrap());
    write(source.path(), CHATTY, "'WORD=call ./policy state.json 2>> errors'");
    builder
        .command(&["plugin", "add", source.path().to_str().unwrap(), "--grant", "program"])
        .await
        .assert_success();
    let folder = builder.plugin_folder("policy");
    let gateway = builder.start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let mut answer = async || client.publish(&events::note(&Keys::generate(), "")).await.1;
    assert_eq!(answer().await, "blocked: call 1");
    gateway.log_line(SOON, |line| line.contains("policy 1.0 starting")).await;
    // Longer than a reload takes.
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(answer().await, "blocked: call 2");
    for name in ["words.txt", "policy"] {
        fs::write(folder.join(name), CHATTY).unwrap();
        poll_until("the script has restarted", SOON, async || {
            (answer().await == "blocked: call 1").then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_missing_interpreter_is_named() {
    let (builder, source) = (GatewayBuilder::new(GATEWAY, "A"), tempfile::tempdir().unwrap());
    for (script, program, expected) in [
        ("#!/opt/none/deno run\n", "'./policy'", "\"/opt/none/deno\" does not exist"),
        ("#!/usr/bin/env python9\n", "['./policy']", "\"python9\" is not found"),
        ("#!/bin/sh\r\n", "['./policy']", "CRLF"),
        ("\u{feff}#!/bin/sh\n", "['./policy']", "byte order mark"),
        ("", "['python9', 'policy']", "\"python9\" is not found"),
        ("#!/opt/none/deno\n", "'./policy --strict'", "\"/opt/none/deno\" does not exist"),
    ] {
        write(source.path(), script, program);
        builder
            .command(&["plugin", "check", source.path().to_str().unwrap()])
            .await
            .assert_fails(1, &[expected]);
    }
}

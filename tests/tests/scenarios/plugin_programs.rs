//! Tests plugins that are external programs with strfry's write-policy protocol: scripts in Python and Node.

use std::{fs, path::Path};

use nostr_gateway_tests::{GatewayBuilder, RawClient, ReferenceRelay, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    common::plugin_programs::{
        SOON, answer, assert_no_zombies, lives, note, pid, state, with, write,
    },
};

/// The JSON text in a rejection.
async fn rejection_json(client: &mut RawClient, event: &Event) -> Value {
    let (accepted, text) = client.publish(event).await;
    assert!(!accepted);
    serde_json::from_str(text.strip_prefix("blocked: ").expect(&text)).expect(&text)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3 and node"]
async fn python_and_node_policies_work() {
    for script in ["policy.py", "policy.mjs"] {
        // Two events: the newest one arrives with the live subscription and again with the backfill, so a
        // rejected one would be checked twice.
        let older = events::event(&Keys::generate(), 1, "about:", &[], events::now() - 100);
        let relay = ReferenceRelay::start(&[older, note("from the relay")]).await;
        let gateway = with("A", &[("policy", script, "")])
            .default_sharing("town")
            .upstream("elsewhere", &relay.url(), "town")
            .env("NOSTR_GATEWAY_RELAY__DESCRIPTION", "a secret perhaps")
            .start()
            .await;
        let mut client = RawClient::connect(&gateway.url()).await;
        let fine = note("fine\nand \"good\" \u{2028} ✓");
        client.publish_accepted(&fine).await;
        assert_eq!(
            answer(&mut client, "reject:blocked: not today").await,
            (false, "blocked: not today".to_owned())
        );
        assert_eq!(
            answer(&mut client, "reject:rate-limited: slow\ndown").await,
            (false, "rate-limited: slow down".to_owned())
        );
        let shadowed = note("shadow");
        assert_eq!(client.publish(&shadowed).await, (true, String::new()));
        let ids = [fine.id.to_hex(), shadowed.id.to_hex()];
        assert_eq!(client.stored_ids(&[json!({ "ids": ids })]).await, [fine.id.to_hex()]);

        // Information about the sender.
        let about = |authed: Value| {
            json!({
                "type": "new", "sourceType": "IP4", "sourceInfo": "127.0.0.1", "authed": authed,
                "late": false,
            })
        };
        assert_eq!(rejection_json(&mut client, &note("about:")).await, about(Value::Null));
        let keys = Keys::generate();
        client.authenticate(&keys, &gateway.url()).await;
        let event = events::note(&keys, "about:");
        assert_eq!(
            rejection_json(&mut client, &event).await,
            about(json!(keys.public_key().to_hex()))
        );

        // Events of the upstream relay are checked, too.
        gateway
            .wait_for_metric(
                r#"nostr_gateway_events_total{origin="upstream",outcome="stored""#,
                1,
                SOON,
            )
            .await;
        let of = |verdict: &str| {
            format!(r#"nostr_gateway_plugin_calls_total{{plugin="policy",verdict="{verdict}""#)
        };
        poll_until("both of its events were checked", SOON, async || {
            (gateway.metric(&of("reject")).await == 5).then_some(())
        })
        .await;
        assert_eq!(gateway.metric(&of("accept")).await, 2);
        assert_eq!(gateway.metric(&of("shadow-reject")).await, 1);
        assert_eq!(gateway.metric("nostr_gateway_plugin_traps_total").await, 0);

        if script == "policy.py" {
            let environment = rejection_json(&mut client, &note("environment")).await;
            let names = environment["names"].as_array().unwrap();
            let is_ours = |name: &Value| name.as_str().unwrap().starts_with("NOSTR_GATEWAY");
            assert!(names.contains(&json!("PATH")) && !names.iter().any(is_ours), "{names:?}");
            assert_eq!(environment["folder"], "policy");
        }
    }
}

/// However a program misbehaves, the current event is rejected and the next one is checked.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3 and node"]
async fn a_misbehaving_program_is_restarted() {
    // Long enough for Python to start.
    let programs = [("policy", "policy.py", "limits.time_ms = 8000")];
    let gateway = with("A", &programs).start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let failed = (false, "error: plugin policy failed".to_owned());
    let mut before = pid(&mut client).await;
    for (content, why) in [
        ("hang", "it ran longer than 8000 ms"),
        ("garbage", "invalid answer"),
        ("other", "it answered about another event"),
        ("maybe", "it answered with an unknown action"),
        ("long", "it returned more than 262144 bytes"),
        ("exit", "it ended (exit status: 3): I have had enough"),
    ] {
        assert_eq!(answer(&mut client, content).await, failed, "{content}");
        gateway
            .log_line(SOON, |line| line.contains("the plugin failed") && line.contains(why))
            .await;
        let now = pid(&mut client).await;
        assert!(now != before && !lives(before), "{content}");
        before = now;
    }
    let child = gateway.log_line(SOON, |line| line.contains(" child ")).await;
    let child = child.rsplit(' ').next().unwrap().parse().unwrap();
    poll_until("child processes of the program are killed, too", SOON, async || {
        (!lives(child)).then_some(())
    })
    .await;
    assert_eq!(gateway.metric("nostr_gateway_plugin_traps_total").await, 6);
    assert_eq!(state(&gateway, "policy").await["state"], json!({ "ready": { "failures": 6 } }));

    // An extra line is detected at the next event at the latest.
    assert_eq!(answer(&mut client, "twice").await, (true, String::new()));
    poll_until("the program is restarted", SOON, async || {
        let (_, text) = answer(&mut client, "pid").await;
        (text != failed.1 && text != format!("blocked: {before}")).then_some(())
    })
    .await;
    // Its standard error goes to the log, escaped and limited.
    assert!(answer(&mut client, "say:500").await.0);
    gateway.log_line(SOON, |line| line.contains("line 3") && !line.contains('\u{1b}')).await;
    let lines = gateway.log().iter().filter(|line| line.contains("plugin::policy: line ")).count();
    assert!(lines <= 60, "{lines} lines");
    assert_no_zombies(&gateway).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3 and node"]
async fn a_repeatedly_failing_program_is_quarantined() {
    let programs = [("policy", "policy.py", "")];
    let gateway = with("A", &programs).set("plugins", "quarantine_after", "3").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    poll_until("it is in quarantine", SOON, async || {
        answer(&mut client, "garbage").await;
        let state = state(&gateway, "policy").await;
        (!state["state"]["quarantined"].is_null()).then_some(())
    })
    .await;
    assert_eq!(answer(&mut client, "fine").await.1, "error: plugin policy failed");
    gateway.command(&["plugin", "enable", "policy"]).await.assert_success();
    assert!(answer(&mut client, "fine").await.0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3 and node"]
async fn a_program_needs_a_grant_to_run() {
    let outside = tempfile::tempdir().unwrap();
    let folder = outside.path().join("policy");
    write(&folder, "policy", "policy.py", "");
    fs::create_dir(folder.join("lib")).unwrap();
    fs::write(folder.join("lib/words.txt"), "x").unwrap();
    let path = folder.to_str().unwrap();
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;

    let checked = gateway.command(&["plugin", "check", path]).await;
    checked.assert_success();
    assert!(
        checked.stdout.contains("not started, because programs are not sandboxed"),
        "{checked:?}"
    );
    let refused = gateway.command(&["plugin", "add", path]).await;
    refused.assert_fails(
        1,
        &["sandbox         NONE", "program         \"./policy.py\"", "--grant program"],
    );
    assert_eq!(state(&gateway, "policy").await, Value::Null);
    assert!(answer(&mut client, "reject:no").await.0);

    let added = gateway.command(&["plugin", "add", path, "--grant", "program"]).await;
    added.assert_success();
    assert!(
        added.stdout.contains("in the running gateway it is ready (not sandboxed)"),
        "{added:?}"
    );
    assert_eq!(answer(&mut client, "reject:no").await.1, "blocked: no");
    gateway.log_line(SOON, |line| line.contains("the plugin is a program and not sandboxed")).await;
    let data_dir = gateway.control_socket().parent().unwrap().to_owned();
    assert!(data_dir.join("plugins/policy/lib/words.txt").exists());
    let listed = gateway.command(&["plugin", "list"]).await;
    assert!(listed.stdout.contains("ready (not sandboxed)"), "{listed:?}");
    let shown = gateway.command(&["plugin", "show", "policy"]).await;
    for line in ["sandbox         NONE", "limits          10000 ms\n", "reject calls    1\n"] {
        assert!(shown.stdout.contains(line), "{line}: {shown:?}");
    }

    // Without its grant the program is stopped.
    let running = pid(&mut client).await;
    fs::write(data_dir.join("grants.toml"), "").unwrap();
    poll_until("it has ended", SOON, async || (!lives(running)).then_some(())).await;
    assert_eq!(answer(&mut client, "fine").await.1, "error: plugin policy failed");
    let cause = state(&gateway, "policy").await["state"]["broken"]["cause"].to_string();
    assert!(cause.contains("plugin enable policy --grant program"), "{cause}");
    gateway.command(&["plugin", "remove", "policy"]).await.assert_success();
    assert!(answer(&mut client, "fine").await.0);

    // A program that does not start is not installed.
    fs::write(folder.join("policy.py"), "#!/bin/sh\necho 'something is missing' >&2\nexit 4\n")
        .unwrap();
    let refused = gateway.command(&["plugin", "add", path, "--grant", "program"]).await;
    refused.assert_fails(1, &["it ended (exit status: 4): something is missing"]);
    fs::remove_file(folder.join("policy.py")).unwrap();
    let checked = gateway.command(&["plugin", "check", path]).await;
    checked.assert_fails(1, &["./policy.py: No such file"]);
    let refused = gateway.command(&["plugin", "add", path, "--grant", "program"]).await;
    refused.assert_fails(1, &["./policy.py: No such file"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3 and node"]
async fn a_program_ends_with_the_gateway() {
    let programs = [("policy", "policy.py", "")];
    let mut gateway = with("A", &programs).start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let running = pid(&mut client).await;
    // Events that wait for the program are answered at shutdown.
    let waits = note("sleep:30");
    client.send_event(&waits).await;
    gateway.log_line(SOON, |line| line.contains("it sleeps")).await;
    let id = waits.id.to_hex();
    let (status, answered) = tokio::join!(gateway.interrupt(), client.ok(&id));
    assert!(status.success());
    assert_eq!(answered, (false, "error: the gateway is shutting down".to_owned()));
    assert!(!lives(running));

    // If the gateway is killed, the program ends, too, even if it does not read its input.
    let mut gateway = with("B", &programs).start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let running = pid(&mut client).await;
    client.send_event(&note("sleep:1000")).await;
    gateway.log_line(SOON, |line| line.contains("it sleeps")).await;
    gateway.sigkill().await;
    poll_until("it has ended", SOON, async || (!lives(running)).then_some(())).await;
}

/// Runs the example of docs/reference/plugin-languages.md as it is written.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3 and node"]
async fn the_documented_strfry_example_works() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/plugin-languages.md");
    let text = fs::read_to_string(path).unwrap();
    let block = |language: &str| {
        let (_, after) = text.split_once(&format!("```{language}\n")).expect(language);
        after.split_once("```").expect(language).0
    };
    let outside = tempfile::tempdir().unwrap();
    let folder = outside.path().join("policy");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("policy.py"), block("python")).unwrap();
    fs::write(folder.join("plugin.toml"), block("toml")).unwrap();
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    for line in block("sh").lines() {
        let words: Vec<_> = line.split_whitespace().collect();
        match words.as_slice() {
            ["chmod", mode, file] => {
                let mut chmod = std::process::Command::new("chmod");
                assert!(
                    chmod.args([*mode, *file]).current_dir(&outside).status().unwrap().success()
                );
            }
            ["nostr-gateway", "plugin", "add", folder, rest @ ..] => {
                let folder = outside.path().join(folder);
                let command = [&["plugin", "add", folder.to_str().unwrap()], rest].concat();
                gateway.command(&command).await.assert_success();
            }
            other => panic!("unknown command in the example: {other:?}"),
        }
    }
    let mut client = RawClient::connect(&gateway.url()).await;
    assert!(answer(&mut client, "fine").await.0);
    let refused = answer(&mut client, "My Casino").await;
    assert_eq!(refused, (false, "blocked: no advertising".to_owned()));
    gateway
        .log_line(SOON, |line| line.contains("plugin::policy: refused one from 127.0.0.1"))
        .await;
}

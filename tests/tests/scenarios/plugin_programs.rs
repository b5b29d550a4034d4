//! Tests plugins that are external programs with strfry's write-policy protocol: scripts in Python and Node.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ReferenceRelay, best_of_three, events, median, poll_until,
    report,
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    tools_export::{file, lines},
};

/// Timeout for changes that the gateway detects by itself, on a busy machine.
const SOON: Duration = Duration::from_secs(60);

/// Creates a plugin with this id from a script.
fn write(folder: &Path, id: &str, script: &str, more: &str) {
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios/programs").join(script);
    fs::create_dir_all(folder).unwrap();
    fs::copy(from, folder.join(script)).unwrap();
    fs::write(folder.join("plugin.toml"), manifest(id, script, more)).unwrap();
}

fn manifest(id: &str, script: &str, more: &str) -> String {
    format!(
        "id = \"{id}\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\n\
         program = [\"./{script}\"]\n{more}\n"
    )
}

/// A gateway with these programs installed and granted.
fn with(name: &str, programs: &[(&str, &str, &str)]) -> GatewayBuilder {
    let builder = GatewayBuilder::new(GATEWAY, name);
    let mut grants = String::new();
    for (id, script, more) in programs {
        write(&builder.plugin_folder(id), id, script, more);
        grants.push_str(&format!("[{id}]\ngrant = [\"program\"]\n"));
    }
    fs::write(builder.data_dir().join("grants.toml"), grants).unwrap();
    builder
}

fn note(content: &str) -> Event {
    events::note(&Keys::generate(), content)
}

async fn answer(client: &mut RawClient, content: &str) -> (bool, String) {
    client.publish(&note(content)).await
}

/// The JSON text in a rejection.
async fn told(client: &mut RawClient, event: &Event) -> Value {
    let (accepted, text) = client.publish(event).await;
    assert!(!accepted);
    serde_json::from_str(text.strip_prefix("blocked: ").expect(&text)).expect(&text)
}

async fn pid(client: &mut RawClient) -> u32 {
    let (_, text) = answer(client, "pid").await;
    text.strip_prefix("blocked: ").expect(&text).parse().expect(&text)
}

/// Whether a process exists and is not a zombie.
fn lives(pid: u32) -> bool {
    let state = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = state.rsplit(')').next().unwrap_or_default().trim();
    !state.is_empty() && !state.starts_with('Z')
}

/// Number of zombie processes of the gateway.
fn zombies(gateway: &Gateway) -> usize {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let stats = processes.filter_map(|entry| fs::read_to_string(entry.path().join("stat")).ok());
    let parent = format!(" Z {} ", gateway.pid());
    stats.filter(|stat| stat.contains(&parent)).count()
}

async fn assert_no_zombies(gateway: &Gateway) {
    poll_until("no zombie processes are left", SOON, async || {
        (zombies(gateway) == 0).then_some(())
    })
    .await;
}

async fn state(gateway: &Gateway, id: &str) -> Value {
    let list = gateway.command(&["plugin", "list", "--json"]).await.json();
    let mut plugins = list["plugins"].as_array().unwrap().iter();
    plugins.find(|plugin| plugin["id"] == id).cloned().unwrap_or(Value::Null)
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
            .topics(&["town"])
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
        assert_eq!(told(&mut client, &note("about:")).await, about(Value::Null));
        let keys = Keys::generate();
        client.authenticate(&keys, &gateway.url()).await;
        let event = events::note(&keys, "about:");
        assert_eq!(told(&mut client, &event).await, about(json!(keys.public_key().to_hex())));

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
            let environment = told(&mut client, &note("environment")).await;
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

pub async fn a_changed_program_is_reloaded() {
    let builder = with("A", &[("policy", "policy.py", "")]);
    let folder = builder.plugin_folder("policy");
    let gateway = builder.start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    assert!(answer(&mut client, "fine").await.0);
    let before = pid(&mut client).await;

    let script = folder.join("policy.py");
    let text = fs::read_to_string(&script).unwrap();
    let changed =
        text.replace(r#""action": "accept"}"#, r#""action": "reject", "msg": "changed"}"#);
    assert_ne!(text, changed);
    fs::write(&script, changed).unwrap();
    poll_until("the changed program is used", SOON, async || {
        (answer(&mut client, "fine").await.1 == "blocked: changed").then_some(())
    })
    .await;
    poll_until("the previous process has exited", SOON, async || (!lives(before)).then_some(()))
        .await;

    // A program that exits within the startup check of 300 ms does not replace the running one.
    let now = pid(&mut client).await;
    fs::write(&script, "#!/bin/sh\necho 'no such module' >&2\nexit 1\n").unwrap();
    poll_until("the list says why", SOON, async || {
        let update = state(&gateway, "policy").await["update"].as_str()?.to_owned();
        assert!(update.contains("it ended (exit status: 1): no such module"), "{update}");
        Some(())
    })
    .await;
    assert_eq!(
        (answer(&mut client, "fine").await.1.as_str(), pid(&mut client).await),
        ("blocked: changed", now)
    );
    assert_no_zombies(&gateway).await;
}

/// Response times for events of a kind that the program does not check: `count` of them, or as many as fit
/// into a few seconds. Sorted.
async fn times(client: &mut RawClient, count: usize) -> Vec<Duration> {
    let (start, keys, mut times) = (Instant::now(), Keys::generate(), Vec::new());
    while times.len() < count && start.elapsed() < Duration::from_secs(4) {
        let event = events::note(&keys, &times.len().to_string());
        let began = Instant::now();
        client.publish_accepted(&event).await;
        times.push(began.elapsed());
    }
    times.sort();
    times
}

pub async fn a_slow_program_delays_only_its_own_events() {
    let gateway = with("A", &[("policy", "policy.mjs", "[applies_to]\nkinds = [7]")]).start().await;
    best_of_three(async || others_beside_a_slow_program(&gateway).await).await;
}

/// Makes a program slow. The error contains the others' response times without and with it, at the median and
/// the 99th percentile, and those on its own connection, if they are too long.
async fn others_beside_a_slow_program(
    gateway: &Gateway,
) -> Result<(), ([(Duration, Duration); 2], Duration)> {
    let reaction = |content: &str| events::event(&Keys::generate(), 7, content, &[], events::now());
    let mut other = RawClient::connect(&gateway.url()).await;
    let mut slow = RawClient::connect(&gateway.url()).await;
    slow.publish_accepted(&reaction("fine")).await;
    let counted = r#"nostr_gateway_plugin_calls_total{plugin="policy",verdict="busy""#;
    let before = gateway.metric(counted).await;
    times(&mut other, 100).await;
    let alone = times(&mut other, 400).await;

    // One connection sends more events than may wait for a slow program, which has a limit of ten seconds.
    let folder = tempfile::tempdir().unwrap();
    let end = folder.path().join("end");
    let first = reaction(&format!("until:{}", end.to_str().unwrap()));
    slow.send_event(&first).await;
    // After this time the program counts as slow.
    tokio::time::sleep(Duration::from_millis(400)).await;
    let waiting: Vec<_> = (0..100).map(|n| reaction(&format!("{n}"))).collect();
    for event in &waiting {
        slow.send_event(event).await;
    }
    let beside = times(&mut other, 400).await;
    // Other events on the same connection are not delayed, either.
    let same = median(&times(&mut slow, 9).await);
    // The program worked on one event until now.
    fs::write(&end, "").unwrap();
    assert_eq!(slow.ok(&first.id.to_hex()).await, (true, String::new()));
    let mut busy = 0;
    for event in &waiting {
        match slow.ok(&event.id.to_hex()).await {
            (true, _) => {}
            (false, text) => {
                assert_eq!(text, "error: plugin policy is busy");
                busy += 1;
            }
        }
    }
    assert_eq!(gateway.metric(counted).await - before, busy);
    assert_eq!(busy, 100 - 63, "64 events of a connection may wait, including the current one");
    let at = |times: &[Duration], part: usize| times[times.len() * part / 100];
    let took = [50, 99].map(|part| (at(&alone, part), at(&beside, part)));
    let [p50, p99] = took;
    report(&format!(
        "OKs for other events: median {:?}, 99th percentile {:?} \
         without a slow program, {:?} and {:?} with it; {same:?} on its own connection",
        p50.0, p99.0, p50.1, p99.1
    ));
    // The machine may be busy: delays of seconds would be a defect, milliseconds are noise.
    let is_undisturbed = p50.1 < p50.0 * 3 + Duration::from_millis(5)
        && p99.1 < p99.0 * 3 + Duration::from_millis(100)
        && same < Duration::from_millis(500);
    if is_undisturbed { Ok(()) } else { Err((took, same)) }
}

/// An import may have more events in flight than otherwise may wait for a program.
pub async fn an_import_through_a_program_does_not_delay_others() {
    const EVENTS: u64 = 4_000;
    let gateway = with("A", &[("policy", "policy.py", "[applies_to]\nkinds = [7]")]).start().await;
    let judged = r#"nostr_gateway_plugin_calls_total{plugin="policy",verdict="accept""#;
    best_of_three(async || {
        let (keys, begin) = (Keys::generate(), events::now() - 100_000);
        // Long enough that the import reads several chunks with more than 512 events each.
        let text = |n| format!("work:{n} {}", "x".repeat(1_300));
        let imported: Vec<_> =
            (0..EVENTS).map(|n| events::event(&keys, 7, &text(n), &[], begin + n)).collect();
        let (_dir, path) = file(&lines(&imported));
        let before = gateway.metric(judged).await;

        let beside = async {
            gateway.wait_for_metric(judged, before + 100, SOON).await;
            let mut other = RawClient::connect(&gateway.url()).await;
            let of_no_program = times(&mut other, 50).await;
            let mut own = Vec::new();
            for n in 0..5 {
                let event = events::event(&keys, 7, &format!("{n}"), &[], events::now());
                let began = Instant::now();
                other.publish_accepted(&event).await;
                own.push(began.elapsed());
            }
            (of_no_program, own, gateway.metric(judged).await)
        };
        let command = ["import", &path, "--json"];
        let (import, (of_no_program, own, by_then)) =
            tokio::join!(gateway.command(&command), beside);
        let counts = import.json();
        assert_eq!((&counts["added"], &counts["refused"]), (&json!(EVENTS), &json!(0)), "{counts}");
        let (of_no_program, own) = (median(&of_no_program), median(&own));
        report(&format!(
            "an import checked by a program at {:.0} events/s: median OK of other events after \
             {of_no_program:?}, for events that it checks after {own:?}",
            EVENTS as f64 / counts["seconds"].as_f64().unwrap()
        ));
        // Other events do not wait for the end of the import. Behind all of its events in flight, those that
        // the program checks would take at least three seconds.
        let is_undisturbed = by_then < before + EVENTS
            && of_no_program < Duration::from_millis(500)
            && own < Duration::from_secs(1);
        if is_undisturbed { Ok(()) } else { Err((by_then - before, of_no_program, own)) }
    })
    .await;
}

/// The queue of a fast program accepts a burst.
pub async fn a_program_checks_a_whole_burst() {
    let gateway = with("A", &[("policy", "policy.mjs", "")]).start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let notes: Vec<_> = (0..800).map(|n| note(&format!("{n}"))).collect();
    let began = Instant::now();
    for event in &notes {
        client.send_event(event).await;
    }
    for event in &notes {
        assert_eq!(client.ok(&event.id.to_hex()).await, (true, String::new()));
    }
    let each = began.elapsed() / 800;
    report(&format!("a program in Node: 800 events of one client, {each:?} each"));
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

/// Runs the example of docs/strfry-plugins.md as it is written.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3 and node"]
async fn the_documented_strfry_example_works() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/strfry-plugins.md");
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

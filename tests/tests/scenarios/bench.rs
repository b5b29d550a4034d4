//! Tests `nostr-gateway bench`, also with invalid targets, and quick runs of `measure`.

use std::{fs, path::Path, process::Command, time::Duration};

use nostr_gateway_tests::{Child, GatewayBuilder, RawClient, events, free_port, poll_until};
use nostr_sdk::Keys;
use serde_json::Value;

use crate::{GATEWAY, common::measure::measure};

const DEADLINE: Duration = Duration::from_secs(60);

fn bench(url: &str, cache: &Path, arguments: &[&str]) -> Child {
    let mut command = Command::new(GATEWAY.as_str());
    command.args(["bench", url, "--cache"]).arg(cache).args(arguments);
    Child::spawn("bench", command)
}

/// Runs a benchmark that must succeed. Returns its JSON report.
async fn measured(url: &str, cache: &Path, arguments: &[&str]) -> Value {
    let mut child = bench(url, cache, arguments);
    let status = child.exit(DEADLINE).await;
    assert_eq!(status.code(), Some(0), "{:#?}", child.stderr());
    serde_json::from_str(&child.stdout().join("\n")).unwrap()
}

/// Checks that the benchmark fails with this exit code, and with one line that contains all of these words.
async fn fails(mut child: Child, code: i32, words: &[&str]) {
    let status = child.exit(DEADLINE).await;
    let stderr = child.stderr();
    assert_eq!(status.code(), Some(code), "{stderr:#?}");
    let clear = stderr.iter().filter(|line| words.iter().all(|word| line.contains(word))).count();
    assert_eq!(clear, 1, "one line has {words:?}: {stderr:#?}");
    assert!(child.stdout().is_empty(), "{:#?}", child.stdout());
}

/// Whether a note contains these words. On a busy machine there is another note.
fn has_note(report: &Value, words: &str) -> bool {
    let notes = report["notes"].as_array().unwrap();
    notes.iter().any(|note| note.as_str().unwrap().contains(words))
}

const SMALL: &[&str] = &[
    "--events=300",
    "--authors=20",
    "--clients=2",
    "--in-flight=16",
    "--duration=0.5",
    "--subscribers=5",
    "--rate=100",
    "--burst=200",
    "--connections=30",
    "--json=-",
];

#[tokio::test(flavor = "multi_thread")]
async fn bench_reports_all_measurements() {
    let gateway = GatewayBuilder::new(GATEWAY, "bench").start().await;
    let cache = tempfile::tempdir().unwrap();
    // Any process will do to get process statistics.
    let pid = format!("--pid={}", std::process::id());
    let mut arguments = SMALL.to_vec();
    arguments.extend([&*pid, "--data-dir", cache.path().to_str().unwrap()]);
    let report = measured(&gateway.url(), cache.path(), &arguments).await;

    assert_eq!(report["url"], gateway.url());
    // Both are the same program here.
    let is_unoptimized = has_note(&report, "bench itself is unoptimized");
    assert_eq!(has_note(&report, "gateway is unoptimized"), is_unoptimized, "{report}");
    assert!(report["verify"]["per_second"].as_f64().unwrap() > 0.0, "{report}");
    assert!(report["verify"]["all_cores"].as_f64().unwrap() > 0.0, "{report}");
    assert!(report["verify"]["per_cpu_second"].as_f64().unwrap() > 0.0, "{report}");
    let publish = &report["publish"];
    assert_eq!(publish["accepted"], 300, "{publish}");
    assert_eq!((&publish["rejected"], &publish["duplicates"]), (&0.into(), &0.into()));
    assert!(publish["verify_ratio"].as_f64().unwrap() > 0.0, "{publish}");
    assert!(publish["ok"]["p99_ms"].as_f64() >= publish["ok"]["p50_ms"].as_f64(), "{publish}");
    assert!(publish["server"]["private_bytes"].as_u64().unwrap() > 0, "{publish}");
    assert!(publish["data_bytes"].as_u64().unwrap() > 300 * 500, "{publish}");

    for (scenario, shapes) in [("query", 4), ("clients", 5), ("newest", 2)] {
        let found = &report[scenario];
        assert!(found["requests"].as_u64().unwrap() > 0, "{found}");
        assert_eq!(found["shapes"].as_array().unwrap().len(), shapes, "{found}");
        for shape in found["shapes"].as_array().unwrap() {
            assert!(shape["events"].as_u64().unwrap() > 0, "{shape}");
            assert!(shape["eose"]["p50_ms"].as_f64().unwrap() > 0.0, "{shape}");
        }
    }
    // Search is measured only if the relay supports it.
    let nips = report["relay"]["supported_nips"].as_array().unwrap();
    assert!(nips.contains(&1.into()), "{report}");
    if nips.contains(&50.into()) {
        assert!(report["search"]["requests"].as_u64().unwrap() > 0, "{report}");
    } else {
        assert!(report["search"].is_null(), "{report}");
        assert!(has_note(&report, "NIP-50"), "{report}");
    }
    // Every event requested by id must be stored and not replaced.
    let by_id = &report["query"]["shapes"][0];
    let share = by_id["events"].as_f64().unwrap() / by_id["requests"].as_f64().unwrap();
    assert!((0.9..=1.0).contains(&share), "{by_id}");

    let paced = &report["fanout"]["paced"];
    assert_eq!((&paced["expected"], &paced["delivered"]), (&250.into(), &250.into()));
    assert!(paced["delivery"]["p99_ms"].as_f64().unwrap() > 0.0, "{paced}");
    let unpaced = &report["fanout"]["unpaced"];
    assert_eq!((&unpaced["expected"], &unpaced["delivered"]), (&1000.into(), &1000.into()));
    assert_eq!(report["idle"]["opened"], 30, "{report}");
    assert!(report["idle"]["publish_with"]["p99_ms"].as_f64().unwrap() > 0.0, "{report}");

    // The relay has stored the events.
    let set = fs::read_dir(cache.path()).unwrap().map(|entry| entry.unwrap().path());
    let set = set.into_iter().find(|path| path.extension().unwrap() == "jsonl").unwrap();
    let frames: Vec<Value> = fs::read_to_string(set)
        .unwrap()
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(frames.len(), 300);
    let notes = frames.iter().filter(|frame| frame[1]["kind"] == 1);
    let ids: Vec<String> = notes.map(|note| note[1]["id"].as_str().unwrap().to_owned()).collect();
    RawClient::connect(&gateway.url()).await.assert_stored(&ids).await;

    // In a second run the relay already has the events, and a note says that the result is not valid.
    let mut arguments = SMALL.to_vec();
    arguments.push("--only=publish");
    let again = measured(&gateway.url(), cache.path(), &arguments).await;
    assert_eq!(again["publish"]["duplicates"], 300, "{again}");
    assert!(has_note(&again, "--seed"), "{again}");
    assert!(again["query"].is_null() && again["idle"].is_null(), "{again}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bench_reports_errors_in_one_line() {
    let cache = tempfile::tempdir().unwrap();
    let cache = cache.path();
    let nothing = format!("ws://127.0.0.1:{}", free_port());
    fails(bench(&nothing, cache, SMALL), 1, &[&nothing, "cannot connect"]).await;
    fails(bench("http://127.0.0.1", cache, SMALL), 1, &["http://127.0.0.1", "ws://"]).await;
    // Nothing is sent there: the address is reserved for documentation.
    let elsewhere = "ws://192.0.2.1:1";
    fails(bench(elsewhere, cache, SMALL), 1, &[elsewhere, "--yes"]).await;
    fails(bench(&nothing, cache, &["--pid=4294967295"]), 1, &["--pid 4294967295", "running"]).await;
    fails(bench(&nothing, cache, &["--only=everything"]), 2, &["'everything'"]).await;
    fails(bench(&nothing, cache, &["--data-dir=/nowhere"]), 1, &["--data-dir /nowhere"]).await;
    fails(bench(&nothing, cache, &["--json=/nowhere/x"]), 1, &["--json /nowhere/x"]).await;
    assert_eq!(fs::read_dir(cache).unwrap().count(), 0, "events were signed for nothing");

    // There is no relay at this path.
    let gateway = GatewayBuilder::new(GATEWAY, "bench refused")
        .set("limits", "max_past_s", "60")
        .start()
        .await;
    let wrong_path = format!("{}nowhere", gateway.url());
    fails(bench(&wrong_path, cache, SMALL), 1, &[&wrong_path, "404"]).await;
    let tls = gateway.url().replace("ws://", "wss://");
    fails(bench(&tls, cache, SMALL), 1, &[&tls, "TLS"]).await;
    // The events span a month, but this relay rejects old events.
    fails(bench(&gateway.url(), cache, SMALL), 1, &[&gateway.url(), "in the past"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bench_reports_a_lost_relay() {
    let mut gateway = GatewayBuilder::new(GATEWAY, "bench killed").start().await;
    let cache = tempfile::tempdir().unwrap();
    let url = gateway.url();
    let child = bench(&url, cache.path(), &["--only=publish", "--events=20000", "--authors=5"]);
    child.stderr_line(DEADLINE, |line| line == "publishing 20000").await;
    gateway.wait_for_metric(r#"nostr_gateway_events_total{outcome="stored""#, 100, DEADLINE).await;
    gateway.sigkill().await;
    fails(child, 1, &[&url, "during publish"]).await;
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn bench_stops_on_sigint() {
    let cache = tempfile::tempdir().unwrap();
    let gateway = GatewayBuilder::new(GATEWAY, "bench interrupted").start().await;
    let arguments = ["--only=publish", "--events=1000000", "--authors=5"];
    let mut child = bench(&gateway.url(), cache.path(), &arguments);
    child.stderr_line(DEADLINE, |line| line == "signing 1000000 events").await;
    poll_until("the unfinished file exists", DEADLINE, async || {
        fs::read_dir(cache.path()).unwrap().next().map(drop)
    })
    .await;
    child.signal("INT");
    assert_eq!(child.exit(DEADLINE).await.code(), Some(130));
    assert_eq!(fs::read_dir(cache.path()).unwrap().count(), 0, "unfinished files are left");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs script"]
async fn a_terminal_shows_progress_in_steps_in_bytes_and_without_a_total() {
    let builder = GatewayBuilder::new(GATEWAY, "terminal");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("events.jsonl");
    let line = events::json(&events::note(&Keys::generate(), "hello")) + "\n";
    fs::write(&file, &line).unwrap();
    let piped = builder.command(&["import", file.to_str().unwrap()]).await;
    assert_eq!(piped.code, Some(0), "{piped:?}");
    assert!(!piped.stderr.contains("importing ["), "{piped:?}");

    let assert_shows = async |arguments: &str, parts: &[&str]| {
        let command = format!("exec '{}' {arguments}", GATEWAY.as_str());
        let mut terminal = Command::new("script");
        terminal.args(["--quiet", "--return", "--command", &command, "/dev/null"]);
        terminal.current_dir(folder.path()).env("TERM", "xterm");
        terminal.env("NOSTR_GATEWAY_CONFIG", builder.config_file());
        terminal.env("NOSTR_GATEWAY_DATA_DIR", builder.data_dir());
        let mut child = Child::spawn("terminal", terminal);
        assert_eq!(child.exit(DEADLINE).await.code(), Some(0));

        let shown = child.stdout().join("\n");
        assert!(parts.iter().all(|part| shown.contains(part)), "{parts:?} in {shown:?}");
    };

    let steps = ["signing 20 events [", "] 0/20 (", "/s, ", "verifying 0 ("];
    assert_shows("bench --only=verify --events=20 --authors=5 --cache=.", &steps).await;
    let bytes = format!("] {0} B/{0} B (", line.len());
    assert_shows("import events.jsonl --dry-run", &["reading [", &bytes]).await;
    assert_shows(r#"delete '{"kinds":[1]}' --dry-run"#, &[" counting"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn measure_reports_topics_on_loopback() {
    measure("topics latency twenty sustained frozen memory unread reports", 9).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn measure_reports_floods_and_trust() {
    measure("topics flood trust", 5).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn measure_reports_topics_in_namespaces() {
    // `crowd` is the same as `forty` in a quick run.
    let late = &measure("topics late partition forty", 4).await[0];
    assert!(late["figures"]["wire_×_events"].as_f64().unwrap() >= 1.0, "{late}");
}

#[tokio::test(flavor = "multi_thread")]
async fn measure_reports_streams() {
    // The bytes of a backfill with NIP-77 do not depend on time.
    for row in &measure("streams", 16).await[..2] {
        let share = row["figures"]["of_the_goal's_bytes_%"].as_f64().unwrap();
        assert!((1.0..=100.0).contains(&share), "{row}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn measure_reports_plugins() {
    let rows = measure("plugins call alone chain queries swap traps apply", 18).await;
    for (prefix, count) in [
        ("a call: ", 2),
        ("alone: ", 2),
        ("publishing through five ", 2),
        ("queries through a read hook", 1),
        ("refused, ", 4),
        ("stored, ", 4),
        ("50 traps", 1),
        ("apply the blocklist ", 1),
        ("publishing during apply", 1),
    ] {
        let matching = rows.iter().filter(|row| row["name"].as_str().unwrap().starts_with(prefix));
        assert_eq!(matching.count(), count, "{prefix}: {rows:?}");
    }
    // All rows except the reference contain misbehaving calls.
    for row in measure("plugins hostile", 9).await {
        let calls = row["figures"]["bad_calls"].as_f64().unwrap();
        assert_eq!(calls > 0.0, row["name"] != "beside: nothing", "{row}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn measure_reports_refusals() {
    measure("refusals", 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn measure_reports_files() {
    measure("files", 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn measure_reports_scale() {
    // The first row is from an empty gateway, and the last four have no counts.
    for row in &measure("scale", 11).await[1..7] {
        assert!(row["figures"]["events"].as_f64().unwrap() > 0.0, "{row}");
    }
}

//! Tests what `plugin test` does beyond one call for each line: time, repeated lines, watching, and compiling once.

use std::{
    fs::{self, File},
    path::Path,
    time::{Duration, SystemTime},
};

use nostr_gateway_tests::{GatewayBuilder, plugins::replace};
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    common::plugin_authoring::{folder, test},
};

const SOON: Duration = Duration::from_secs(60);
const FIXTURE: &str = "fixtures/fixtures.wasm";
const FIXTURE_CAPABILITIES: &str = r#""log", "config", "clock""#;

/// A folder with `plugins/fixtures-jobs`, which explains its commands.
fn jobs_folder(more_manifest: &str, lines: &[Value]) -> tempfile::TempDir {
    let capabilities =
        r#""log", "config", "facts", "kv", "lookup", "hiding", "downloads", "jobs", "http""#;
    let events = String::from_iter(lines.iter().map(|line| format!("{line}\n")));
    let dir = folder("fixtures-jobs/fixtures-jobs.wasm", capabilities, &events);
    append(&dir.path().join("plugin.toml"), &format!("download_urls = 'urls'\n{more_manifest}"));
    dir
}

/// Returns the golden file's lines without their names.
async fn run_jobs(more_manifest: &str, lines: &[Value]) -> Vec<String> {
    let dir = jobs_folder(more_manifest, lines);
    test(dir.path(), &["--update"]).await.assert_success();
    let golden = fs::read_to_string(dir.path().join("golden.txt")).unwrap();
    golden.lines().skip(1).map(|line| line.split_once(' ').unwrap().1.to_owned()).collect()
}

fn append(file: &Path, text: &str) {
    replace(file, (fs::read_to_string(file).unwrap() + text).as_bytes());
}

fn at(seconds: u64, content: &str) -> Value {
    json!({ "content": content, "created_at": 1_700_000_000 + seconds })
}

#[tokio::test(flavor = "multi_thread")]
async fn the_timer_runs_as_time_passes_unless_lines_run_it() {
    let count = |seconds| at(seconds, "now get timer");
    let runs = |count: u32| format!("reject blocked: {count}");

    let lines = [count(0), count(59), count(60), count(600), count(30)];
    assert_eq!(run_jobs("timer_s = 60", &lines).await, [1, 1, 2, 11, 11].map(runs));

    let years = [count(0), count(100_000_000), count(200_000_000)];
    assert_eq!(run_jobs("timer_s = 60", &years).await, [1, 2_002, 2_003].map(runs));

    let lines = [json!({ "timer": true }), count(600)];
    assert_eq!(run_jobs("timer_s = 60", &lines).await, ["done".to_owned(), runs(1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undecided_job_is_retried_and_ends_after_a_day() {
    let time = |seconds: u64| json!({ "at": 1_700_000_000 + seconds });
    let (waits, ended) =
        ("hold waits for the job wait", "reject error: its check did not end within a day");

    let lines = [at(0, "wait a"), at(0, "wait b"), at(1, "now set a release"), time(86_000)];
    let verdicts = run_jobs("", &lines).await;
    assert_eq!(verdicts[..2], [format!("{waits} a, then released"), format!("{waits} b")]);

    let verdicts = run_jobs("", &[at(0, "wait b"), time(87_100)]).await;
    assert_eq!(verdicts, [format!("{waits} b, then {ended}"), "done".to_owned()]);
}

/// Golden files of version 0.4.0 have a verdict for each line.
#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_line_gets_its_verdict_from_the_job() {
    let lines = [
        at(0, "now set a release"),
        at(0, "wait a"),
        at(0, "wait a"),
        at(0, "now set a reject"),
        at(0, "wait a"),
    ];
    let verdicts = run_jobs("", &lines).await;
    assert_eq!(verdicts[1..3], ["released", "released"]);
    assert!(verdicts[4].starts_with("reject"), "{verdicts:?}");
}

/// The expected lines are those that version 0.4.0 has written.
#[tokio::test(flavor = "multi_thread")]
async fn a_released_golden_file_passes_although_a_gateway_does_more() {
    let lines = [
        at(0, "now get timer"),
        at(1, "now set a release"),
        json!({ "kind": 20_001, "content": "wait a" }),
        json!({ "kind": 5, "content": "wait a" }),
    ];
    let dir = jobs_folder("timer_s = 60", &lines);
    let report = test(dir.path(), &["--json"]).await.json();
    let name = |line: usize| report["events"][line]["name"].as_str().unwrap();

    for (first, is_right) in [("reject blocked: none", true), ("reject blocked: other", false)] {
        let verdicts = [first, "reject blocked: true", "released", "released"];
        let golden =
            (0..).zip(verdicts).map(|(line, verdict)| format!("{} {verdict}\n", name(line)));
        fs::write(dir.path().join("golden.txt"), String::from_iter(golden)).unwrap();

        let result = test(dir.path(), &[]).await;
        assert_eq!(result.code == Some(0), is_right, "{result:?}");
        assert_eq!(result.stdout.contains("lacks what a gateway does with 3 events"), is_right);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_verdict_about_entering_topics_is_not_that_of_the_arrival() {
    let line = json!({ "event": { "content": "out:reject:stay" }, "topics": ["cats"] });
    let dir = folder(FIXTURE, FIXTURE_CAPABILITIES, &line.to_string());
    append(&dir.path().join("plugin.toml"), "applies_to.directions = ['to-topics']");

    let row = test(dir.path(), &["--json"]).await.json()["events"][0].take();
    assert_eq!(row["verdict"], "not-asked");
    assert!(row["remark"].as_str().unwrap().starts_with("to-topics: reject"), "{row}");
}

#[tokio::test(flavor = "multi_thread")]
async fn watching_builds_after_a_save_and_shows_what_has_changed() {
    let dir = folder(FIXTURE, FIXTURE_CAPABILITIES, "{\"content\":\"hello\"}\n");
    let path = |name: &str| dir.path().join(name);

    // This stands for npm: the source is the manifest's scope, and a source with an error is not built.
    fs::create_dir_all(path("node_modules")).unwrap();
    fs::write(path("package.json"), "{}").unwrap();
    let npm = "#!/bin/sh\n! grep -q error scope.js && cat scope.js >> plugin.toml\n";
    fs::write(path("node_modules/npm"), npm).unwrap();
    fs::set_permissions(
        path("node_modules/npm"),
        std::os::unix::fs::PermissionsExt::from_mode(0o755),
    )
    .unwrap();
    fs::write(path("scope.js"), "").unwrap();

    let search_path = format!("{}:/usr/bin:/bin", path("node_modules").display());
    let author = GatewayBuilder::new(GATEWAY, "author").env("PATH", &search_path);
    let scratch = tempfile::tempdir().unwrap();
    let author = author.env("TMPDIR", scratch.path().to_str().unwrap());
    let mut watch =
        author.spawn_command(&["plugin", "test", "--watch", dir.path().to_str().unwrap()]);
    watch.stdout_line(SOON, |line| line.contains("0 of 1 refused")).await;

    append(&path("events.jsonl"), "{\"content\":\"reject:no\"}\n");
    watch
        .stdout_line(SOON, |line| {
            line.starts_with("line 2 ") && line.ends_with("new → reject blocked: no")
        })
        .await;

    fs::write(path("scope.js"), "error").unwrap();
    watch.stderr_line(SOON, |line| line.starts_with("not built")).await;

    fs::write(path("scope.js"), "applies_to.kinds = [7]\n").unwrap();
    watch
        .stdout_line(SOON, |line| {
            line.starts_with("line 1 ") && line.ends_with("accept → not-asked")
        })
        .await;
    watch.stdout_line(SOON, |line| line == "2 verdicts have changed").await;

    watch.signal("INT");
    assert_eq!(watch.exit(SOON).await.code(), Some(130));
    assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_component_is_compiled_once_and_named_if_it_is_stale() {
    let dir = folder(FIXTURE, FIXTURE_CAPABILITIES, "{}\n");
    let path = dir.path().to_str().unwrap();
    let author = GatewayBuilder::new(GATEWAY, "author").compile_own_plugins();
    let stale = "x.wasm is older than its source Cargo.toml";

    let first = author.command(&["plugin", "test", path]).await;
    assert!(first.stderr.contains("compiling x") && !first.stderr.contains(stale), "{first:?}");

    let built_at = SystemTime::now() - Duration::from_secs(60);
    File::open(dir.path().join("x.wasm")).unwrap().set_modified(built_at).unwrap();
    fs::write(dir.path().join("Cargo.toml"), "").unwrap();
    for command in ["test", "check", "pack", "add"] {
        let result = author.command(&["plugin", command, path]).await;
        result.assert_success();
        assert!(
            result.stderr.contains(stale) && !result.stderr.contains("compiling"),
            "{result:?}"
        );
    }

    // The installed copy has no source, but a link to the project has.
    let installed = author.plugin_folder("x");
    assert!(!author.command(&["plugin", "list"]).await.stderr.contains(stale));
    fs::remove_dir_all(&installed).unwrap();
    std::os::unix::fs::symlink(dir.path(), &installed).unwrap();

    let gateway = author.start().await;
    gateway.log_line(SOON, |line| line.contains(stale)).await;
    assert!(gateway.log().iter().all(|line| !line.contains("compiling")));
    assert!(gateway.command(&["plugin", "show", "x"]).await.stderr.contains(stale));
}

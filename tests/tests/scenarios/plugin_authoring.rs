//! Tests plugin authoring: the guide, the templates and `plugin test`.
//!
//! These plugins need only the crates of `plugins/Cargo.lock`. Tests that compile them are named
//! `wasm_toolchain_…`, so that a machine without that toolchain can skip them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use nostr_gateway_tests::{Child, CommandResult, GatewayBuilder, RawClient};
use serde_json::{Value, json};
use tokio::sync::{Mutex, MutexGuard};

use crate::{
    GATEWAY, WS_PIPE,
    common::plugin_authoring::{ROOT, folder, test},
};

/// Timeout for a build without cached results, on a busy machine.
const BUILDING: Duration = Duration::from_secs(15 * 60);

/// Serializes plugin builds. They share a target folder, and Cargo does not lock it while it tests
/// documentation, so another build would replace the SDK meanwhile.
static WORKBENCH: Mutex<()> = Mutex::const_new(());

/// A folder for building plugins with results cached by earlier runs. Each test always uses the same path;
/// otherwise Cargo would cache the results of every run.
struct Workshop {
    dir: PathBuf,
    gateway: GatewayBuilder,
    _workbench: MutexGuard<'static, ()>,
}

impl Workshop {
    async fn open(name: &str) -> Self {
        let workbench = WORKBENCH.lock().await;
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("authoring").join(name);
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(dir.join("bin")).unwrap();
        fs::create_dir_all(dir.join("work")).unwrap();
        let gateway = GatewayBuilder::new(GATEWAY, name);
        // Writes the configuration for the commands below.
        gateway.command(&["config", "path"]).await.assert_success();
        let workshop = Self { dir, gateway, _workbench: workbench };
        workshop.tool("nostr-gateway", &format!("exec {:?} \"$@\"", GATEWAY.as_str()));
        // Runs the cargo that is found without this folder, with lower priority than the other scenarios.
        let cargo = "PATH=$(echo \"$PATH\" | cut -d: -f2-)\nexec nice cargo \"$@\"";
        workshop.tool("cargo", cargo);
        workshop
    }

    /// Adds a command to the `PATH`.
    fn tool(&self, name: &str, script: &str) {
        use std::os::unix::fs::PermissionsExt;
        let file = self.dir.join("bin").join(name);
        fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn work(&self) -> PathBuf {
        self.dir.join("work")
    }

    /// Runs a shell script in this folder and waits for its exit.
    async fn shell(&self, folder: &Path, script: &str) -> CommandResult {
        let mut command = Command::new("sh");
        command.args(["-e", "-u", "-x", "-c", script]).current_dir(folder);
        let path = std::env::var("PATH").unwrap();
        command.env("PATH", format!("{}:{path}", self.dir.join("bin").display()));
        let shared = Path::new(env!("CARGO_TARGET_TMPDIR")).join("authoring/target");
        command.env("CARGO_TARGET_DIR", shared);
        for (name, _) in std::env::vars() {
            if name.starts_with("NOSTR_GATEWAY_") {
                command.env_remove(name);
            }
        }
        // With the developer's own flags, `plugin build` would keep this machine's paths.
        command.env_remove("RUSTFLAGS").env_remove("CARGO_ENCODED_RUSTFLAGS");
        command.env("XDG_CACHE_HOME", self.dir.join("cache"));
        command.env("NOSTR_GATEWAY_CONFIG", self.gateway.config_file());
        command.env("NOSTR_GATEWAY_DATA_DIR", self.gateway.data_dir());
        let mut child = Child::spawn(script.lines().next().unwrap_or_default(), command);
        let status = child.exit(BUILDING).await;
        let text = |lines: Vec<String>| lines.iter().map(|line| format!("{line}\n")).collect();
        CommandResult {
            code: status.code(),
            stdout: text(child.stdout()),
            stderr: text(child.stderr()),
        }
    }

    /// Runs a shell script that must succeed. Returns its output.
    async fn does(&self, folder: &Path, script: &str) -> String {
        let finished = self.shell(folder, script).await;
        assert_eq!(finished.code, Some(0), "{}\n{}", finished.stdout, finished.stderr);
        finished.stdout
    }
}

/// The shell blocks of the guide.
fn commands(guide: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut lines = guide.lines();
    while lines.by_ref().any(|line| line == "```sh") {
        let block: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
        blocks.push(block.join("\n"));
    }
    blocks
}

/// Runs every command of the guide literally and in order, except for the relay's port, which may be taken.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a Rust toolchain for wasm32-wasip2"]
async fn wasm_toolchain_the_plugin_guide_works_as_written() {
    let workshop = Workshop::open("guide").await;
    if !found("websocat") {
        // Sends one message and prints the answer.
        let one = format!("(cat; sleep 5) | {WS_PIPE:?} \"$2\" | sed -n '2{{p;q;}}'");
        workshop.tool("websocat", &one);
    }
    let guide = fs::read_to_string(Path::new(ROOT).join("docs/guide/plugin.md")).unwrap();
    let blocks = commands(&guide);
    let runs = blocks.iter().position(|block| block == "nostr-gateway run").unwrap();
    let (before, after) = (&blocks[..runs], &blocks[runs + 1..]);
    assert!(before.len() >= 5 && after.len() >= 3, "{blocks:#?}");

    let said = workshop.does(&workshop.work(), &before.join("\n")).await;
    for wanted in [
        "test result: ok. 3 passed",
        "few-hashtags.wasm: ",
        "reject   ",
        "4 hashtags from a stranger",
        "blocked: 6 hashtags, more than 5",
        "matches golden.txt",
        "wrote golden.txt",
        "needs           log, config",
    ] {
        assert!(said.contains(wanted), "{wanted}: {said}");
    }
    let folder = workshop.work().join("few-hashtags");
    assert_eq!(fs::read_to_string(folder.join("golden.txt")).unwrap().lines().count(), 6);
    let component = fs::read(folder.join("few-hashtags.wasm")).unwrap();
    let component = String::from_utf8_lossy(&component);
    let home = std::env::home_dir().unwrap();
    let cargo_home = std::env::var_os("CARGO_HOME").map_or(home.join(".cargo"), PathBuf::from);
    for place in [workshop.work(), home, cargo_home] {
        let prefix = format!("{}/", place.display());
        assert!(!component.contains(&prefix), "the component has a path in {prefix}");
    }

    let gateway = workshop.gateway.clone().start().await;
    let after = after.join("\n").replace("127.0.0.1:4869", &gateway.relay);
    assert!(after.contains(&format!("ws://{}", gateway.relay)));
    let said = workshop.does(&folder, &after).await;
    let ok = said.lines().find(|line| line.starts_with("[\"OK\",")).expect(&said);
    let ok: Value = serde_json::from_str(ok).unwrap();
    assert_eq!(ok[2], false);
    assert_eq!(ok[3], "blocked: 6 hashtags, more than 5");
    assert!(said.contains("reject calls    1"), "{said}");
    assert!(said.contains("in the running gateway it is ready"), "{said}");

    // The other example events are accepted, also by the new version of the plugin.
    let mut client = RawClient::connect(&gateway.url()).await;
    let events = fs::read_to_string(folder.join("events.jsonl")).unwrap();
    for (at, is_right) in [(0, true), (1, true), (2, false)] {
        let event: Value = serde_json::from_str(events.lines().nth(at).unwrap()).unwrap();
        client.send(&json!(["EVENT", event])).await;
        let (accepted, reason) = client.ok(event["id"].as_str().unwrap()).await;
        assert_eq!(accepted, is_right, "{reason}");
    }
    assert_eq!(gateway.command(&["hidden", "--json"]).await.json()["total"], 1);
}

const WASI_PLUGIN: &str = r#"
use std::{fs, thread, time::*};
use nostr_gateway_plugin::*;
struct Ordinary;
impl EventFilter for Ordinary {
    fn init() -> Result<Self, String> { Ok(Self) }
    fn evaluate(&mut self, event: Event, _: Context) -> Verdict {
        println!("printed {}", event.content);
        Verdict::Reject(match event.content.as_str() {
            "time" => format!("{:?}", UNIX_EPOCH.elapsed().unwrap()),
            "year" => format!("{:?}", thread::sleep(Duration::from_secs(31_536_000))),
            "write" => fs::write("/data/list", "x").is_ok().to_string(),
            "panic" => panic!("on purpose"),
            path => fs::read_to_string(path).unwrap_or("unreadable".into()),
        })
    }
}
export_event_filter!(Ordinary);
"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a Rust toolchain for wasm32-wasip2"]
async fn wasm_toolchain_the_standard_library_works_within_the_sandbox() {
    let workshop = Workshop::open("wasi").await;
    let folder = workshop.work().join("ordinary");
    workshop.does(&workshop.work(), "nostr-gateway plugin new ordinary").await;
    let cases = [
        ("time", "blocked: 1700000000s"),
        ("year", "it ran longer than 50 ms"),
        ("write", "blocked: false"),
        ("/data/list", "blocked: listed"),
        ("data/list", "blocked: listed"),
        ("/data/../plugin.toml", "blocked: unreadable"),
        ("/data/link", "blocked: unreadable"),
        ("panic", "it trapped: uncaught panic at src/lib.rs:13:24: on purpose"),
    ];
    fs::write(folder.join("src/lib.rs"), WASI_PLUGIN).unwrap();
    fs::write(
        folder.join("events.jsonl"),
        cases.map(|(content, _)| json!({"content": content}).to_string()).join("\n"),
    )
    .unwrap();
    let script = "mkdir data; printf listed > data/list; ln -s ../plugin.toml data/link\n\
                  nostr-gateway plugin build >&2; nostr-gateway plugin test --update --json";
    let tested = workshop.shell(&folder, script).await;
    assert!(tested.stderr.contains("printed time"), "{}", tested.stderr);
    for (at, (content, wanted)) in cases.into_iter().enumerate() {
        assert_eq!(tested.json()["events"][at]["detail"], wanted, "{content}");
    }
}

fn found(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(name).is_file())
}

/// Tests `plugin new` for the other worlds.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a Rust toolchain for wasm32-wasip2"]
async fn wasm_toolchain_policy_templates_build_and_pass_their_tests() {
    let workshop = Workshop::open("policies").await;
    for (name, world, said) in
        [("by-tag", "topic-policy", "cats, dogs"), ("by-size", "secret-rotation", "grace 600 s")]
    {
        let script = format!(
            "nostr-gateway plugin new {name} --world {world}\ncd {name}\ncargo test\n\
             nostr-gateway plugin build\nnostr-gateway plugin test\nnostr-gateway plugin check ."
        );
        let printed = workshop.does(&workshop.work(), &script).await;
        assert!(printed.contains(said) && printed.contains("it starts"), "{printed}");
    }
    // A compile error is reported, and the previous component is kept.
    let folder = workshop.work().join("by-tag");
    let before = fs::read(folder.join("by-tag.wasm")).unwrap();
    fs::write(folder.join("src/lib.rs"), "compile_error!(\"not yet\");").unwrap();
    let failed = workshop.shell(&folder, "nostr-gateway plugin build").await;
    failed.assert_fails(1, &["not yet", "not built: cargo failed"]);
    assert!(fs::read(folder.join("by-tag.wasm")).unwrap() == before);
}

#[tokio::test(flavor = "multi_thread")]
async fn plugin_test_compares_with_the_golden_file() {
    let events = "{\"content\":\"hello\"}\n{\"content\":\"reject:no\"}\n{\"event\":{},\"at\":5}\n\
                  {\"event\":{\"content\":\"now\"},\"at\":1234}\n";
    let capabilities = r#""log", "config", "clock""#;
    let dir = folder("fixtures/fixtures.wasm", capabilities, events);
    let golden = dir.path().join("golden.txt");

    let first = test(dir.path(), &[]).await;
    assert_eq!(first.code, Some(0), "{first:?}");
    assert!(first.stdout.contains("no golden file"), "{first:?}");
    test(dir.path(), &["--update"]).await.assert_success();
    let said = fs::read_to_string(&golden).unwrap();
    let verdicts: Vec<_> =
        said.lines().skip(1).map(|line| line.split_once(' ').unwrap().1).collect();
    assert_eq!(verdicts, ["accept", "reject blocked: no", "accept", "reject blocked: 1234"]);
    let again = test(dir.path(), &["--json"]).await.json();
    assert_eq!((&again["golden"], &again["ok"]), (&"compared".into(), &true.into()));
    assert_eq!(again["events"][1]["detail"], "blocked: no");
    assert!(again["events"][1]["us"].as_f64().unwrap() > 0.0);
    assert!(again["p99_us"].as_f64() >= again["p50_us"].as_f64());

    fs::write(&golden, said.replace("blocked: no", "blocked: never")).unwrap();
    let differs = test(dir.path(), &[]).await;
    assert_eq!(differs.code, Some(1), "{differs:?}");
    assert!(differs.stdout.contains("events.jsonl:2: want "), "{differs:?}");

    // A failed call fails the test, unless it is expected.
    fs::remove_file(&golden).unwrap();
    fs::write(dir.path().join("events.jsonl"), "{\"content\":\"loop\"}\n").unwrap();
    let failed = test(dir.path(), &[]).await;
    assert_eq!(failed.code, Some(1), "{failed:?}");
    assert!(failed.stdout.contains("it ran longer than 50 ms"), "{failed:?}");
    test(dir.path(), &["--update"]).await.assert_success();
    test(dir.path(), &[]).await.assert_success();

    fs::write(dir.path().join("events.jsonl"), "{}\n\n{\"kind\":-1}\n").unwrap();
    test(dir.path(), &[]).await.assert_fails(1, &["events.jsonl:3: "]);
    fs::write(dir.path().join("events.jsonl"), "").unwrap();
    test(dir.path(), &[]).await.assert_fails(1, &["events.jsonl is empty"]);
}

/// If the toolchain is incomplete, the message says what to install.
#[tokio::test(flavor = "multi_thread")]
async fn plugin_build_reports_missing_tools() {
    let dir = folder("fixtures/fixtures.wasm", "\"log\"", "");
    let bin = dir.path().join("bin");
    fs::create_dir(&bin).unwrap();
    let path = dir.path().to_str().unwrap();
    let gateway = GatewayBuilder::new(GATEWAY, "author").env("PATH", bin.to_str().unwrap());
    let build = async || gateway.command(&["plugin", "build", path]).await;
    build().await.assert_fails(1, &["no Cargo.toml"]);
    fs::write(dir.path().join("Cargo.toml"), "").unwrap();
    build().await.assert_fails(1, &["https://rustup.rs"]);
    let rustc = bin.join("rustc");
    fs::write(&rustc, format!("#!/bin/sh\necho {}\n", dir.path().display())).unwrap();
    use std::os::unix::fs::PermissionsExt;
    fs::set_permissions(&rustc, fs::Permissions::from_mode(0o755)).unwrap();
    build().await.assert_fails(1, &["rustup target add wasm32-wasip2"]);
    fs::remove_file(dir.path().join("plugin.toml")).unwrap();
    build().await.assert_fails(1, &["plugin.toml"]);

    let new =
        async |arguments: &[&str]| gateway.command(&[&["plugin", "new"], arguments].concat()).await;
    new(&["../escape"]).await.assert_fails(1, &["not a valid plugin name"]);
    new(&["x", "--dir", path]).await.assert_fails(1, &["already exists"]);
}

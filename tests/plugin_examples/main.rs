//! Tests the example plugins in JavaScript and Python in a running gateway, and `plugin new` for
//! TypeScript, which shares all but its source file with JavaScript, and Python.
//!
//! `plugins/examples/run` builds the examples with the tools of their languages and runs this program.
//! Started by `cargo test`, it does nothing.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "test code fails loudly")]

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use nostr_gateway_tests::{
    GatewayBuilder, RawClient,
    mentions::{assert_hides_strangers, mentioning},
    plugins::replace,
    poll_until,
};
use serde_json::json;

/// The gateway binary, built from this tree together with this program.
static GATEWAY: nostr_gateway_tests::GatewayBinary = nostr_gateway_tests::gateway_binary!();
/// Environment variable with the folder of the built plugins, which has a subfolder for each language.
const EXAMPLES: &str = "PLUGIN_EXAMPLES";
const LANGUAGES: [&str; 2] = ["javascript", "python"];
/// Timeout for compiling a plugin in a running gateway, on a busy machine.
const SOON: Duration = Duration::from_secs(60);

/// Timeout for compiling an interpreter of 18 MB with a debug build, on a busy machine.
const COMPILED: Duration = Duration::from_secs(300);

#[tokio::main]
async fn main() -> ExitCode {
    let began = Instant::now();
    let Some(examples) = env::var_os(EXAMPLES).map(PathBuf::from) else {
        eprintln!(
            "{EXAMPLES} is not set: plugins/examples/run builds the examples and runs this test"
        );
        return ExitCode::FAILURE;
    };
    // Run in parallel, because their tools use one core each.
    join_all(LANGUAGES.map(|language| {
        let example = examples.join(language);
        async move {
            works(language, &example).await;
            begins(if language == "python" { language } else { "ts" }, &example).await;
        }
    }))
    .await;
    let passed = 2 * LANGUAGES.len();
    println!(
        "test result: ok. {passed} passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; \
         finished in {:.2}s",
        began.elapsed().as_secs_f32()
    );
    ExitCode::SUCCESS
}

/// Tests the example plugin. A panic ends the program, so the first failure fails the run.
async fn works(language: &str, example: &Path) {
    let builder = GatewayBuilder::new(GATEWAY, language).topics(&[]).start_within(COMPILED);
    let folder = builder.plugin_folder("mentions");
    for file in ["mentions.wasm", "plugin.toml"] {
        fs::copy(example.join(file), folder.join(file)).unwrap();
    }
    fs::write(builder.data_dir().join("grants.toml"), "[mentions]\ngrant = ['hiding']\n").unwrap();
    let began = Instant::now();
    let gateway = builder.start().await;
    println!("{language}: the gateway was ready after {:?}", began.elapsed());
    assert_hides_strangers(&gateway).await;
    let mut client = RawClient::connect(&gateway.url()).await;

    client.publish_accepted(&mentioning(1, 0)).await;
    client.publish_accepted(&mentioning(1, 20)).await;
    let refused = async |client: &mut RawClient, people: usize, most: usize| {
        let wanted = format!("blocked: mentions {people} people, more than {most}");
        assert_eq!(client.publish(&mentioning(1, people)).await, (false, wanted));
    };
    refused(&mut client, 21, 20).await;
    refused(&mut client, 400, 20).await;
    // This kind is outside the plugin's scope.
    client.publish_accepted(&mentioning(3, 400)).await;
    for _ in 0..50 {
        client.publish_accepted(&mentioning(1, 5)).await;
    }
    let shown = gateway.command(&["plugin", "show", "mentions", "--json"]).await.json();
    assert_eq!(shown["state"], json!({"ready": {"failures": 0}}), "{shown}");
    println!(
        "{language}: {} µs a call, {} MiB in all instances",
        shown["mean_call_us"].as_f64().unwrap().round(),
        shown["memory_bytes"].as_u64().unwrap() >> 20
    );

    // Change the configuration while the gateway runs.
    let path = folder.join("plugin.toml");
    let manifest = fs::read_to_string(&path).unwrap();
    let with = |most: &str| {
        let changed = manifest.replace("most = 20", &format!("most = {most}"));
        assert_ne!(changed, manifest);
        replace(&path, changed.as_bytes());
    };
    with("2");
    poll_until("the new configuration counts", SOON, async || {
        (!client.publish(&mentioning(1, 3)).await.0).then_some(())
    })
    .await;
    refused(&mut client, 3, 2).await;
    client.publish_accepted(&mentioning(1, 2)).await;

    // An invalid configuration is not applied.
    with("\"many\"");
    gateway.log_line(SOON, |line| line.contains("config.most: want a number from 1 on")).await;
    refused(&mut client, 3, 2).await;
    println!("{language}: ok");
}

/// Runs `plugin new`, `plugin build` and `plugin test` with the tools that built the example.
async fn begins(language: &str, example: &Path) {
    let builder = GatewayBuilder::new(GATEWAY, language);
    let workshop = tempfile::tempdir().unwrap();
    let folder = workshop.path().join("few-mentions");
    let path = folder.to_str().unwrap();
    let does = async |arguments: &[&str]| {
        let mut command = builder.spawn_command(arguments);
        let status = command.exit(COMPILED).await;
        assert!(status.success(), "{arguments:?}: {:#?}", command.stderr());
        command.stdout().join("\n")
    };
    does(&["plugin", "new", "few-mentions", "--lang", language, "--dir", path]).await;
    // `plugin build` would install the tools if they were missing.
    let tools = match language {
        "ts" => "node_modules",
        _ => "venv",
    };
    std::os::unix::fs::symlink(example.join(tools), folder.join(tools)).unwrap();
    let built = does(&["plugin", "build", path]).await;
    assert!(built.contains("few-mentions.wasm: "), "{built}");
    let tested = does(&["plugin", "test", path]).await;
    assert!(tested.contains("\nmatches "), "{tested}");

    if language == "ts" {
        let mut npm = tokio::process::Command::new("npm");
        assert!(npm.args(["run", "check"]).current_dir(&folder).status().await.unwrap().success());
    }

    // Replace it with a plugin that uses all of the glue, and fails in one line.
    let (source, text, message) = match language {
        "ts" => ("few-mentions.ts", include_str!("features.ts"), "TypeError: Invalid scheme"),
        _ => ("few_mentions.py", include_str!("features.py"), "ValueError: invalid literal"),
    };
    let line = text.lines().position(|line| line.contains("Fails here")).unwrap() + 1;
    fs::write(folder.join(source), text).unwrap();
    fs::write(folder.join("events.jsonl"), include_str!("features.jsonl")).unwrap();
    let manifest = fs::read_to_string(folder.join("plugin.toml")).unwrap();
    let capabilities = r#""jobs", "http", "queries", "private-data""#;
    fs::write(folder.join("plugin.toml"), manifest.replace("\"facts\"", capabilities)).unwrap();
    does(&["plugin", "build", path]).await;
    let mut failing = builder.spawn_command(&["plugin", "test", path]);
    assert_eq!(failing.exit(COMPILED).await.code(), Some(1));
    let (results, log) = (failing.stdout().join("\n"), failing.stderr().join("\n"));
    assert!(
        results.contains(message) && results.contains(&format!("{source}:{line}")),
        "{results}"
    );
    assert!(results.contains("no count"), "{results}");
    assert!(log.contains("fetched grüß for 1700000000"), "{log}");
    println!("{language}: a new plugin was created, built and tested");
}

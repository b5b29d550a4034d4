//! Creates a plugin from each template, builds and tests it, and runs it in a gateway.
//!
//! `tests/plugin_templates/run` installs the tools of the languages, and runs this program.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "test code fails loudly")]

mod worlds;

use std::{
    env, fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use nostr_gateway_tests::GatewayBuilder;

/// The gateway binary, built from this tree together with this program.
static GATEWAY: nostr_gateway_tests::GatewayBinary = nostr_gateway_tests::gateway_binary!();

const NAME: &str = "my-plugin";
const EVENT_FILTER: &str = "event-filter";
const WORLDS: [&str; 3] = [EVENT_FILTER, "topic-policy", "secret-rotation"];
/// Timeout for a build without cached results, on a busy machine.
const BUILDING: Duration = Duration::from_secs(15 * 60);

/// A new plugin's folder, and the gateway of its author.
struct Project {
    gateway: GatewayBuilder,
    folder: PathBuf,
    _workshop: tempfile::TempDir,
}

/// A panic ends the program, so the first failure fails the run.
#[tokio::main]
async fn main() {
    let began_at = Instant::now();
    let filter = &WORLDS[..1];
    let languages: &[(&str, &[&str])] = if env::args().any(|argument| argument == "--all") {
        &[("rust", &WORLDS), ("js", &WORLDS), ("ts", &WORLDS), ("python", &WORLDS)]
    } else {
        &[("js", &WORLDS), ("ts", filter), ("python", filter)]
    };

    join_all(languages.iter().map(async |(language, worlds)| {
        for world in *worlds {
            test_template(language, world).await;
            println!("{language} {world}: ok");
        }
    }))
    .await;

    println!(
        "test result: ok. {} passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in {:.2}s",
        languages.iter().map(|(_, worlds)| worlds.len()).sum::<usize>(),
        began_at.elapsed().as_secs_f32()
    );
}

async fn test_template(language: &str, world: &str) {
    let project = Project::new(language, world).await;
    let (built, _) = project.run(&["build"], 0).await;
    assert!(built.contains("my-plugin.wasm: "), "{built}");

    if matches!(language, "js" | "ts") {
        let mut npm = tokio::process::Command::new("npm");
        npm.args(["run", "--silent", "check"]).current_dir(&project.folder);
        assert!(npm.status().await.unwrap().success());
    }

    // The component is compiled once for all three.
    let (tested, progress) = project.run(&["test"], 0).await;
    assert!(tested.contains("\nmatches ") && !tested.contains("lacks"), "{tested}");
    assert!(progress.contains("compiling my-plugin"), "{progress}");
    let (_, progress) = project.run(&["add", "--grant", "hiding"], 0).await;
    assert!(!progress.contains("compiling") && !progress.contains("older than"), "{progress}");
    let gateway = project.gateway.clone().start().await;
    assert!(gateway.log().iter().all(|line| !line.contains("compiling")));

    match world {
        EVENT_FILTER => worlds::filters_by_hashtags(&gateway).await,
        "topic-policy" => worlds::routes_by_hashtag(&gateway).await,
        _ => worlds::keeps_a_new_secret(&gateway).await,
    }
    if world == EVENT_FILTER && matches!(language, "ts" | "python") {
        test_glue(&project, language).await;
    }
}

/// Replaces the source with a plugin that uses all of the glue, and fails in one line.
async fn test_glue(project: &Project, language: &str) {
    let (source, text, message) = match language {
        "ts" => ("my-plugin.ts", include_str!("features.ts"), "TypeError: Invalid scheme"),
        _ => ("my_plugin.py", include_str!("features.py"), "ValueError: invalid literal"),
    };
    let line = text.lines().position(|line| line.contains("Fails here")).unwrap() + 1;
    let manifest = fs::read_to_string(project.folder.join("plugin.toml")).unwrap();
    let capabilities = r#""jobs", "http", "queries", "private-data""#;

    for (file, text) in [
        (source, text),
        ("events.jsonl", include_str!("features.jsonl")),
        ("plugin.toml", &manifest.replace("\"facts\"", capabilities)),
    ] {
        fs::write(project.folder.join(file), text).unwrap();
    }
    project.run(&["build"], 0).await;

    let (results, log) = project.run(&["test"], 1).await;
    assert!(results.contains(message), "{results}");
    assert!(results.contains(&format!("{source}:{line}")), "{results}");
    assert!(results.contains("no count"), "{results}");
    assert!(log.contains("fetched grüß for 1700000000"), "{log}");
}

impl Project {
    async fn new(language: &str, world: &str) -> Self {
        let workshop = tempfile::tempdir().unwrap();
        let folder = workshop.path().join(NAME);
        let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("authoring/target");
        let gateway = GatewayBuilder::new(GATEWAY, language)
            .topics(&["cats", "dogs"])
            .share_all()
            .set("plugins", "rotation_check_s", "1")
            .compile_own_plugins()
            .env("CARGO_TARGET_DIR", target.to_str().unwrap());

        let project = Self { gateway, folder, _workshop: workshop };
        project.run(&["new", NAME, "--lang", language, "--world", world, "--dir"], 0).await;

        // `plugin build` would install the tools if they were missing.
        for (variable, name) in
            [("TEMPLATE_NODE_MODULES", "node_modules"), ("TEMPLATE_VENV", "venv")]
        {
            let tools =
                env::var_os(variable).expect("tests/plugin_templates/run starts this program");
            symlink(tools, project.folder.join(name)).unwrap();
        }
        project
    }

    /// Runs `plugin` with these arguments and the folder. Returns standard output and standard error.
    async fn run(&self, arguments: &[&str], exit_code: i32) -> (String, String) {
        let arguments = [&["plugin"], arguments, &[self.folder.to_str().unwrap()]].concat();
        let mut command = self.gateway.spawn_command(&arguments);

        let status = command.exit(BUILDING).await;
        let (output, errors) = (command.stdout().join("\n"), command.stderr().join("\n"));
        assert_eq!(status.code(), Some(exit_code), "{arguments:?}: {output}\n{errors}");
        (output, errors)
    }
}

//! Tests that two gateways do not share a configuration file by accident.

use std::fs;

use nostr_gateway_tests::{ScriptedRelay, events, scripted::Script};
use nostr_sdk::Keys;

use super::support::{Home, STANDARD_CONFIG, STANDARD_DATA, finish, stop};

const WARNING: &str = "another gateway";

fn warns_of(output: &str, data_dir: &str) -> bool {
    output.lines().any(|line| line.contains(WARNING) && line.contains(data_dir))
}

#[track_caller]
fn assert_no_warning(output: &str) {
    assert!(!output.contains(WARNING), "{output}");
}

/// Creates a home in which the standard gateway and `second` have run and stopped.
async fn two_gateways(flags_of_second: &str) -> Home {
    let home = Home::create();
    home.write_config(STANDARD_CONFIG, "first");
    home.write_config("second.toml", "second");
    stop(home.start("run").await).await;
    stop(home.start(&format!("run --data-dir second {flags_of_second}")).await).await;
    home
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_and_each_edit_warn_of_a_shared_file() {
    let (home, relay) = (Home::create(), ScriptedRelay::start(Script::default()).await);
    home.write_config(STANDARD_CONFIG, "first");
    let _first = home.start("run").await;
    let second = home.start("run --data-dir second").await;

    let (url, user) = (relay.url(), Keys::generate().public_key());
    let mut outputs = Vec::new();
    for line in [
        "config set relay.name changed",
        "config unset relay.name",
        &format!("upstream add {url} --name news --topic town"),
        "upstream remove news",
        &format!("timeline on {user} --relay {url} --allow-private-relays"),
        "timeline off",
    ] {
        outputs.push((line.to_owned(), home.run(&format!("{line} --data-dir second")).await));
    }
    outputs.push(("run".to_owned(), stop(second).await));

    outputs.retain(|(_, output)| !warns_of(output, &home.path(STANDARD_DATA)));
    assert!(outputs.is_empty(), "without a warning: {outputs:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_warning_ends_when_the_other_directory_is_deleted() {
    let home = two_gateways("").await;
    let edit = home.try_run("config set relay.name one --json").await;
    assert!(edit.json().is_object(), "the warning must stay out of the JSON");
    let edit = home.run("config set relay.name two").await;
    assert!(warns_of(&edit, &home.path("second")), "{edit}");

    fs::remove_dir_all(home.path("second")).unwrap();
    assert_no_warning(&home.run("config set relay.name three").await);
    assert_no_warning(&stop(home.start("run").await).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_warning_ends_when_the_other_gateway_gets_its_own_file() {
    let home = two_gateways(&format!("--config ./{STANDARD_CONFIG}")).await;
    let log = stop(home.start("run").await).await;
    assert!(warns_of(&log, &home.path("second")), "{log}");

    assert_no_warning(&stop(home.start("run --data-dir second --config second.toml").await).await);
    assert_no_warning(&home.run("config set relay.name changed").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_path_to_the_same_directory_causes_no_warning() {
    let home = Home::create();
    home.write_config(STANDARD_CONFIG, "first");
    assert_no_warning(&stop(home.start("run").await).await);

    std::os::unix::fs::symlink(home.path(STANDARD_DATA), home.path("link")).unwrap();
    for path in ["link", &format!("./{STANDARD_DATA}/")] {
        assert_no_warning(
            &home.run(&format!("config set relay.name {path} --data-dir {path}")).await,
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edit_for_a_stopped_gateway_changes_the_file_of_its_last_start() {
    let home = two_gateways("--config second.toml").await;
    let standard = home.read(STANDARD_CONFIG);

    // A flag and a variable take precedence.
    home.write_config("third.toml", "third");
    home.run("config set relay.name by-flag --data-dir second --config third.toml").await;
    assert!(home.read("third.toml").contains("by-flag"));
    let mut edit =
        home.program(&["config", "set", "relay.name", "by-variable", "--data-dir=second"]);
    edit.env("NOSTR_GATEWAY_CONFIG", "third.toml");
    finish(edit).await.assert_success();
    assert!(home.read("third.toml").contains("by-variable"));

    assert_no_warning(&home.run("config set relay.name changed --data-dir second").await);
    assert_eq!(home.read(STANDARD_CONFIG), standard);
    assert!(home.read("second.toml").contains("changed"));

    // Nor do the limits of the first gateway apply to its events.
    assert!(home.run("retention --dry-run --data-dir second").await.contains("second.toml"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_into_a_stopped_gateway_goes_where_its_last_start_would_route_it() {
    let private_route =
        "[[private_topic]]\nname = 'den'\n[[route]]\nfilter = { kinds = [1] }\ntopics = ['den']\n";
    for (flags, more, topic) in [
        ("--config own.toml", private_route, "den"),
        ("--config own.toml --topic cats", "", "cats"),
    ] {
        let home = Home::create();
        let settings = home.write_config("own.toml", "own");
        fs::write(home.path("own.toml"), settings + more).unwrap();
        stop(home.start(&format!("run {flags}")).await).await;

        let note = events::note(&Keys::generate(), "diary");
        fs::write(home.path("note.jsonl"), events::json(&note)).unwrap();
        home.run("import note.jsonl").await;

        let id = note.id.to_hex();
        assert!(home.run(&format!("export --topic {topic}")).await.contains(&id), "{flags}");
        assert!(!home.try_run("export --topic global").await.stdout.contains(&id), "{flags}");
    }
}

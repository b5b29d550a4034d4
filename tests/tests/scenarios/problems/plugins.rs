//! Scenes with plugins, and with the events that they hold.

use std::fs;

use nostr_gateway::pipeline::problems::ProblemCode;
use nostr_gateway_tests::{GatewayBuilder, WebServer, events, http, plugins::replace};
use nostr_sdk::Keys;

use super::support::{DAY_S, Ended, HOUR_S, MINUTE, after_running_for, codes, listed, relay, run};
use crate::{
    common::plugin_host::{fixture, note},
    plugin_jobs::{ask, builder, connect, hold, in_job, install, wait_until_stored},
    plugin_review::with_plugin,
};

pub async fn a_plugin_is_mended() -> [Ended; 3] {
    let manifest = "capabilities = ['log', 'config', 'clock']";
    let builder = fixture(builder(), "fixtures", "event-filter", manifest);
    let component = builder.plugin_folder("fixtures").join("fixtures.wasm");
    let intact = fs::read(&component).unwrap();
    let truncate = || replace(&component, &intact[..intact.len() / 2]);
    let mut gateway = builder.start().await;
    gateway.interrupt().await;
    truncate();
    let gateway = gateway.restart().await;
    let mut client = connect(&gateway).await;

    let mut down = listed(&gateway, ProblemCode::PluginDown, "fixtures", "does not load").await;
    client.publish_rejected(&note("harmless"), "error").await;
    assert_eq!(http::get(&gateway.admin, "/health?strict").await.status, 503);
    down.run_command(&gateway).await;
    replace(&component, &intact);
    let down = down.ends(&gateway).await;

    truncate();
    let mut update =
        listed(&gateway, ProblemCode::PluginUpdateRefused, "fixtures", "previous").await;
    client.publish_accepted(&note("the previous version runs")).await;
    update.run_command(&gateway).await;
    replace(&component, &intact);
    let update = update.ends(&gateway).await;

    client.publish_rejected(&note("panic"), "error").await;
    gateway.command(&["status", "--check"]).await.assert_success();
    assert_eq!(codes(&gateway).await, [ProblemCode::PluginFailing], "one failure is a warning");
    for _ in 0..2 {
        client.publish_rejected(&note("panic"), "error").await;
    }
    let mut failing = listed(&gateway, ProblemCode::PluginFailing, "fixtures", "fails").await;
    assert!(failing.problem.is_serious());
    assert!(failing.run_command(&gateway).await.contains("told to panic"));
    run(&gateway, "plugin disable fixtures").await;
    let failing = failing.ends(&gateway).await;
    client.publish_accepted(&note("panic")).await;
    [down, update, failing]
}

pub async fn a_mute_list_is_fetched() -> [Ended; 1] {
    let (curator, relay) = (Keys::generate(), relay().await);
    relay.store(&events::event(&curator, 10_000, "", &[], events::now()));
    let settings = format!("mute_lists = ['{}']", curator.public_key());
    let gateway =
        builder().install_shipped_plugin("blocklist", &settings, &["lookup"]).start().await;

    let mut missing =
        listed(&gateway, ProblemCode::PluginListMissing, "blocklist", "mute list").await;
    missing.fill("KEY", &curator.public_key().to_hex());
    missing.fill("wss://RELAY", &relay.url()).run_command(&gateway).await;
    [missing.ends(&gateway).await]
}

pub async fn a_blocklist_gets_its_list() -> [Ended; 2] {
    let server = WebServer::start().await;
    let gateway = builder().install_shipped_plugin("blocklist", "", &["downloads"]).start().await;
    let file = gateway.data_dir().join("plugins/blocklist/plugin.toml");
    let manifest = fs::read_to_string(&file).unwrap();
    let set_list = |url: &str| replace(&file, format!("{manifest}lists = ['{url}']").as_bytes());
    let mut idle = listed(&gateway, ProblemCode::PluginIneffective, "blocklist", "lists").await;
    idle.run_command(&gateway).await;
    set_list(&server.set("/lsit", "404 Not Found", ""));
    let idle = idle.ends_first(&gateway).await;

    let mut failing = listed(&gateway, ProblemCode::DownloadFailing, "blocklist", "404").await;
    assert_eq!(codes(&gateway).await, [ProblemCode::DownloadFailing]);
    assert!(!failing.problem.effect.contains("lsit"), "a path may contain a token");
    assert!(failing.run_command(&gateway).await.contains("404"));
    set_list(&server.set("/list", "200 OK", "casino\n"));
    gateway.log_line(MINUTE, |line| line.contains("uses a new copy")).await;
    connect(&gateway).await.publish_rejected(&note("casino"), "blocked").await;
    [idle, failing.ends(&gateway).await]
}

pub async fn a_list_is_corrected() -> [Ended; 1] {
    let server = WebServer::start().await;
    let url = server.set("/list", "200 OK", "||casino.example^\n/banner/*/img^\n");
    let builder = builder().install_shipped_plugin(
        "blocklist",
        &format!("lists = ['{url}']"),
        &["downloads"],
    );
    let gateway = builder.start().await;
    let mut warning = listed(&gateway, ProblemCode::PluginWarning, "blocklist", "1 line").await;

    // The plugin warns while it reads the list, which is before the gateway switches to it.
    gateway.log_line(MINUTE, |line| line.contains("uses a new copy")).await;
    connect(&gateway).await.publish_rejected(&note("https://casino.example/a"), "blocked").await;

    warning.run_command(&gateway).await;
    let corrected = server.set("/corrected", "200 OK", "||casino.example^\n");
    run(&gateway, &format!("plugin config blocklist lists={corrected}")).await;
    [warning.ends(&gateway).await]
}

pub async fn a_private_address_is_granted() -> [Ended; 1] {
    let server = WebServer::start().await;
    let page = server.set("/", "200 OK", "hello").replace("127.0.0.1", "localhost");
    let gateway = install(builder(), &["one"], &["http", "private-data"]).start().await;
    let mut client = connect(&gateway).await;
    // A stranger may choose this host, so it must not become advice.
    assert!(in_job(&mut client, &format!("fetch {page}?stranger")).await.contains("Denied"));
    assert_eq!(codes(&gateway).await, []);
    run(&gateway, &format!("plugin config one server={page}")).await;
    assert!(in_job(&mut client, &format!("fetch {page}?operator")).await.contains("Denied"));

    let mut private = listed(&gateway, ProblemCode::PrivateAddress, "one", "localhost").await;
    private.run_command(&gateway).await;
    assert_eq!(in_job(&mut client, &format!("fetch {page}")).await, "200 hello");
    [private.ends(&gateway).await]
}

/// The fixture's timer increments a counter, which fails while the key has another value.
pub async fn a_timer_gets_its_counter_back() -> [Ended; 1] {
    let builder = install(builder(), &["one"], &[]);
    let file = builder.plugin_folder("one").join("plugin.toml");
    let manifest = fs::read_to_string(&file).unwrap();
    fs::write(file, manifest.replace("timer_s = 3600", "timer_s = 1")).unwrap();
    let gateway = builder.start().await;
    let mut client = connect(&gateway).await;
    ask(&mut client, "now set timer text").await;

    let mut failing = listed(&gateway, ProblemCode::JobFailing, "one", "the timer").await;
    assert!(failing.run_command(&gateway).await.contains("the timer failed"));
    ask(&mut client, "now set timer 1").await;
    [failing.ends(&gateway).await]
}

pub async fn a_full_review_queue_is_worked_off() -> [Ended; 1] {
    let gateway = with_plugin("").set("plugins", "budget_ms", "5000").start().await;
    let mut client = connect(&gateway).await;
    // The queue takes 2,000 events, and 100 of each author.
    for _ in 0..20 {
        let author = Keys::generate();
        let notes = Vec::from_iter((0..100).map(|n| events::note(&author, &format!("hold {n}"))));
        for note in &notes {
            client.send_event(note).await;
        }
        for note in &notes {
            let (_, why) = client.ok(&note.id.to_hex()).await;
            assert!(why.contains("held for review"), "{why}");
        }
    }
    assert!(client.publish(&note("hold more")).await.1.contains("too many"));

    let mut full = listed(&gateway, ProblemCode::QueueFull, "review", "your review").await;
    let list = full.run_command(&gateway).await;
    let id = list.split_whitespace().find(|word| word.len() == 64).expect("an id");
    run(&gateway, &format!("review reject {id}")).await;
    [full.ends(&gateway).await]
}

/// Adds two plugins: `ask` holds `hold …` for review, and `one` holds `wait KEY` for its job.
pub fn with_holding_plugins(builder: GatewayBuilder) -> GatewayBuilder {
    let builder = install(builder, &["one"], &[]).set("plugins", "budget_ms", "5000");
    let (source, folder) = (with_plugin(""), builder.plugin_folder("ask"));
    for file in ["ask.wasm", "plugin.toml"] {
        fs::copy(source.plugin_folder("ask").join(file), folder.join(file)).unwrap();
    }
    let grants = [&builder, &source].map(|each| each.data_dir().join("grants.toml"));
    let merged = grants.each_ref().map(|file| fs::read_to_string(file).unwrap()).concat();
    fs::write(&grants[0], merged).unwrap();
    builder
}

pub async fn old_held_events_are_decided() -> [Ended; 2] {
    let gateway = with_holding_plugins(builder()).start().await;
    let (for_review, for_job) = (note("hold this"), note("wait gate"));
    connect(&gateway).await.publish_rejected(&for_review, "blocked").await;
    let gateway = after_running_for(gateway, DAY_S - HOUR_S).await;
    hold(&mut connect(&gateway).await, &for_job).await;
    assert_eq!(codes(&gateway).await, []);
    let gateway = after_running_for(gateway, 2 * HOUR_S).await;
    let mut review = listed(&gateway, ProblemCode::ReviewWaiting, "", "1 event").await;
    let mut job = listed(&gateway, ProblemCode::JobWaiting, "one", "1 event").await;

    assert!(review.run_command(&gateway).await.contains(&for_review.id.to_hex()));
    run(&gateway, &format!("review approve {}", for_review.id)).await;
    let review = review.ends_first(&gateway).await;
    job.run_command(&gateway).await;
    let mut client = connect(&gateway).await;
    ask(&mut client, "now set gate release").await;
    wait_until_stored(&mut client, &for_job).await;
    [review, job.ends(&gateway).await]
}

//! Tests that guessed commands and the help lead to the right command.

use nostr_gateway_tests::{ScriptedRelay, scripted::Script};

use super::{Table, arguments, builder, run, stdout};

#[tokio::test(flavor = "multi_thread")]
async fn a_guess_prints_the_right_command() {
    let builder = builder();

    let mut table = Table::default();
    for (line, hint) in [
        ("start", "nostr-gateway run"),
        ("start --topic cats", "nostr-gateway run"),
        ("stop", "Ctrl-C"),
        ("logs", "journalctl"),
        ("logs -f", "journalctl"),
        ("search", "nostr-gateway scan"),
        ("search apple pie", "nostr-gateway scan"),
        ("invite", "topic invite"),
        ("invite den", "topic invite"),
        ("mute", "blocklist"),
        ("room", "topic create"),
        ("room create den", "topic create"),
        ("version", "--version"),
    ] {
        table.exits(line, &builder.command(&arguments(line)).await, 2, &[hint]);
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_short_help_has_about_a_dozen_commands_and_the_long_help_has_all() {
    let commands = async |flag: &str| {
        let help = builder().command(&[flag]).await;
        help.assert_success();
        let rows = help.stdout.lines().filter_map(|line| line.strip_prefix("  ")?.split_once("  "));
        let names = rows.map(|(name, _)| name.to_owned());
        Vec::from_iter(names.filter(|name| name.starts_with(char::is_lowercase)))
    };
    let (short, long) = (commands("-h").await, commands("--help").await);

    for name in ["run", "topic", "unallow", "repair", "can-retire", "bench", "man-pages"] {
        assert!(long.iter().any(|listed| listed == name), "{name}: {long:?}");
    }
    assert!(short.iter().any(|name| name == "run"), "{short:?}");
    assert!((10..=15).contains(&short.len()), "{short:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bridge_is_a_second_name_of_upstream() {
    let (gateway, relay) = (builder().start().await, ScriptedRelay::start(Script::default()).await);

    stdout(&gateway, &format!("bridge add {} --topic town --name news", relay.url())).await;
    assert_eq!(gateway.stream("news").await["name"], "news");

    stdout(&gateway, "bridge remove news").await;
    assert!(gateway.stream("news").await.is_null());
}

#[tokio::test(flavor = "multi_thread")]
async fn upstream_add_says_how_much_history_it_transfers() {
    let gateway = builder().start().await;
    let rows: [(&str, &[&str]); 4] = [
        ("", &["--history", "fetches"]),
        ("--direction up", &["--history", "sends"]),
        ("--direction both", &["--history", "fetches", "sends"]),
        ("--direction both --history 6m", &["fetches", "sends", "6 minutes"]),
    ];
    let relay = ScriptedRelay::start(Script::default()).await;

    let mut table = Table::default();
    for (flags, fragments) in rows {
        let line = format!("upstream add {} --topic town --name news {flags}", relay.url());
        table.exits(&line, &run(&gateway, &line).await, 0, fragments);
        stdout(&gateway, "upstream remove news").await;
    }
    table.finish();
}
